//! The protocol on the control socket of the tunnel's process.
//!
//! The process outlives upgrades, so a later agent must be able to talk to it. The process first sends
//! `tunnel version=2`. A message is a series of lines that ends with an empty line. A line is a word followed by
//! `name=value` fields. Readers skip unknown lines and fields, and the process answers an unknown request with the
//! error `EOPNOTSUPP`. A later version may add to the protocol, but never changes the meaning of existing messages.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::io::{self, BufRead};
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use ipnet::IpNet;

use crate::peer::{Action, PeerState, PeerUpdate};
use crate::{PrivateKey, PublicKey};

pub(crate) const GREETING: &str = "tunnel version=2\n\n";
/// The first version whose relay answers a knock.
pub(crate) const KNOCK_VERSION: u32 = 2;
const MAX_MESSAGE: u64 = 16 << 20;
const ACTIONS: [(Action, &str); 4] =
    [(Action::Configure, "configure"), (Action::Call, "call"), (Action::Reset, "reset"), (Action::Remove, "remove")];

/// A request from the agent to the tunnel's process.
#[derive(Debug)]
pub(crate) enum Request {
    /// Asks for a [`Summary`].
    Describe,
    /// Attaches to a TUN device and binds the UDP port.
    Start {
        device: String,
        key: PrivateKey,
        port: u16,
    },
    ReadPeers,
    UpdatePeers(Vec<PeerUpdate>),
    /// Relays between `members` on behalf of the host whose key is `host`.
    Relay {
        host: PublicKey,
        port: u16,
        members: Vec<PublicKey>,
    },
    StopRelay,
}

/// The device that a process serves.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) device: String,
    pub(crate) key: PublicKey,
    pub(crate) port: u16,
    /// A packet count that changes whenever any peer's counters change.
    pub(crate) packets: u64,
}

impl Request {
    pub(crate) fn encode(&self) -> String {
        match self {
            Self::Describe => "describe\n".to_owned(),
            Self::Start { device, key, port } => format!("start device={device} key={} port={port}\n", key.to_base64()),
            Self::ReadPeers => "read-peers\n".to_owned(),
            Self::UpdatePeers(updates) => updates.iter().fold("update-peers\n".to_owned(), encode_update),
            Self::Relay { host, port, members } => {
                let first = format!("relay host={host} port={port}\n");
                members.iter().fold(first, |text, key| text + &format!("member key={key}\n"))
            }
            Self::StopRelay => "stop-relay\n".to_owned(),
        }
    }

    pub(crate) fn parse(message: &str) -> io::Result<Self> {
        let first = message.lines().next().unwrap_or_default();
        Ok(match first.split(' ').next().unwrap_or_default() {
            "describe" => Self::Describe,
            "start" => {
                Self::Start { device: field(first, "device")?, key: field(first, "key")?, port: field(first, "port")? }
            }
            "read-peers" => Self::ReadPeers,
            "update-peers" => Self::UpdatePeers(lines(message, "peer").map(parse_update).collect::<io::Result<_>>()?),
            "relay" => Self::Relay {
                host: field(first, "host")?,
                port: field(first, "port")?,
                members: lines(message, "member").map(|line| field(line, "key")).collect::<io::Result<_>>()?,
            },
            "stop-relay" => Self::StopRelay,
            _ => return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP)),
        })
    }
}

impl Summary {
    pub(crate) fn encode(&self) -> String {
        format!("device name={} key={} port={} packets={}\n", self.device, self.key, self.port, self.packets)
    }

    /// Parses the reply to `describe`. Returns `None` if the process serves no device.
    pub(crate) fn parse(reply: &str) -> io::Result<Option<Self>> {
        let Some(line) = lines(reply, "device").next() else { return Ok(None) };
        let device = field(line, "name")?;
        let key = field(line, "key")?;
        Ok(Some(Self { device, key, port: field(line, "port")?, packets: field(line, "packets")? }))
    }
}

/// Reads one message, without the empty line that ends it.
pub(crate) fn read_message(reader: &mut impl BufRead) -> io::Result<String> {
    let mut reader = io::Read::take(reader, MAX_MESSAGE);
    let mut message = String::new();
    loop {
        let start = message.len();
        if reader.read_line(&mut message)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if &message[start..] == "\n" {
            message.truncate(start);
            return Ok(message);
        }
    }
}

/// Reads the process's version from its greeting.
pub(crate) fn parse_greeting(greeting: &str) -> io::Result<u32> {
    field(lines(greeting, "tunnel").next().unwrap_or_default(), "version")
}

pub(crate) fn encode_reply(reply: io::Result<String>) -> String {
    match reply {
        Ok(lines) => lines + "\n",
        Err(error) => format!("error errno={}\n\n", error.raw_os_error().unwrap_or(libc::EINVAL)),
    }
}

pub(crate) fn parse_reply(reply: String) -> io::Result<String> {
    let errno = lines(&reply, "error").next().map(|line| field(line, "errno")).transpose()?;
    errno.map_or(Ok(reply), |errno| Err(io::Error::from_raw_os_error(errno)))
}

pub(crate) fn encode_peers(peers: impl Iterator<Item = (PublicKey, PeerState)>) -> String {
    let mut text = String::new();
    for (key, peer) in peers {
        let handshake = peer.last_handshake.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        text += "peer";
        push_field(&mut text, "key", Some(key));
        push_field(&mut text, "endpoint", peer.endpoint);
        push_field(&mut text, "subnets", Some(encode_subnets(&peer.subnets)));
        push_field(&mut text, "keepalive", Some(peer.has_keepalive));
        push_field(&mut text, "handshake-us", handshake.map(|since_epoch| since_epoch.as_micros()));
        push_field(&mut text, "received", Some(peer.received_bytes));
        push_field(&mut text, "sent", Some(peer.sent_bytes));
        text += "\n";
    }
    text
}

