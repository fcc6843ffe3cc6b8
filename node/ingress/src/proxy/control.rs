//! The messages on the proxy's control socket: one line of JSON for each request, and one for its reply.
//!
//! The process outlives upgrades, so a later agent must be able to talk to it. Readers skip unknown fields, and the
//! process answers an unknown request with [`Reply::Unsupported`]. No version changes the meaning of a message.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::path::PathBuf;

use dunlin_gossip::model::Protocol;
use serde::{Deserialize, Serialize};

/// A port of the proxy, and the replicas that get its traffic.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Route {
    /// The route keeps its port as long as it has this name and protocol, and that port is not to be avoided.
    pub name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The replicas, which get new clients in turn.
    pub backends: Vec<SocketAddrV4>,
}

/// A unix socket of the proxy, and the socket that gets its connections.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SocketRoute {
    /// The absolute path at which the proxy listens. Its directory must exist.
    pub listen: PathBuf,
    /// The absolute path of the server's socket.
    pub target: PathBuf,
    /// The permission bits of `listen`.
    pub mode: u32,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    Ping,
    /// Replaces all routes. Sockets to backends carry `mark`. No route listens on an `avoided` port.
    SetRoutes {
        routes: Vec<Route>,
        mark: u32,
        avoided: BTreeSet<u16>,
    },
    /// Replaces all unix sockets.
    SetSockets {
        sockets: Vec<SocketRoute>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Reply {
    Pong,
    /// The port of each route.
    Ports(BTreeMap<String, u16>),
    /// All sockets listen.
    Done,
    /// One route or socket cannot listen. The others are set.
    Failed {
        name: String,
        errno: i32,
    },
    Unsupported,
}

impl Reply {
    pub(super) fn failed(name: String, error: &std::io::Error) -> Self {
        Self::Failed { name, errno: error.raw_os_error().unwrap_or(libc::EINVAL) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Processes keep running after upgrades, so these messages must never change.
    #[test]
    fn messages_keep_their_text() {
        for text in [
            r#""ping""#,
            concat!(
                r#"{"set-routes":{"routes":[{"name":"a","protocol":"Udp","backends":["10.0.0.1:53"]}],"#,
                r#""mark":1,"avoided":[53]}}"#
            ),
            r#"{"set-sockets":{"sockets":[{"listen":"/a","target":"/b","mode":438}]}}"#,
        ] {
            assert_eq!(serde_json::to_string(&serde_json::from_str::<Request>(text).unwrap()).unwrap(), text);
        }
        for text in [
            r#""pong""#,
            r#"{"ports":{"a":40000}}"#,
            r#""done""#,
            r#"{"failed":{"name":"a","errno":24}}"#,
            r#""unsupported""#,
        ] {
            assert_eq!(serde_json::to_string(&serde_json::from_str::<Reply>(text).unwrap()).unwrap(), text);
        }
    }
}
