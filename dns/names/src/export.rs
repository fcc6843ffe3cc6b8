//! Exports the zone as a zone file (RFC 1035 section 5), for other servers, comparisons and inspection.
//!
//! The export omits:
//!
//! - Names with `rr`, because their answers are random.
//! - Ports and slots below `nearest`, labels and nodes, except record targets. They are numerous and redundant.
//! - Reverse names, because each is a separate zone.
//! - Records that exceed a DNS limit. No answer has them ([`Zone::records`]), and no server would load them.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use crate::answer::{Data, QueryType, Record, TYPES};
use crate::find::{HTTPS, is_https};
use crate::name::Fqdn;
use crate::quick::{SOA_MINIMUM, SOA_TIMERS};
use crate::zone::{Service, Zone, slot_label};

impl Zone {
    /// Every record of the zone, the SOA first, then by name.
    #[must_use]
    pub fn export(&self) -> Vec<Record> {
        let mut names: BTreeSet<Fqdn> = BTreeSet::from([self.origin.clone(), self.origin.prefixed(&["ns"])]);
        names.extend(self.node_names.keys().map(|name| self.node_fqdn(name)));
        for held in self.services.iter() {
            self.export_service(held, &mut names);
        }
        let mut out = vec![self.soa()];
        for name in &names {
            let Some(labels) = name.within(&self.origin) else { continue };
            let found = self.find(labels);
            for wanted in TYPES.iter().filter(|wanted| **wanted != QueryType::Soa) {
                out.extend(self.records(name, &found, *wanted).0);
            }
        }
        out
    }

    fn export_service(&self, held: &Service, names: &mut BTreeSet<Fqdn>) {
        let base = held.name_below(&self.origin);
        let about = held.about();
        let mut put = |front: &[&str]| names.insert(base.prefixed(front));
        put(&[]);
        put(&["nearest"]);
        for slot in 1..=about.replicas {
            put(&[&slot.to_string()]);
        }
        if about.is_global() {
            for node in self.node_names.keys() {
                put(&[node]);
            }
        }
        for instance in held.instances() {
            let slot = slot_label(self, instance.slot);
            put(&[&slot]);
            for port in &instance.ports {
                let protocol = alloc::format!("_{}", port.protocol.as_str());
                let is_https = is_https(held, instance, port);
                let also = is_https.then(|| HTTPS.to_string());
                for name in [port.name.clone(), port.inner.to_string()].into_iter().chain(also) {
                    let label = alloc::format!("_{name}");
                    put(&[&label, &protocol]);
                    put(&[&label, &protocol, &slot]);
                }
                for number in [port.inner, port.outer].into_iter().filter(|_| is_https) {
                    put(&[&alloc::format!("_{number}"), "_https"]);
                    put(&[&alloc::format!("_{number}"), "_https", &slot]);
                }
            }
        }
        let of_nodes = held.instances().iter().filter_map(|instance| Some(&self.nodes.get(&instance.node)?.labels));
        for (key, value) in of_nodes.chain(about.labels.values()).flatten().filter(|(key, _)| is_plain(key)) {
            if value.is_empty() {
                put(&[key]);
            } else if is_plain(value) {
                put(&[value, key]);
            }
        }
        for instance in held.instances() {
            names.insert(self.target(held, instance));
            for port in &instance.ports {
                let service = alloc::format!("_{}", held.service());
                let protocol = alloc::format!("_{}", port.protocol.as_str());
                names.insert(self.origin.prefixed(&[&service, &protocol, held.stack()]));
            }
            if let Some(host) = self.nodes.get(&instance.node) {
                names.insert(held.name_below(&self.node_fqdn(&host.name)));
            }
        }
    }
}

/// True if `text` is a valid DNS label without escaping.
fn is_plain(text: &str) -> bool {
    (1..64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
}

/// A line of a zone file.
impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} IN {}", self.name, self.ttl, self.data)
    }
}

/// The type and the content, as in a zone file.
impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V4(v4)) => write!(f, "A {v4}"),
            Self::Address(IpAddr::V6(v6)) => write!(f, "AAAA {v6}"),
            Self::Srv { priority, weight, port, target } => write!(f, "SRV {priority} {weight} {port} {target}"),
            Self::Service { is_https, priority, alpn, port, target, hints } => {
                let kind = if *is_https { "HTTPS" } else { "SVCB" };
                write!(f, "{kind} {priority} {target}")?;
                if !alpn.is_empty() {
                    write!(f, " alpn={}", format_list(alpn))?;
                }
                write!(f, " port={port}")?;
                let family = |hint: &IpAddr| if hint.is_ipv4() { "ipv4hint" } else { "ipv6hint" };
                hints.iter().try_for_each(|hint| write!(f, " {}={hint}", family(hint)))
            }
            Self::Soa { primary, serial } => {
                let [refresh, retry, expire] = SOA_TIMERS;
                let person = primary.to_string().replacen("ns.", "hostmaster.", 1);
                write!(f, "SOA {primary} {person} {serial} {refresh} {retry} {expire} {SOA_MINIMUM}")
            }
            Self::Ns(host) => write!(f, "NS {host}"),
            Self::Ptr(host) => write!(f, "PTR {host}"),
            Self::Txt(texts) => {
                f.write_str("TXT")?;
                texts.iter().try_for_each(|text| write!(f, " \"{}\"", quoted(text)))
            }
        }
    }
}

/// Formats an HTTPS or SVCB value list (RFC 9460 appendix A.1). Both the list and the zone file escape a backslash.
fn format_list(items: &[String]) -> String {
    let mut out = String::new();
    for byte in items.join(",").bytes() {
        match byte {
            b'\\' => out.push_str(r"\092\092"),
            b'!'..=b'~' if !matches!(byte, b'"' | b'(' | b')' | b';') => out.push(char::from(byte)),
            other => out.push_str(&alloc::format!("\\{other:03}")),
        }
    }
    out
}

fn quoted(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes().take(255) {
        match byte {
            b'"' | b'\\' => out.extend(['\\', char::from(byte)]),
            b' '..=b'~' => out.push(char::from(byte)),
            other => out.push_str(&alloc::format!("\\{other:03}")),
        }
    }
    out
}
