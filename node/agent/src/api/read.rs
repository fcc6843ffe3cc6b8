//! Reads of the node's view, answered inside the loop's turn.

use std::collections::BTreeSet;

use dunlin_core::Node;
use dunlin_core::contract::{NodeProblem, Problem, ProblemKind, RequestProblem, ServiceProblem};
use dunlin_core::query::{self, ask, trust::Rostered};
use dunlin_core::storage::Cluster;
use dunlin_core::text::published_name;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RevisionId, ServiceKey, ServiceName, StackName};
use dunlin_gossip::wire::RecordId;
use serde::Serialize;

use crate::api::call::{Listing, Located, MeantNode, Namesakes, OutputOf, Question};
use crate::api::queue::Rows;
use crate::run::Agent;
use crate::status::metrics;

/// The shortest beginning of an id that is taken for one.
const SHORTEST_ID: usize = 4;
/// Names that an error lists.
const MAX_NAMES: usize = 8;

impl Agent {
    /// A snapshot of a listing's rows.
    pub(crate) fn list(&self, listing: Listing) -> Rows {
        let node = &self.node;
        match listing {
            Listing::Nodes => rows(query::nodes(node)),
            Listing::Services => rows(query::services(node)),
            Listing::Allocations => rows(query::allocations(node)),
            Listing::PastAllocations => rows(query::past_allocations(node)),
            Listing::Stacks => rows(query::stacks(node)),
            Listing::Conflicts => rows(query::conflicts(node)),
            Listing::Flock => rows(query::flock(node)),
            Listing::Network => rows(query::network(node)),
            Listing::Volumes => rows(query::volumes(node)),
            Listing::Rollouts => rows(query::rollouts(node)),
            Listing::Tokens => rows(query::tokens(node)),
            Listing::Status => rows(self.sight()),
            Listing::Metrics => {
                let sight = self.sight();
                Box::new(move || metrics::text(&sight).into_bytes())
            }
        }
    }
}

fn rows(rows: impl Serialize + Send + 'static) -> Rows {
    Box::new(move || json(&rows))
}

pub(crate) fn json<T: Serialize>(rows: &T) -> Vec<u8> {
    // Rows are plain data with text keys, which serde_json always expresses.
    serde_json::to_vec(rows).unwrap_or_else(|_| b"null".to_vec())
}

/// The answer to a question about placement, as it is served.
pub(crate) fn question(node: &Node, question: Question) -> Result<Vec<u8>, Problem> {
    let (view, voters) = (node.view(), &node.voters().voters);

    match question {
        Question::Explain(replica) => ask::explain_at(node, &replica).map(|found| json(&found)),
        Question::Plan { stack, decided, policies, options, warnings } => {
            let removals = node.check_replacement(&stack, &decided.services, &options)?;
            let view = view.with_homes(&decided.homes);
            let mut plan = ask::plan(&view, voters, &stack, &decided.services, &policies)?;
            plan.warnings.splice(..0, decided.notes.iter().map(ToString::to_string));
            plan.warnings.extend(removals.into_iter().chain(warnings));
            Ok(json(&plan))
        }
        Question::WhatIf(changes) => ask::suppose(view, voters, &changes).map(|supposed| json(&supposed)),
    }
}

/// The recorded facts about data and about a stack's last deploy.
pub(crate) fn storage(node: &Node, stack: Option<&StackName>) -> Cluster {
    Cluster::of(node.view(), stack)
}

/// A node's name: what it says of itself, else under which it was admitted, else its id.
pub(crate) fn name(node: &Node, id: NodeId) -> String {
    known_name(node, id).unwrap_or_else(|| id.to_string())
}

/// The name that a node publishes, or else the name in its admission. None after its removal.
pub(crate) fn known_name(node: &Node, id: NodeId) -> Option<String> {
    let published = published_name(node.view(), id).cloned();
    published.or_else(|| Some(node.admission_of(id)?.name)).map(|name| name.to_string())
}

/// The node that a request names, with the nodes that it admitted and the tokens that it issued.
pub(crate) fn meant_node(node: &Node, text: &str, namesakes: Namesakes) -> Result<MeantNode, Problem> {
    let known = find_node(node, text, namesakes)?;
    let (admitted, tokens) = (query::trust::admitted_by(node, known.node), query::trust::tokens_of(node, known.node));
    Ok(MeantNode { known, admitted, tokens })
}

/// The node meant by a name, an id or the beginning of one. Of namesakes the one that was not removed is meant.
fn find_node(node: &Node, text: &str, namesakes: Namesakes) -> Result<Rostered, Problem> {
    let begins = |id: NodeId| text.len() >= SHORTEST_ID && id.to_string().starts_with(text);
    let all = query::trust::rostered(node);
    let means = |known: &&Rostered| known.name == text || begins(known.node);
    let (gone, mut here): (Vec<&Rostered>, Vec<&Rostered>) = all.iter().filter(means).partition(|known| known.removed);
    let state = |known: &Rostered| node.view().nodes().get(&known.node).and_then(|seen| seen.state);
    let is_live = |known: &&Rostered| matches!(state(known), Some(MemberState::Alive | MemberState::Suspect));
    if namesakes == Namesakes::PreferLive && here.iter().all(|known| known.name == text) && here.iter().any(is_live) {
        here.retain(is_live);
    }
    match (here.as_slice(), gone.as_slice()) {
        ([one], _) | ([], [one]) => Ok((*one).clone()),
        ([], []) => {
            let mut names: Vec<&str> =
                all.iter().filter(|known| !known.removed).map(|known| known.name.as_str()).collect();
            names.sort_unstable();
            let more = if names.len() > MAX_NAMES { ", ..." } else { "" };
            let shown = names.get(..MAX_NAMES).unwrap_or(&names).join(", ");
            Err(NodeProblem::NoSuchNode { text: text.into(), known: shown + more }.into())
        }
        ([], many) | (many, _) => {
            let describe = |known: &&Rostered| match state(known) {
                Some(state) => format!("{} ({state})", known.node),
                None => known.node.to_string(),
            };
            let ids: Vec<String> = many.iter().map(describe).collect();
            Err(RequestProblem::AmbiguousNode { text: text.into(), matches: ids }.into())
        }
    }
}

