//! Selects services by the names that users type, so that a listing builds no rows for the others.

use std::collections::BTreeSet;

use dunlin_gossip::model::ServiceKey;

/// The stacks and services that a list of names may mean.
#[derive(Debug, Default)]
pub(super) struct ServiceFilter {
    /// The names without a stack. Each may be a stack or a service.
    bare: BTreeSet<String>,
    keys: BTreeSet<ServiceKey>,
}

impl ServiceFilter {
    /// Reads names that are separated by commas. A name that can mean nothing selects nothing.
    pub(super) fn parse(list: &str) -> Self {
        let mut filter = Self::default();
        for name in list.split(',') {
            // Any dot may begin the slot.
            let without_slot = name.match_indices('.').filter_map(|(at, _)| name.get(..at));
            for name in without_slot.chain([name]) {
                if name.contains('/') {
                    filter.keys.extend(ServiceKey::parse(name));
                } else {
                    filter.bare.insert(name.to_owned());
                }
            }
        }
        filter
    }

    pub(super) fn selects(&self, key: &ServiceKey) -> bool {
        self.bare.contains(key.stack.as_str()) || self.bare.contains(key.service.as_str()) || self.keys.contains(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(list: &str) -> Vec<&'static str> {
        let filter = ServiceFilter::parse(list);
        let all = ["blog/web", "shop/db", "shop/web"].into_iter();
        all.filter(|key| filter.selects(&ServiceKey::parse(key).unwrap())).collect()
    }

    #[test]
    fn name_selects_its_stack_or_its_services() {
        assert_eq!(select("shop"), ["shop/db", "shop/web"]);
        assert_eq!(select("web"), ["blog/web", "shop/web"]);
        assert_eq!(select("web.2"), ["blog/web", "shop/web"]);
        assert_eq!(select("shop/web.2"), ["shop/web"]);
        assert_eq!(select("blog,shop/db"), ["blog/web", "shop/db"]);
    }

    #[test]
    fn malformed_name_selects_nothing() {
        assert_eq!(select("sho,/,.,a/b/c,"), [""; 0]);
    }
}
