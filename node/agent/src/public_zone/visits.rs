//! Keeps the host's public addresses in the node's header, lets peers visit its proxy there, and visits theirs.
//! [`dunlin_core::public_zone::visits`] has the rules.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_certs::reachability::fetch_token;
use dunlin_core::contract::{Input, Rejection};
use dunlin_core::public_zone::visits::{Round, VisitPlan, VisitTracker, Visitor, judge_answer, may_ask_for};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, PublicAddresses, Visit, VisitFault};
use dunlin_host::changes::NetworkChanges;
use dunlin_host::clock;
use dunlin_host::internet::{has_route, list_public_addresses};
use dunlin_peer::Query;
use dunlin_transport::Net;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Freshness;
use crate::run::Agent;

/// The pause between two looks at the view, and so between two rounds while an outcome is in doubt.
const TICK: Duration = Duration::from_secs(1);

/// The place at which a node wants its proxy's token fetched.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VisitRequest {
    address: IpAddr,
    ports: BTreeSet<u16>,
}

/// Asks a peer for a visit. It answers null if it has no route to the address, or does not know it as the asker's.
pub(crate) const VISIT: Query<VisitRequest, Option<Visit>> = Query::new("visit", 256, Duration::from_secs(6));

/// The addresses on the card of a node at `at`. Nodes on loopback may share their host, so none has its addresses.
fn read_card(at: IpAddr) -> Vec<IpAddr> {
    if at.is_loopback() { Vec::new() } else { list_public_addresses() }
}

/// The public addresses for the first header of a node at `at`.
pub(crate) fn restore(stored: Option<&NodeHeader>, at: IpAddr) -> PublicAddresses {
    PublicAddresses { on_card: read_card(at), visits: VisitTracker::restore(stored) }
}

/// The task that keeps the public addresses in the node's header up to date until the agent stops.
pub(super) fn maintain(agent: &Agent, at: IpAddr) -> impl Future<Output = Result<(), Rejection>> + use<> {
    let handle = agent.own_handle.clone();
    let net = agent.net.clone();
    let own = agent.node.view().nodes().get(&agent.me).and_then(|own| own.stated());
    let mut published = own.map(|header| header.public_addresses.clone()).unwrap_or_default();
    async move {
        let mut tracker = VisitTracker::new(&published.visits);
        let mut changes = NetworkChanges::subscribe();
        let mut on_card = published.on_card.clone();
        let mut read_at = clock::now();
        let mut freshness = Freshness::default();
        let mut plan = VisitPlan::default();
        loop {
            sleep(TICK).await;
            // A default route can appear some time after its address, and no notice tells of that.
            if changes.needs_read() || clock::now() >= read_at + 10 * TICK {
                on_card = read_card(at);
                read_at = clock::now();
            }

            let reading = handle.run(move |agent| {
                let view = agent.node.view();
                freshness.renew(view).map(|renewed| (renewed, VisitPlan::new(view)))
            });
            if let Some(renewed) = reading.await? {
                (freshness, plan) = renewed;
            }
            let due = tracker.list_due(&plan, clock::now());
            let rounds = due.iter().map(|address| {
                run_round(&net, VisitRequest { address: *address, ports: plan.ports.clone() }, &plan.visitors[address])
            });
            for (address, round) in due.iter().zip(join_all(rounds).await) {
                tracker.record(*address, &round, clock::now());
            }

            let current = PublicAddresses { on_card: on_card.clone(), visits: tracker.outcomes() };
            if current != published {
                tracing::info!(addresses = ?current, "the public addresses of this node have changed");
                published = current.clone();
                handle.run(move |agent| agent.handle(Input::PublicAddresses(Box::new(current)))).await?;
            }
        }
    }
}

async fn run_round(net: &Net, request: VisitRequest, visitors: &[Visitor]) -> Round {
    let mut round = Round::default();
    for visitor in visitors {
        if !round.needs(*visitor) {
            break;
        }
        match VISIT.ask(net, visitor.node, &request).await {
            Ok(Some(visit)) => round.record(*visitor, visit),
            Ok(None) => {}
            Err(error) => tracing::debug!(peer = %visitor.node, %error, "a peer does not visit this node's proxy"),
        }
    }
    round
}

fn visit(node: NodeId, request: &VisitRequest) -> Visit {
    for port in &request.ports {
        let answer = fetch_token(SocketAddr::new(request.address, *port));
        if let Some(fault) = answer.map_or(Some(VisitFault::Closed), |text| judge_answer(node, &text)) {
            return Visit::Failed(*port, fault);
        }
    }
    Visit::Passed
}

impl Agent {
    /// Answers [`VISIT`].
    pub(crate) fn visit_peer(
        &self,
        peer: NodeId,
        request: VisitRequest,
    ) -> impl Future<Output = Option<Visit>> + use<> {
        let is_allowed = request.ports.iter().all(|port| may_ask_for(self.node.view(), peer, request.address, *port));
        async move {
            if !is_allowed || !has_route(request.address) {
                return None;
            }
            spawn_blocking(move || visit(peer, &request)).await.ok()
        }
    }
}