pub(crate) fn parse_peers(reply: &str) -> io::Result<BTreeMap<PublicKey, PeerState>> {
    lines(reply, "peer").map(parse_peer).collect()
}

fn parse_peer(line: &str) -> io::Result<(PublicKey, PeerState)> {
    let handshake = optional_field(line, "handshake-us")?.map(Duration::from_micros);
    let peer = PeerState {
        endpoint: optional_field(line, "endpoint")?,
        subnets: parse_subnets(line)?.unwrap_or_default(),
        has_keepalive: field(line, "keepalive")?,
        last_handshake: handshake.and_then(|since_epoch| SystemTime::UNIX_EPOCH.checked_add(since_epoch)),
        received_bytes: field(line, "received")?,
        sent_bytes: field(line, "sent")?,
    };
    Ok((field(line, "key")?, peer))
}

fn encode_update(mut text: String, update: &PeerUpdate) -> String {
    text += "peer";
    push_field(&mut text, "key", Some(update.public_key));
    push_field(&mut text, "action", ACTIONS.iter().find(|known| known.0 == update.action).map(|known| known.1));
    push_field(&mut text, "endpoint", update.endpoint);
    push_field(&mut text, "subnets", update.subnets.as_deref().map(encode_subnets));
    push_field(&mut text, "keepalive", Some(update.has_keepalive));
    text + "\n"
}

fn parse_update(line: &str) -> io::Result<PeerUpdate> {
    let action = ACTIONS.iter().find(|known| Some(known.1) == find_value(line, "action"));
    Ok(PeerUpdate {
        public_key: field(line, "key")?,
        action: action.ok_or_else(|| bad_field("action"))?.0,
        endpoint: optional_field(line, "endpoint")?,
        subnets: parse_subnets(line)?,
        has_keepalive: field(line, "keepalive")?,
    })
}

fn encode_subnets(subnets: &[IpNet]) -> String {
    subnets.iter().map(IpNet::to_string).collect::<Vec<_>>().join(",")
}

fn parse_subnets(line: &str) -> io::Result<Option<Vec<IpNet>>> {
    let parse =
        |list: &str| list.split_terminator(',').map(|net| net.parse().map_err(|_| bad_field("subnets"))).collect();
    find_value(line, "subnets").map(parse).transpose()
}

fn push_field(text: &mut String, name: &str, value: Option<impl Display>) {
    if let Some(value) = value {
        // Writing to a `String` cannot fail.
        let _ = write!(text, " {name}={value}");
    }
}

/// The lines that begin with `word`.
fn lines<'a>(message: &'a str, word: &'a str) -> impl Iterator<Item = &'a str> {
    message.lines().filter(move |line| line.split(' ').next() == Some(word))
}

fn find_value<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

fn optional_field<T: FromStr>(line: &str, name: &str) -> io::Result<Option<T>> {
    find_value(line, name).map(|value| value.parse().map_err(|_| bad_field(name))).transpose()
}

fn field<T: FromStr>(line: &str, name: &str) -> io::Result<T> {
    optional_field(line, name)?.ok_or_else(|| bad_field(name))
}

fn bad_field(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("control message with a bad or missing field {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

    /// Processes of version 1 keep running after upgrades, so these messages must never change.
    #[test]
    fn requests_of_version_1_keep_their_text() {
        for text in [
            "describe\n".to_owned(),
            format!("start device=dunlin0 key={KEY} port=7401\n"),
            "read-peers\n".to_owned(),
            format!("update-peers\npeer key={KEY} action=remove keepalive=false\n"),
            format!("update-peers\npeer key={KEY} action=call subnets= keepalive=false\n"),
            format!("update-peers\npeer key={KEY} action=configure subnets=10.0.0.0/8,fd00::/64 keepalive=true\n"),
            format!("update-peers\npeer key={KEY} action=reset endpoint=[fd00::1]:7401 keepalive=true\n"),
            format!("relay host={KEY} port=7402\nmember key={KEY}\n"),
            "stop-relay\n".to_owned(),
        ] {
            assert_eq!(Request::parse(&text).unwrap().encode(), text);
        }
    }

    #[test]
    fn replies_of_version_1_keep_their_text() {
        let summary = format!("device name=dunlin0 key={KEY} port=7401 packets=3\n");
        assert_eq!(Summary::parse(&summary).unwrap().unwrap().encode(), summary);
        let settings = "endpoint=10.0.0.1:7401 subnets=10.1.0.0/24 keepalive=true";
        let peers = format!("peer key={KEY} {settings} handshake-us=5 received=1 sent=2\n");
        assert_eq!(encode_peers(parse_peers(&peers).unwrap().into_iter()), peers);
    }

    #[test]
    fn unknown_lines_and_fields_are_skipped() {
        let later = format!("relay colour=red host={KEY} port=7402\nweather is=fine\n");
        assert_eq!(Request::parse(&later).unwrap().encode(), format!("relay host={KEY} port=7402\n"));
    }

    #[test]
    fn unknown_request_is_answered_as_unsupported() {
        let reply = encode_reply(Request::parse("dance\n").map(|_| String::new()));
        let error = parse_reply(read_message(&mut reply.as_bytes()).unwrap()).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EOPNOTSUPP));
    }
}
