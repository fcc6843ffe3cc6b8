//! Applies the newest plan to the kernel, and repairs the rules when other programs change them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use dunlin_netlink::{SockProtocol, Socket};
use dunlin_network::{HostPlan, IngressPlan, Pools};
use ipnet::Ipv4Net;

use crate::bans::{self, Bans, Scope};
use crate::flows::Sweeper;
use crate::iptables::{self, LegacyFingerprint, Mode};
use crate::kernel::nftables::{self, Family};
use crate::ports::Ports;
use crate::reroute::Rerouter;
use crate::rules::ingress::{self, LocalFacts};
use crate::rules::{self, Features, NetworkNumbers};
use crate::sysctl::{self, Sysctl};
use crate::table::{Contents, Table};
use crate::vxlan::Vxlan;
use crate::{Config, Error, bridges, firewalld};

/// After `iptables` or `firewall-cmd` fails, this many calls skip both programs. Running them every second would keep a
/// core busy.
const RETRY_PAUSE: u8 = 3;
/// A plan that changes only containers outside this host's networks is loaded after this many calls of
/// [`Firewall::repair`]. Otherwise every start in a large cluster would make every host run `nft` and read all tracked
/// connections. The delay is far below the minute for which a freed address rests.
const POSTPONED_CALLS: u8 = 10;

/// Something that another program removed, and that the firewall has restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repair {
    /// Dunlin's nftables tables.
    Table,
    /// Dunlin's accept rules in iptables.
    AcceptRules,
    /// The tunnel's device and dunlin's ports in firewalld.
    FirewalldZone,
    /// The VXLAN device, its route or its routing rules.
    Vxlan,
    /// A kernel setting.
    Sysctl(Sysctl),
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Table => f.write_str("loaded the nftables rules again"),
            Self::AcceptRules => f.write_str("added the accept rules to iptables"),
            Self::FirewalldZone => f.write_str("opened firewalld for the tunnel"),
            Self::Vxlan => f.write_str("set up the VXLAN device and its routes again"),
            Self::Sysctl(sysctl) => write!(f, "set {sysctl}"),
        }
    }
}

/// Manages one node's rules in the kernel. The rules stay in force when this value is dropped.
#[derive(Debug)]
pub struct Firewall {
    config: Config,
    socket: Socket,
    plan: Option<HostPlan>,
    numbers: NetworkNumbers,
    table: Table,
    /// The newest contents for `table`, if they can wait.
    postponed: Option<Contents>,
    /// The calls of [`Self::repair`] since the table began to lag behind the plan.
    postponed_calls: u8,
    features: Features,
    facts: LocalFacts,
    /// True if `facts` has changed since the rules were built.
    has_new_facts: bool,
    vxlan: Vxlan,
    /// Why the VXLAN device cannot be used. Only a new agent tries again.
    vxlan_error: Option<String>,
    /// Whether the VXLAN device is up. `None` until the first plan.
    is_vxlan_up: Option<bool>,
    /// The table that guards the VXLAN device's socket.
    vxlan_table: Table,
    /// Runs while the VXLAN device is up.
    rerouter: Option<Rerouter>,
    /// The table that guards the proxy's ports.
    proxy_table: Table,
    /// Whether that table is wanted. `None` until the first plan.
    has_proxy_table: Option<bool>,
    ports: Ports,
    /// The table that restricts each bridge port to its container's address. `None` if the kernel lacks the `bridge`
    /// family.
    port_table: Option<Table>,
    bans: Bans,
    sweeper: Sweeper,
    needs_sweep: bool,
    /// The nftables generation at which this node's tables were last found intact.
    intact_at: Option<u32>,
    /// The nftables generation and legacy fingerprint at which iptables and firewalld were last found to accept
    /// dunlin's traffic.
    open_at: Option<(u32, LegacyFingerprint)>,
    /// The number of calls until iptables and firewalld are retried. `None` unless the last attempt failed.
    retry_in: Option<u8>,
    /// The repairs that have not been reported to the caller.
    repairs: Vec<Repair>,
}

