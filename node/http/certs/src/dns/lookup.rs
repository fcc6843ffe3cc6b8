//! Asks DNS for the aliases of a challenge's name, for its zone's servers, and for the record at each of them.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_dns::{BlockingClient, format_name};
use hickory_proto::rr::{RData, RecordType};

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
        let answers = self
            .0
            .iter()
            .find_map(|server| client_of(*server).ask(name, kind).ok())
            .into_iter()
            .flat_map(|it| it.answers);
        answers
            .filter(|it| it.record_type() == kind && format_name(&it.name) == name)
            .map(|record| record.data)
            .collect()
    }

    fn find_alias(&self, name: &str) -> Option<String> {
        self.look_up(name, RecordType::CNAME).into_iter().find_map(|data| match data {
            RData::CNAME(target) => Some(format_name(&target.0)),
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
            kinds.find_map(|kind| self.look_up(&format_name(&server.0), kind).first()?.ip_addr())
        });
        addresses.map(|address| (address, PORT).into()).collect()
    }
}

/// True if a server has the TXT record. `None` if it does not answer.
pub(super) fn has_text(server: SocketAddr, name: &str, value: &str) -> Option<bool> {
    let answer = client_of(server).ask(name, RecordType::TXT).ok()?;
    Some(answer.answers.iter().any(|it| matches!(&it.data, RData::TXT(text) if text.to_string() == value)))
}

pub(super) const fn client_of(server: SocketAddr) -> BlockingClient {
    BlockingClient { server, timeout: TIMEOUT }
}
