//! Describes a name for people: all its records, and the service that it belongs to.

use alloc::string::String;
use alloc::vec::Vec;

use crate::answer::{Answer, QueryType, Record, TYPES};
use crate::find::{Found, protocol};
use crate::name::{Fqdn, address_of_reverse};
use crate::zone::{Service, Zone};

/// Whether a name exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameStatus {
    /// It exists, with or without records.
    Exists,
    /// NXDOMAIN.
    Nothing,
    /// The name is outside the zone. Queries for it are forwarded or REFUSED.
    NotOurs,
}

impl Zone {
    /// Returns whether a name exists, and all its records grouped by type.
    #[must_use]
    pub fn describe(&self, name: &Fqdn) -> (NameStatus, Vec<Record>) {
        let Some(labels) = name.within(&self.origin) else {
            let of = |wanted: &QueryType| match self.answer_outside(name, *wanted) {
                Answer::Found { answers, .. } => answers,
                Answer::NoData(_) | Answer::NoName(_) | Answer::NotOurs => Vec::new(),
            };
            let records: Vec<Record> = TYPES.iter().flat_map(of).collect();
            return (if records.is_empty() { NameStatus::NotOurs } else { NameStatus::Exists }, records);
        };
        let found = self.find(labels);
        let of = |wanted: &QueryType| self.records(name, &found, *wanted).0;
        match found {
            Found::Nothing => (NameStatus::Nothing, Vec::new()),
            _ => (NameStatus::Exists, TYPES.iter().flat_map(of).collect()),
        }
    }

    /// The lowercase service and stack names that `name` belongs to, even if the service has no instances.
    #[must_use]
    pub fn service_of(&self, name: &Fqdn) -> Option<(String, String)> {
        let (held, _) = self.subject(name.within(&self.origin)?)?;
        Some((String::from(held.service()), String::from(held.stack())))
    }

    /// The service that `labels` belong to, and the index at which the service's own labels start.
    pub(crate) fn subject(&self, labels: &[String]) -> Option<(&Service, usize)> {
        let (front, service) = match labels {
            [below @ .., stack, _, last] if last == "node" && !below.is_empty() => self.split_service(below, stack)?,
            [service, proto, stack] if protocol(proto).is_some() => {
                return Some((self.service(service.strip_prefix('_')?, stack)?, 0));
            }
            [below @ .., stack] => self.split_service(below, stack)?,
            [] => return None,
        };
        Some((service, front.len()))
    }

    /// Parses a name that a user typed. A name without a final dot is relative to the zone, unless it is a reverse name
    /// or already in the zone. The forms `shop/web` and `shop/web.1` of other commands are accepted too.
    #[must_use]
    pub fn parse_input(&self, text: &str) -> Fqdn {
        let name = Fqdn::parse(text);
        let is_whole =
            text.ends_with('.') || name.within(&self.origin).is_some() || address_of_reverse(&name).is_some();
        if is_whole {
            return name;
        }
        let name = self.replica(text).unwrap_or(name);
        let labels: Vec<&str> = name.labels().iter().map(String::as_str).collect();
        self.origin.prefixed(&labels)
    }

    /// Converts `stack/service` or `stack/service.slot` to a name relative to the zone.
    fn replica(&self, text: &str) -> Option<Fqdn> {
        let (stack, rest) = text.split_once('/')?;
        let splits = rest.rmatch_indices('.').filter_map(|(at, _)| Some((rest.get(..at)?, rest.get(at + 1..)?)));
        let known = [(rest, "")].into_iter().chain(splits).find(|(service, _)| self.service(service, stack).is_some());
        let (service, slot) = known.or_else(|| rest.split_once('.')).unwrap_or((rest, ""));
        Some(Fqdn::from_labels([slot].into_iter().chain(service.split('.')).chain([stack]).map(str::as_bytes)))
    }
}
