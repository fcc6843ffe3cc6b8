//! Builds the nftables rules for a plan. `docs/src/design/network.md` explains how a packet passes through them.
//!
//! Addresses are kept in sets, so starting or stopping a container changes only a few elements and at most its
//! service's chain.

/// A list of rules, each written like the first argument of `format!`.
macro_rules! rules {
    ($($rule:literal),* $(,)?) => { vec![$(format!($rule)),*] };
}

pub(crate) mod ingress;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use dunlin_gossip::model::NetworkName;
use dunlin_network::{Backends, HostPlan, Network, PROBE_PORT, gateway};

use self::ingress::LocalFacts;
use crate::Config;
use crate::config::is_plain;
use crate::table::Contents;

/// The packet mark bit for a permitted packet from a container to its host. Dunlin's iptables rule accepts packets with
/// this bit.
pub(crate) const PERMITTED_MARK: u32 = 0x2000;
/// The name of the set of all containers on other hosts.
pub(crate) const REMOTE_CONTAINERS: &str = "remote_containers";
/// The length of the IPv4 and TCP headers.
const HEADERS_LENGTH: u16 = 40;
const ADDRESS_SET: &str = "type ipv4_addr";
/// The kernel forgets a half-closed connection after one or two minutes. The server's late answer then misses its
/// address translation, and its FIN counts as invalid. These timeouts equal the kernel's default for an open
/// connection, five days.
const HALF_CLOSED: &str = "protocol tcp; l3proto ip; policy = { fin_wait: 432000, close_wait: 432000 }";

// These chains run just before the iptables chains, which have the priorities -100, 0 and 100.
const NAT_PREROUTING: &str = "type nat hook prerouting priority -105";
const NAT_OUTPUT: &str = "type nat hook output priority -105";
const NAT_POSTROUTING: &str = "type nat hook postrouting priority 95";
const FILTER_FORWARD: &str = "type filter hook forward priority -5";
const FILTER_INPUT: &str = "type filter hook input priority -5";
const FILTER_OUTPUT: &str = "type filter hook output priority -5";
const FILTER_POSTROUTING: &str = "type filter hook postrouting priority -5";

/// Assigns a number to each network. Set and chain names use the number, because a network's name is arbitrary user
/// input.
#[derive(Debug, Default)]
pub(crate) struct NetworkNumbers {
    numbers: BTreeMap<NetworkName, u64>,
    last: u64,
}

impl NetworkNumbers {
    fn number(&mut self, name: &NetworkName) -> u64 {
        *self.numbers.entry(name.clone()).or_insert_with(|| {
            self.last += 1;
            self.last
        })
    }
}

/// A table with nothing but the timeouts of half-closed connections.
pub(crate) fn timeouts() -> Contents {
    let mut contents = Contents::default();
    contents.add_timeouts("half_closed", HALF_CLOSED);
    contents
}

/// The optional parts of nftables that the kernel has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Features {
    /// True if it accepts [`timeouts`].
    pub(crate) has_timeouts: bool,
    /// True if it accepts [`ingress::socket_match`].
    pub(crate) has_socket_match: bool,
    /// True if it accepts [`ingress::packet_log`].
    pub(crate) has_packet_log: bool,
}

/// The contents of the `inet` table for a plan.
pub(crate) fn build(
    config: &Config,
    plan: &HostPlan,
    facts: &LocalFacts,
    numbers: &mut NetworkNumbers,
    features: Features,
) -> Contents {
    numbers.numbers.retain(|name, _| plan.networks.contains_key(name));
    let mut subnets: Vec<String> = plan.subnets.iter().map(ToString::to_string).collect();
    if subnets.is_empty() {
        // nft does not allow an empty list, so use an address that no forwarded packet has.
        subnets.push("0.0.0.0/32".to_owned());
    }
    let mut builder = Builder {
        plan,
        bridges: format!("\"{}*\"", config.bridge_prefix),
        tunnel: format!("\"{}\"", config.tunnel_device),
        subnets: format!("{{ {} }}", subnets.join(", ")),
        vxlan: format!("\"{}\"", config.vxlan_device()),
        mtu: config.mtu,
        facts,
        features,
        contents: if features.has_timeouts { timeouts() } else { Contents::default() },
    };
    builder.add_shared();
    builder.add_networks(numbers);
    builder.add_sender_check(numbers);
    builder.add_destination_nat();
    builder.add_source_nat();
    builder.add_forward();
    builder.add_input();
    builder.add_output();
    builder.add_ingress();
    builder.add_agent_port(config);
    builder.contents
}

