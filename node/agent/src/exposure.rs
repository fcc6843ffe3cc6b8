//! Learns from peers how other sites see this node, and tells peers the same. [`dunlin_core::exposure`] has the rules.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_core::contract::Input;
use dunlin_core::exposure::{ExposureTracker, HeardMembers, Sighting, find_dial_back_target};
use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::id::NodeId;
use dunlin_host::clock;
use dunlin_peer::{Incoming, PeerError, Query};
use dunlin_transport::{DialBackNonce, Net, send_dial_back};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::run::Agent;

/// The pause between two looks at the members, and so between two quick questions.
const TICK: Duration = Duration::from_secs(1);
/// How long a dial-back may arrive after the answer, which was sent later. A guess.
const DIAL_BACK_WAIT: Duration = Duration::from_millis(500);

/// Asks for the outside address from which the peer sees this node. The peer dials back there before it answers. It
/// answers null if it sees no outside address.
pub(crate) const OUTSIDE_ADDRESS: Query<DialBackNonce, Option<IpAddr>> =
    Query::new("outside-address", 64, Duration::from_secs(3));

/// The task that keeps the exposure in the node's header up to date until the agent stops.
pub(crate) fn learn(agent: &Agent, advertised: IpAddr) -> impl Future<Output = ()> + use<> {
    let handle = agent.own_handle.clone();
    let net = agent.net.clone();
    let own = agent.node.view().nodes().get(&agent.me).and_then(|own| own.stated());
    let mut tracker = ExposureTracker::new(advertised, own.map(|header| header.exposure).unwrap_or_default());
    async move {
        loop {
            sleep(TICK).await;
            let Ok(heard) = handle.run(|agent| agent.classify_members()).await else { return };
            let before = tracker.exposure();
            if let Some(witness) = tracker.start_question(&heard, clock::now()) {
                match ask(&net, witness.node).await {
                    Ok(Some(sighting)) => tracker.record_sighting(witness, sighting),
                    Ok(None) => {}
                    Err(error) => tracing::debug!(peer = %witness.node, %error, "a peer tells no outside address"),
                }
            }
            tracker.choose_neighbour(&heard);

            let exposure = tracker.exposure();
            if exposure == before {
                continue;
            }
            tracing::info!(?exposure, "other sites see this node differently now");
            if handle.run(move |agent| agent.handle(Input::Exposure(exposure))).await.is_err() {
                return;
            }
        }
    }
}

async fn ask(net: &Net, witness: NodeId) -> Result<Option<Sighting>, PeerError> {
    let (nonce, mut arrival) = net.expect_dial_back()?;
    let Some(address) = OUTSIDE_ADDRESS.ask(net, witness, &nonce).await? else { return Ok(None) };
    let is_reached = timeout(DIAL_BACK_WAIT, arrival.recv()).await == Ok(Some(()));
    Ok(Some(Sighting { address, is_reached }))
}

/// The question itself has opened the agent's port in many routers, so a node with a relay must be reached there first.
async fn answer(
    target: Option<SocketAddr>,
    relay_port: Option<u16>,
    nonce: DialBackNonce,
    incoming: Incoming,
) -> io::Result<()> {
    let mut stream = incoming.accept().await?;
    if let Some(target) = target {
        let is_open = match relay_port {
            Some(port) => spawn_blocking(move || dunlin_tunnel::knock(SocketAddr::new(target.ip(), port))).await??,
            None => true,
        };
        if is_open {
            send_dial_back(target, nonce).await?;
        }
    }
    stream.write_json(&target.map(|target| target.ip())).await
}

impl Agent {
    fn classify_members(&self) -> HeardMembers {
        let source_of = |node| self.net.packet_source(node).map(|source| source.ip());
        HeardMembers::new(self.node.view(), self.node.gossip().roster().nodes(), source_of)
    }

    /// Answers [`OUTSIDE_ADDRESS`].
    pub(crate) fn serve_outside_address(
        &self,
        nonce: DialBackNonce,
        incoming: Incoming,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        let view = self.node.view();
        let target = find_dial_back_target(view, incoming.peer, incoming.source());
        let network = view.nodes().get(&incoming.peer).and_then(|known| known.stated()?.network.as_ref());
        let relay_port = network.and_then(|network| dunlin_tunnel::relay_port(network.tunnel.port));
        answer(target, relay_port, nonce, incoming)
    }

    /// Leaves out a peer's addresses of the other IP family, if it has one of this node's. The peer book stays with any
    /// address that works, and only its own family shows a node its outside address.
    pub(crate) fn keep_own_family(&self, change: &mut PeerChange) {
        let PeerChange::Admitted { addresses, .. } = change else { return };
        let Some(own) = self.node.view().nodes().get(&self.me).and_then(|own| own.stated()) else { return };
        let is_own_family = |address: &SocketAddr| address.is_ipv4() == own.service_address.is_ipv4();
        if addresses.iter().any(is_own_family) {
            addresses.retain(is_own_family);
        }
    }
}
