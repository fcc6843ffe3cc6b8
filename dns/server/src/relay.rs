//! Answers for outside names as the second name server of another node's workloads.
//!
//! musl asks both of its servers at once and takes the first answer, but hosts resolve names differently. So the second
//! server relays the query to the workload's own node, and uses its own resolvers only if that node is away.
//!
//! A query from a node's address need not be a workload's: that host may use this server as its resolver, and a relayed
//! query would then loop. So the other node tells only whether it has received the same query itself.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};
use tokio::time::{sleep, timeout};

use crate::cache::{CachedResponse, Key};
use crate::forward::{ReplyChannel, cached_sections};
use crate::limits::Permit;
use crate::reply::{Client, ClientQuery, Sections, Shared};
use crate::resolver::{RELAYED, Resolver};

/// Maximum queries that wait for another node, in total and per client. Each holds a socket.
pub(crate) const MAX_RELAYS: usize = 1_024;
pub(crate) const MAX_PER_CLIENT: usize = 256;
/// After this time without an answer, a probe tells a slow resolver from a stalled agent.
const PROBE_AFTER: Duration = Duration::from_millis(200);
/// A probe's timeout. Both times together stay below the one second that some clients wait.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between the probes of a node that does not answer at its own address.
const PROBE_PAUSE: Duration = Duration::from_secs(2);
/// How long a relayed query waits for the workload's own copy, which another thread may still have to read. A guess.
const COPY_DELAY: Duration = Duration::from_millis(50);

impl Shared {
    /// The first name server of a client on another host. `None` if it is away, or the client is no workload.
    pub(crate) fn find_first_server(&self, client: Client) -> Option<SocketAddr> {
        if client.port != self.workload_port {
            return None;
        }
        let zone = self.zone.load();
        let address = match self.network.load().as_ref().and_then(|network| network.find_other_host(client)) {
            Some((node, address)) => zone.is_up(node).then_some(address.into())?,
            None if zone.has_peer_at(client.address) && !self.silent_nodes.lock().contains(&client.address) => {
                client.address
            }
            None => return None,
        };
        Some(SocketAddr::new(address, client.port))
    }

    /// True if the client is another node, or a container of one.
    pub(crate) fn is_from_other_host(&self, client: Client) -> bool {
        self.zone.load().has_peer_at(client.address)
            || self.network.load().as_ref().is_some_and(|network| network.find_other_host(client).is_some())
    }

    /// Answers a query that needs an exchange with another node, in either role.
    pub(crate) fn start_relay(self: &Arc<Self>, incoming: ClientQuery, channel: ReplyChannel) {
        let Some(forwarder) = self.select_forwarder(&incoming) else { return };
        let since = Instant::now();
        let Some(permit) = Permit::take(&self.relays, incoming.address) else {
            if incoming.first_server.is_some() {
                // The first server has stalled or is overloaded, so this node's answer is better than none.
                return forwarder.submit(incoming, channel);
            }
            return forwarder.respond(&incoming, channel, Sections::error(ResponseCode::ServFail), since);
        };
        let shared = Arc::clone(self);
        forwarder.runtime.clone().spawn(async move {
            let _permit = permit;
            let sections = match incoming.first_server {
                Some(first) => shared.relay(first, &incoming).await,
                None => Some(Sections::error(shared.look_for_copy(&incoming).await)),
            };
            match sections {
                Some(sections) => forwarder.respond(&incoming, channel, sections, since),
                None => forwarder.submit(incoming, channel),
            }
        });
    }

    /// Asks the client's first name server. Returns `None` if that is away, or leaves the query to this one.
    async fn relay(self: &Arc<Self>, first: SocketAddr, incoming: &ClientQuery) -> Option<Sections> {
        let key = incoming.key()?;
        let id = incoming.head.id;
        let node = Resolver::of_node(first);
        let is_from_node = first.ip() == incoming.address;
        if is_from_node && !self.is_ready(&node, id, true).await {
            self.watch_silent_node(node, id);
            return None;
        }

        let mut answer = pin!(node.query_once(&key, id));
        let answer = match timeout(PROBE_AFTER, &mut answer).await {
            Ok(answer) => answer,
            Err(_) => tokio::select! {
                answer = answer => answer,
                false = self.is_ready(&node, id, false) => return None,
            },
        };
        let now = Instant::now();
        match answer.map(|(message, bytes)| CachedResponse::new(message, bytes, now)) {
            Some(answer) if answer.is_answer() => Some(cached_sections(&answer, incoming, now, None)),
            Some(answer) if answer.message.response_code == ResponseCode::Refused => None,
            // An agent that is still starting fails too, and then this node has to answer.
            Some(_) | None => {
                let is_final = is_from_node || self.is_ready(&node, id, false).await;
                is_final.then(|| Sections::error(ResponseCode::ServFail))
            }
        }
    }

    /// True if a node answers for the zone. With `needs_echo`, it must know relayed queries, unlike another server
    /// at its address.
    async fn is_ready(&self, node: &Resolver, id: u16, needs_echo: bool) -> bool {
        let origin = Name::from_labels(self.zone.load().origin().labels().iter().map(String::as_bytes));
        let Ok(name) = origin else { return false };
        let key = Key { name, kind: RecordType::SOA, wants_dnssec: false, checking_disabled: false };
        let Ok(Some((message, _))) = timeout(PROBE_TIMEOUT, node.query_once(&key, id)).await else { return false };
        let has_echo = message.edns.as_ref().is_some_and(|edns| edns.option(RELAYED.into()).is_some());
        message.response_code == ResponseCode::NoError && (has_echo || !needs_echo)
    }

    /// Stops relaying to a node's address until it answers. Its port may be closed for good, and its host may still use
    /// this server as its resolver.
    fn watch_silent_node(self: &Arc<Self>, node: Resolver, id: u16) {
        let address = node.address.ip();
        if !self.silent_nodes.lock().insert(address) {
            return;
        }
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            while shared.zone.load().has_peer_at(address) {
                if shared.is_ready(&node, id, true).await {
                    break;
                }
                sleep(PROBE_PAUSE).await;
            }
            shared.silent_nodes.lock().remove(&address);
        });
    }

    /// Records a query, so that [`Self::look_for_copy`] recognises it. musl sends the same id to both servers.
    pub(crate) fn record_query(&self, incoming: &ClientQuery) {
        self.queries.insert((incoming.head.id, incoming.key()), Instant::now());
    }

    /// Answers a query that another node has received from this host's address. SERVFAIL makes the client wait for this
    /// server's answer to its own copy. REFUSED leaves the query to the other node.
    async fn look_for_copy(&self, incoming: &ClientQuery) -> ResponseCode {
        let has_copy = || self.queries.contains((incoming.head.id, incoming.key()), Instant::now());
        if !has_copy() {
            sleep(COPY_DELAY).await;
        }
        if has_copy() { ResponseCode::ServFail } else { ResponseCode::Refused }
    }
}
