//! The state of the service network for `status` and the metrics.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use dunlin_api::status::ServiceNetworkStatus;
use dunlin_tunnel::{Kind, PeerStatus, UserSpaceReason};

use super::Network;
use super::worker::Part;

/// The details of the service network that only the metrics show.
#[derive(Default)]
pub(crate) struct TunnelStatus {
    /// The number of repairs since the agent started, for the proxy, the firewall and the tunnel.
    pub(crate) repairs: Vec<(&'static str, u64)>,
    pub(crate) peers: Vec<TunnelPeerStatus>,
}

/// The tunnel to one other host.
pub(crate) struct TunnelPeerStatus {
    pub(crate) node: String,
    pub(crate) id: String,
    /// The time of the last handshake, in seconds since 1970.
    pub(crate) last_handshake: Option<u64>,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
    pub(crate) is_answering: bool,
}

impl Network {
    pub(crate) fn snapshot(&self) -> ServiceNetworkStatus {
        let status = match &self.active {
            Ok(active) => active.status.borrow(),
            Err(obstacle) => {
                return ServiceNetworkStatus {
                    kind: "off".to_owned(),
                    reason: obstacle.to_string(),
                    ..Default::default()
                };
            }
        };
        let (kind, reason) = match status.kind {
            Kind::Kernel => ("kernel", "the kernel has WireGuard"),
            Kind::UserSpace(UserSpaceReason::Forced) => ("user-space", "the agent runs with --network user-space"),
            Kind::UserSpace(UserSpaceReason::NoKernelSupport) => ("user-space", "the kernel has no WireGuard"),
            Kind::UserSpace(UserSpaceReason::AlreadyRunning) => {
                ("user-space", "an earlier agent has started the process")
            }
        };
        ServiceNetworkStatus {
            kind: kind.to_owned(),
            reason: reason.to_owned(),
            device: Some(status.device.clone()),
            address: status.address.map(|address| address.to_string()),
            failure: status.failure(),
        }
    }

    pub(crate) fn tunnel_status(&self) -> TunnelStatus {
        let Ok(active) = &self.active else { return TunnelStatus::default() };
        let status = active.status.borrow();
        let repairs = Part::ALL.map(|part| (part.as_str(), status.repairs.get(&part).copied().unwrap_or_default()));
        TunnelStatus { repairs: repairs.to_vec(), peers: self.name_peers(&status.peers) }
    }

    fn name_peers(&self, peers: &[PeerStatus]) -> Vec<TunnelPeerStatus> {
        let by_key: BTreeMap<[u8; 32], &PeerStatus> = peers.iter().map(|peer| (peer.public_key.0, peer)).collect();
        let map = self.applied.borrow();
        let named = map.iter().flat_map(|map| &map.hosts).filter_map(|(id, host)| {
            let peer = by_key.get(&host.tunnel?.public_key)?;
            Some(TunnelPeerStatus {
                node: host.name.to_string(),
                id: id.to_string(),
                last_handshake: peer.last_handshake.and_then(|at| Some(at.duration_since(UNIX_EPOCH).ok()?.as_secs())),
                sent_bytes: peer.sent_bytes,
                received_bytes: peer.received_bytes,
                is_answering: peer.is_answering,
            })
        });
        named.collect()
    }
}
