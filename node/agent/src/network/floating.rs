//! Connects the elections of floating addresses to the main loop and to the firewall.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_core::contract::FloatingReport;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::FloatingStatus;
use dunlin_ingress::floating::{Elections, Observer};
use dunlin_network::floating::Change;
use dunlin_network::{NetworkMap, Pools};
use tokio::sync::mpsc;

use super::{Network, NetworkError, Obstacle, Report};

/// The parts of the agent that the elections talk to.
struct AgentSide {
    reports: mpsc::Sender<Report>,
    http_folder: PathBuf,
}

impl Observer for AgentSide {
    fn report(&self, statuses: &BTreeMap<IpAddr, FloatingStatus>, changes: &[(IpAddr, Change)]) -> bool {
        let report = FloatingReport { statuses: statuses.clone(), changes: changes.to_vec() };
        self.reports.try_send(Report::Floating(report)).is_ok()
    }

    fn forget_flows_from(&self, pools: Pools, entry: Ipv4Addr) {
        if let Err(error) = dunlin_firewall::forget_flows_from(pools.containers, entry) {
            tracing::warn!(%error, "open connections may break as this host takes a floating address");
        }
    }

    fn release_flows_to(&self, address: IpAddr) {
        if let Err(error) = dunlin_firewall::release_flows_to(address) {
            tracing::warn!(%error, %address, "open connections may break as this host releases a floating address");
        }
    }

    fn finish_requests_to(&self, addresses: Vec<IpAddr>) {
        dunlin_http_proxy::quiesce(&self.http_folder, addresses);
    }

    fn report_crash(&self) {
        // The loop may be waiting for this thread's end, so the report must not block.
        let _addresses_expire = self.reports.try_send(Report::Crashed);
    }
}

/// Starts the thread of the elections.
pub(super) fn start(
    me: NodeId,
    reports: mpsc::Sender<Report>,
    http_folder: PathBuf,
) -> Result<Elections, NetworkError> {
    let started = Elections::start(me, AgentSide { reports, http_folder });
    started.map_err(|source| NetworkError::Required(Obstacle::System { action: "start a thread", source }))
}

impl Network {
    /// The floating addresses for this agent's first header. Without them, another node would take a routed address
    /// that this host has kept during the restart.
    pub(crate) fn held_addresses(&self) -> BTreeMap<IpAddr, FloatingStatus> {
        let held = self.active.iter().flat_map(|_| dunlin_host::floating::held());
        held.map(|address| (address, FloatingStatus::Owner)).collect()
    }

    /// Passes a map to the elections, after the firewall has applied it or has failed to.
    pub(crate) fn update_elections(&self, map: &Arc<NetworkMap>, has_rules: bool) {
        if let Ok(active) = &self.active {
            active.elections.follow(map, has_rules);
        }
    }
}
