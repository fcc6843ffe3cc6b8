//! Saves the options that the driver needs while a container runs, so that the next agent has them too.
//!
//! They lie in the allocation's private directory. Labels would show the variables of a hook in every listing.

use std::fs;
use std::io::{self, ErrorKind};

use dunlin_core::face::{StartFailure, StartSpec};
use dunlin_gossip::model::{AllocId, ContainerOption};

use super::docker::Engine;
use super::place::make_private;
use super::runner::blocking;

const FILE: &str = "options.json";

/// The options of a container that matter after its start.
pub(super) fn needed_later(spec: &StartSpec) -> Vec<ContainerOption> {
    use ContainerOption::{DnsOptions, DnsSearch, DnsServers, PreStop};
    let is_needed =
        |option: &&ContainerOption| matches!(option, DnsServers(_) | DnsSearch(_) | DnsOptions(_) | PreStop(_));
    spec.workload.options().iter().filter(is_needed).cloned().collect()
}

impl Engine {
    /// Saves [`needed_later`]. Most containers have no such option, and get no file.
    pub(super) async fn save_options(&self, spec: &StartSpec) -> Result<(), StartFailure> {
        let (options, dir) = (needed_later(spec), self.place.work(spec.alloc));
        if options.is_empty() {
            return Ok(());
        }
        let save = move || {
            make_private(&dir)?;
            fs::write(dir.join(FILE), serde_json::to_vec(&options)?)
        };
        blocking(save)
            .await
            .map_err(|error| StartFailure::Other(format!("cannot save the container's options: {error}")))
    }

    /// Loads the options that an earlier agent saved.
    pub(super) async fn load_options(&self, alloc: AllocId) -> Vec<ContainerOption> {
        let path = self.place.work(alloc).join(FILE);
        let load = move || serde_json::from_slice(&fs::read(path)?).map_err(io::Error::from);
        blocking(load).await.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%alloc, %error, "cannot read the saved options: 'dns' and 'pre_stop' do not apply");
            }
            Vec::new()
        })
    }
}