/// Parses `stack/service`. The service need not exist.
pub(crate) fn service_key(text: &str) -> Result<ServiceKey, Problem> {
    let parse = |(stack, service)| {
        Some(ServiceKey { stack: StackName::new(stack).ok()?, service: ServiceName::new(service).ok()? })
    };
    let wrong = || RequestProblem::NotAServiceKey { text: text.into() }.into();
    text.split_once('/').and_then(parse).ok_or_else(wrong)
}

/// The service meant by `stack/service`, or by `service` alone where only one stack has it.
pub(crate) fn service(node: &Node, text: &str) -> Result<ServiceKey, Problem> {
    let means = |key: &&ServiceKey| key.to_string() == text || key.service.as_str() == text;
    let found: Vec<&ServiceKey> = node.view().services().keys().filter(means).collect();
    match found.as_slice() {
        [one] => Ok((*one).clone()),
        [] => Err(ServiceProblem::NoSuchService { name: text.into() }.into()),
        many => {
            let names: Vec<String> = many.iter().map(ToString::to_string).collect();
            Err(RequestProblem::AmbiguousName { text: text.into(), matches: names }.into())
        }
    }
}

/// The services that are to start anew: each by its name, or all of a stack that go on running by the stack's, with a `/`
/// behind it where a service is called so, too. Work that ends by itself is done once more only where it is named.
pub(crate) fn restarted(node: &Node, names: &[String]) -> Result<BTreeSet<ServiceKey>, Problem> {
    let mut all = BTreeSet::new();
    for text in names {
        let stack = text.strip_suffix('/').unwrap_or(text);
        let services = node.view().services().iter().filter(|(key, _)| key.stack.as_str() == stack);
        let services = services.filter(|(_, force)| force.service.mode.job().is_none());
        let stacked: BTreeSet<ServiceKey> = services.map(|(key, _)| key.clone()).collect();
        match service(node, text) {
            Ok(one) if stacked.iter().any(|other| *other != one) => {
                return Err(RequestProblem::ServiceOrStack {
                    text: text.to_string(),
                    service: one.to_string(),
                    stack: stack.to_string(),
                }
                .into());
            }
            Ok(one) => drop(all.insert(one)),
            Err(problem) if stacked.is_empty() || problem.kind() != ProblemKind::NotFound => {
                let of_replica = text.rsplit_once('.').and_then(|(name, _)| service(node, name).ok());
                return Err(of_replica.map_or(problem, |service| {
                    ServiceProblem::IsAReplica { text: text.to_string(), key: service }.into()
                }));
            }
            Err(_) => all.extend(stacked),
        }
    }
    Ok(query::with_followers(node, all))
}

/// The revision of a service that is meant by its id, or the beginning of one.
pub(crate) fn revision(node: &Node, service: &ServiceKey, text: &str) -> Result<RevisionId, Problem> {
    let rows = query::rollouts(node).into_iter().find(|row| row.service == service.to_string());
    let all = rows.map(|row| row.revisions).unwrap_or_default();
    let meant: Vec<String> = all.into_iter().map(|row| row.revision).filter(|id| id.starts_with(text)).collect();
    let unknown = || ServiceProblem::NoSuchRevision { key: service.clone(), text: text.into() }.into();
    match meant.as_slice() {
        [one] => RevisionId::parse(one).ok_or_else(unknown),
        [] => Err(unknown()),
        many => Err(RequestProblem::AmbiguousRevision { text: text.into(), matches: many.to_vec() }.into()),
    }
}

/// The register in conflict that is meant by its name.
pub(crate) fn conflict(node: &Node, text: &str) -> Result<RecordId, Problem> {
    match query::conflict_named(node, text).as_slice() {
        [(_, register)] => Ok(register.clone()),
        [] => Err(RequestProblem::NoSuchConflict { text: text.into() }.into()),
        many => {
            let names = many.iter().map(|(name, _)| name.clone()).collect();
            Err(RequestProblem::AmbiguousName { text: text.into(), matches: names }.into())
        }
    }
}

/// The allocation whose output a client wants, and its node.
pub(crate) fn locate(node: &Node, of: OutputOf) -> Result<Located, Problem> {
    let found = match of {
        OutputOf::Replica { name, follow } => {
            query::logs_of(node, &name, follow).ok_or(ServiceProblem::NothingRuns { text: name })
        }
        OutputOf::Allocation(id) => {
            query::node_of_allocation(node, id).map(|at| (at, id)).ok_or(ServiceProblem::UnknownAllocation { id })
        }
    };
    found.map(|(node, alloc)| Located { node, alloc }).map_err(Problem::from)
}
