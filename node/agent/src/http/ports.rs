//! Tells the core which ports the images of this node's routed replicas declare, and which routed ports are closed.
//!
//! A port is tried until it has accepted one connection in the replica's current run. Health checks do the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_core::contract::{Input, Rejection};
use dunlin_core::http::upstreams::{OwnReplica, list_own_replicas};
use dunlin_drivers::Drivers;
use dunlin_gossip::model::RoutePorts;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::run::AgentHandle;

/// The pause between two rounds while something is unknown or closed, and the least pause.
const PERIOD: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);
/// A ready replica's port counts as closed after this long. That is within the watch of `deploy --wait`.
const PATIENCE: Duration = Duration::from_secs(3);
/// The most ports of an image in a record.
const MAX_PORTS: usize = 32;

/// The findings about one run of a replica.
#[derive(Default)]
struct Run {
    open: BTreeSet<u16>,
    closed_since: Option<Instant>,
}

pub(super) async fn run(
    agent: AgentHandle,
    drivers: Arc<Drivers>,
    mut version: watch::Receiver<u64>,
) -> Result<(), Rejection> {
    let mut runs: BTreeMap<_, Run> = BTreeMap::new();
    loop {
        let replicas = agent.run(|agent| list_own_replicas(agent.node.view())).await?;
        let mut current: Vec<Run> =
            replicas.iter().map(|it| runs.remove(&(it.alloc, it.restarts)).unwrap_or_default()).collect();
        let reports = join_all(replicas.iter().zip(&mut current).map(|(it, run)| examine(&drivers, it, run))).await;
        let is_settled = reports.iter().all(Option::is_some) && current.iter().all(|run| run.closed_since.is_none());
        runs = replicas.iter().map(|replica| (replica.alloc, replica.restarts)).zip(current).collect();
        for (replica, report) in replicas.into_iter().zip(reports) {
            if let Some(report) = report.filter(|report| Some(report) != replica.reported.as_ref()) {
                agent.run(move |agent| agent.handle(Input::RoutePorts(replica.alloc, Box::new(report)))).await?;
            }
        }
        sleep(SHORTEST_PAUSE).await;
        tokio::select! {
            _ = version.changed() => {}
            () = sleep(PERIOD), if !is_settled => {}
        }
    }
}

/// Returns `None` if the engine does not describe the container.
async fn examine(drivers: &Drivers, replica: &OwnReplica, run: &mut Run) -> Option<RoutePorts> {
    let of_image = match &replica.reported {
        Some(reported) => reported.of_image.clone(),
        None if replica.is_container => {
            let (container, _) = timeout(ENGINE_TIMEOUT, drivers.inspect_container(replica.alloc)).await.ok()??;
            let exposed = container["Config"]["ExposedPorts"].as_object().into_iter().flat_map(|ports| ports.keys());
            let ports: BTreeSet<u16> = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
            ports.into_iter().take(MAX_PORTS).collect()
        }
        None => Vec::new(),
    };
    for port in &replica.ports - &run.open {
        if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect((replica.address, port))).await {
            run.open.insert(port);
        }
    }
    let mut closed: Vec<u16> = replica.ports.difference(&run.open).copied().collect();
    run.closed_since = (!closed.is_empty()).then(|| run.closed_since.unwrap_or_else(Instant::now));
    let is_overdue = run.closed_since.is_some_and(|since| since.elapsed() >= PATIENCE);
    closed.retain(|port| is_overdue || replica.reported.as_ref().is_some_and(|known| known.closed.contains(port)));
    Some(RoutePorts { of_image, closed })
}
