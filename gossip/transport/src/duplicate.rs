//! Duplicate node detection: two agents have the same keys, because a data directory was copied. One must exit.
//!
//! A starting agent dials its node's previous address and exits if a duplicate replies. A running agent that sees a
//! newer generation of itself also sends its uptime, and the agent with the longer uptime wins. So if a node has moved
//! to a new host, switching the old host on again does not stop that node. Each agent measures its own uptime, so wall
//! clocks do not matter.
//!
//! This module does not stop the agent. It emits [`NetEvent::DuplicateNode`], and the agent exits.

use std::net::SocketAddr;
use std::time::Duration;

use dunlin_gossip::id::Generation;
use quinn::{Connection, ConnectionError};

use crate::conn::{CloseReason, Conn};
use crate::endpoint::Inner;
use crate::event::NetEvent;
use crate::serve::greeting;

/// First byte of a stream: the sender has seen a newer generation of itself and reports its uptime.
pub(crate) const OVERTAKEN: u8 = 3;

/// The phase of the agent that checks for a duplicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AgentPhase {
    /// The agent is starting, so it loses against any duplicate.
    Starting,
    /// The agent was already running when it learned of the other one.
    Running,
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

/// Sends the check. The other side replies with the code that closes the connection.
pub(crate) async fn check(
    connection: &Connection,
    phase: AgentPhase,
    mine: Generation,
    age: Duration,
) -> DuplicateCheck {
    let message = match phase {
        AgentPhase::Starting => greeting(mine).to_vec(),
        AgentPhase::Running => {
            let millis = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            [&[OVERTAKEN], mine.0.to_be_bytes().as_slice(), &millis.to_be_bytes()].concat()
        }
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

/// Rejects a dialler that has this node's keys: either this agent itself, or a duplicate that must exit.
pub(crate) fn reject_duplicate(inner: &Inner, conn: &Conn, generation: Generation) {
    if generation == inner.generation {
        return CloseReason::Refused.close(&conn.quinn, "you have dialled yourself");
    }
    CloseReason::Duplicate.close(&conn.quinn, "an agent with these keys runs here");
    let why = "duplicate node: an agent there runs on a copy of this data directory; stop it";
    inner.packets.reporter.report_rejected(conn.quinn.remote_address(), why);
}

/// Handles a check from a running duplicate with the uptime `age`. The agent with the longer uptime wins.
pub(crate) async fn compare_uptime(inner: &Inner, conn: &Conn, generation: Generation, age: Duration) {
    if conn.peer != inner.me {
        return CloseReason::Protocol.close(&conn.quinn, "that is for agents with the keys of this node");
    }
    if generation == inner.generation || age <= inner.uptime() {
        return reject_duplicate(inner, conn, generation);
    }
    CloseReason::DiallerWins.close(&conn.quinn, "the agent here came later, and ends");
    let at = conn.quinn.remote_address();
    inner.emit(NetEvent::DuplicateNode { by: SocketAddr::new(at.ip().to_canonical(), at.port()) }).await;
}
