//! Captures the node's records for a backup.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{FloatingAddress, ReplicaKey, RouteSettings, Service, ServiceKey, Slot};
use dunlin_gossip::wire::codec;

use super::Node;
use crate::access::users;
use crate::contract::RUN_OF_LABEL;
use crate::contract::settings::{Encoded, Setting};
use crate::data::backup::coverage;
use crate::data::backup::state::{ClusterState, SavedNode, SavedService};
use crate::data::homes::host_names;
use crate::images::stored::needed_by;
use crate::jobs::one_off::is_unnamed;
use crate::notify::targets;
use crate::requests::revisions;
use crate::text::home_name;
use crate::view::View;
use crate::{registries, secrets};

impl ClusterState {
    /// Reads a node's records. The caller has to open the sealed values, and to list the blobs of the images.
    #[must_use]
    pub fn capture(node: &Node) -> Self {
        let view = node.view();
        let mut state = Self {
            settings: list_settings(node),
            access: view.http().access.as_deref().cloned().map(Encoded),
            users: users::list(node.gossip().state()).into_iter().map(Encoded).collect(),
            public_names: view.public_zones().cloned().map(Encoded).collect(),
            ..Self::default()
        };
        for key in view.services().keys() {
            let Some(saved) = capture_service(node, key) else { continue };
            state.images.extend(needed_by(&saved.service.0).map(|image| (image.to_string(), Vec::new())));
            state.stacks.entry(key.stack.clone()).or_default().insert(key.service.clone(), saved);
        }
        let used = coverage::judge_all(view).filter_map(|(volume, _)| view.volumes().get_key_value(volume));
        state.homes = used.map(|(volume, home)| (volume.clone(), Encoded(home.clone()))).collect();
        let members = view.nodes().keys().copied().filter(|id| node.gossip().roster().admits(*id));
        for id in members.chain(state.homes.values().map(|home| home.0.node)) {
            let header = view.nodes().get(&id).and_then(|known| known.header.as_ref());
            let labels = header
                .map(|header| header.labels.iter().map(|(key, value)| (key.clone(), value.clone())).collect())
                .unwrap_or_default();
            state.nodes.insert(id.to_string(), SavedNode { name: home_name(view, id), labels });
        }
        state
    }
}

/// None for the job of a `run` command.
fn capture_service(node: &Node, key: &ServiceKey) -> Option<SavedService> {
    let view = node.view();
    let revision = revisions::current(node, key)?;
    let service = &*revision.service;
    if service.spec.labels.contains_key(RUN_OF_LABEL) || is_unnamed(&key.service, service) {
        return None;
    }
    let has_exited = !view.list_ended_slots(key).is_empty()
        && !view.of_service(key).any(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(node));
    let read_host_name = |slot| {
        let replica = ReplicaKey { service: key.clone(), slot: Slot::Number(slot) };
        Some((slot, host_names::read(node.gossip().state(), &replica)?))
    };
    Some(SavedService {
        service: Encoded(with_newest_files(view, key, service)),
        policy: revision.policy,
        externals: revision.provenance.map(|provenance| provenance.externals).unwrap_or_default(),
        data: view.reach_of(key, &service.spec),
        is_stopped: view.stop_of(key).is_some(),
        has_run: service.mode.cron().is_none() && (view.finished(key).next().is_some() || has_exited),
        host_names: (1..=service.mode.count().unwrap_or(0).max(1)).filter_map(read_host_name).collect(),
    })
}

/// A service with the newest content of its originals, unless that outgrows a specification.
fn with_newest_files(view: &View, key: &ServiceKey, service: &Service) -> Service {
    let mut newest = service.clone();
    newest.spec.workload = view.with_newest_files(key, &service.spec);
    if codec::encode(&newest.spec).len() <= MAX_SPEC { newest } else { service.clone() }
}

fn list_settings(node: &Node) -> Vec<Setting> {
    let state = node.gossip().state();
    let view = node.view();
    let http = view.http();
    let mut all = Vec::new();
    all.extend(secrets::stored(state).map(|(key, it)| Setting::Secret(key, Encoded(it))));
    all.extend(registries::logins(state).map(|(host, it)| Setting::Login(host, Encoded(it))));
    all.extend(targets::all(state).into_iter().map(|(name, it)| Setting::Notify(name, Encoded(it))));
    all.extend(http.credentials.iter().map(|(key, it)| Setting::Credential(key.clone(), Encoded((**it).clone()))));
    all.extend(http.certificates.iter().map(|(key, it)| Setting::Certificate(key.clone(), Encoded((**it).clone()))));
    all.extend((http.settings != RouteSettings::default()).then(|| Setting::Routes(Encoded(http.settings.clone()))));
    all.extend(
        view.addressing().floating.iter().map(|(ip, it)| Setting::Address(*ip, Encoded(FloatingAddress::clone(it)))),
    );
    for (name, protection) in &view.copies.protections {
        // A restored cluster has other hosts, so it asks for consent again.
        let mut saved = protection.clone();
        saved.may_leave_site = false;
        saved.more_standbys.clear();
        all.push(Setting::Protection(name.clone(), Encoded(saved)));
    }
    all
}