impl Firewall {
    /// Prepares a firewall, and changes no rule. The rules of an earlier run stay until the first [`Self::apply`].
    /// `vxlan_id` must be the same on all nodes of the cluster, and hard to guess.
    ///
    /// # Errors
    /// If a name of the configuration is invalid, or netlink is not available.
    pub fn new(config: Config, vxlan_id: u32) -> Result<Self, Error> {
        config.validate()?;
        let ports = Ports::open().map_err(Error::io("watch the network devices"))?;
        let port_table = Table::new(Family::Bridge, &config.table);
        let is_supported = port_table.check(&ports.rules(sample_plan().pools.containers)).is_ok();
        let table = Table::new(Family::Inet, &config.table);
        let mut vxlan = Vxlan::new(&config, vxlan_id).map_err(Error::io("open a routing socket"))?;
        Ok(Self {
            socket: open_socket()?,
            plan: None,
            numbers: NetworkNumbers::default(),
            features: Features {
                has_timeouts: table.check(&rules::timeouts()).is_ok(),
                has_socket_match: table.check(&ingress::socket_match()).is_ok(),
                has_packet_log: table.check(&ingress::packet_log()).is_ok(),
            },
            facts: LocalFacts::default(),
            has_new_facts: false,
            vxlan_error: vxlan.create().err().map(|error| error.to_string()),
            vxlan,
            is_vxlan_up: None,
            vxlan_table: vxlan_table(&config),
            rerouter: None,
            proxy_table: proxy_table(&config),
            has_proxy_table: None,
            table,
            postponed: None,
            postponed_calls: 0,
            ports,
            port_table: is_supported.then_some(port_table),
            bans: Bans::new(&config)?,
            sweeper: Sweeper::default(),
            needs_sweep: false,
            intact_at: None,
            open_at: None,
            retry_in: None,
            repairs: Vec::new(),
            config,
        })
    }

    /// Why this host cannot carry clients' packets with their own address, if it cannot.
    #[must_use]
    pub fn vxlan_error(&self) -> Option<&str> {
        self.vxlan_error.as_deref()
    }

    /// Sets the facts that the next [`Self::apply`] builds on.
    pub fn set_local_facts(&mut self, facts: LocalFacts) {
        self.has_new_facts |= self.facts != facts;
        self.facts = facts;
    }

    /// Sets the addresses at which the next [`Self::apply`] opens port 53 in other firewalls. It closes earlier ones.
    pub fn set_public_dns(&mut self, addresses: &[IpAddr]) {
        if self.config.public_dns != addresses {
            self.config.public_dns = addresses.to_vec();
            self.open_at = None;
            self.retry_in = None;
        }
    }

    /// Applies a plan in one transaction, and deletes the tracked connections that the plan makes stale.
    ///
    /// Call it before a container starts with a new address: the rules refuse senders that the plan does not know.
    ///
    /// # Errors
    /// If the rules are not in force. [`Self::repair`] then tries this plan again.
    pub fn apply(&mut self, plan: &HostPlan) -> Result<(), Error> {
        let is_first = self.plan.is_none();
        if std::mem::take(&mut self.has_new_facts) || self.plan.as_ref() != Some(plan) {
            let contents = rules::build(&self.config, plan, &self.facts, &mut self.numbers, self.features);
            if self.table.matches_except(&contents, rules::REMOTE_CONTAINERS) {
                self.postponed = Some(contents);
            } else {
                self.stage(contents);
            }
            self.plan = Some(plan.clone());
            self.stage_ports();
            if self.vxlan_stand_in().is_some() {
                self.vxlan_table.stage(ingress::vxlan_guard(&self.config));
            }
            if let Some(guard) = ingress::proxy_guard(&self.facts) {
                self.proxy_table.stage(guard);
                self.has_proxy_table = Some(true);
            }
            // A port must not open before its bans are in force.
            if self.bans.set_scope(Scope::new(plan, &self.facts)) {
                let _repair_tries_again = self.update_bans();
            }
        }
        // The plan is in force once its rules filter all packets. `repair` retries and reports the other steps.
        let converged = self.converge();
        let result = if self.table.is_pending() || !self.ports.unfiltered.is_empty() { converged } else { Ok(()) };
        if is_first {
            self.repairs.clear();
        }
        result
    }

    /// Restores what other programs have removed, and sets up new bridge ports. Returns the repairs that it made.
    ///
    /// Call it once a second, and after a container has started. It runs no program unless something has changed.
    ///
    /// # Errors
    /// If the kernel or a program refuses. A later call tries again.
    pub fn repair(&mut self) -> Result<Vec<Repair>, Error> {
        self.postponed_calls += u8::from(self.postponed.is_some());
        if let Some(contents) = self.postponed.take_if(|_| self.postponed_calls >= POSTPONED_CALLS) {
            self.stage(contents);
        }
        if self.plan.is_some() {
            let converged = self.converge();
            let updated = self.update_bans();
            converged.and(updated)?;
        }
        Ok(std::mem::take(&mut self.repairs))
    }

    /// The cluster ports that the host's `DOCKER-USER` restricts in a way that other hosts would bypass.
    #[must_use]
    pub fn filtered_ports(&self) -> &[dunlin_gossip::model::Port] {
        &self.bans.filtered
    }

