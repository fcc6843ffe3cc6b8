//! Services with dots in their names, such as `laravel.test`.
//!
//! The zone stores such a name as one label. Queries and answers use several labels for it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::name::Fqdn;
use crate::zone::{Service, Zone};

/// The parent names of dotted services, such as `test` for `laravel.test`. Counts the services per stack and parent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parents(Arc<BTreeMap<(String, String), usize>>);

impl Parents {
    /// Counts a service that is new in the table.
    pub(crate) fn add(&mut self, service: &Service) {
        for parent in parents_of(service) {
            *Arc::make_mut(&mut self.0).entry(parent).or_default() += 1;
        }
    }

    /// Forgets a service that has left the table.
    pub(crate) fn remove(&mut self, service: &Service) {
        for parent in parents_of(service) {
            let counts = Arc::make_mut(&mut self.0);
            if let Some(count) = counts.remove(&parent).filter(|count| *count > 1) {
                counts.insert(parent, count - 1);
            }
        }
    }

    /// True if a dotted service of the stack lies below these labels.
    pub(crate) fn contains(&self, labels: &[String], stack: &str) -> bool {
        !self.0.is_empty() && self.0.contains_key(&(stack.to_string(), labels.join(".")))
    }
}

fn parents_of(service: &Service) -> impl Iterator<Item = (String, String)> {
    let name = service.service();
    name.match_indices('.').filter_map(|(at, _)| Some((service.stack().to_string(), name.get(at + 1..)?.to_string())))
}

impl Service {
    /// The service's name below the zone's origin, or below a node's name.
    pub(crate) fn name_below(&self, base: &Fqdn) -> Fqdn {
        base.prefixed(&self.service().split('.').chain([self.stack()]).collect::<Vec<_>>())
    }
}

impl Zone {
    /// Finds the service with the longest name that `labels` end with. Also returns the labels before that name.
    pub(crate) fn split_service<'l>(&self, labels: &'l [String], stack: &str) -> Option<(&'l [String], &Service)> {
        let (last, mut front) = labels.split_last()?;
        let mut found = self.service(last, stack).map(|service| (front, service));
        while let Some(tail) = labels.get(front.len()..).filter(|tail| self.parents.contains(tail, stack))
            && let Some((next, rest)) = front.split_last()
        {
            front = rest;
            found =
                self.service(&format!("{next}.{}", tail.join(".")), stack).map(|service| (front, service)).or(found);
        }
        found
    }
}
