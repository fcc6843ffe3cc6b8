//! Tells the user who deploys which data gets a standby unasked, and which data of a protected stack gets none.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{
    CopyState, Home, MountSource, Protection, ProtectionLevel, Purpose, Service, StackName, Volume, VolumeName,
};

use super::{Decided, Note};
use crate::text::listed;
use crate::view::View;
use crate::view::implicit::is_superseded;
use crate::view::mounts::{binds, is_within};

/// Folders with devices, sockets and the kernel's files.
pub(crate) const NO_DATA: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/var/run"];

/// The levels of protection that a Compose file states.
type Levels = BTreeMap<VolumeName, ProtectionLevel>;

/// The data that the services of a stack mount.
#[derive(Default)]
struct MountedData {
    /// The volumes and folders that have a home, or will get one.
    homed: BTreeSet<VolumeName>,
    /// The writable host paths of which each node has its own.
    homeless: BTreeSet<String>,
}

impl MountedData {
    fn of<'a>(stack: &StackName, services: impl Iterator<Item = &'a Service>) -> Self {
        let mut data = Self::default();
        for Service { mode, spec } in services {
            let homed: Vec<VolumeName> = spec.data(stack).filter(|_| !mode.is_global()).collect();
            let shipped = spec.workload.shipments().iter().filter(|shipment| shipment.purpose == Purpose::Copy);
            let others = homed.iter().map(|name| &*name.0).chain(shipped.map(|it| &*it.source)).chain(NO_DATA);
            let writable = binds(spec).filter(|(.., mount)| !mount.read_only).map(|(path, ..)| path);
            data.homeless.extend(writable.filter(|path| !others.clone().any(|other| is_within(path, other))));
            data.homed.extend(homed.iter().cloned());
        }
        data
    }
}

/// False for data that no service waits for: there is none yet, or it is an unnamed volume of one of several replicas.
pub(crate) fn is_worth_copying(view: &View, name: &VolumeName, home: &Home) -> bool {
    let ties =
        |service| view.services().get(service).is_some_and(|it| view.ties(service, &it.service.spec).contains(name));
    let is_needed = || home.implicit.is_none() || view.group_of(name).is_some() || view.implicit_users(name).any(ties);
    !home.vacant && !is_superseded(home) && is_needed()
}

/// The writable host paths and the volumes of a stack that have no home, because each node has its own.
pub(crate) fn list_homeless(view: &View, stack: &StackName) -> BTreeSet<String> {
    list_homeless_of(stack, &view.services_of(stack).map(|(_, current)| &*current.service).collect::<Vec<_>>())
}

/// The data without a home that some services of a stack write to.
pub(crate) fn list_homeless_of(stack: &StackName, services: &[&Service]) -> BTreeSet<String> {
    let services = || services.iter().copied();
    let MountedData { homed, mut homeless } = MountedData::of(stack, services());
    for mount in services().flat_map(|service| service.spec.workload.mounts()).filter(|mount| !mount.read_only) {
        if let MountSource::Volume(Volume { name: Some(name), .. }) = &mount.source {
            let name = VolumeName::resolve(name, stack);
            homeless.extend((!homed.contains(&name)).then_some(name.0));
        }
    }
    homeless
}

/// True if the cluster has another machine. Nodes on loopback addresses share this node's disk.
pub(crate) fn has_other_host(view: &View) -> bool {
    let others = view.nodes().iter().filter(|(node, _)| **node != view.me());
    let mut addresses = others.filter_map(|(_, known)| known.header.as_ref()).flat_map(|header| &header.addresses);
    addresses.any(|address| !address.ip().is_loopback())
}

impl Decided {
    /// Renames the folders whose services keep the data of another checkout.
    #[must_use]
    pub fn redirect_levels(&self, levels: Levels) -> Levels {
        let redirect = |name: VolumeName| {
            // The notes have the inner paths first.
            let kept = self.notes.iter().find_map(|note| match note {
                Note::FolderKept { written, kept, .. } if is_within(&name.0, written) => {
                    Some(format!("{kept}{}", name.0.strip_prefix(written.as_str())?))
                }
                _ => None,
            });
            kept.map_or(name, VolumeName)
        };
        levels.into_iter().map(|(name, level)| (redirect(name), level)).collect_map()
    }

    /// The notes on what this deploy changes about second copies. `view` is the cluster before the deploy.
    #[must_use]
    pub fn describe_protection(&self, view: &View, stack: &StackName, levels: &Levels) -> Vec<String> {
        let before = MountedData::of(stack, view.services_of(stack).map(|(_, current)| &*current.service));
        let after = MountedData::of(stack, self.services.values());
        let protections = &view.copies.protections;
        let is_standby = |protection: &&Protection| protection.level != ProtectionLevel::Off;
        let default = protections.get(&None).filter(is_standby).filter(|_| has_other_host(view));
        let recorded = |name: &VolumeName| protections.get(&Some(name.clone()));
        // The deploy removes the levels that the stack's file no longer states.
        let own_level = |name: &VolumeName| {
            let kept = recorded(name).filter(|protection| protection.stack.as_ref() != Some(stack));
            levels.get(name).copied().or_else(|| kept.map(|protection| protection.level))
        };
        let is_default = default.is_some();
        let is_protected = |own: Option<ProtectionLevel>| own.map_or(is_default, |it| it != ProtectionLevel::Off);

        let mut notes = Vec::new();
        let new = after.homed.difference(&before.homed).filter(|name| !view.volumes().contains_key(*name));
        let unasked: Vec<String> = new.filter(|name| own_level(name).is_none()).map(ToString::to_string).collect();
        if let Some(default) = default.filter(|_| !unasked.is_empty()) {
            let limit = default.size_limit.map(|bytes| format!(" (up to {} GB each)", bytes / 1_000_000_000));
            notes.push(format!(
                "another host keeps a copy of {}{}; `x-dunlin: {{protect: off}}` on a volume prevents that",
                listed(unasked),
                limit.unwrap_or_default()
            ));
        }
        let was_protected = before.homed.iter().any(|name| is_protected(recorded(name).map(|it| it.level)));
        let is_asked = |path: &String| levels.get(&VolumeName(path.clone())) >= Some(&ProtectionLevel::Standby);
        let has_protected = after.homed.iter().any(|name| is_protected(own_level(name)));
        for path in after.homeless.iter().filter(|path| has_protected || is_asked(path)) {
            let name = VolumeName(path.clone());
            let was_asked = recorded(&name).filter(is_standby).is_some();
            let was_named = before.homeless.contains(path) && (was_protected || was_asked);
            if !was_named && own_level(&name) != Some(ProtectionLevel::Off) {
                notes.push(format!("{path} gets no second copy: each host has its own, so it has no home"));
            }
        }
        if self.services.values().all(|service| service.spec.copy_pause.is_none()) {
            notes.extend(after.homed.iter().filter(|name| is_protected(own_level(name))).find_map(|name| {
                let CopyState::Behind { why, .. } = &view.group_of(name)?.1.state else { return None };
                Some(format!("the copy of {name} is behind: {why}"))
            }));
        }
        notes
    }
}
