//! Names the data that an uninstall leaves on the host, after it has deleted the volumes that `--wipe` selects.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_agent::kept_data::{self, KeptItem};
use dunlin_api::{ListVolumes, NodeRow, VolumeRow};
use dunlin_gossip::contract::MemberState;

use super::uninstall::failure;
use crate::client::Client;
use crate::failure::Failure;
use crate::render;

/// The volumes that a stack has created, and that a live node other than this one uses now.
#[derive(Debug, Default)]
pub(super) struct ConfirmedVolumes(BTreeSet<String>);

impl ConfirmedVolumes {
    /// Asks the agent, which must still be a member.
    pub(super) fn fetch(client: &Client, me: &NodeRow) -> Result<Self, Failure> {
        let is_safe = |row: &VolumeRow| {
            row.stack.is_some() && row.node_id != me.id && row.state.as_deref() == Some(MemberState::Alive.as_str())
        };
        Ok(Self(client.get(ListVolumes)?.into_iter().filter(is_safe).map(|row| row.volume).collect()))
    }

    /// Why `--wipe` keeps a volume or folder, if it does.
    fn find_obstacle(&self, item: &KeptItem) -> Option<&'static str> {
        if item.name.is_folder() {
            Some("--wipe deletes no folders")
        } else if !item.is_old_copy {
            Some("no other node is known to have all its data")
        } else if item.is_from_compose {
            Some("Docker Compose has created it")
        } else if !self.0.contains(&item.name.0) {
            Some("it is external, or no live node has confirmed that it has the data")
        } else {
            None
        }
    }
}

/// Prints one line for each volume and folder of a node whose agent has stopped. With `to_wipe`, deletes those first.
pub(super) fn wipe_and_list(data_dir: &Path, to_wipe: Option<&ConfirmedVolumes>) -> Result<(), Failure> {
    let kept = kept_data::list(data_dir).map_err(|error| failure(&error))?;
    for item in &kept.items {
        let name = &item.name;
        let why = match to_wipe.map(|safe| safe.find_obstacle(item)) {
            None if name.is_folder() => String::new(),
            None => format!(": see `docker volume inspect {name}`"),
            Some(Some(obstacle)) => format!(": {obstacle}"),
            Some(None) => match kept_data::wipe(data_dir, item) {
                Err(error) => format!(": {error}"),
                Ok(()) => {
                    render::print_line(&format!("deleted volume {name}, whose data has moved"))?;
                    continue;
                }
            },
        };
        let age = if item.is_old_copy { "an old copy of " } else { "" };
        let kind = if name.is_folder() { "folder" } else { "volume" };
        let place = item.renamed_to.as_ref().map(|path| format!(" as {}", path.display())).unwrap_or_default();
        render::print_line(&format!("kept {age}{kind} {name}{place}{why}"))?;
        for database in &item.databases {
            render::print_line(&format!("kept a database of {name} as {}", database.display()))?;
        }
    }

    if let Some(copies) = &kept.copies {
        render::print_line(&format!("kept the copies of other nodes' volumes in {}", copies.display()))?;
    }
    if kept.is_incomplete {
        render::print_line("kept all other volumes and folders; without the engine or the state, they have no list")?;
    }
    Ok(())
}
