//! Makes the bans in the host's firewall hold at all routes and published ports.
//!
//! A ban in an input chain misses the clients that are forwarded to a container, and sees only the proxy's own port of
//! the others. A ban in `DOCKER-USER` misses the clients of a proxy. So `copy` copies both kinds into a table that sees
//! each packet before its translation. `conditions` translates the conditions of one rule. `filters` finds the other
//! rules of `DOCKER-USER`, which no copy can enforce for the clients of other hosts.

mod conditions;
mod copy;
mod filters;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dunlin_gossip::model::Port;
use dunlin_netlink::Socket;
use dunlin_network::HostPlan;
use ipnet::{IpNet, Ipv4Net};

pub(crate) use self::copy::BanCopy;
use crate::foreign::{self, ForeignTable, Listing};
use crate::kernel::ipset;
use crate::kernel::nftables::{self, Family, Notifications};
use crate::table::Table;
use crate::{Config, Error, LocalFacts};

/// The firewall looks for changes once a second, and a second later for each this many copied addresses. A public
/// blocklist has tens of thousands.
const ADDRESSES_PER_TICK: usize = 2_000;
/// All rules are read again after this many of those intervals. The kernel reports neither an element that expires
/// nor a legacy rule that replaces one of equal size.
const INTERVALS_PER_READ: usize = 120;

/// The packets to which the copied bans apply.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct Scope {
    /// Each address of each cluster port, and whether a proxy serves it.
    cluster_ports: BTreeMap<(IpAddr, Port), bool>,
    /// The ports that the engine has bound for this node's containers.
    bindings: BTreeSet<Port>,
    /// Each published number with the number in its container. The HTTP proxy counts as a container.
    targets: BTreeSet<(u16, u16)>,
    engine_bridges: BTreeSet<String>,
    /// The addresses of all containers.
    pool: Ipv4Net,
}

impl Scope {
    pub(crate) fn new(plan: &HostPlan, facts: &LocalFacts) -> Self {
        let ingress = &plan.ingress;
        let mut scope =
            Self { engine_bridges: facts.engine_bridges.clone(), pool: plan.pools.containers, ..Self::default() };
        for open in &ingress.ports {
            for address in open.addresses.iter().filter(|address| !address.is_loopback()) {
                scope.cluster_ports.insert((*address, open.port), open.is_proxied_at(*address));
            }
            let published = open.port.number;
            scope.targets.extend(open.backends.iter().map(|backend| (published, backend.port())));
            scope.targets.extend(open.is_http_proxy.then_some((published, published)));
        }
        for (port, inner) in &ingress.bindings {
            scope.bindings.insert(*port);
            scope.targets.insert((port.number, *inner));
        }
        scope
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cluster_ports.is_empty() && self.bindings.is_empty()
    }
}

/// The contents of the ipsets that rules have named. A rule of dunlin's that named a set would keep its owner from
/// destroying it.
#[derive(Debug, Default)]
pub(crate) struct Ipsets(BTreeMap<String, Option<Vec<IpNet>>>);

impl Ipsets {
    fn get(&mut self, socket: &mut Socket, name: &str) -> Result<Option<&[IpNet]>, Error> {
        if !self.0.contains_key(name) {
            self.0.insert(name.to_owned(), ipset::list(socket, name).map_err(Error::io("read an ipset"))?);
        }
        Ok(self.0.get(name).and_then(Option::as_deref))
    }

    fn count_addresses(&self) -> usize {
        self.0.values().flatten().map(Vec::len).sum()
    }

    /// Reads each set again, because the kernel reports no change of an ipset. Returns true if one has changed.
    fn refresh(&mut self, socket: &mut Socket) -> Result<bool, Error> {
        let mut has_changed = false;
        for (name, known) in &mut self.0 {
            let current = ipset::list(socket, name).map_err(Error::io("read an ipset"))?;
            has_changed |= *known != current;
            *known = current;
        }
        Ok(has_changed)
    }
}

/// Keeps the table of copied bans up to date. A host without bans has no such table.
#[derive(Debug)]
pub(crate) struct Bans {
    table: Table,
    scope: Scope,
    /// The other programs' rules, as last read.
    foreign: Vec<ForeignTable>,
    ipsets: Ipsets,
    notifications: Notifications,
    /// The names of the nftables tables that have changed since `foreign` was read. `None` if any may have.
    changed_tables: Option<BTreeSet<String>>,
    /// The cluster ports that `foreign` restricts by more than bans.
    pub(crate) filtered: Vec<Port>,
    /// True if another program has changed a rule since `foreign` was read.
    needs_read: bool,
    /// True if another program has changed a rule since `table` was last found intact.
    needs_check: bool,
    /// True if the table's rules lag behind the other fields.
    needs_build: bool,
    /// True if the table's sets of ports and devices lag behind `scope`.
    has_new_scope: bool,
    /// True if the table's rules depend on the ports in containers.
    names_container_ports: bool,
    /// The number of addresses in the table. `None` if there is no table.
    size: Option<usize>,
    ticks_since_poll: usize,
    /// The polls since all tables were read.
    polls_since_read: usize,
}

impl Bans {
    pub(crate) fn new(config: &Config) -> Result<Self, Error> {
        Ok(Self {
            table: table(config),
            scope: Scope::default(),
            foreign: Vec::new(),
            ipsets: Ipsets::default(),
            notifications: Notifications::subscribe().map_err(Error::io("watch nftables for changes"))?,
            changed_tables: None,
            filtered: Vec::new(),
            needs_read: true,
            needs_check: false,
            needs_build: true,
            has_new_scope: false,
            names_container_ports: false,
            size: None,
            ticks_since_poll: 0,
            polls_since_read: 0,
        })
    }

