//! Turns the lasting faults that agents report into problems.
//!
//! The faults of a down node stay listed. Otherwise each restart of its agent would end them and begin them again.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AgentFault, FaultKind};

use super::{ProblemRow, suggest_doctor};
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::public_zone::records::is_about_records;
use crate::query::SubjectKind;
use crate::registries::logins;
use crate::text::{listed, node_name, quoted};
use crate::view::View;
use crate::view::network::subnet_claims;

/// The problems that the agents of all nodes report.
pub(in crate::query) fn of_agents(node: &Node) -> Vec<ProblemRow> {
    let view = node.view();
    let mut faults = Vec::new();
    for (id, known) in view.nodes() {
        let Some(header) = known.stated().filter(|header| !header.agent_faults.is_empty()) else { continue };
        if known.state == Some(MemberState::Left) || node.gossip().roster().is_removed(*id) {
            continue;
        }
        // A dead engine or a full disk is a problem of its own, and explains why such chores fail.
        let is_explained = |fault: &AgentFault| !header.faults.is_empty() && needs_engine_or_disk(fault.kind);
        faults.extend(header.agent_faults.iter().filter(|fault| !is_explained(fault)).map(|fault| (*id, fault)));
    }

    let mut rows = of_logins(node, &faults);
    rows.extend(of_duplicates(view, &faults));
    rows.extend(faults.iter().filter_map(|(id, fault)| describe(view, *id, fault)));
    rows
}

const fn needs_engine_or_disk(kind: FaultKind) -> bool {
    matches!(
        kind,
        FaultKind::CONTAINER_STAYS
            | FaultKind::CONTAINER_CUT_OFF
            | FaultKind::CLEANUP_FAILED
            | FaultKind::VOLUME_UNPROTECTED
            | FaultKind::SOCKETS_CLOSED
    )
}

/// One problem for each rejected login, however many nodes report it.
fn of_logins(node: &Node, faults: &[(NodeId, &AgentFault)]) -> Vec<ProblemRow> {
    let view = node.view();
    let mut rows = Vec::new();
    for (registry, login) in logins(node.gossip().state()) {
        let mut reports = BTreeMap::new();
        for (id, fault) in faults.iter().filter(|(_, it)| it.kind == FaultKind::LOGIN_REJECTED) {
            // A down node cannot withdraw its report about an earlier login.
            if fault.subject == registry && (view.is_up(*id) || login.since <= fault.since) {
                reports.insert(node_name(view, *id), *fault);
            }
        }
        let Some(first) = reports.values().min_by_key(|fault| fault.since) else { continue };
        let hosts = listed(reports.keys().cloned().collect());
        let text = format!("rejects the login of {} on {hosts}: {}", login.username, first.detail);
        rows.push(ProblemRow {
            remedy: format!("dunlin registry login {registry}"),
            since_ms: Some(first.since.0),
            ..ProblemRow::new(&ProblemReason::LoginRejected, SubjectKind::Registry, registry, text)
        });
    }
    rows
}

/// One problem for each copy of a node, however many nodes report it.
fn of_duplicates(view: &View, faults: &[(NodeId, &AgentFault)]) -> Vec<ProblemRow> {
    let mut rows = BTreeMap::new();
    for (_, fault) in faults.iter().filter(|(_, it)| it.kind == FaultKind::DUPLICATE_NODE) {
        let Some((id, address)) = fault.subject.split_once(' ') else { continue };
        let Some(original) = view.nodes().keys().find(|known| known.to_string() == id) else { continue };
        let name = node_name(view, *original);
        let text = format!("has a copy at {address}, which was turned away; separate it, or delete it");
        let row = ProblemRow::new(&ProblemReason::DuplicateNode, SubjectKind::Node, name.clone(), text);
        rows.entry(&fault.subject).or_insert_with(|| ProblemRow {
            key: format!("{}:{id}:{address}", row.key),
            node: Some(name),
            remedy: format!("dunlin node separate # on {address}"),
            since_ms: Some(fault.since.0),
            ..row
        });
    }
    rows.into_values().collect()
}

/// True if a node claims more subnets than its engine refuses.
fn has_unblocked_subnet(view: &View, id: NodeId) -> bool {
    let header = view.nodes().get(&id).and_then(|known| known.stated());
    let faults = header.into_iter().flat_map(|header| &header.agent_faults);
    subnet_claims(header).len() > faults.filter(|fault| fault.kind == FaultKind::SUBNET_BLOCKED).count()
}

