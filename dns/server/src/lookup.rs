//! Asks another server one question, for checks of the operator's DNS records.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddr};

use dunlin_names::Fqdn;
use hickory_proto::rr::{Name, RData, RecordType};

use crate::cache::Key;
use crate::records;
use crate::resolver::Resolver;

/// The type of record that [`look_up`] asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LookupType {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// Name servers.
    Ns,
}

/// The records in a reply. Names are in lower case, without their last dot. An error such as SERVFAIL has no records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lookup {
    /// The addresses of the name, or of the name that its aliases lead to.
    pub addresses: Vec<IpAddr>,
    /// The targets of CNAME records.
    pub aliases: Vec<String>,
    /// The name servers of exactly this name, from an answer or a referral.
    pub servers: Vec<String>,
}

/// Asks `server` for the records of a name. Returns `None` if it does not reply in time, or the name is too long.
pub async fn look_up(server: SocketAddr, name: &str, wanted: LookupType) -> Option<Lookup> {
    let kind = match wanted {
        LookupType::A => RecordType::A,
        LookupType::Aaaa => RecordType::AAAA,
        LookupType::Ns => RecordType::NS,
    };
    let key = Key { name: records::name(&Fqdn::parse(name))?, kind, wants_dnssec: false, checking_disabled: false };
    let [high, low, ..] = RandomState::new().hash_one(name).to_be_bytes();
    let (message, _) = Resolver::new(server, None).query(&key, u16::from_be_bytes([high, low])).await?;

    let mut found = Lookup::default();
    for record in message.answers.iter().chain(&message.authorities) {
        match &record.data {
            RData::A(address) => found.addresses.push(address.0.into()),
            RData::AAAA(address) => found.addresses.push(address.0.into()),
            RData::CNAME(target) => found.aliases.push(format_name(&target.0)),
            RData::NS(host) if record.name.to_lowercase() == key.name => found.servers.push(format_name(&host.0)),
            _ => {}
        }
    }
    Some(found)
}

fn format_name(name: &Name) -> String {
    name.to_ascii().trim_end_matches('.').to_ascii_lowercase()
}
