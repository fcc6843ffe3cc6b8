//! Problems with a node: its admission, orders and removal, and the voters.

use alloc::string::String;

use dunlin_gossip::id::NodeId;

use super::table::problems;

problems! {
    /// A request about a node or the voters fails.
    pub enum NodeProblem {
        /// The node does not belong to the cluster.
        "no-such-node" (NotFound) {
            NoSuchNode { text: String, known: String } =>
                error("there is no node {text}") remedy("the nodes are {known}"),
            NeverAdmitted { node: NodeId } =>
                error("node {node} was never admitted") remedy("`dunlin nodes` lists who was"),
            NotAMember { node: NodeId } =>
                error("node {node} does not belong to the cluster") remedy("`dunlin nodes` lists who does"),
        }
        /// The fields of an order do not go together.
        "invalid-order" (BadRequest) {
            OrderNamesNothing => error("the order names nothing") remedy("{LISTS}"),
            OrderTakesNoLists => error("the order takes no lists") remedy("{LISTS}"),
            DeadlineWithoutDrain => error("a deadline without a drain") remedy("leave deadline_ms out"),
        }
        /// A label is malformed, or there are too many.
        "invalid-label" (BadRequest) {
            LabelWithoutValue { text: String } =>
                error("{text} is no label") remedy("write LABEL=VALUE, or LABEL- to take it back"),
            InvalidLabel { label: String, value: String } =>
                error("{label}={value} is no label")
                remedy("write letters, digits, '-', '_', '.' or '/', then '=' and a value"),
            InvalidLabelValue { label: String, value: String, remedy: &'static str } =>
                error("{value:?} is no {label}") remedy("{remedy}"),
            TooManyLabels { count: usize, limit: usize } =>
                error("{count} labels") remedy("a node can be given {limit}"),
        }
        /// No operator gave the node this label.
        "no-such-label" (BadRequest) {
            NoSuchLabel { label: String } =>
                error("no operator gave this node the label {label}") remedy("`dunlin nodes --json` shows labels"),
        }
        /// A taint is malformed, or there are too many.
        "invalid-taint" (BadRequest) {
            UnreadableTaint { text: String } => error("{text} is no taint") remedy("{TAINT}"),
            UnknownTaintEffect { text: String } => error("{text}- names no taint") remedy("{TAINT}"),
            InvalidTaint { text: String } =>
                error("{text} is no taint") remedy("write KEY or KEY=VALUE of letters, digits, '-', '_', '.' or '/'"),
            TooManyTaints { count: usize, limit: usize } => error("{count} taints") remedy("a node can have {limit}"),
        }
        /// The node does not have this taint.
        "no-such-taint" (BadRequest) {
            NoSuchTaint { key: String } =>
                error("this node has no taint {key}") remedy("`dunlin nodes --json` shows taints"),
        }
        /// The node is leaving already.
        "already-leaving" (BadRequest) {
            AlreadyLeaving => error("this node is leaving already"),
        }
        /// The node was removed already.
        "already-removed" (BadRequest) {
            AlreadyRemoved { name: String, node: NodeId } =>
                error("{name} ({node}) was removed already")
                remedy("with --compromised, what follows from it is done again"),
        }
        /// A node cannot remove itself.
        "removes-itself" (BadRequest) {
            RemovesItself =>
                error("a node does not remove itself: its peers could not tell whether it had")
                remedy("ask another node"),
            IsTheAskedNode { name: String } =>
                error("{name} is the node that you ask, and it cannot remove itself") remedy("ask another node"),
        }
        /// The joining node was removed for good.
        "revoked" (Denied) {
            Revoked => error("this node was removed for good") remedy("start it with an empty data directory"),
        }
        /// Another node has the joining node's name.
        "name-taken" (Denied) {
            NameTaken { node: NodeId, name: String } =>
                error("node {node} is named {name} already") remedy("choose another with --name"),
        }
        /// The cluster can still name voters by itself.
        "voters-not-lost" (BadRequest) {
            FounderNotLost { founder: String } =>
                error("{founder} has not named any voters yet, as the first node does by itself")
                remedy("start it, or if it is lost for good remove it before: dunlin node rm"),
            MajorityNotLost { left: usize, of: usize } =>
                error("{left} of {of} voters belong to the cluster, and name others by themselves once most of them \
                    are there")
                remedy("start those that are down, or if they are lost for good remove them before: dunlin node rm"),
        }
        /// New voters need the confirmation that the lost nodes are off.
        "voters-may-run" (BadRequest) {
            LostMayRun { nodes: String } =>
                error("if any of these still runs where this node does not hear it, what has partition: majority \
                    can run twice, there and here: {nodes}")
                remedy("make sure that they are off, and then say so with --lost-are-off"),
        }
    }
}

const LISTS: &str = "set and remove belong to label and taint, and one of them must name something";
const TAINT: &str = "write KEY[=VALUE][:EFFECT], where EFFECT is no-schedule (the default) or no-execute";
