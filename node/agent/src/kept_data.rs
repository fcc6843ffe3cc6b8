//! Lists the data that a node leaves on its host, and deletes the volumes that `dunlin uninstall --wipe` may delete.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use dunlin_core::view::service_key;
use dunlin_data::old_copy::{find_kept, find_last_change, has_closed_entries, list_closed_databases};
use dunlin_drivers::removal::{list_engine_data, remove_volume};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Fate, Home, MountSource, OldData, Service, VolumeName};
use dunlin_gossip::wire::{Kind, Record};
use serde::{Deserialize, Serialize};

use crate::disk;
use crate::identity::removed::{Mark, load_identity};
use crate::uninstall::{UninstallError, block_on, lock, system_error};

/// The data that a node's records know of. The host need not have all of it.
#[derive(PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    /// The volumes of the whole cluster, and the folders that the node has or had.
    names: BTreeSet<String>,
    /// Those of the names whose data has moved to its present home with all its writes, and when, in milliseconds since
    /// 1970.
    moved: BTreeMap<String, u64>,
    /// True if the records could not be read.
    is_unknown: bool,
}

impl Inventory {
    /// Reads the records on a node's disk. A damaged state must not keep its secrets on the host, so that is no error.
    pub(crate) fn read(data: &Path, me: NodeId) -> Self {
        match disk::read_all(data) {
            Ok(records) => Self::of_records(&records, me),
            Err(error) => {
                tracing::warn!(%error, "cannot list the data of this node");
                Self { is_unknown: true, ..Self::default() }
            }
        }
    }

    fn of_records(records: &[Record], me: NodeId) -> Self {
        let mut inventory = Self::default();
        // The names of which this node may have writes that no other node has.
        let mut unique = BTreeSet::new();
        let mut homes = BTreeMap::<_, Vec<_>>::new();
        for record in records.iter().filter(|record| record.id().kind == Kind::VOLUME) {
            let name = VolumeName(String::from_utf8_lossy(&record.id().key).into_owned());
            let home = record.read_as::<Home>();
            homes.entry(name.clone()).or_default().push((home.as_ref().map(|home| home.since), record.hlc()));
            if let Some(home) = home {
                unique.extend((home.node == me).then(|| name.0.clone()));
                let place = Path::new(&name.0);
                let is_closed = || has_closed_entries(place) || !list_closed_databases(place).is_empty();
                let is_here = !name.is_folder() || find_kept(place).is_some() || is_closed();
                inventory.names.extend(is_here.then_some(name.0));
            }
        }

        for record in records {
            let id = record.id();
            if id.kind == Kind::OLD_DATA
                && let Some(old) = record.read_as::<OldData>().filter(|old| old.node == me && !old.is_released)
            {
                let has_lost_nothing = old.fate != Fate::SetAside && !old.is_overruled;
                for (name, since) in old.members {
                    // A move keeps the home's stamp. A home with another stamp may have begun without the data.
                    match homes.get(&name).map(Vec::as_slice) {
                        Some(&[(stamp, written)]) if has_lost_nothing && stamp == Some(since) => {
                            // The move has written both records, and either may have been written again since.
                            inventory.moved.insert(name.0, written.min(record.hlc()).wall().0);
                        }
                        _ => {
                            unique.insert(name.0);
                        }
                    }
                }
            } else if id.kind == Kind::SERVICE
                && let Some((key, service)) = service_key(&id.key).zip(record.read_as::<Service>())
            {
                // The volumes of a global service have no home.
                for mount in service.spec.workload.mounts() {
                    let MountSource::Volume(volume) = &mount.source else { continue };
                    inventory.names.extend(volume.name.iter().map(|name| VolumeName::resolve(name, &key.stack).0));
                }
            }
        }
        inventory.names.extend(inventory.moved.keys().chain(&unique).cloned());
        inventory.moved.retain(|name, _| !unique.contains(name));
        inventory
    }

    /// True if the data of this name has moved, and nobody has changed its old place since.
    fn is_old_copy(&self, name: &VolumeName, place: &Path) -> bool {
        let moved_at = self.moved.get(&name.0).map(|at| UNIX_EPOCH + Duration::from_millis(*at));
        moved_at.is_some_and(|moved_at| find_last_change(place).is_ok_and(|changed_at| changed_at <= moved_at))
    }
}

/// A volume or folder that is still on the host.
#[derive(Debug)]
pub struct KeptItem {
    /// The volume's name, or the folder's path.
    pub name: VolumeName,
    /// True if the data has moved to another node with all its writes, and has not changed here since.
    pub is_old_copy: bool,
    /// True for a volume that Docker Compose has created.
    pub is_from_compose: bool,
    /// The present path of a folder whose old copy has left its place.
    pub renamed_to: Option<PathBuf>,
    /// The present paths of the databases that have left a folder.
    pub databases: Vec<PathBuf>,
}

