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
use crate::event::NetEvent;
use crate::head;
use crate::packets::Reporter;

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
pub(crate) fn reject_duplicate(conn: &Conn, own: Generation, other: Generation, reporter: &Reporter) {
    if other == own {
        return CloseReason::Refused.close(&conn.quinn, "you have dialled yourself");
    }
    CloseReason::Duplicate.close(&conn.quinn, "an agent with these keys runs here");
    let why = "duplicate node: an agent there runs on a copy of this data directory; stop it";
    reporter.report_rejected(conn.quinn.remote_address(), why);
}

/// Handles a check from a running duplicate. The agent with the longer uptime wins. Returns an event if this one lost.
pub(crate) fn compare_uptime(conn: &Conn, own: Boot, other: Boot, reporter: &Reporter) -> Option<NetEvent> {
    if other.generation == own.generation || other.uptime <= own.uptime {
        reject_duplicate(conn, own.generation, other.generation, reporter);
        return None;
    }
    CloseReason::DiallerWins.close(&conn.quinn, "the agent here came later, and ends");
    let at = conn.quinn.remote_address();
    Some(NetEvent::DuplicateNode { by: SocketAddr::new(at.ip().to_canonical(), at.port()) })
}
