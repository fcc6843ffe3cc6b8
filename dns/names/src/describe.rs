//! What stands at a name, for people: all its records at once, and the service that it leads to.

use alloc::string::String;
use alloc::vec::Vec;

use crate::answer::{Answer, Record, TYPES, Wanted};
use crate::find::{Found, protocol};
use crate::name::{Fqdn, address_of_reverse};
use crate::zone::{Service, Zone};

/// Whether a name exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It exists, with or without records.
    Exists,
    /// NXDOMAIN.
    Nothing,
    /// It lies outside: it is forwarded, or REFUSED.
    NotOurs,
}

impl Zone {
    /// Whether a name exists, and all its records, each type in order.
    #[must_use]
    pub fn describe(&self, name: &Fqdn) -> (Standing, Vec<Record>) {
        let Some(labels) = name.within(&self.origin) else {
            let of = |wanted: &Wanted| match self.apart(name, *wanted) {
                Answer::Found { answers, .. } => answers,
                Answer::NoData(_) | Answer::NoName(_) | Answer::NotOurs => Vec::new(),
            };
            let records: Vec<Record> = TYPES.iter().flat_map(of).collect();
            return (if records.is_empty() { Standing::NotOurs } else { Standing::Exists }, records);
        };
        let found = self.find(labels);
        let of = |wanted: &Wanted| self.records(name, &found, *wanted).0;
        match found {
            Found::Nothing => (Standing::Nothing, Vec::new()),
            _ => (Standing::Exists, TYPES.iter().flat_map(of).collect()),
        }
    }

    /// The service that a name leads to, or would lead to if it had instances: its name and its stack's, case-folded.
    #[must_use]
    pub fn service_of(&self, name: &Fqdn) -> Option<(String, String)> {
        let (held, _) = self.subject(name.within(&self.origin)?)?;
        Some((String::from(held.service()), String::from(held.stack())))
    }

    /// The service that labels lead to, and where its own begin.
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

    /// A name as people type it: what does not end with a dot and lies outside is meant within the zone. A service or a
    /// replica may be written as it is everywhere else, `shop/web` or `shop/web.1`.
    #[must_use]
    pub fn typed(&self, text: &str) -> Fqdn {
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

    /// The name, within the zone, of what is written `stack/service` or `stack/service.slot`.
    fn replica(&self, text: &str) -> Option<Fqdn> {
        let (stack, rest) = text.split_once('/')?;
        let splits = rest.rmatch_indices('.').filter_map(|(at, _)| Some((rest.get(..at)?, rest.get(at + 1..)?)));
        let known = [(rest, "")].into_iter().chain(splits).find(|(service, _)| self.service(service, stack).is_some());
        let (service, slot) = known.or_else(|| rest.split_once('.')).unwrap_or((rest, ""));
        Some(Fqdn::from_labels([slot].into_iter().chain(service.split('.')).chain([stack]).map(str::as_bytes)))
    }
}
