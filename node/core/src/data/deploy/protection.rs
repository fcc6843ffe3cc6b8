//! Tells the user who deploys which data gets a standby unasked, and which data of a protected stack gets none.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    CopyState, Home, MountSource, Protection, ProtectionLevel, Purpose, Service, StackName, Volume, VolumeName,
};

use super::{Decided, Note};
use crate::data::standby::scope::{Scope, ask_for_consent, can_keep_copies, may_span_sites};
use crate::text::{listed, node_name};
use crate::view::View;
use crate::view::headers::live_headers;
use crate::view::implicit::is_superseded;
use crate::view::mounts::{binds, find_bound_data, is_within, normalize};

/// Folders with devices, sockets and the kernel's files.
pub(crate) const NO_DATA: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/var/run"];

/// The levels of protection that a Compose file states.
type Levels = BTreeMap<VolumeName, ProtectionLevel>;

/// The data that the services of a stack mount.
#[derive(Default)]
struct MountedData {
    /// The volumes and folders that have a home, or will get one.
    homed: BTreeSet<VolumeName>,
    /// The volumes and folders in memory.
    memory: BTreeSet<VolumeName>,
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
            for name in homed.iter().cloned() {
                let set = if spec.is_in_memory(stack, &name) { &mut data.memory } else { &mut data.homed };
                set.insert(name);
            }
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
    let MountedData { homed, memory, mut homeless } = MountedData::of(stack, services());
    let mounts = services().flat_map(|Service { spec, .. }| {
        spec.workload.mounts().iter().filter(move |mount| !mount.read_only && find_bound_data(spec, mount).is_none())
    });
    for mount in mounts {
        if let MountSource::Volume(Volume { name: Some(name), .. }) = &mount.source {
            let name = VolumeName::resolve(name, stack);
            homeless.extend((!homed.contains(&name) && !memory.contains(&name)).then_some(name.0));
        }
    }
    homeless
}

/// The protections that folders inherit from the volumes that bind them, when a deploy ties the first service to them.
/// A folder keeps a protection of its own, and the file's `levels` override the inherited level.
pub(crate) fn list_inherited<'a>(
    view: &View,
    stack: &StackName,
    services: impl Iterator<Item = &'a Service>,
    levels: &Levels,
) -> BTreeMap<VolumeName, Protection> {
    let protections = &view.copies.protections;
    let mut inherited = BTreeMap::new();
    for Service { spec, .. } in services {
        for mount in spec.workload.mounts() {
            let MountSource::Volume(Volume { name: Some(name), .. }) = &mount.source else { continue };
            let Some(path) = find_bound_data(spec, mount) else { continue };
            let volume = VolumeName::resolve(name, stack);
            let Some(stored) = protections.get(&Some(volume.clone())) else { continue };

            let folder = VolumeName(normalize(path));
            let was_tied =
                view.services().iter().any(|(key, it)| it.service.spec.data(&key.stack).any(|tie| tie == folder));
            if was_tied || !folder.is_valid() || protections.contains_key(&Some(folder.clone())) {
                continue;
            }

            // The deploy removes a level that the stack's file no longer states.
            let is_kept = stored.stack.as_ref() != Some(stack) || levels.contains_key(&volume);
            if let Some(level) = levels.get(&folder) {
                inherited.insert(folder, Protection::stated_by(stack, *level, Some(stored)));
            } else if is_kept {
                inherited.insert(folder, stored.clone());
            }
        }
    }
    inherited
}

/// True if the cluster has another machine. Nodes on loopback addresses share this node's disk.
pub(crate) fn has_other_host(view: &View) -> bool {
    let others = view.nodes().iter().filter(|(node, _)| **node != view.me());
    let mut addresses = others.filter_map(|(_, known)| known.header.as_ref()).flat_map(|header| &header.addresses);
    addresses.any(|address| !address.ip().is_loopback())
}

