//! Duplicate node detection: two agents have the same keys, because a data directory was copied. One must exit.
//!
//! A starting agent dials its node's previous address and exits if a duplicate replies. A running agent that sees a
//! newer generation of itself also sends its uptime, and the agent with the longer uptime wins. So if a node has moved
//! to a new host, switching the old host on again does not stop that node. Uptime counts from an agent's first link,
//! because time outside the cluster earns no place in it. Each agent measures its own, so wall clocks do not matter.
//!
//! An agent that sends no packets can also ask any member whether its node runs ([`Net::find_duplicate`]). That works
//! if the other agent has the same address, or an unknown one. The question has a protocol of its own, because a member
//! sends a node's packets to the source of that node's last ordinary connection.
//!
//! This module does not stop the agent. It emits [`NetEvent::DuplicateNode`], and the agent exits.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dunlin_gossip::id::{Generation, NodeId};
use quinn::{Connection, ConnectionError};
use tokio::time::{sleep, timeout};

use crate::conn::{CloseReason, Conn};
use crate::endpoint::{ADDRESS_TIMEOUT, Inner, Net};
use crate::event::NetEvent;
use crate::{head, serve};

/// How long a member waits for a packet of the node. Each node sends about four a second, to all its peers together.
const LISTEN: Duration = Duration::from_secs(2);
/// A member does not wait for a node that has been silent this long. A guess: shorter than a host takes to boot.
const SILENT: Duration = Duration::from_secs(5);
/// The pause between two looks for a new packet.
const POLL: Duration = Duration::from_millis(50);

/// The phase of the agent that checks for a duplicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AgentPhase {
    /// The agent is starting, or has no better claim than that. It loses against any duplicate.
    Starting,
    /// The agent was already running when it learned of the other one.
    Running,
    /// The agent has been the cluster's node for so long that the other one cannot have been. It wins against any
    /// uptime, such as that of a machine that was resumed from saved memory.
    Settled,
}

/// The result of a check for a duplicate node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DuplicateCheck {
    /// No duplicate replied.
    NotFound,
    /// A duplicate keeps running, so this agent must exit.
    OtherWins,
    /// A duplicate started later and is exiting.
    OtherExits,
}

/// One of the two agents that have the same keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boot {
    pub(crate) generation: Generation,
    pub(crate) uptime: Duration,
}

/// Sends the check. The other side replies with the code that closes the connection.
pub(crate) async fn check(connection: &Connection, phase: AgentPhase, own: Boot) -> DuplicateCheck {
    let message = match phase {
        AgentPhase::Starting => head::greeting(own.generation),
        AgentPhase::Running => head::overtaken(own.generation, own.uptime),
        AgentPhase::Settled => head::overtaken(own.generation, Duration::MAX),
    };
    if let Ok((mut send, _recv)) = connection.open_bi().await
        && send.write_all(&message).await.is_ok()
        && let ConnectionError::ApplicationClosed(close) = connection.closed().await
    {
        if close.error_code == CloseReason::Duplicate.code() {
            return DuplicateCheck::OtherWins;
        }
        if close.error_code == CloseReason::DiallerWins.code() {
            return DuplicateCheck::OtherExits;
        }
    }
    DuplicateCheck::NotFound
}

/// Handles a dialler that has this node's keys. The agent with the longer uptime wins, and that of a starting agent is
/// zero. Returns no event if this agent has dialled itself.
pub(crate) fn compare_uptime(conn: &Conn, own: Boot, other: Boot) -> Option<NetEvent> {
    if other.generation == own.generation {
        CloseReason::Refused.close(&conn.quinn, "you have dialled yourself");
        return None;
    }
    let at = conn.quinn.remote_address();
    let at = SocketAddr::new(at.ip().to_canonical(), at.port());
    if other.uptime <= own.uptime {
        CloseReason::Duplicate.close(&conn.quinn, "an agent with these keys runs here");
        return Some(NetEvent::TurnedAway { node: conn.peer, at });
    }
    CloseReason::DiallerWins.close(&conn.quinn, "the agent here came later, and ends");
    Some(NetEvent::DuplicateNode { by: at })
}

impl Net {
    /// Asks `member` at `address` whether another agent runs as this node, and returns that agent's address. The member
    /// may be this node itself. The caller must not send packets meanwhile, because they would count as the other's.
    pub async fn find_duplicate(&self, member: NodeId, address: SocketAddr) -> Option<SocketAddr> {
        let inner = &self.inner;
        let connection = inner.connect_as(&inner.duplicate_client, member, address, ADDRESS_TIMEOUT).await.ok()?;
        let end = timeout(LISTEN + ADDRESS_TIMEOUT, connection.closed()).await.ok()?;
        let ConnectionError::ApplicationClosed(close) = end else { return None };
        if close.error_code != CloseReason::Duplicate.code() {
            return None;
        }
        if member == inner.me {
            return Some(address);
        }
        str::from_utf8(&close.reason).ok()?.parse().ok()
    }
}

/// Answers [`Net::find_duplicate`] with the code that closes the connection. Its reason is the other agent's address.
pub(crate) async fn answer(inner: &Inner, connection: &Connection, at: SocketAddr) {
    let (Some((node, _)), Ok(_slot)) = (serve::peer_of(inner, connection), inner.handovers.try_acquire()) else {
        return CloseReason::Refused.close(connection, "members alone, and not so many");
    };
    let other = if node == inner.me { Some(inner.local) } else { wait_for_packet(inner, node).await };
    let Some(other) = other else { return CloseReason::Idle.close(connection, "no other agent is heard") };
    // An agent that asks several members leaves at the first answer.
    if connection.close_reason().is_none() {
        CloseReason::Duplicate.close(connection, &other.to_string());
        inner.emit(NetEvent::TurnedAway { node, at }).await;
    }
}

/// Returns the source of the node's next packet. Earlier packets prove nothing: the agent that asks may follow their
/// sender on the same disk.
async fn wait_for_packet(inner: &Inner, node: NodeId) -> Option<SocketAddr> {
    let asked = Instant::now();
    while asked.elapsed() < LISTEN {
        let (heard, source) = inner.book.last_packet(node)?;
        if heard > asked {
            return Some(source);
        }
        if asked.duration_since(heard) >= SILENT {
            return None;
        }
        sleep(POLL).await;
    }
    None
}
