//! Resolves the names in requests against the node's view. These functions run inside a turn of the loop.

use std::collections::BTreeSet;

use dunlin_core::contract::{
    AccessRejection, NodeRejection, Rejection, RejectionKind, RequestRejection, ServiceRejection,
};
use dunlin_core::query::trust::AdmittedNode;
use dunlin_core::validate::contradictions::stack_name_error;
use dunlin_core::{Node, query};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Grant, RevisionId, ServiceKey, StackName};
use dunlin_gossip::wire::RecordId;

/// The shortest id prefix that is accepted as a node id.
const SHORTEST_ID: usize = 4;
/// Maximum number of node names that an error lists.
const MAX_NAMES: usize = 8;

/// How to resolve a name that a live node shares with dead nodes, for example after a host was reinstalled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SharedName {
    /// Choose the live node.
    PreferLive,
    /// Choose no node: the request cannot be undone, so it must name the node by its id.
    Refuse,
}

/// Finds a node by name, id or id prefix. If several match, nodes that were not removed take precedence.
pub(super) fn find_node(node: &Node, text: &str, shared_name: SharedName) -> Result<AdmittedNode, Rejection> {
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
            Err(NodeRejection::NoSuchNode { text: text.into(), known: shown + more }.into())
        }
        ([], many) | (many, _) => {
            let describe = |known: &&AdmittedNode| match state(known) {
                Some(state) => format!("{} ({state})", known.node),
                None => known.node.to_string(),
            };
            let ids: Vec<String> = many.iter().map(describe).collect();
            Err(RequestRejection::AmbiguousNode { text: text.into(), matches: ids }.into())
        }
    }
}

/// The service meant by `stack/service`, or by `service` alone where only one stack has it.
pub(super) fn service(node: &Node, grant: &Grant, text: &str) -> Result<ServiceKey, Rejection> {
    if text.contains('/') && !grant.covers(text) {
        return Err(AccessRejection::OtherStack { what: text.into() }.into());
    }
    let means = |key: &&ServiceKey| key.to_string() == text || key.service.as_str() == text;
    let found: Vec<&ServiceKey> =
        node.view().services().keys().filter(|key| grant.covers(key.stack.as_str())).filter(means).collect();
    match found.as_slice() {
        [one] => Ok((*one).clone()),
        [] => Err(ServiceRejection::NoSuchService { name: text.into() }.into()),
        many => {
            let names: Vec<String> = many.iter().map(ToString::to_string).collect();
            Err(RequestRejection::AmbiguousName { text: text.into(), matches: names }.into())
        }
    }
}

/// Resolves the names in a restart request to services.
///
/// A name is a service or a stack. A trailing `/` selects the stack if a service has the same name. A stack stands for
/// its long-running services: a job is rerun only if it is named.
pub(super) fn services_to_restart(
    node: &Node,
    grant: &Grant,
    names: &[String],
) -> Result<BTreeSet<ServiceKey>, Rejection> {
    let mut all = BTreeSet::new();
    for text in names {
        let stack = text.trim_suffix('/');
        let services =
            node.view().services().iter().filter(|(key, _)| key.stack.as_str() == stack && grant.covers(stack));
        let services = services.filter(|(_, current)| current.service.mode.job().is_none());
        let stacked: BTreeSet<ServiceKey> = services.map(|(key, _)| key.clone()).collect();
        match service(node, grant, text) {
            Ok(one) if stacked.iter().any(|other| *other != one) => {
                return Err(RequestRejection::ServiceOrStack {
                    text: text.to_string(),
                    service: one.to_string(),
                    stack: stack.to_string(),
                }
                .into());
            }
            Ok(one) => {
                all.insert(one);
            }
            Err(rejection) if stacked.is_empty() || rejection.kind() != RejectionKind::NotFound => {
                let of_replica = text.rsplit_once('.').and_then(|(name, _)| service(node, grant, name).ok());
                return Err(of_replica.map_or(rejection, |service| {
                    ServiceRejection::IsAReplica { text: text.to_string(), key: service }.into()
                }));
            }
            Err(_) => all.extend(stacked),
        }
    }
    Ok(query::with_followers(node, all))
}

/// Resolves a revision id of a service, or a prefix of one.
pub(super) fn revision(node: &Node, service: &ServiceKey, text: &str) -> Result<RevisionId, Rejection> {
    let rows = query::rollouts(node).into_iter().find(|row| row.service == service.to_string());
    let all = rows.map(|row| row.revisions).unwrap_or_default();
    let meant: Vec<String> = all.into_iter().map(|row| row.revision).filter(|id| id.starts_with(text)).collect();
    let unknown = || ServiceRejection::NoSuchRevision { key: service.clone(), text: text.into() }.into();
    match meant.as_slice() {
        [one] => RevisionId::parse(one).ok_or_else(unknown),
        [] => Err(unknown()),
        many => Err(RequestRejection::AmbiguousRevision { text: text.into(), matches: many.to_vec() }.into()),
    }
}

/// Resolves the name of a conflict to its register.
pub(super) fn conflict(node: &Node, text: &str) -> Result<RecordId, Rejection> {
    match query::conflict_named(node, text).as_slice() {
        [(_, register)] => Ok(register.clone()),
        [] => Err(RequestRejection::NoSuchConflict { text: text.into() }.into()),
        many => {
            let names = many.iter().map(|(name, _)| name.clone()).collect();
            Err(RequestRejection::AmbiguousName { text: text.into(), matches: names }.into())
        }
    }
}

pub(super) fn stack_name(text: &str) -> Result<StackName, Rejection> {
    StackName::new(text)
        .map_err(|e| RequestRejection::InvalidStackName { name: text.into(), error: e.to_string() }.into())
}

/// Parses the name of a stack that is being deployed, and refuses names that DNS cannot serve. A stack that is being
/// removed may have such a name.
pub(super) fn deployable_stack(text: &str) -> Result<StackName, Rejection> {
    let name = stack_name(text)?;
    let refused = |why| RequestRejection::ReservedStackName { name: text.into(), why }.into();
    stack_name_error(text).map_or(Ok(name), |why| Err(refused(why)))
}

/// Adds the stack to the name of a replica, if the user has only some stacks. Others may have a service of that name.
pub(super) fn qualify_replica(node: &Node, grant: &Grant, text: String) -> Result<String, Rejection> {
    if grant.stacks.is_empty() || (text.contains('/') && grant.covers(&text)) {
        return Ok(text);
    }
    let mut found = text.rmatch_indices('.').map(|(end, _)| service(node, grant, &text[..end]));
    let key = found.find(Result::is_ok).unwrap_or_else(|| service(node, grant, &text))?;
    Ok(format!("{}/{text}", key.stack))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_name_that_dns_cannot_serve_can_be_removed_but_not_deployed() {
        for text in ["example.com", "Node", "17", "Shop"] {
            assert!(stack_name(text).is_ok() && deployable_stack(text).is_err(), "{text}");
        }
        assert!(deployable_stack("my_shop-2").is_ok() && deployable_stack("a b").is_err());
    }
}