    fn converge(&mut self) -> Result<(), Error> {
        if self.ports.refresh(&self.config).map_err(Error::io("list the network devices"))? {
            self.stage_ports();
        }
        let generation = self.load_tables()?;
        // A step that keeps failing must not hold up the others.
        let results = [
            self.filter_bridges(),
            self.update_vxlan(),
            self.update_rerouter(),
            self.remove_unused_proxy_table(),
            self.sweep(),
            self.correct_sysctls(),
            self.open_other_firewalls(generation),
        ];
        results.into_iter().collect()
    }

    fn stage(&mut self, contents: Contents) {
        self.table.stage(contents);
        self.postponed = None;
        self.postponed_calls = 0;
    }

    fn stage_ports(&mut self) {
        if let (Some(table), Some(plan)) = (&mut self.port_table, &self.plan) {
            table.stage(self.ports.rules(plan.pools.containers));
        }
    }

    /// Loads the tables that are pending or damaged. Returns the resulting nftables generation, assuming that no other
    /// program made a change meanwhile.
    fn load_tables(&mut self) -> Result<u32, Error> {
        let mut generation = nftables::generation(&mut self.socket).map_err(Error::io("ask nftables for changes"))?;
        if self.intact_at != Some(generation) {
            let mut is_damaged = false;
            for table in
                [&mut self.vxlan_table, &mut self.proxy_table, &mut self.table].into_iter().chain(&mut self.port_table)
            {
                is_damaged |= table.detect_damage(&mut self.socket)?;
            }
            if is_damaged {
                self.report(Repair::Table);
            }
        }
        self.needs_sweep |= self.table.is_pending();
        for table in
            [&mut self.vxlan_table, &mut self.proxy_table, &mut self.table].into_iter().chain(&mut self.port_table)
        {
            if table.load(&mut self.socket)? {
                // Count this transaction as already seen, so that it does not trigger a check of the other firewalls.
                generation = generation.wrapping_add(1);
                self.open_at.iter_mut().for_each(|(seen, _)| *seen = seen.wrapping_add(1));
            }
        }
        self.intact_at = Some(generation);
        Ok(generation)
    }

    fn update_bans(&mut self) -> Result<(), Error> {
        if self.bans.update(&self.config, &mut self.socket)? {
            // Count this transaction as already seen, or it would trigger the next read of all rules.
            for seen in self.intact_at.iter_mut().chain(self.open_at.as_mut().map(|(seen, _)| seen)) {
                *seen = seen.wrapping_add(1);
            }
        }
        Ok(())
    }

    /// The address to which the VXLAN device's route leads. `None` if the device is to be down.
    fn vxlan_stand_in(&self) -> Option<Ipv4Addr> {
        let plan = self.plan.as_ref().filter(|_| self.vxlan_error.is_none())?;
        (!plan.ingress.vxlan_peers.is_empty()).then(|| plan.pools.services.network())
    }

    /// Brings the VXLAN device up or removes it. Its guard must be loaded, and is deleted only after the device.
    fn update_vxlan(&mut self) -> Result<(), Error> {
        if let Some(stand_in) = self.vxlan_stand_in() {
            self.is_vxlan_up = Some(true);
            match self.vxlan.bring_up(stand_in) {
                Ok(true) => self.report(Repair::Vxlan),
                Ok(false) => {}
                // The other hosts masquerade towards this one once they have heard of the error.
                Err(error) => self.vxlan_error = Some(error.to_string()),
            }
        } else if self.is_vxlan_up != Some(false) {
            self.vxlan.remove().map_err(Error::io("remove the VXLAN device"))?;
            self.vxlan_table.delete(&mut self.socket)?;
            self.is_vxlan_up = Some(false);
        }
        Ok(())
    }

    fn update_rerouter(&mut self) -> Result<(), Error> {
        let running = self.rerouter.take();
        if self.features.has_packet_log && self.vxlan_stand_in().is_some() {
            let rerouter = running.map_or_else(Rerouter::start, Rerouter::check);
            self.rerouter = Some(rerouter.map_err(Error::io("follow connections that enter at another host"))?);
        }
        Ok(())
    }

    fn remove_unused_proxy_table(&mut self) -> Result<(), Error> {
        if self.facts.proxy_ports.is_empty() && self.has_proxy_table != Some(false) {
            self.proxy_table.delete(&mut self.socket)?;
            self.has_proxy_table = Some(false);
        }
        Ok(())
    }

    fn sweep(&mut self) -> Result<(), Error> {
        if let Some(plan) = self.plan.as_ref().filter(|_| self.needs_sweep) {
            self.sweeper.sweep(&mut self.socket, plan, &self.facts)?;
            self.needs_sweep = false;
        }
        Ok(())
    }

