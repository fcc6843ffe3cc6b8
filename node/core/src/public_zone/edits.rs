//! Checks the requests that add and remove a public zone, and makes their writes.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::PublicZone;
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_routes::HostName;

use super::records::is_bare_domain;
use crate::contract::AddressRejection;
use crate::network::floating::is_valid_hook;
use crate::snapshot::Batch;
use crate::view::View;

/// The longest name of a zone. The names of its servers are up to 41 characters longer, and DNS allows 253.
const MAX_NAME: usize = 200;

/// Reads the name of a zone in any letter case, with or without its last dot.
///
/// # Errors
/// The text is no name of the internet's DNS.
pub fn parse_name(text: &str) -> Result<String, AddressRejection> {
    let is_plain = |name: &HostName| {
        let is_numeric = name.as_str().rsplit('.').next().is_some_and(|top| top.bytes().all(|it| it.is_ascii_digit()));
        !name.is_wildcard() && !is_numeric && name.as_str().len() <= MAX_NAME
    };
    match HostName::parse(text).filter(is_plain) {
        Some(name) if name.is_public() => Ok(name.to_string()),
        Some(name) => Err(AddressRejection::PrivateZone { zone: name.to_string() }),
        None => Err(AddressRejection::NotAZone { text: text.to_string() }),
    }
}

/// The write that adds a zone or replaces its hook, and the warnings for the operator.
pub(crate) fn add(view: &View, zone: &str, hook: Option<String>) -> Result<(Batch, Vec<String>), AddressRejection> {
    let name = parse_name(zone)?;
    match &hook {
        Some(hook) if !is_valid_hook(hook) => return Err(AddressRejection::InvalidHook),
        // The zone has only addresses, so delegating a whole domain would end its mail.
        None if is_bare_domain(&name) => return Err(AddressRejection::BareDomain { zone: name }),
        Some(_) | None => {}
    }
    let known = if hook.is_some() { view.zone_with_hook() } else { view.delegated_zone() };
    if let Some(other) = known.filter(|known| known.name != name) {
        let zone = other.name.clone();
        return Err(match hook {
            Some(_) => AddressRejection::SecondHook { zone },
            None => AddressRejection::SecondZone { zone },
        });
    }

    let zone = PublicZone { name, hook };
    let write = (RecordId::public_zone(zone.hook.is_some()), Some(codec::encode(&zone)));
    Ok((Vec::from([write]), list_warnings(view, &zone)))
}

fn list_warnings(view: &View, zone: &PublicZone) -> Vec<String> {
    let entries = view.sites().candidates();
    let mut warnings = Vec::new();
    if entries.len() == 1 {
        warnings.push(format!("the internet reaches only one node, so {} is lost with that node", zone.name));
    }
    warnings
}

/// The write that removes a name, whether it is delegated or has a hook.
pub(crate) fn remove(view: &View, zone: &str) -> Result<Batch, AddressRejection> {
    let name = parse_name(zone)?;
    let named = view.public_zones().filter(|known| known.name == name);
    let batch: Batch = named.map(|known| (RecordId::public_zone(known.hook.is_some()), None)).collect();
    if batch.is_empty() {
        return Err(AddressRejection::NoSuchZone { zone: name });
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_loses_its_letter_case_and_its_last_dot() {
        assert_eq!(parse_name("In.Example.COM.").ok().as_deref(), Some("in.example.com"));
    }

    #[test]
    fn name_that_the_internet_cannot_have_is_refused() {
        for text in ["", "in", "in..example.com", "*.example.com", "https://example.com", "1.2.3.999", "in.shop.lan"] {
            assert!(parse_name(text).is_err(), "{text}");
        }
    }
}