/// The problem of one fault. None for the kinds that are part of other rows.
fn describe(view: &View, id: NodeId, fault: &AgentFault) -> Option<ProblemRow> {
    let AgentFault { kind, subject, detail, since } = fault;
    let name = node_name(view, id);
    let of_node =
        |reason, what: &str| ProblemRow::new(reason, SubjectKind::Node, name.clone(), format!("{what}: {detail}"));
    let of_other =
        |reason, kind, what: &str| ProblemRow::new(reason, kind, subject.clone(), format!("{what}: {detail}"));
    let row = match *kind {
        FaultKind::DUPLICATE_NODE | FaultKind::LOGIN_REJECTED | FaultKind::REPLICA_UNREACHABLE => return None,
        kind if is_about_records(kind) => return None,
        FaultKind::SUBNET_BLOCKED if has_unblocked_subnet(view, id) => return None,
        FaultKind::SUBNET_BLOCKED => {
            of_node(&ProblemReason::AgentFault, &format!("cannot use {subject}, and finds no other subnet"))
        }
        FaultKind::API_CLOSED => of_node(&ProblemReason::ApiClosed, "does not serve the API over TLS"),
        FaultKind::DNS_FAILED => of_node(&ProblemReason::DnsFailed, &format!("its DNS fails for {subject}")),
        FaultKind::CERTIFICATE_STUCK => of_node(&ProblemReason::NodeCertificateStuck, "cannot change its certificate"),
        FaultKind::CLOCK_WRONG => of_node(&ProblemReason::ClockWrong, "accepts no writes"),
        FaultKind::RECORD_SKIPPED => of_node(&ProblemReason::RecordSkipped, "skips a record"),
        FaultKind::CONTAINER_STAYS => {
            of_node(&ProblemReason::CleanupFailed, &format!("cannot remove container {subject:.12}"))
        }
        FaultKind::CONTAINER_CUT_OFF => {
            of_node(&ProblemReason::ContainerCutOff, &format!("cannot route container {subject:.12} to other services"))
        }
        FaultKind::FILE_NOT_SENT => of_node(&ProblemReason::FileStale, &format!("edits of {subject} reach no copy")),
        FaultKind::FILE_NOT_UPDATED => {
            of_node(&ProblemReason::FileStale, &format!("cannot update a mounted file of {subject}"))
        }
        FaultKind::CLEANUP_FAILED => of_node(&ProblemReason::CleanupFailed, &format!("cannot remove {subject}")),
        FaultKind::NETWORK_OUTDATED => of_node(&ProblemReason::NetworkOutdated, &format!("cannot use {subject}")),
        FaultKind::SOCKETS_CLOSED => of_node(&ProblemReason::SocketsClosed, "cannot open the cluster's Docker sockets"),
        FaultKind::ZONE_UNSERVED => of_node(&ProblemReason::ZoneUnserved, "does not answer for the public zone"),
        FaultKind::ZONE_HOOK_FAILED => of_node(&ProblemReason::ZoneHookFailed, "the hook of the public name fails"),
        FaultKind::IMAGE_NOT_COPIED => of_other(
            &ProblemReason::ImageNotCopied,
            SubjectKind::Image,
            &format!("no other node takes a copy from {name}"),
        ),
        FaultKind::VOLUME_UNPROTECTED => of_other(
            &ProblemReason::VolumeUnprotected,
            SubjectKind::Volume,
            &format!("a prune on {name} could delete it"),
        ),
        FaultKind::FOREIGN_WRITER => of_other(
            &ProblemReason::ForeignWriter,
            SubjectKind::Volume,
            &format!("a container on {name} that dunlin has not started writes to it"),
        ),
        FaultKind::OLD_COPY_WRITTEN => {
            of_node(&ProblemReason::WritesSetAside, "has writes in an old copy, which reach no service")
        }
        FaultKind(number) => of_node(&ProblemReason::AgentFault, &format!("has a fault of kind {number} {subject}")),
    };
    let remedy = match *kind {
        FaultKind::DNS_FAILED | FaultKind::CERTIFICATE_STUCK | FaultKind::CLOCK_WRONG | FaultKind::RECORD_SKIPPED => {
            suggest_doctor(&name)
        }
        FaultKind::OLD_COPY_WRITTEN => {
            format!("touch {} # on {name}: first stop the writer, and take what you need", quoted(subject))
        }
        FaultKind::VOLUME_UNPROTECTED => {
            format!("docker ps --all # on {name}: remove that cause, and prune no volumes until then")
        }
        _ => String::new(),
    };
    Some(ProblemRow {
        // Two nodes can have one name, and one node several faults with one reason.
        key: format!("{}:{id}:{}:{subject}", row.key, kind.0),
        remedy,
        node: Some(name),
        since_ms: Some(since.0),
        ..row
    })
}
