//! Asks another server one question, to check the operator's DNS records or a node's server.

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
    /// The start of a zone.
    Soa,
    /// Texts.
    Txt,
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
    /// The content of TXT records.
    pub texts: Vec<String>,
    /// The response code; 0 is no error.
    pub code: u16,
    /// True if the answer section has a record.
    pub has_answer: bool,
    /// True if the server also resolves names of other zones.
    pub is_recursive: bool,
}

/// Asks `server` for the records of a name. Returns `None` if it does not reply in time, or the name is too long.
pub async fn look_up(server: SocketAddr, name: &str, wanted: LookupType) -> Option<Lookup> {
    ask(Resolver::new(server, None), name, wanted).await
}

/// Like [`look_up`], but reaches a node's own server even if a service publishes port 53 at that address.
pub async fn look_up_at_node(server: SocketAddr, name: &str, wanted: LookupType) -> Option<Lookup> {
    ask(Resolver::unlabelled(server), name, wanted).await
}

async fn ask(resolver: Resolver, name: &str, wanted: LookupType) -> Option<Lookup> {
    let kind = match wanted {
        LookupType::A => RecordType::A,
        LookupType::Aaaa => RecordType::AAAA,
        LookupType::Ns => RecordType::NS,
        LookupType::Soa => RecordType::SOA,
        LookupType::Txt => RecordType::TXT,
    };
    let key = Key { name: records::name(&Fqdn::parse(name))?, kind, wants_dnssec: false, checking_disabled: false };
    let [high, low, ..] = RandomState::new().hash_one(name).to_be_bytes();
    let (message, _) = resolver.query(&key, u16::from_be_bytes([high, low])).await?;

    let mut found = Lookup {
        code: message.response_code.into(),
        has_answer: !message.answers.is_empty(),
        is_recursive: message.recursion_available,
        ..Lookup::default()
    };
    for record in message.answers.iter().chain(&message.authorities) {
        match &record.data {
            RData::A(address) => found.addresses.push(address.0.into()),
            RData::AAAA(address) => found.addresses.push(address.0.into()),
            RData::CNAME(target) => found.aliases.push(format_name(&target.0)),
            RData::NS(host) if record.name.to_lowercase() == key.name => found.servers.push(format_name(&host.0)),
            RData::TXT(text) => found.texts.push(text.to_string()),
            _ => {}
        }
    }
    Some(found)
}

/// Writes a name in lower case, without its last dot.
#[must_use]
pub fn format_name(name: &Name) -> String {
    name.to_ascii().trim_end_matches('.').to_ascii_lowercase()
}
