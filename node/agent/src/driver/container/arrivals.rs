//! Tracks data that is being restored to this node, so that no replica starts on a partial restore.
//!
//! A volume or folder is *arriving* once a user makes this node its home, or a start finds it missing. A marker file in
//! `DATA/arriving` keeps that state across agent restarts. The first start that finds nothing writing to the data
//! removes the marker.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use bollard::Docker;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::VolumeName;
use tokio::fs;

use super::engine::Engine;
use super::report::{self, Activity};

impl Engine {
    fn arrival(&self, name: &VolumeName) -> PathBuf {
        self.dirs.arriving().join(format!("{:016x}", hash64(name.0.as_bytes())))
    }

    /// Records whether a volume or folder is arriving.
    pub(in crate::driver) async fn set_arriving(&self, name: &VolumeName, is_arriving: bool) {
        let noted: io::Result<()> = match is_arriving {
            true => fs::create_dir_all(self.dirs.arriving()).await.and(fs::write(self.arrival(name), &name.0).await),
            false => fs::remove_file(self.arrival(name)).await,
        };
        if let Some(error) = noted.err().filter(|error| error.kind() != ErrorKind::NotFound) {
            tracing::warn!(%name, %error, "cannot note whether data is arriving");
        }
    }

    /// Refuses a start while something else writes to data that is arriving.
    pub(in crate::driver) async fn await_arrivals(
        &self,
        docker: &Docker,
        spec: &StartSpec,
    ) -> Result<(), StartFailure> {
        for name in &spec.data {
            if !fs::try_exists(self.arrival(name)).await.unwrap_or_default() {
                continue;
            }
            let by = match report::activity(docker, name).await {
                Activity::AtRest | Activity::UsedByReplica => {
                    self.set_arriving(name, false).await;
                    continue;
                }
                Activity::Container(container) => format!(" by container {container}"),
                Activity::Changing => String::new(),
            };
            return Err(StartFailure::Other(format!(
                "{} is still being written to{by}: wait for that, or run `dunlin volume home {name} NODE --now`",
                name.describe()
            )));
        }
        Ok(())
    }
}
