//! Asks DNS for the aliases of a challenge's name, for its zone's servers, and for the record at each of them.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, RecordType};

use super::list_ancestors;

pub(super) const PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most aliases that are followed, and the most servers of a zone that are asked.
const MAX_STEPS: usize = 8;

pub(super) struct Resolver(Vec<SocketAddr>);

impl Resolver {
    pub(super) fn new(chosen: Option<SocketAddr>) -> Self {
        if let Some(chosen) = chosen {
            return Self(vec![chosen]);
        }
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let servers = text.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok());
        Self(servers.map(|server| (server, PORT).into()).collect())
    }

    /// The records of exactly this name and type.
    fn look_up(&self, name: &str, kind: RecordType) -> Vec<RData> {
        let answers =
            self.0.iter().find_map(|server| ask(*server, name, kind).ok()).into_iter().flat_map(|it| it.answers);
        answers.filter(|it| it.record_type() == kind && to_text(&it.name) == name).map(|record| record.data).collect()
    }

    fn find_alias(&self, name: &str) -> Option<String> {
        self.look_up(name, RecordType::CNAME).into_iter().find_map(|data| match data {
            RData::CNAME(target) => Some(to_text(&target.0)),
            _ => None,
        })
    }

    pub(super) fn find_challenge_name(&self, host: &str) -> String {
        let name = format!("_acme-challenge.{host}");
        // An alias that every name has comes from a wildcard, and the new record will take its place.
        let first = self.find_alias(&name).filter(|it| Some(it) != self.find_alias(&format!("_any.{host}")).as_ref());
        std::iter::successors(first, |alias| self.find_alias(alias)).take(MAX_STEPS).last().unwrap_or(name)
    }

    pub(super) fn find_servers(&self, name: &str) -> Vec<SocketAddr> {
        let names = list_ancestors(name).map(|zone| self.look_up(zone, RecordType::NS)).find(|found| !found.is_empty());
        let addresses = names.into_iter().flatten().take(MAX_STEPS).filter_map(|data| {
            let RData::NS(server) = data else { return None };
            let mut kinds = [RecordType::A, RecordType::AAAA].into_iter();
            kinds.find_map(|kind| self.look_up(&to_text(&server.0), kind).first()?.ip_addr())
        });
        addresses.map(|address| (address, PORT).into()).collect()
    }
}

/// True if a server has the TXT record. `None` if it does not answer.
pub(super) fn has_text(server: SocketAddr, name: &str, value: &str) -> Option<bool> {
    let answer = ask(server, name, RecordType::TXT).ok()?;
    Some(answer.answers.iter().any(|it| matches!(&it.data, RData::TXT(text) if text.to_string() == value)))
}

fn to_text(name: &Name) -> String {
    name.to_lowercase().to_ascii().trim_end_matches('.').to_owned()
}

pub(super) fn parse_name(name: &str) -> io::Result<Name> {
    Name::from_ascii(format!("{name}.")).map_err(io::Error::other)
}

pub(super) fn ask(server: SocketAddr, name: &str, kind: RecordType) -> io::Result<Message> {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(parse_name(name)?, kind));
    let bytes = question.to_vec().map_err(io::Error::other)?;
    match exchange_datagram(server, &bytes) {
        Ok(answer) if answer.id == question.id && !answer.truncation => Ok(answer),
        Ok(_) | Err(_) => exchange_over_tcp(server, &bytes),
    }
}

fn exchange_datagram(server: SocketAddr, message: &[u8]) -> io::Result<Message> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(message)?;
    let mut answer = [0; 4_096];
    let length = socket.recv(&mut answer)?;
    Message::from_vec(&answer[..length]).map_err(io::Error::other)
}

pub(super) fn exchange_over_tcp(server: SocketAddr, message: &[u8]) -> io::Result<Message> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&with_length(message))?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer)?;
    Message::from_vec(&answer).map_err(io::Error::other)
}

/// Puts the length of at most 64 KiB before them.
pub(super) fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes(), bytes].concat()
}