    fn filter_bridges(&mut self) -> Result<(), Error> {
        if !self.ports.bridges.is_empty() {
            bridges::load_module()?;
        }
        while let Some(bridge) = self.ports.unfiltered.last() {
            bridges::filter_bridge(bridge)?;
            self.ports.unfiltered.pop();
            self.report(Repair::Sysctl(Sysctl::BridgeNetfilter));
        }
        Ok(())
    }

    fn correct_sysctls(&mut self) -> Result<(), Error> {
        for correction in sysctl::find_corrections(&self.config, &self.ports.bridges) {
            correction.write().map_err(Error::io("change a kernel setting"))?;
            self.report(Repair::Sysctl(correction.sysctl));
        }
        Ok(())
    }

    fn open_other_firewalls(&mut self, generation: u32) -> Result<(), Error> {
        let state = (generation, LegacyFingerprint::read());
        if self.open_at.as_ref() == Some(&state) {
            return Ok(());
        }
        if let Some(calls @ 1..) = &mut self.retry_in {
            *calls -= 1;
            return Ok(());
        }
        self.bans.record_change();
        let mode = if self.open_at.is_some() || self.retry_in.is_some() { Mode::Repair } else { Mode::Replace };
        let results = [
            (Repair::AcceptRules, iptables::update(&self.config, mode)),
            (Repair::FirewalldZone, firewalld::open(&self.config, &mut self.socket)),
        ];
        self.retry_in = Some(RETRY_PAUSE);
        for (repair, result) in results {
            if result? && mode == Mode::Repair {
                self.report(repair);
            }
        }
        self.retry_in = None;
        self.open_at = Some(state);
        Ok(())
    }

    fn report(&mut self, repair: Repair) {
        if !self.repairs.contains(&repair) {
            self.repairs.push(repair);
        }
    }
}

/// Checks that this process and this kernel can run the firewall. It loads `br_netfilter`, and changes no rule.
///
/// # Errors
/// A prerequisite is missing. The error names it.
pub fn check_prerequisites() -> Result<(), Error> {
    nftables::generation(&mut open_socket()?).map_err(Error::io("reach nftables in the kernel"))?;
    let config = Config {
        table: "dunlin-check".to_owned(),
        tunnel_device: "dunlin-tunnel".to_owned(),
        bridge_prefix: "dunlin-bridge".to_owned(),
        tunnel_port: 0,
        agent_port: None,
        agent_address: None,
        public_dns: Vec::new(),
        mtu: 1280,
    };
    let contents = rules::build(
        &config,
        &sample_plan(),
        &LocalFacts::default(),
        &mut NetworkNumbers::default(),
        Features::default(),
    );
    Table::new(Family::Inet, &config.table).check(&contents)?;
    bridges::load_module()
}

/// Removes all rules of a node. Kernel settings stay, since the engine needs them too.
///
/// # Errors
/// If the kernel or a program refuses. The other steps are still tried.
pub fn remove(config: &Config) -> Result<(), Error> {
    config.validate()?;
    let mut socket = open_socket()?;
    // Remove the accept rules first. Without the nftables table, they would accept all traffic from the tunnel.
    let results = [
        iptables::update(config, Mode::Remove).map(drop),
        firewalld::close(config, &mut socket),
        remove_vxlan(config, &mut socket),
        proxy_table(config).delete(&mut socket),
        bans::table(config).delete(&mut socket),
        Table::new(Family::Bridge, &config.table).delete(&mut socket),
        Table::new(Family::Inet, &config.table).delete(&mut socket),
    ];
    results.into_iter().collect()
}

fn remove_vxlan(config: &Config, socket: &mut Socket) -> Result<(), Error> {
    Vxlan::new(config, 0).and_then(|mut vxlan| vxlan.remove()).map_err(Error::io("remove the VXLAN device"))?;
    vxlan_table(config).delete(socket)
}

fn vxlan_table(config: &Config) -> Table {
    Table::new(Family::Inet, &config.vxlan_device())
}

fn proxy_table(config: &Config) -> Table {
    Table::new(Family::Inet, &format!("{}-proxy", config.table))
}

pub(crate) fn open_socket() -> Result<Socket, Error> {
    Socket::open(SockProtocol::NetlinkNetFilter).map_err(Error::io("open a netfilter socket"))
}

/// Returns a minimal plan, used only to check that the kernel would accept the rules.
fn sample_plan() -> HostPlan {
    let [containers, services] = [[192, 0, 2, 0], [198, 51, 100, 0]].map(|net| Ipv4Net::new_assert(net.into(), 24));
    HostPlan {
        pools: Pools { containers, services },
        address: None,
        subnets: Vec::new(),
        peers: Vec::new(),
        networks: [].into(),
        internal: [].into(),
        virtual_addresses: [].into(),
        live: [].into(),
        ingress: IngressPlan::default(),
    }
}