/// The cluster's data that a host still has outside its data directory.
#[derive(Debug, Default)]
pub struct KeptData {
    /// The volumes and folders.
    pub items: Vec<KeptItem>,
    /// The engine's folder with the copies of other nodes' volumes.
    pub copies: Option<PathBuf>,
    /// True if there may be more, because the node's state is damaged or the engine does not answer.
    pub is_incomplete: bool,
}

/// Lists the data of a node whose agent has stopped.
///
/// # Errors
/// An agent is running, or the keys cannot be read.
pub fn list(data: &Path) -> Result<KeptData, UninstallError> {
    let Some((cluster, node)) = load_identity(data)? else { return Ok(KeptData::default()) };
    let _lock = lock(data)?;
    let inventory = match Mark::load(data)? {
        Some(mark) => mark.inventory,
        None => Inventory::read(data, node),
    };
    let engine = block_on(list_engine_data(data, cluster, node)).map_err(system_error(data))?;

    let mut kept = KeptData { is_incomplete: inventory.is_unknown, ..KeptData::default() };
    for name in inventory.names.iter().cloned().map(VolumeName) {
        let renamed_to = name.is_folder().then(|| find_kept(Path::new(&name.0))).flatten().filter(|it| it.exists());
        let place = match &engine {
            _ if renamed_to.is_some() => Some(Path::new(&name.0)),
            // An agent without root may be unable to look.
            _ if name.is_folder() => Some(Path::new(&name.0)).filter(|path| !matches!(path.try_exists(), Ok(false))),
            Some(engine) => engine.volumes.get(&name.0).map(PathBuf::as_path),
            None => {
                kept.is_incomplete = true;
                None
            }
        };
        if let Some(place) = place {
            let is_from_compose = engine.as_ref().is_some_and(|engine| engine.from_compose.contains(&name.0));
            let is_old_copy = inventory.is_old_copy(&name, place);
            let databases = list_closed_databases(place).into_values().filter(|path| path.exists()).collect();
            kept.items.push(KeptItem { name, is_old_copy, is_from_compose, renamed_to, databases });
        }
    }
    kept.copies = engine.and_then(|engine| engine.copies);
    Ok(kept)
}

/// Deletes a volume from the host's engine. The caller has checked that a live node has its data.
///
/// # Errors
/// The engine refuses, for example because a container mounts the volume.
///
/// # Panics
/// If the item is no old copy of a volume.
pub fn wipe(data: &Path, item: &KeptItem) -> Result<(), UninstallError> {
    assert!(item.is_old_copy && !item.name.is_folder(), "only an old copy of a volume is wiped");
    let Some((cluster, node)) = load_identity(data)? else { return Ok(()) };
    block_on(remove_volume(data, cluster, node, &item.name.0)).map_err(system_error(Path::new(&item.name.0)))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::{GroupId, OldDataId};
    use dunlin_gossip::wire::{RecordId, Stamp, codec};

    use super::*;

    const ME: NodeId = NodeId([1; 16]);

    const OTHER: NodeId = NodeId([2; 16]);

    fn write(id: RecordId, value: &[u8]) -> Record {
        Record::write(id, Stamp::Fact { author: Actor { node: ME, generation: Generation(1) } }, Hlc(5), Some(value))
    }

    fn home(since: u64) -> Record {
        write(RecordId::volume(&VolumeName("db".to_owned())), &codec::encode(&Home::new(Hlc(since), OTHER, None)))
    }

    /// A record about old data whose home had the stamp 1.
    fn old_data(id: u64, node: NodeId, fate: Fate, is_overruled: bool) -> Record {
        let members = [(VolumeName("db".to_owned()), Hlc(1))].into();
        let old = OldData { is_overruled, ..OldData::new(node, GroupId(1), members, fate) };
        write(RecordId::old_data(OldDataId(id)), &codec::encode(&old))
    }

    fn has_moved(records: &[Record]) -> bool {
        Inventory::of_records(records, ME).moved.contains_key("db")
    }

    #[test]
    fn volume_counts_as_moved_only_if_no_record_doubts_its_writes() {
        let left = || old_data(1, ME, Fate::Left, false);
        assert!(has_moved(&[home(1), left()]));
        assert!(!has_moved(&[home(1), old_data(1, ME, Fate::Left, true)]));
        assert!(!has_moved(&[home(1), left(), old_data(2, ME, Fate::SetAside, false)]));
    }

    #[test]
    fn volume_whose_home_has_begun_anew_or_is_gone_does_not_count_as_moved() {
        assert!(!has_moved(&[home(2), old_data(1, ME, Fate::Left, false)]));
        assert!(!has_moved(&[home(1), home(2), old_data(1, ME, Fate::Left, false)]));
        assert!(!has_moved(&[old_data(1, ME, Fate::Left, false)]));
    }

    #[test]
    fn old_copy_on_another_node_says_nothing_about_this_host() {
        assert!(!has_moved(&[home(1), old_data(1, OTHER, Fate::Left, false)]));
    }
}
