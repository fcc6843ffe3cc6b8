//! Finds the containers that write to a stack's data, and that the cluster has not started.

use std::collections::BTreeSet;

use dunlin_core::text::listed;
use dunlin_gossip::model::{FaultKind, VolumeName};

use super::bound_volumes::list_with_folders;
use super::report::{container_name, label};
use super::running_writers::can_write;
use crate::Drivers;

/// The label with the cluster's id. The containers of another cluster on the same engine are foreign too.
const CLUSTER: &str = "dunlin.cluster";

impl Drivers {
    /// Raises a fault for each of these volumes and folders that a foreign container mounts for writing, and clears the
    /// others. The faults stay as they are while the engine does not answer.
    pub async fn check_foreign_writers(&self, data: &BTreeSet<VolumeName>) {
        let engine = &self.shared.engine;
        let mut found = Vec::new();
        if !data.is_empty() {
            let Ok(docker) = engine.client() else { return };
            let Ok(mut running) = list_with_folders(&docker, None).await else { return };
            let own = engine.own_labels();
            running.retain(|container| label(container, CLUSTER) != own.get(CLUSTER).map(String::as_str));
            for name in data {
                let mut writers: Vec<String> =
                    running.iter().filter(|it| can_write(it, name)).map(container_name).collect();
                writers.sort();
                if !writers.is_empty() {
                    found.push((name.0.as_str(), listed(writers)));
                }
            }
        }
        engine.faults.replace(FaultKind::FOREIGN_WRITER, &found);
    }
}
