//! Serves the cluster as a read-only Docker socket, to the services of this node that ask for it.
//!
//! [`dunlin_docker`] decides what each service sees. One task here follows the node's view, asks other hosts about
//! their containers (`peers`), and passes the result to one socket for each service (`sockets`, `server`).

pub(crate) mod peers;
mod server;
mod sockets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::Node;
use dunlin_core::docker::Client;
use dunlin_docker::{Details, Inventory, Listing, Question};
use dunlin_drivers::Drivers;
use dunlin_gossip::model::AllocId;
use dunlin_host::clock;
use dunlin_network::NetworkMap;
use peers::Hosts;
use sockets::Sockets;
pub(crate) use sockets::remove;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::run::Agent;
use crate::run::call::LoopHandle;
use crate::settings::Settings;

/// The shortest pause between two passes. Changes within it share one batch of events.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a pass is this multiple of its duration, up to [`PERIOD`].
const PAUSE_FACTOR: u32 = 20;
/// How often a pass runs without a change, to repair the sockets and to repeat questions.
const PERIOD: Duration = Duration::from_secs(2);

/// The task that serves the sockets until the agent stops.
pub(crate) fn serve(agent: &Agent, handle: LoopHandle, settings: &Settings) -> impl Future<Output = ()> + use<> {
    let drivers = Arc::clone(&agent.drivers);
    let hosts = Arc::new(Hosts::new(agent.me, agent.net.clone(), Arc::clone(&drivers)));
    let sockets = Sockets::new(settings, Arc::clone(&hosts), Arc::clone(&drivers));
    follow(handle, agent.replicas_version.subscribe(), drivers, hosts, sockets)
}

async fn follow(
    handle: LoopHandle,
    mut version: watch::Receiver<u64>,
    drivers: Arc<Drivers>,
    hosts: Arc<Hosts>,
    mut sockets: Sockets,
) {
    let mut applied = drivers.watch_applied_map().unwrap_or_else(|| watch::channel(None).1);
    let mut inventory = Inventory::restore(&sockets.load_details().await);
    let mut questions: JoinSet<(Question, Vec<Option<Details>>)> = JoinSet::new();
    loop {
        version.mark_unchanged();
        let map = applied.borrow_and_update().clone();
        // Without its first map, a node in the service network would show the containers of other hosts as unreachable.
        let lacks_map = map.is_none() && applied.has_changed().is_ok();
        let began = Instant::now();
        let Ok(known) = handle.read(move |node| read(node, map.as_deref(), lacks_map)).await else { return };
        // Until the clients are known, an update would delete the sockets that running containers have mounted.
        let Some((clients, listing)) = known else {
            sleep(SHORTEST_PAUSE).await;
            continue;
        };
        let pause = (began.elapsed() * PAUSE_FACTOR).clamp(SHORTEST_PAUSE, PERIOD);
        sockets.update(&clients).await;
        if let Some(listing) = listing {
            for question in inventory.update(&listing, clock::now()) {
                let hosts = Arc::clone(&hosts);
                questions.spawn(async move {
                    let answer = hosts.inspect(question.node, question.allocations()).await;
                    (question, answer)
                });
            }
            sockets.publish(inventory.build_catalogs(&listing));
            if let Some(details) = inventory.take_unsaved() {
                sockets.save_details(details).await;
            }
        } else {
            inventory.clear();
        }
        sleep(pause).await;
        tokio::select! {
            _ = version.changed() => {}
            Ok(()) = applied.changed(), if !clients.is_empty() => {}
            Some(Ok((question, answer))) = questions.join_next() => inventory.record(&question, answer, clock::now()),
            () = sleep(PERIOD), if !clients.is_empty() => {}
        }
        while let Some(Ok((question, answer))) = questions.try_join_next() {
            inventory.record(&question, answer, clock::now());
        }
    }
}

/// Reads this node's clients, and what they see once the node knows the cluster.
fn read(
    node: &Node,
    map: Option<&NetworkMap>,
    lacks_map: bool,
) -> Option<(BTreeMap<AllocId, Client>, Option<Listing>)> {
    let clients = node.docker_clients()?;
    let distinct: BTreeSet<Client> = clients.values().cloned().collect();
    if distinct.is_empty() || !node.has_come_up() || (lacks_map && node.has_pools()) {
        return Some((clients, None));
    }
    let deployed: Vec<_> = node.deployed(map).collect();
    Some((clients, Some(Listing::new(node.view().me(), distinct, &deployed, map, node.total_allocatable()))))
}
