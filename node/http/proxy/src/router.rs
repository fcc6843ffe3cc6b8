//! The table in the form that requests use. Counters, pools and connections carry over from one table to the next.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Instant;

use dunlin_gossip::model::{FailingRoutes, RouteFault};
use dunlin_routes::{AddressRange, Entry, HostName, Origin, Protocol, Table};

use crate::Counters;
use crate::backend::{Backend, Target};
use crate::health::Health;
use crate::pool::Pool;
use crate::reach::{self, Doubts};
use crate::steps::Step;

/// A route with its state.
pub(crate) struct Site {
    pub(crate) entry: Entry,
    /// `None` if the route is refused.
    pub(crate) steps: Option<Rc<[Step]>>,
    pub(crate) pool: Rc<Pool>,
    pub(crate) auth_pools: BTreeMap<Origin, Rc<Pool>>,
    pub(crate) counters: Rc<RefCell<Counters>>,
    pub(crate) health: Cell<Health>,
    pub(crate) faces_internet: bool,
    /// When a question to this login server last looked its name up, and whether DNS lacked the name.
    pub(crate) last_lookup: Cell<Option<(Instant, bool)>>,
}

/// A shared [`Site`].
pub(crate) struct SiteRef(pub(crate) Rc<Site>);

impl AsRef<Entry> for SiteRef {
    fn as_ref(&self) -> &Entry {
        &self.0.entry
    }
}

#[derive(Default)]
pub(crate) struct Router {
    by_host: HashMap<HostName, Vec<SiteRef>>,
    trusted: Vec<AddressRange>,
    backends: BTreeMap<Target, Rc<Backend>>,
    /// The counts, by the route's name and service.
    counters: BTreeMap<(String, String), Rc<RefCell<Counters>>>,
}

/// Looks a name up as it is, and then under its wildcard.
pub(crate) fn find_by_name<'a, T>(map: &'a HashMap<HostName, T>, name: &str) -> Option<&'a T> {
    map.get(name).or_else(|| {
        let name = HostName::parse(name)?;
        map.get(&name).or_else(|| map.get(&name.wildcard()?))
    })
}

impl Router {
    pub(crate) fn new(table: Table, previous: &Self, mark: Option<u32>) -> Self {
        let mut router = Self { trusted: table.trusted, ..Self::default() };
        for entry in table.entries {
            let site = router.build_site(entry, previous, mark);
            router.by_host.entry(site.entry.route.host.clone()).or_default().push(SiteRef(Rc::new(site)));
        }
        for (_, backend) in previous.backends.iter().filter(|(target, _)| !router.backends.contains_key(target)) {
            backend.abandon();
        }
        router
    }

    fn build_site(&mut self, entry: Entry, previous: &Self, mark: Option<u32>) -> Site {
        let route = &entry.route;
        let mut earlier = previous.by_host.get(&route.host).into_iter().flatten().map(|site| &site.0);
        let earlier = earlier.find(|site| site.entry.service == entry.service && site.entry.route == *route);
        let targets = |backends: &[dunlin_routes::Backend], protocol| -> Vec<(Target, bool)> {
            backends.iter().map(|it| (Target::Replica { address: it.address, protocol, mark }, it.is_serving)).collect()
        };
        let pool = earlier.map(|site| Rc::clone(&site.pool)).unwrap_or_default();
        self.fill(&pool, targets(&entry.backends, route.protocol), previous);
        let mut auth_pools = BTreeMap::new();
        for origin in route.auth_servers() {
            let targets = match entry.auth_servers.iter().find(|(known, _)| known == origin) {
                Some((_, backends)) => targets(backends, if origin.is_tls { Protocol::Https } else { Protocol::Http }),
                None => vec![(Target::Outside(origin.clone()), true)],
            };
            let pool = earlier.and_then(|site| site.auth_pools.get(origin).cloned()).unwrap_or_default();
            self.fill(&pool, targets, previous);
            auth_pools.insert(origin.clone(), pool);
        }
        let steps = earlier.and_then(|site| site.steps.clone());
        let steps = steps.or_else(|| route.middlewares.iter().map(Step::compile).collect());
        let counters = self.counters.entry((route.name(), entry.service.clone()));
        let counters = counters.or_insert_with_key(|key| previous.counters.get(key).cloned().unwrap_or_default());
        Site {
            steps: steps.filter(|_| !entry.is_refused),
            pool,
            auth_pools,
            counters: Rc::clone(counters),
            health: Cell::new(
                earlier.filter(|site| site.entry == entry).map_or(Health::Unknown, |site| site.health.get()),
            ),
            faces_internet: route.faces_internet(),
            last_lookup: Cell::default(),
            entry,
        }
    }

    /// Keeps all `targets` as backends, and gives the serving ones to a pool.
    fn fill(&mut self, pool: &Pool, targets: Vec<(Target, bool)>, previous: &Self) {
        let mut serving = Vec::new();
        for (target, is_serving) in targets {
            let backend = self.backends.entry(target).or_insert_with_key(|target| {
                previous.backends.get(target).cloned().unwrap_or_else(|| Rc::new(Backend::new(target.clone())))
            });
            serving.extend(is_serving.then(|| Rc::clone(backend)));
        }
        pool.set(serving);
    }

    /// The routes of a host name.
    pub(crate) fn find(&self, name: &str) -> &[SiteRef] {
        find_by_name(&self.by_host, name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_host.is_empty()
    }

    pub(crate) fn is_trusted(&self, address: IpAddr) -> bool {
        self.trusted.iter().any(|range| range.contains(address))
    }

    pub(crate) fn close_idle_connections(&self) {
        for backend in self.backends.values() {
            backend.close_idle_connections();
        }
    }

    pub(crate) fn list_failing(&self, now: Instant) -> FailingRoutes {
        let sites = self.by_host.values().flatten().map(|site| &site.0);
        let failing = sites
            .filter_map(|it| it.health.get().find_lasting_fault(now).map(|fault| (it.entry.route.hash_name(), fault)));
        FailingRoutes::from_iter(failing).into_iter().take(RouteFault::MAX).collect()
    }

    pub(crate) fn check_replicas(&self) -> Doubts {
        let sites = self.by_host.values().flatten().map(|site| &site.0);
        let served = sites.filter(|site| site.steps.is_some() && !site.entry.route.is_redirect());
        // Several routes can lead to one replica.
        let backends: BTreeMap<Target, Rc<Backend>> =
            served.flat_map(|site| site.pool.list_serving()).map(|it| (it.target.clone(), it)).collect();
        reach::check(backends.values())
    }

    pub(crate) fn count(&self) -> Vec<(String, String, Counters)> {
        let all = self.counters.iter();
        all.map(|((route, service), counters)| (route.clone(), service.clone(), counters.borrow().clone())).collect()
    }
}