/// True if the address lies in a subnet of this host's bridges.
pub(crate) fn is_local(plan: &HostPlan, address: Ipv4Addr) -> bool {
    plan.subnets.iter().any(|subnet| subnet.contains(&address))
}

/// The pool addresses of this host and of its peers.
pub(crate) fn host_addresses(plan: &HostPlan) -> BTreeSet<Ipv4Addr> {
    plan.peers.iter().flat_map(|peer| &peer.subnets).chain(&plan.subnets).copied().map(gateway).collect()
}

/// True if a process or a host-network container of this host is a member of the network.
fn has_host(plan: &HostPlan, network: &Network) -> bool {
    plan.subnets.iter().any(|subnet| network.senders.contains(&gateway(*subnet)))
}

struct Builder<'a> {
    plan: &'a HostPlan,
    /// The pattern that matches the names of this node's bridges.
    bridges: String,
    /// The name of the tunnel's device, in quotes.
    tunnel: String,
    /// The list of this host's subnets.
    subnets: String,
    /// The name of the VXLAN device, in quotes.
    vxlan: String,
    mtu: u16,
    facts: &'a LocalFacts,
    features: Features,
    contents: Contents,
}

impl Builder<'_> {
    /// Adds the sets and chains that several hooks use.
    fn add_shared(&mut self) {
        let plan = self.plan;
        let local = || plan.live.iter().filter(|address| is_local(plan, **address));
        self.contents.add_set("hosts", ADDRESS_SET, host_addresses(plan));
        self.contents.add_set("outbound", ADDRESS_SET, local().filter(|address| !plan.internal.contains(address)));
        let pairs = local().map(|address| format!("{address} . {address}"));
        self.contents.add_set("hairpin", "type ipv4_addr . ipv4_addr", pairs);
        let dns_and_ping = rules![
            "ip daddr @hosts udp dport 53 accept",
            "ip daddr @hosts tcp dport 53 accept",
            "ip daddr @hosts icmp type echo-request accept",
        ];
        self.contents.add_chain("accept_dns_and_ping", dns_and_ping);
        let pool = plan.pools.containers;
        let timeouts = format!("ip daddr {pool} meta l4proto tcp ct timeout set \"half_closed\"");
        self.contents.add_chain("set_timeouts", Vec::from_iter(self.features.has_timeouts.then_some(timeouts)));
        let bridges = &self.bridges;
        let refuse = rules![
            // Drop invalid packets. One may merely be outside the TCP window, and a reset would end a healthy
            // connection.
            "ct state invalid drop",
            // The kernel sends a TCP reset directly to the bridge port without reversing the NAT. It does translate an
            // ICMP error, so use that.
            "iifname {bridges} ct status dnat reject",
            "meta l4proto tcp reject with tcp reset",
            "reject",
        ];
        self.contents.add_chain("refuse", refuse);
    }

    /// Adds each network's sets, the rule that accepts its members, and the rules for its fixed addresses.
    fn add_networks(&mut self, numbers: &mut NetworkNumbers) {
        // Each chain has a counterpart for the host's own packets, which may come from any of its addresses.
        let [mut accept, mut translated, mut refused]: [(Vec<String>, Vec<String>); 3] = Default::default();
        for (name, network) in &self.plan.networks {
            let number = numbers.number(name);
            let has_host = has_host(self.plan, network);
            let add = |(for_containers, for_host): &mut (Vec<String>, Vec<String>), rule: String| {
                for_containers.push(format!("ip saddr @senders_{number} {rule}"));
                for_host.extend(has_host.then_some(rule));
            };
            self.contents.add_set(&format!("senders_{number}"), ADDRESS_SET, &network.senders);
            self.contents.add_set(&format!("members_{number}"), ADDRESS_SET, &network.members);
            let label: String = name.as_str().chars().map(|c| if is_plain(c) { c } else { '?' }).take(100).collect();
            add(&mut accept, format!("ip daddr @members_{number} accept comment \"{label}\""));
            for (address, backends) in &network.fixed_addresses {
                if backends.addresses.is_empty() {
                    add(&mut refused, format!("ip daddr {address} goto refuse"));
                    continue;
                }
                let chain = chain_name(&format!("fixed_{number}"), *address);
                self.contents.add_chain(&chain, translate(backends));
                add(&mut translated, format!("ip daddr {address} goto {chain}"));
            }
        }
        let chains = [("accept_members", accept), ("translate_fixed", translated), ("refuse_fixed", refused)];
        for (name, (for_containers, for_host)) in chains {
            self.contents.add_chain(name, for_containers);
            self.contents.add_chain(&format!("{name}_for_host"), for_host);
        }
    }

    /// Adds the chain that refuses packets from the tunnel as [`HostPlan::admits`] does, and returns for all others.
    fn add_sender_check(&mut self, numbers: &mut NetworkNumbers) {
        let plan = self.plan;
        let remote = plan.live.iter().filter(|address| !is_local(plan, **address));
        self.contents.add_set(REMOTE_CONTAINERS, ADDRESS_SET, remote);
        self.contents.add_set("down_subnets", "type ipv4_addr; flags interval", plan.down_subnets());
        let mut check = Vec::new();
        for number in plan.networks.keys().map(|name| numbers.number(name)) {
            check.push(format!("ip daddr @senders_{number} ip saddr @members_{number} return"));
        }
        check.extend(rules!["ip saddr @{REMOTE_CONTAINERS} goto refuse", "ip saddr @down_subnets goto refuse"]);
        self.contents.add_chain("check_sender", check);
    }

    /// Translates virtual addresses. An address without a backend is not translated, and the filter then refuses it.
    fn add_destination_nat(&mut self) {
        let mut services = Vec::new();
        for (address, backends) in self.plan.virtual_addresses.iter().filter(|(_, b)| !b.addresses.is_empty()) {
            let chain = chain_name("service", *address);
            self.contents.add_chain(&chain, translate(backends));
            services.push(format!("{address} : goto {chain}"));
        }
        self.contents.add_set("services", "type ipv4_addr : verdict", services);
        let bridges = &self.bridges;
        let prerouting = rules!["iifname {bridges} ip daddr vmap @services", "iifname {bridges} jump translate_fixed"];
        self.contents.add_base_chain("nat_prerouting", NAT_PREROUTING, prerouting);
        let output = rules!["ip daddr vmap @services", "jump translate_fixed_for_host"];
        self.contents.add_base_chain("nat_output", NAT_OUTPUT, output);
    }

    fn add_source_nat(&mut self) {
        let Self { bridges, tunnel, subnets, .. } = self;
        let pool = self.plan.pools.containers;
        let mut postrouting = rules![
            "ip saddr . ip daddr @hairpin masquerade",
            // Translate the source to itself, so that later masquerade rules of other programs do not apply.
            "oifname {tunnel} ip saddr {subnets} snat ip to ip saddr",
            "oifname {bridges} ip saddr {pool} snat ip to ip saddr",
            "oifname != \"lo\" ip saddr {subnets} ip daddr != {pool} masquerade",
        ];
        // For a fixed address, the host picks its LAN address as the source before the translation. Peers would drop
        // that source, so use the pool address.
        postrouting.extend(self.plan.address.map(|own| format!("oifname {tunnel} snat ip to {own}")));
        self.contents.add_base_chain("nat_postrouting", NAT_POSTROUTING, postrouting);
        // Only the subnets in use are routed into the tunnel, and another program may delete their routes. The default
        // route would carry container traffic unencrypted.
        let is_cluster_port = ingress::is_marked("ct");
        let leaks = rules![
            "oifname {bridges} accept",
            "oifname {{ {tunnel}, \"lo\" }} accept",
            // The client of a published port may be in a network that overlaps the pools.
            "ct direction reply ct status dnat ct original ip daddr != {subnets} accept",
            "ip saddr {subnets} ip daddr {pool} drop",
            "ct direction original ct status dnat {is_cluster_port} ip daddr {pool} drop",
        ];
        self.contents.add_base_chain("postrouting", FILTER_POSTROUTING, leaks);
    }

    fn add_forward(&mut self) {
        let segment_size = self.mtu.saturating_sub(HEADERS_LENGTH);
        let Self { bridges, tunnel, subnets, .. } = self;
        let pool = self.plan.pools.containers;
        let services = self.plan.pools.services;
        let forward = rules![
            "oifname {tunnel} tcp flags & syn == syn tcp option maxseg size set {segment_size}",
            "iifname {tunnel} tcp flags & syn == syn tcp option maxseg size set {segment_size}",
            "ct state established,related accept",
            "ip saddr {pool} jump set_timeouts",
            "iifname {bridges} goto from_container",
            "iifname {tunnel} goto from_tunnel",
            // Other devices may reach only published ports, which the engine has already translated.
            "oifname {bridges} ct status dnat accept",
            "oifname {bridges} drop",
            "oifname {tunnel} goto refuse",
        ];
        let from_container = rules![
            "meta nfproto ipv6 drop",
            "ct state invalid drop",
            "ip saddr != {subnets} drop",
            "jump accept_dns_and_ping",
            "jump accept_members",
            "jump refuse_fixed",
            "ip saddr != @outbound goto refuse",
            "ip daddr {services} goto refuse",
            // The engine has translated a published port.
            "ct status dnat ct original ip daddr != {services} accept",
            "ip daddr {pool} goto refuse",
            // Broadcast and multicast would reach the containers of all networks.
            "oifname {bridges} drop",
        ];
        let from_tunnel = rules![
            "ct state invalid drop",
            // The engine has translated a published port.
            "ct status dnat accept",
            // Do not forward to the LAN or to a third host.
            "oifname != {bridges} drop",
            "jump check_sender",
        ];
        self.contents.add_base_chain("forward", FILTER_FORWARD, forward);
        self.contents.add_chain("from_container", from_container);
        self.contents.add_chain("from_tunnel", from_tunnel);
    }

    fn add_input(&mut self) {
        let Self { bridges, tunnel, subnets, plan, .. } = self;
        let pool = plan.pools.containers;
        let other_bits = !PERMITTED_MARK;
        let input = rules![
            "ct state established,related accept",
            "ip saddr {pool} jump set_timeouts",
            "iifname {bridges} goto container_to_host",
            "iifname {tunnel} goto tunnel_to_host",
            "iifname \"lo\" accept",
            "ip daddr {subnets} ip daddr @hosts drop",
        ];
        // A container with outside access reaches its own host, as on any Docker network, unless another firewall drops
        // the packet.
        let container_to_host = rules![
            "meta nfproto ipv6 drop",
            "ip saddr != {subnets} drop",
            "meta mark set meta mark | {PERMITTED_MARK:#x}",
            "jump accept_dns_and_ping",
            "jump accept_members",
            "meta mark set meta mark & {other_bits:#x}",
            "ip saddr != @outbound goto refuse",
        ];
        let mut tunnel_to_host = rules![
            "meta nfproto ipv6 drop",
            "jump accept_dns_and_ping",
            "tcp dport {PROBE_PORT} ip saddr @hosts goto refuse",
            "jump check_sender",
        ];
        let is_member = plan.networks.values().any(|network| has_host(plan, network));
        tunnel_to_host.extend(is_member.then(|| format!("ip daddr {subnets} accept")));
        tunnel_to_host.extend(rules!["goto refuse"]);
        self.contents.add_base_chain("input", FILTER_INPUT, input);
        self.contents.add_chain("container_to_host", container_to_host);
        self.contents.add_chain("tunnel_to_host", tunnel_to_host);
    }

    fn add_output(&mut self) {
        let Self { tunnel, subnets, .. } = self;
        let services = self.plan.pools.services;
        let output = rules![
            "ct state established,related accept",
            "jump set_timeouts",
            "oifname {tunnel} goto from_host",
            "ct status dnat ct original ip daddr {services} goto from_host",
            "jump refuse_fixed_for_host",
        ];
        let from_host = rules![
            "ip daddr {subnets} ct original ip daddr != {services} accept",
            "jump accept_dns_and_ping",
            "ip daddr @hosts tcp dport {PROBE_PORT} accept",
            "jump accept_members_for_host",
            "goto refuse",
        ];
        self.contents.add_base_chain("output", FILTER_OUTPUT, output);
        self.contents.add_chain("from_host", from_host);
    }

    /// Lets the hosts' agents reach each other through the tunnel. Each host matches its own agent's port, because the
    /// other's may differ.
    fn add_agent_port(&mut self, config: &Config) {
        let Some(port) = config.agent_port else { return };
        let tunnel = &self.tunnel;
        self.contents.prepend("from_host", rules!["ip daddr @hosts udp sport {port} accept"]);
        self.contents.prepend("tunnel_to_host", rules!["ip saddr @hosts udp dport {port} accept"]);
        if let Some(address) = config.agent_address {
            let to_agent = format!("ip saddr @hosts ip daddr @hosts udp dport {port}");
            self.contents.prepend("nat_prerouting", rules!["iifname {tunnel} {to_agent} dnat ip to {address}"]);
        }
    }
}

fn chain_name(prefix: &str, address: Ipv4Addr) -> String {
    format!("{prefix}_{}", address.to_string().replace('.', "_"))
}

/// Builds the rules that distribute new connections round-robin over the backends. `backends` must not be empty.
fn translate(backends: &Backends) -> Vec<String> {
    let target = match backends.addresses.as_slice() {
        [only] => only.to_string(),
        all => {
            let turns: Vec<_> = all.iter().enumerate().map(|(turn, address)| format!("{turn} : {address}")).collect();
            format!("numgen inc mod {} map {{ {} }}", all.len(), turns.join(", "))
        }
    };
    let aliases = backends.port_aliases.iter().map(|alias| {
        format!("{} dport {} dnat ip to {target} : {}", alias.protocol.as_str(), alias.published, alias.target)
    });
    aliases.chain([format!("dnat ip to {target}")]).collect()
}
