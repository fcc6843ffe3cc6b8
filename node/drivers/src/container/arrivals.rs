//! Tracks data that is being restored to this node, so that no replica starts on a partial restore.
//!
//! A volume or folder is *arriving* once a user makes this node its home, or a start finds it missing. A marker file in
//! `DATA/arriving` keeps that state across agent restarts. The first start that finds nothing writing to the data
//! removes the marker.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use bollard::Docker;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::VolumeName;
use tokio::fs;

use super::engine::Engine;
use super::report::{self, Activity};

/// The end of the marker for [`Arrival::Restore`].
const RESTORE: &str = "\nrestore";

/// Why data is arriving.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    /// It gets its first home, and may well be empty.
    New,
    /// It has been in use, so an empty copy means that the restore has failed.
    Restore,
}

impl Engine {
    fn arrival(&self, name: &VolumeName) -> PathBuf {
        self.dirs.arriving().join(format!("{:016x}", hash64(name.0.as_bytes())))
    }

    /// Records whether a volume or folder is arriving, and in what way.
    pub(crate) async fn set_arriving(&self, name: &VolumeName, arrival: Option<Arrival>) {
        let noted: io::Result<()> = match arrival {
            Some(arrival) => {
                let text = format!("{name}{}", if arrival == Arrival::Restore { RESTORE } else { "" });
                fs::create_dir_all(self.dirs.arriving()).await.and(fs::write(self.arrival(name), text).await)
            }
            None => fs::remove_file(self.arrival(name)).await,
        };
        if let Some(error) = noted.err().filter(|error| error.kind() != ErrorKind::NotFound) {
            tracing::warn!(%name, %error, "cannot note whether data is arriving");
        }
    }

    /// Refuses the use of data that is arriving while something else writes to it, or while restored data is empty.
    pub(crate) async fn await_arrival(&self, docker: &Docker, name: &VolumeName) -> Result<(), String> {
        let Ok(marker) = fs::read_to_string(self.arrival(name)).await else { return Ok(()) };
        let state = match report::activity(docker, name).await {
            Activity::Empty if marker.ends_with(RESTORE) => "empty: restore it".to_owned(),
            Activity::Empty | Activity::AtRest | Activity::UsedByReplica => {
                self.set_arriving(name, None).await;
                return Ok(());
            }
            Activity::Container(container) => format!("still being written to by container {container}: wait for that"),
            Activity::Changing => "still being written to: wait for that".to_owned(),
        };
        Err(format!("{} is {state}, or run `dunlin volume home {name} NODE --now`", name.describe()))
    }
}
