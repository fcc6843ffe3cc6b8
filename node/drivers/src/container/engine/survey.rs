//! Answers a deploy's questions about this node's engine.

use bollard::Docker;
use bollard::query_parameters::{InspectNetworkOptions, ListContainersOptionsBuilder};
use dunlin_core::engines::{EngineNetwork, Inquiry, Limit, Report};
use futures_util::future::join_all;

use super::LABEL;
use crate::Drivers;
use crate::container::calls::call;

/// The most containers of a network that are named, and the most networks of an inquiry that are looked at.
const MAX_CONTAINERS: usize = 3;
const MAX_NETWORKS: usize = 32;

impl Drivers {
    /// Answers an inquiry. Facts that the engine does not provide are left out.
    pub async fn report_on_engine(&self, inquiry: &Inquiry) -> Report {
        let Ok(docker) = self.shared.engine.client() else { return Report::default() };
        let networks = join_all(inquiry.networks.iter().take(MAX_NETWORKS).map(|name| find_network(&docker, name)));
        let (unenforced, networks) = tokio::join!(self.list_unenforced_limits(), networks);
        Report { unenforced: unenforced.unwrap_or_default(), networks: networks.into_iter().flatten().collect() }
    }

    /// The limits that the engine discards. None if it does not answer.
    pub async fn list_unenforced_limits(&self) -> Option<Vec<Limit>> {
        Some(self.shared.engine.describe().await.ok()?.unenforced.clone())
    }

    /// True if the engine that answered last is Podman.
    #[must_use]
    pub fn is_engine_podman(&self) -> bool {
        self.shared.engine.is_podman()
    }
}

/// The engine's network of this name, with the containers in it that dunlin did not start.
async fn find_network(docker: &Docker, name: &str) -> Option<EngineNetwork> {
    let network = call(docker.inspect_network(name, None::<InspectNetworkOptions>)).await.ok()?;
    // The engine also finds a network by the beginning of its id.
    network.name.filter(|found| found == name)?;
    let filters = [("network", vec![name])].into();
    let options = ListContainersOptionsBuilder::default().all(true).filters(&filters).build();
    let mut containers = Vec::new();
    for container in call(docker.list_containers(Some(options))).await.unwrap_or_default() {
        if !container.labels.is_some_and(|labels| labels.contains_key(&format!("{LABEL}alloc"))) {
            containers
                .extend(container.names.iter().flatten().next().map(|name| name.trim_start_matches('/').to_owned()));
        }
    }
    containers.sort();
    containers.truncate(MAX_CONTAINERS);
    Some(EngineNetwork { name: name.to_owned(), driver: network.driver.unwrap_or_default(), containers })
}
