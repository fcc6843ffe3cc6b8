//! The problems of a service's unnamed volumes, changed files and host paths.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{DataOwner, Home, ServiceKey, Slot};

use super::ProblemRow;
use crate::contract::ProblemReason;
use crate::data::deploy::host_paths::{HOME_REMEDY, list_left_behind};
use crate::data::deploy::protection::has_other_host;
use crate::query::SubjectKind;
use crate::text::home_name;
use crate::text::listed;
use crate::view::implicit::{is_superseded, may_tie};
use crate::view::journals::find_database;
use crate::view::mounts::is_provided;
use crate::view::{InForce, View};

pub(super) fn problems(view: &View, key: &ServiceKey, current: &InForce) -> impl Iterator<Item = ProblemRow> {
    of_unused_data(view, key, current)
        .into_iter()
        .chain(of_separate_file(view, key, current))
        .chain(of_host_paths(view, key, current))
}

/// The problem of a service that would leave written data behind on its host.
fn of_host_paths(view: &View, key: &ServiceKey, current: &InForce) -> Option<ProblemRow> {
    let paths = list_left_behind(&key.stack, &current.service);
    if paths.is_empty() || !has_other_host(view) {
        return None;
    }
    let text = format!("would start on another host without its data in {}", listed(paths.into_iter().collect()));
    let row = ProblemRow::new(&ProblemReason::NoHome, SubjectKind::Service, key.to_string(), text);
    Some(ProblemRow { remedy: HOME_REMEDY.to_string(), ..row })
}

/// The problem of a service that has written data which no service uses.
fn of_unused_data(view: &View, key: &ServiceKey, current: &InForce) -> Option<ProblemRow> {
    let owners = view.owners_in(key, &current.service.spec).filter(|owner| may_tie(owner, current.service.mode));
    let all = owners.filter(|owner| is_single(view, key, current, owner)).flat_map(|owner| view.data_of(owner));
    let unused: Vec<_> = all.filter(|(volume, _)| view.implicit_users(volume).next().is_none()).collect();
    let Some((volume, home)) = unused.first() else { return of_covered_data(view, key, current) };
    let node = home_name(view, home.node);
    let undrain = if view.is_drained(home.node) { ", once that node is undrained" } else { "" };
    let text = format!(
        "does not use its data in {} on {node}; `dunlin volume rm {volume}` gives it up, and `dunlin volume home \
         {volume} {node}` returns to it{undrain}",
        volume.describe()
    );
    Some(ProblemRow { count: unused.len(), ..row(view, &ProblemReason::DataSetAside, key, home, text) })
}

/// The problem of a service whose last container wrote to an unnamed volume after a deploy had replaced that mount.
fn of_covered_data(view: &View, key: &ServiceKey, current: &InForce) -> Option<ProblemRow> {
    let owners = view.volume_owners(key, Slot::Number(0)).map(|(_, owner)| owner);
    let covered = owners.filter(|owner| {
        matches!(owner, DataOwner::Volume { target, .. } if is_provided(&current.service.spec.workload, target))
            && may_tie(owner, current.service.mode)
    });
    let (volume, home) = covered
        .flat_map(|owner| view.data_of(owner))
        .find(|(volume, home)| is_superseded(home) && view.services_mounting(volume).next().is_none())?;
    let node = home_name(view, home.node);
    let text = format!("does not use its data in volume {volume} on {node}; `dunlin volume rm {volume}` gives it up");
    Some(row(view, &ProblemReason::DataSetAside, key, home, text))
}

/// False if a service has a copy of a file on each of its nodes. It then leaves one behind with every move.
fn is_single(view: &View, key: &ServiceKey, current: &InForce, owner: &DataOwner) -> bool {
    view.current_data(owner).is_none() || view.tie_of(key, &current.service.spec, owner).is_some()
}

/// The problem of a service that runs apart from a file that has changed.
fn of_separate_file(view: &View, key: &ServiceKey, current: &InForce) -> Option<ProblemRow> {
    let owners = view.owners_in(key, &current.service.spec).filter(|owner| may_tie(owner, current.service.mode));
    owners.filter(|owner| !is_single(view, key, current, owner)).find_map(|owner| {
        let (DataOwner::File { source, .. }, None) = (owner, find_database(owner)) else { return None };
        let (_, home) = view.current_data(owner)?;
        view.of_service(key).find(|(node, _, alloc)| alloc.phase.is_live() && *node != home.node)?;
        let text = format!(
            "does not see the changes to {source} on {}, because it cannot run only there; if that is fine, list the \
             file under `x-dunlin.cache`",
            home_name(view, home.node)
        );
        Some(row(view, &ProblemReason::FileNotShared, key, home, text))
    })
}

fn row(view: &View, reason: &ProblemReason, key: &ServiceKey, home: &Home, text: String) -> ProblemRow {
    ProblemRow {
        node: Some(home_name(view, home.node)),
        since_ms: Some(home.since.wall().0),
        ..ProblemRow::new(reason, SubjectKind::Service, key.to_string(), text)
    }
}
