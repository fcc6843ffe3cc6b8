//! The rows of named volumes: the home of each, and the services that mount it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{DataOwner, Home, ServiceKey, VolumeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::engine::Node;
use crate::forecast::misses::home_name;
use crate::text::replica_text;

/// A volume that has a home.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct VolumeRow {
    /// The volume's name in the container engine.
    pub volume: String,
    /// The stack that created it; none for an external volume.
    pub stack: Option<String>,
    /// The name of the node that has its data.
    pub node: String,
    /// That node's id.
    pub node_id: String,
    /// That node's state; none if it is unknown or was removed.
    pub state: Option<String>,
    /// When the node became its home (milliseconds since 1970).
    pub since_ms: u64,
    /// The services that mount it.
    pub mounted_by: Vec<String>,
    /// For an unnamed volume: its replica and its path there, as `shop/db.1:/data`. For a shipped file that a container
    /// has changed: the path from which it was shipped.
    pub created_for: Option<String>,
}

/// All volumes that have a home, in the order of their names.
#[must_use]
pub fn volumes(node: &Node) -> Vec<VolumeRow> {
    let view = node.view();
    let mut users: BTreeMap<VolumeName, Vec<&ServiceKey>> = BTreeMap::new();
    for (key, _, volumes) in view.mounts() {
        for volume in volumes {
            users.entry(volume).or_default().push(key);
        }
    }
    let row = |(volume, home): (&VolumeName, &Home)| VolumeRow {
        volume: volume.to_string(),
        stack: home.stack.as_ref().map(ToString::to_string),
        node: home_name(view, home.node),
        node_id: home.node.to_string(),
        state: view.nodes().get(&home.node).and_then(|known| known.state).map(|state| state.to_string()),
        since_ms: home.since.wall().0,
        mounted_by: (users.get(volume).into_iter().flatten().copied().chain(view.implicit_users(volume)))
            .map(ToString::to_string)
            .collect(),
        created_for: home.implicit.as_ref().map(|implicit| match &implicit.owner {
            DataOwner::Volume { replica, target } => format!("{}:{target}", replica_text(view, replica)),
            DataOwner::File { source, .. } => source.clone(),
        }),
    };
    view.volumes().iter().map(row).collect()
}