    /// Sets the packets to which the bans apply. Returns true if [`Self::update`] has work that must not wait.
    pub(crate) fn set_scope(&mut self, scope: Scope) -> bool {
        self.has_new_scope |= self.scope != scope;
        self.needs_build |= self.scope.is_empty() != scope.is_empty();
        self.needs_build |= self.names_container_ports && self.scope.targets != scope.targets;
        self.scope = scope;
        self.needs_build || self.has_new_scope
    }

    /// Notes that another program has changed a rule.
    pub(crate) const fn record_change(&mut self) {
        self.needs_read = true;
        self.needs_check = true;
    }

    /// Brings the table up to date. Call it once a second. Returns true if it has loaded the table.
    pub(crate) fn update(&mut self, config: &Config, socket: &mut Socket) -> Result<bool, Error> {
        let generation = read_generation(socket)?;
        if !self.receive_notifications(config) {
            self.record_unknown_change();
        }
        if self.needs_check {
            // A flush may have deleted the bans too, so a damaged table is not simply loaded again.
            self.needs_build |= self.table.detect_damage(socket)?;
            self.needs_check = false;
        }

        self.ticks_since_poll += 1;
        // An ipset that is not copied, such as an allowlist of countries, costs as much to read.
        let addresses = self.size.unwrap_or(0).max(self.ipsets.count_addresses());
        if self.needs_build || self.has_new_scope || self.ticks_since_poll > addresses / ADDRESSES_PER_TICK {
            self.ticks_since_poll = 0;
            self.poll(config, socket)?;
        }

        if self.needs_build || self.has_new_scope {
            self.filtered = filters::list_filtered(config, &self.scope, &self.foreign);
        }
        if self.needs_build {
            let copy = BanCopy::build(config, &self.scope, &self.foreign, &mut self.ipsets, socket)?;
            self.size = copy.contents.is_some().then_some(copy.address_count);
            self.names_container_ports = copy.names_container_ports;
            match copy.contents {
                Some(contents) => self.table.stage(contents),
                None => self.table.delete(socket)?,
            }
            self.needs_build = false;
        } else if self.has_new_scope
            && let Some(mut contents) = self.table.newest().cloned()
        {
            copy::write_scope(&mut contents, config, &self.scope);
            self.table.stage(contents);
        }
        self.has_new_scope = false;
        self.load(config, socket, generation)
    }

    /// Loads the table if it is pending. `generation` is that of nftables at the start of this update.
    fn load(&mut self, config: &Config, socket: &mut Socket, generation: u32) -> Result<bool, Error> {
        if !self.table.is_pending() {
            return Ok(false);
        }
        if !self.receive_notifications(config) {
            self.record_unknown_change();
        }
        self.table.load(socket)?;

        // A long copy overflows the socket. That hides nothing if no other program has made a change meanwhile.
        if !self.receive_notifications(config) && read_generation(socket).ok() != Some(generation.wrapping_add(1)) {
            self.record_unknown_change();
        }
        Ok(true)
    }

    fn record_unknown_change(&mut self) {
        self.needs_read = true;
        self.changed_tables = None;
    }

    /// Notes which tables other programs have changed. A notification may come after the new generation was seen, so it
    /// triggers a read by itself. Returns false if some notifications may be lost.
    fn receive_notifications(&mut self, config: &Config) -> bool {
        self.notifications.receive(|table| {
            if !table.starts_with(&config.table) {
                self.needs_read = true;
                if let Some(changed) = &mut self.changed_tables {
                    changed.insert(table.to_owned());
                }
            }
        })
    }

    /// Reads the rules and the ipsets that may have changed.
    fn poll(&mut self, config: &Config, socket: &mut Socket) -> Result<(), Error> {
        self.polls_since_read += 1;
        if self.scope.is_empty() {
            self.foreign.clear();
            self.record_unknown_change();
        } else if self.needs_read || self.polls_since_read >= INTERVALS_PER_READ {
            let changed = self.changed_tables.as_ref().filter(|_| self.polls_since_read < INTERVALS_PER_READ);
            let is_unchanged = |table: &str| changed.is_some_and(|changed| !changed.contains(table));
            let mut tables = foreign::reread_tables(Some(&config.table), &mut self.foreign, is_unchanged)?;
            if changed.is_none() {
                self.polls_since_read = 0;
            }
            self.changed_tables = Some(BTreeSet::new());
            // A table that cannot be read keeps its bans.
            for table in tables.iter_mut().filter(|table| table.listing == Listing::Failed) {
                if let Some(earlier) = self.foreign.iter_mut().find(|earlier| earlier.name == table.name) {
                    table.chains = std::mem::take(&mut earlier.chains);
                }
            }
            self.foreign = tables;
            self.ipsets = Ipsets::default();
            self.needs_read = false;
            self.needs_build = true;
        } else {
            self.needs_build |= self.ipsets.refresh(socket)?;
        }
        Ok(())
    }
}

fn read_generation(socket: &mut Socket) -> Result<u32, Error> {
    nftables::generation(socket).map_err(Error::io("ask nftables for changes"))
}

pub(crate) fn table(config: &Config) -> Table {
    Table::new(Family::Inet, &format!("{}-bans", config.table))
}
