//! Answers reads from the node's view. These functions run inside a turn of the loop.

use std::collections::BTreeSet;

use dunlin_core::Node;
use dunlin_core::contract::{NodeProblem, Problem, ProblemKind, RequestProblem, ServiceProblem};
use dunlin_core::query::{self, ask, trust::AdmittedNode};
use dunlin_core::storage::Cluster;
use dunlin_core::text::published_name;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RevisionId, ServiceKey, ServiceName, StackName};
use dunlin_gossip::wire::RecordId;
use dunlin_host::clock;
use serde::Serialize;

use crate::run::Agent;
use crate::run::call::{Listing, OutputLocation, OutputOf, Question, ResolvedNode, SharedName};
use crate::run::queue::Rows;
use crate::status::metrics;

/// The shortest id prefix that is accepted as a node id.
const SHORTEST_ID: usize = 4;
/// Maximum number of node names that an error lists.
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
            Listing::Cluster => rows(query::cluster(node)),
            Listing::Network => rows(query::network(node)),
            Listing::Volumes => rows(query::volumes(node)),
            Listing::Rollouts => rows(query::rollouts(node)),
            Listing::Problems => rows(query::problems(node, clock::wall())),
            Listing::Tokens => rows(query::tokens(node)),
            Listing::Status => rows(self.snapshot()),
            Listing::Metrics => {
                let snapshot = self.snapshot();
                let problems = query::problems(node, clock::wall());
                Box::new(move || metrics::text(&snapshot, &problems).into_bytes())
            }
        }
    }
}

fn rows(rows: impl Serialize + Send + 'static) -> Rows {
    Box::new(move || json(&rows))
}

pub(crate) fn json<T: Serialize>(rows: &T) -> Vec<u8> {
    // Rows are plain data with string keys, so serialization cannot fail.
    serde_json::to_vec(rows).unwrap_or_else(|_| b"null".to_vec())
}

/// Answers a question about placement, as JSON.
pub(crate) fn question(node: &Node, question: Question) -> Result<Vec<u8>, Problem> {
    let view = node.view();
    let voters = &node.voters().voters;

    match question {
        Question::Explain(replica) => ask::explain_at(node, &replica).map(|found| json(&found)),
        Question::Plan { stack, decided, policies, options, warnings, notes } => {
            let removals = node.check_replacement(&stack, &decided.services, &options)?;
            let view = view.with_homes(&decided);
            let mut plan = ask::plan(&view, voters, &stack, &decided.services, &policies)?;
            plan.warnings.splice(..0, decided.warnings());
            plan.notes = decided.remarks().chain(notes).collect();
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

/// A node's name: the one that it publishes, else the one in its admission, else its id.
pub(crate) fn name(node: &Node, id: NodeId) -> String {
    known_name(node, id).unwrap_or_else(|| id.to_string())
}

/// The name that a node publishes, or else the name in its admission. None after its removal.
pub(crate) fn known_name(node: &Node, id: NodeId) -> Option<String> {
    let published = published_name(node.view(), id).cloned();
    published.or_else(|| Some(node.admission_of(id)?.name)).map(|name| name.to_string())
}

/// The node that a request names, with the nodes that it admitted and the tokens that it issued.
pub(crate) fn resolve_node(node: &Node, text: &str, shared_name: SharedName) -> Result<ResolvedNode, Problem> {
    let known = find_node(node, text, shared_name)?;
    let admitted = query::trust::admitted_by(node, known.node);
    let tokens = query::trust::tokens_of(node, known.node);
    Ok(ResolvedNode { known, admitted, tokens })
}

/// Finds a node by name, id or id prefix. If several match, nodes that were not removed take precedence.
fn find_node(node: &Node, text: &str, shared_name: SharedName) -> Result<AdmittedNode, Problem> {
    let begins = |id: NodeId| text.len() >= SHORTEST_ID && id.to_string().starts_with(text);
    let all = query::trust::rostered(node);
    let means = |known: &&AdmittedNode| known.name == text || begins(known.node);
    let (gone, mut here): (Vec<&AdmittedNode>, Vec<&AdmittedNode>) =
        all.iter().filter(means).partition(|known| known.removed);
    let state = |known: &AdmittedNode| node.view().nodes().get(&known.node).and_then(|seen| seen.state);
    let is_live = |known: &&AdmittedNode| matches!(state(known), Some(MemberState::Alive | MemberState::Suspect));
    if shared_name == SharedName::PreferLive && here.iter().all(|known| known.name == text) && here.iter().any(is_live)
    {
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
            let describe = |known: &&AdmittedNode| match state(known) {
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

/// Resolves the names in a restart request to services.
///
/// A name is a service or a stack. A trailing `/` selects the stack if a service has the same name. A stack stands for
/// its long-running services: a job is rerun only if it is named.
pub(crate) fn services_to_restart(node: &Node, names: &[String]) -> Result<BTreeSet<ServiceKey>, Problem> {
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

/// Resolves a revision id of a service, or a prefix of one.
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

/// Resolves the name of a conflict to its register.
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
pub(crate) fn locate(node: &Node, of: OutputOf) -> Result<OutputLocation, Problem> {
    let found = match of {
        OutputOf::Replica { name, follow } => {
            query::logs_of(node, &name, follow).ok_or(ServiceProblem::NothingRuns { text: name })
        }
        OutputOf::Allocation(id) => {
            query::node_of_allocation(node, id).map(|at| (at, id)).ok_or(ServiceProblem::UnknownAllocation { id })
        }
    };
    found.map(|(node, alloc)| OutputLocation { node, alloc }).map_err(Problem::from)
}