/// The note on new data that gets no standby on some hosts, because nobody has consented to other sites. `protected` is
/// all protected data of the stack.
fn warn_of_new_data(view: &View, stack: &StackName, levels: &Levels, protected: &[&VolumeName]) -> Option<String> {
    let new = protected.iter().filter(|name| view.group_of(name).is_none());
    let new: Vec<String> = new.map(ToString::to_string).collect();
    if new.is_empty() {
        return None;
    }

    let mut protections = view.copies.protections.clone();
    protections.retain(|_, protection| protection.stack.as_ref() != Some(stack));
    for (name, level) in levels {
        let key = Some(name.clone());
        let stated = Protection::stated_by(stack, *level, view.copies.protections.get(&key));
        protections.insert(key, stated);
    }

    // Data without a home may land on any node.
    let mut homes: BTreeSet<NodeId> =
        protected.iter().filter_map(|name| view.volumes().get(*name)).map(|home| home.node).collect_set();
    if protected.iter().any(|name| !view.volumes().contains_key(*name)) {
        let able = live_headers(view).filter(|(node, header)| can_keep_copies(view, *node, header));
        homes.extend(able.map(|(node, _)| node));
    }
    let mut alone = Vec::new();
    for home in &homes {
        let scope = Scope::of(&protections, protected.iter().copied(), |node| node != home);
        if scope.lacks_consent(view, *home) {
            alone.push(node_name(view, *home));
        }
    }
    if alone.is_empty() {
        return None;
    }

    let place = if alone.len() == homes.len() { String::new() } else { format!(" if it lands on {}", listed(alone)) };
    let why = ask_for_consent(&protections, protected.iter().copied());
    Some(format!("{} gets no standby{place}: {why}", listed(new)))
}

/// The note on a volume that has no standby at its home, because nobody has consented to other sites.
fn warn_of_present_data(view: &View, name: &VolumeName) -> Option<String> {
    let (_, group) = view.group_of(name)?;
    let protections = &view.copies.protections;
    let scope = Scope::of(protections, group.members.keys(), |node| *node != group.home);
    let is_alone = group.standby.is_none_or(|node| node == group.home) && scope.lacks_consent(view, group.home);
    is_alone.then(|| format!("{name} has no standby: {}", ask_for_consent(protections, group.members.keys())))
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

    /// Gives the folder behind each bound volume the level of that volume, unless the folder has its own.
    pub fn add_levels_of_bound_folders(&self, stack: &StackName, levels: &mut Levels) {
        for Service { spec, .. } in self.services.values() {
            for mount in spec.workload.mounts() {
                if let MountSource::Volume(Volume { name: Some(name), .. }) = &mount.source
                    && let Some(level) = levels.get(&VolumeName::resolve(name, stack)).copied()
                    && let Some(folder) = find_bound_data(spec, mount)
                {
                    levels.entry(VolumeName(normalize(folder))).or_insert(level);
                }
            }
        }
    }

    /// The notes on what this deploy changes about second copies. `view` is the cluster before the deploy.
    #[must_use]
    pub fn describe_protection(&self, view: &View, stack: &StackName, levels: &Levels) -> Vec<String> {
        let before = MountedData::of(stack, view.services_of(stack).map(|(_, current)| &*current.service));
        let after = MountedData::of(stack, self.services.values());
        let protections = &view.copies.protections;
        let is_standby = |protection: &&Protection| protection.level != ProtectionLevel::Off;
        let default = protections.get(&None).filter(is_standby).filter(|_| has_other_host(view));
        let inherited = list_inherited(view, stack, self.services.values(), levels);
        let recorded = |name: &VolumeName| protections.get(&Some(name.clone())).or_else(|| inherited.get(name));
        // The deploy removes the levels that the stack's file no longer states.
        let own_level = |name: &VolumeName| {
            let kept = recorded(name).filter(|protection| protection.stack.as_ref() != Some(stack));
            levels.get(name).copied().or_else(|| kept.map(|protection| protection.level))
        };
        let is_default = default.is_some();
        let is_protected = |own: Option<ProtectionLevel>| own.map_or(is_default, |it| it != ProtectionLevel::Off);

        let mut notes = Vec::new();
        if may_span_sites(view) {
            let protected: Vec<&VolumeName> = after.homed.iter().filter(|name| is_protected(own_level(name))).collect();
            let of_present = protected.iter().find_map(|name| warn_of_present_data(view, name));
            notes.extend(of_present.or_else(|| warn_of_new_data(view, stack, levels, &protected)));
        }
        let has_consent = notes.is_empty();
        let new = after.homed.difference(&before.homed).filter(|name| !view.volumes().contains_key(*name));
        let unasked: Vec<String> = new.filter(|name| own_level(name).is_none()).map(ToString::to_string).collect();
        if let Some(default) = default.filter(|_| has_consent && !unasked.is_empty()) {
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
