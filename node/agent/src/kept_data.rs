//! Lists the data that a node leaves on its host, and deletes the volumes that `dunlin uninstall --wipe` may delete.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_core::view::service_key;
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
    /// Those of the names whose data has moved to its present home with all its writes.
    moved: BTreeSet<String>,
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
        let mut home_changes = BTreeMap::new();
        for record in records.iter().filter(|record| record.id().kind == Kind::VOLUME) {
            let newest = home_changes.entry(&record.id().key[..]).or_insert_with(|| record.hlc());
            *newest = record.hlc().max(*newest);
        }

        for record in records {
            let id = record.id();
            if id.kind == Kind::VOLUME
                && let Some(home) = record.read_as::<Home>()
            {
                let name = VolumeName(String::from_utf8_lossy(&id.key).into_owned());
                unique.extend((home.node == me).then(|| name.0.clone()));
                inventory.names.extend((!name.is_folder()).then_some(name.0));
            } else if id.kind == Kind::OLD_DATA
                && let Some(old) = record.read_as::<OldData>().filter(|old| old.node == me && !old.is_released)
            {
                let has_lost_nothing = old.fate != Fate::SetAside && !old.is_overruled;
                for name in old.members.into_keys() {
                    // A move writes the home before this record. A later home may have begun without the data.
                    let has_same_home = home_changes.get(name.0.as_bytes()).is_some_and(|at| *at <= record.hlc());
                    let names = if has_lost_nothing && has_same_home { &mut inventory.moved } else { &mut unique };
                    names.insert(name.0);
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
        inventory.names.extend(inventory.moved.union(&unique).cloned());
        inventory.moved.retain(|name| !unique.contains(name));
        inventory
    }
}

/// A volume or folder that is still on the host.
#[derive(Debug)]
pub struct KeptItem {
    /// The volume's name, or the folder's path.
    pub name: VolumeName,
    /// True if the data has moved to another node with all its writes.
    pub is_old_copy: bool,
    /// True for a volume that Docker Compose has created.
    pub is_from_compose: bool,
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
    for name in inventory.names.into_iter().map(VolumeName) {
        let found = match &engine {
            // An agent without root may be unable to look.
            _ if name.is_folder() => (!matches!(Path::new(&name.0).try_exists(), Ok(false))).then_some(false),
            Some(engine) => engine.volumes.contains(&name.0).then(|| engine.from_compose.contains(&name.0)),
            None => {
                kept.is_incomplete = true;
                None
            }
        };
        if let Some(is_from_compose) = found {
            kept.items.push(KeptItem { is_old_copy: inventory.moved.contains(&name.0), name, is_from_compose });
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

    fn write(id: RecordId, at: u64, value: &[u8]) -> Record {
        Record::write(id, Stamp::Fact { author: Actor { node: ME, generation: Generation(1) } }, Hlc(at), Some(value))
    }

    fn home(at: u64) -> Record {
        write(RecordId::volume(&VolumeName("db".to_owned())), at, &codec::encode(&Home::new(Hlc(1), OTHER, None)))
    }

    /// A record about old data that is written at the time 5.
    fn old_data(id: u64, node: NodeId, fate: Fate, is_overruled: bool) -> Record {
        let members = [(VolumeName("db".to_owned()), Hlc(1))].into();
        let old = OldData { is_overruled, ..OldData::new(node, GroupId(1), members, fate) };
        write(RecordId::old_data(OldDataId(id)), 5, &codec::encode(&old))
    }

    fn has_moved(records: &[Record]) -> bool {
        Inventory::of_records(records, ME).moved.contains("db")
    }

    #[test]
    fn volume_counts_as_moved_only_if_no_record_doubts_its_writes() {
        let left = || old_data(1, ME, Fate::Left, false);
        assert!(has_moved(&[home(5), left()]));
        assert!(!has_moved(&[home(5), old_data(1, ME, Fate::Left, true)]));
        assert!(!has_moved(&[home(5), left(), old_data(2, ME, Fate::SetAside, false)]));
    }

    #[test]
    fn volume_whose_home_has_changed_again_or_is_gone_does_not_count_as_moved() {
        assert!(!has_moved(&[home(6), old_data(1, ME, Fate::Left, false)]));
        assert!(!has_moved(&[old_data(1, ME, Fate::Left, false)]));
    }

    #[test]
    fn old_copy_on_another_node_says_nothing_about_this_host() {
        assert!(!has_moved(&[home(5), old_data(1, OTHER, Fate::Left, false)]));
    }
}
