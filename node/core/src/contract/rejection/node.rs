//! Rejections with a node: its admission, orders and removal, and the voters.

use alloc::string::String;

use dunlin_gossip::id::NodeId;

use super::table::rejections;

rejections! {
    /// A request about a node or the voters fails.
    pub enum NodeRejection {
        /// The node does not belong to the cluster.
        "no-such-node" (NotFound) {
            NoSuchNode { text: String, known: String } =>
                error("there is no node {text}") remedy("the nodes are {known}"),
            NeverAdmitted { node: NodeId } =>
                error("node {node} was never admitted") remedy("`dunlin nodes` lists the members"),
            NotAMember { node: NodeId } =>
                error("node {node} does not belong to the cluster") remedy("`dunlin nodes` lists the members"),
        }
        /// The fields of an order do not go together.
        "invalid-order" (BadRequest) {
            OrderNamesNothing => error("the order has nothing to set or remove") remedy("{LISTS}"),
            OrderTakesNoLists => error("this order does not take set or remove") remedy("{LISTS}"),
            DeadlineWithoutDrain => error("only a drain can have a deadline") remedy("omit deadline_ms"),
        }
        /// A label is malformed, or there are too many.
        "invalid-label" (BadRequest) {
            LabelWithoutValue { text: String } =>
                error("{text} is not a valid label") remedy("write LABEL=VALUE, or LABEL- to remove it"),
            InvalidLabel { label: String, value: String } =>
                error("{label}={value} is not a valid label")
                remedy("write letters, digits, '-', '_', '.' or '/', then '=' and a value"),
            InvalidLabelValue { label: String, value: String, remedy: &'static str } =>
                error("{value:?} is not a valid {label}") remedy("{remedy}"),
            TooManyLabels { count: usize, limit: usize } =>
                error("{count} labels") remedy("a node can have at most {limit}"),
        }
        /// No operator gave the node this label.
        "no-such-label" (BadRequest) {
            NoSuchLabel { label: String } =>
                error("no operator gave this node the label {label}") remedy("`dunlin nodes --json` shows labels"),
        }
        /// A taint is malformed, or there are too many.
        "invalid-taint" (BadRequest) {
            UnreadableTaint { text: String } => error("{text} is not a valid taint") remedy("{TAINT}"),
            UnknownTaintEffect { text: String } => error("{text}- has an unknown taint effect") remedy("{TAINT}"),
            InvalidTaint { text: String } =>
                error("{text} is not a valid taint")
                remedy("write KEY or KEY=VALUE of letters, digits, '-', '_', '.' or '/'"),
            TooManyTaints { count: usize, limit: usize } =>
                error("{count} taints") remedy("a node can have at most {limit}"),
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
                remedy("use --compromised to repeat the steps for a compromised node"),
        }
        /// A node cannot remove itself.
        "removes-itself" (BadRequest) {
            RemovesItself =>
                error("a node cannot remove itself: its peers could not confirm the removal")
                remedy("ask another node"),
            IsTheAskedNode { name: String } =>
                error("{name} received this request, and cannot remove itself") remedy("ask another node"),
        }
        /// The node is up, and has data that must move before its removal.
        "node-has-data" (BadRequest) {
            HasLiveData { name: String, data: String } =>
                error("{name} is up and has {data}, whose standby may miss the last writes")
                remedy("move the data with `dunlin node drain {name} --wait`, or stop its services, \
                    wait two minutes for the copy, and shut {name} down before you remove it"),
        }
        /// The joining node was removed permanently.
        "revoked" (Denied) {
            Revoked => error("this node was removed permanently") remedy("start it with an empty data directory"),
        }
        /// Another node has the joining node's name.
        "name-taken" (Denied) {
            NameTaken { node: NodeId, name: String } =>
                error("node {node} is named {name} already") remedy("choose another with --name"),
        }
        /// The cluster can still name voters by itself.
        "voters-not-lost" (BadRequest) {
            FounderNotLost { founder: String } =>
                error("{founder}, the first node, has not named any voters yet and will do so itself")
                remedy("start it, or if it is permanently lost, remove it first: dunlin node rm"),
            MajorityNotLost { left: usize, of: usize } =>
                error("{left} of {of} voters belong to the cluster, and will name new ones once a majority is up")
                remedy("start those that are down, or if they are permanently lost, remove them first: dunlin node rm"),
        }
        /// New voters need the confirmation that the lost nodes are off.
        "voters-may-run" (BadRequest) {
            LostMayRun { nodes: String } =>
                error("partition: majority services can run twice if any of these nodes still runs: {nodes}")
                remedy("make sure that they are off, then confirm with --lost-are-off"),
        }
    }
}

const LISTS: &str = "only label and taint take set and remove, and they need at least one entry";
const TAINT: &str = "write KEY[=VALUE][:EFFECT], where EFFECT is no-schedule (the default) or no-execute";
