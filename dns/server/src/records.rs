//! Converts between the zone's names and records and hickory's types.

use std::net::IpAddr;

use dunlin_names::{Data, Fqdn, QueryType, Record, SOA_MINIMUM, SOA_TIMERS};
use hickory_proto::rr::rdata::svcb::{Alpn, IpHint, SVCB, SvcParamKey, SvcParamValue};
use hickory_proto::rr::rdata::{A, AAAA, HTTPS, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record as Rr, RecordType};

/// Converts hickory's record type to the zone's query type.
pub(crate) fn wanted(kind: RecordType) -> QueryType {
    match kind {
        RecordType::A => QueryType::A,
        RecordType::AAAA => QueryType::Aaaa,
        RecordType::SRV => QueryType::Srv,
        RecordType::SOA => QueryType::Soa,
        RecordType::NS => QueryType::Ns,
        RecordType::TXT => QueryType::Txt,
        RecordType::PTR => QueryType::Ptr,
        RecordType::HTTPS => QueryType::Https,
        RecordType::SVCB => QueryType::Svcb,
        RecordType::ANY => QueryType::Any,
        _ => QueryType::Other,
    }
}

/// Converts a name. Returns `None` if it exceeds a DNS limit (63 bytes per label, 255 in total).
pub(crate) fn name(fqdn: &Fqdn) -> Option<Name> {
    let mut name = Name::from_labels(fqdn.labels().iter().map(|l| l.as_bytes())).ok()?;
    name.set_fqdn(true);
    Some(name)
}

/// Converts a record. Returns `None` if one of its names exceeds a DNS limit.
pub(crate) fn record(record: &Record) -> Option<Rr> {
    let data = match &record.data {
        Data::Address(IpAddr::V4(v4)) => RData::A(A(*v4)),
        Data::Address(IpAddr::V6(v6)) => RData::AAAA(AAAA(*v6)),
        Data::Srv { priority, weight, port, target } => RData::SRV(SRV::new(*priority, *weight, *port, name(target)?)),
        Data::Service { is_https, priority, alpn, port, target, hints } => {
            let hint = |hint: &IpAddr| match hint {
                IpAddr::V4(v4) => (SvcParamKey::Ipv4Hint, SvcParamValue::Ipv4Hint(IpHint(vec![A(*v4)]))),
                IpAddr::V6(v6) => (SvcParamKey::Ipv6Hint, SvcParamValue::Ipv6Hint(IpHint(vec![AAAA(*v6)]))),
            };
            let alpn = (!alpn.is_empty()).then(|| (SvcParamKey::Alpn, SvcParamValue::Alpn(Alpn(alpn.clone()))));
            let port = (SvcParamKey::Port, SvcParamValue::Port(*port));
            // Parameters must be in ascending key order.
            let parameters = alpn.into_iter().chain([port]).chain(hints.iter().map(hint)).collect();
            let svcb = SVCB::new(*priority, name(target)?, parameters);
            if *is_https { RData::HTTPS(HTTPS(svcb)) } else { RData::SVCB(svcb) }
        }
        Data::Soa { primary, serial } => {
            let person = name(primary)?.base_name().prepend_label("hostmaster").ok()?;
            let [refresh, retry, expire] = SOA_TIMERS.map(u32::cast_signed);
            RData::SOA(SOA::new(name(primary)?, person, *serial, refresh, retry, expire, SOA_MINIMUM))
        }
        Data::Ns(host) => RData::NS(NS(name(host)?)),
        Data::Txt(texts) => RData::TXT(TXT::try_new(texts.iter().map(|text| truncate_txt(text))).ok()?),
        Data::Ptr(host) => RData::PTR(PTR(name(host)?)),
    };
    Some(Rr::from_rdata(name(&record.name)?, record.ttl, data))
}

/// Truncates `text` to the 255 bytes that one TXT string can hold.
fn truncate_txt(text: &str) -> &[u8] {
    &text.as_bytes()[..text.floor_char_boundary(255)]
}
