//! The rules of cluster ports. `docs/src/design/ingress.md` follows a packet through them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dunlin_gossip::model::{Port, ServiceKey};
use dunlin_network::{OpenPort, VXLAN_PORT};

use super::{ADDRESS_SET, Builder, FILTER_INPUT, HEADERS_LENGTH};
use crate::Config;
use crate::config::is_plain;
use crate::marks::{
    self, CLUSTER_PORT, CLUSTER_PORT_MASK, FORWARDED_DSCP, FROM_OUTSIDE, HOST_MASK, WRAPPED, WRAPPED_MASK,
};
use crate::reroute::LOG_GROUP;
use crate::table::Contents;

/// The length of the outer IPv4, UDP and VXLAN headers.
const WRAPPING_LENGTH: u16 = 36;

// The ranges of the clients that `is_public` calls private.
const PRIVATE_IPV4: &str = "{ 10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16 }";
const PRIVATE_IPV6: &str = "{ fc00::/7, fe80::/10 }";

// These chains run before connection tracking, which has the priority -200.
const RAW_PREROUTING: &str = "type filter hook prerouting priority -310";
const RAW_OUTPUT: &str = "type filter hook output priority -310";
// This chain runs after connection tracking, and before all destination NAT.
const BEFORE_NAT: &str = "type filter hook prerouting priority -150";
// This chain runs after all destination NAT, and before the routing decision.
const STEER: &str = "type filter hook prerouting priority -90";
const AFTER_NAT: &str = "type filter hook postrouting priority 200";

/// The facts about a host that the rules of cluster ports need besides the plan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalFacts {
    /// The listening port of the proxy for each cluster port that has a backend, and those of the HTTP proxy.
    pub proxy_ports: BTreeMap<(Port, ServiceKey), u16>,
    /// The addresses at which the agent's DNS server has port 53.
    pub dns: BTreeSet<IpAddr>,
    /// The names of the engine's bridges, apart from dunlin's.
    pub engine_bridges: BTreeSet<String>,
}

impl LocalFacts {
    pub(crate) fn proxy_port(&self, open: &OpenPort) -> Option<u16> {
        self.proxy_ports.get(&(open.port, open.service.clone())).copied()
    }
}

/// A table that keeps everything but the tunnel's packets from the VXLAN device's socket.
///
/// It is a table of its own, so that it guards the device while the main table is missing.
pub(crate) fn vxlan_guard(config: &Config) -> Contents {
    let tunnel = &config.tunnel_device;
    let guard = rules![
        "iifname != \"{tunnel}\" udp dport {VXLAN_PORT} fib daddr type {{ local, broadcast, multicast, anycast }} drop"
    ];
    let mut contents = Contents::default();
    contents.add_base_chain("prerouting", RAW_PREROUTING, guard);
    contents
}

/// A table that refuses clients who address the proxy's ports themselves. `None` if the proxy has no port.
///
/// It is a table of its own, so that it guards the proxy while the main table is missing.
pub(crate) fn proxy_guard(facts: &LocalFacts) -> Option<Contents> {
    let ports = facts.proxy_ports.iter().map(|((port, _), number)| format!("{} . {number}", port.protocol.as_str()));
    let guard = rules!["ct status dnat accept", "ct state new meta l4proto . th dport @ports reject"];
    let mut contents = Contents::default();
    contents.add_set("ports", "type inet_proto . inet_service", ports);
    contents.add_base_chain("input", FILTER_INPUT, guard);
    (!facts.proxy_ports.is_empty()).then_some(contents)
}

/// A table with nothing but a rule that logs packets. Not every kernel has that.
pub(crate) fn packet_log() -> Contents {
    let mut contents = Contents::default();
    contents.add_base_chain("postrouting", AFTER_NAT, rules!["log group {LOG_GROUP}"]);
    contents
}

/// A table with nothing but a rule that looks for a socket. Not every kernel has that.
pub(crate) fn socket_match() -> Contents {
    let mut contents = Contents::default();
    contents.add_base_chain("prerouting", RAW_PREROUTING, rules!["socket transparent 0 accept"]);
    contents
}

/// The condition that `field` holds one of the marks of cluster ports.
pub(super) fn is_marked(field: &str) -> String {
    format!("{field} mark & {CLUSTER_PORT_MASK:#x} == {CLUSTER_PORT:#x}")
}

impl Builder<'_> {
    /// Adds the rules of cluster ports, and puts the jumps to them at the head of the other chains. A host without
    /// cluster ports or floating addresses gets none of them.
    pub(super) fn add_ingress(&mut self) {
        if self.plan.ingress.is_empty() {
            return;
        }
        self.add_ports();
        self.add_translation();
        self.add_private_bindings();
        self.add_filters();
        self.add_steering();
        if !self.plan.ingress.vxlan_peers.is_empty() {
            self.add_wrapping();
            if self.features.has_packet_log {
                self.add_rerouting();
            }
        }
    }

    /// Adds two chains for each port, and the maps that lead to them. One chain translates to a replica. The other
    /// redirects to the proxy, because a container has no IPv6 and cannot answer a loopback address.
    fn add_ports(&mut self) {
        let mut by_address = [Vec::new(), Vec::new()];
        let mut for_containers = Vec::new();
        let mut previous: Option<(Port, usize)> = None;
        for open in &self.plan.ingress.ports {
            let position = previous.filter(|(port, _)| *port == open.port).map_or(0, |(_, position)| position + 1);
            previous = Some((open.port, position));
            let protocol = open.port.protocol.as_str();
            let key = format!("{protocol} . {}", open.port.number);
            let to_replica = format!("port_{protocol}_{}_{position}", open.port.number);
            let to_proxy = format!("proxy_{protocol}_{}_{position}", open.port.number);
            let redirect =
                self.facts.proxy_port(open).map(|port| format!("meta l4proto {protocol} redirect to :{port}"));
            self.contents.add_chain(&to_replica, mark_and_translate(choose_replica(open)));
            self.contents.add_chain(&to_proxy, mark_and_translate(redirect));
            for address in &open.addresses {
                let chain = if open.is_proxied_at(*address) { &to_proxy } else { &to_replica };
                by_address[usize::from(address.is_ipv6())].push(format!("{address} . {key} : goto {chain}"));
            }
            let chain = if open.is_http_proxy { &to_proxy } else { &to_replica };
            for_containers.extend(open.is_open_to_containers.then(|| format!("{key} : goto {chain}")));
        }
        let [ipv4, ipv6] = by_address;
        self.contents.add_set("ports", "type ipv4_addr . inet_proto . inet_service : verdict", ipv4);
        self.contents.add_set("ports6", "type ipv6_addr . inet_proto . inet_service : verdict", ipv6);
        self.contents.add_set("ports_for_containers", "type inet_proto . inet_service : verdict", for_containers);
    }

    /// Adds the sets of the ports that admit only private clients. Returns the rules that leave any other client
    /// untranslated, so that the host treats the port as closed.
    fn add_private_only(&mut self) -> Vec<String> {
        let mut rules = Vec::new();
        let families = [
            ("ip", "type ipv4_addr . inet_proto . inet_service", PRIVATE_IPV4),
            ("ip6", "type ipv6_addr . inet_proto . inet_service", PRIVATE_IPV6),
        ];
        for (family, definition, private) in families {
            let mut ports = Vec::new();
            for (address, port) in &self.plan.ingress.private_only {
                if address.is_ipv4() == (family == "ip") {
                    ports.push(format!("{address} . {} . {}", port.protocol.as_str(), port.number));
                }
            }
            if ports.is_empty() {
                continue;
            }

            let set = format!("private_only_{family}");
            self.contents.add_set(&set, definition, ports);
            // An operator may have given the containers a range that is not private.
            let is_outsider =
                format!("iifname != {} iifname != @engine_bridges {family} saddr != {private}", self.bridges);
            rules.push(format!("{is_outsider} {family} daddr . meta l4proto . th dport @{set} return"));
        }
        rules
    }

    /// Drops the new connections from the internet to the bound ports that admit only private clients.
    fn add_private_bindings(&mut self) {
        let ports = &self.plan.ingress.private_bindings;
        if ports.is_empty() {
            return;
        }
        let ports = ports.iter().map(|port| format!("{} . {}", port.protocol.as_str(), port.number));
        self.contents.add_set("private_bindings", "type inet_proto . inet_service", ports);
        let Self { bridges, tunnel, vxlan, .. } = self;
        let is_for_binding = "ct state new meta l4proto . th dport @private_bindings fib daddr type local";
        let rules = rules![
            "iifname {{ \"lo\", {tunnel}, {vxlan} }} return",
            "ip saddr @nodes return",
            "ip6 saddr @nodes6 return",
            "iifname {bridges} return",
            "iifname @engine_bridges return",
            "ip saddr != {PRIVATE_IPV4} ip daddr != @floating {is_for_binding} drop",
            "ip6 saddr != {PRIVATE_IPV6} ip6 daddr != @floating6 {is_for_binding} drop",
        ];
        self.contents.add_base_chain("check_bindings", BEFORE_NAT, rules);
    }

    fn add_translation(&mut self) {
        let refuse_outsiders = self.add_private_only();
        let ingress = &self.plan.ingress;
        add_address_sets(&mut self.contents, "floating", ingress.floating.iter().copied());
        add_address_sets(&mut self.contents, "own_dns", self.facts.dns.iter().copied());
        add_address_sets(&mut self.contents, "nodes", ingress.node_addresses.iter().copied());
        let engine_bridges = self.facts.engine_bridges.iter().filter(|name| name.chars().all(is_plain));
        self.contents.add_set("engine_bridges", "type ifname", engine_bridges.map(|name| format!("\"{name}\"")));
        let look_up = rules![
            "ip daddr . meta l4proto . th dport vmap @ports",
            "ip6 daddr . meta l4proto . th dport vmap @ports6"
        ];
        self.contents.add_chain("translate_port", look_up);
        let Self { bridges, tunnel, vxlan, .. } = self;
        let mut prerouting = refuse_outsiders;
        prerouting.extend(rules![
            "iifname {{ {tunnel}, {vxlan} }} return",
            "ip daddr 127.0.0.0/8 return",
            "ip6 daddr ::1 return",
            "ip daddr @floating goto translate_port",
            "ip6 daddr @floating6 goto translate_port",
            // The workloads of all nodes ask dunlin's DNS at the nodes' addresses. A query that it has forwarded is
            // meant for the published port.
            "th dport 53 ip daddr @hosts return",
            "th dport 53 ip daddr @own_dns ip saddr @nodes ip dscp != {FORWARDED_DSCP} return",
            "th dport 53 ip6 daddr @own_dns6 ip6 saddr @nodes6 ip6 dscp != {FORWARDED_DSCP} return",
            "th dport 53 ip daddr @own_dns iifname {bridges} return",
            "th dport 53 ip daddr @own_dns iifname @engine_bridges return",
        ]);
        // The plan learns of another program's listener a second later, and never while the agent is away.
        prerouting.extend(self.features.has_socket_match.then(|| "th dport != 53 socket transparent 0 return".into()));
        prerouting.push("jump translate_port".to_owned());
        for devices in [bridges, "@engine_bridges"] {
            let to_host = "meta nfproto ipv4 fib daddr type local";
            prerouting.push(format!("iifname {devices} {to_host} meta l4proto . th dport vmap @ports_for_containers"));
        }
        let output = rules![
            "ip daddr @floating goto translate_port",
            "ip6 daddr @floating6 goto translate_port",
            "th dport 53 ip daddr @own_dns ip dscp != {FORWARDED_DSCP} return",
            "th dport 53 ip6 daddr @own_dns6 ip6 dscp != {FORWARDED_DSCP} return",
            "jump translate_port",
            // The host's own programs reach the port at its bridges' addresses too, such as `host-gateway`.
            "th dport 53 return",
            "ip daddr != 127.0.0.0/8 fib daddr type local meta l4proto . th dport vmap @ports_for_containers",
        ];
        self.contents.add_chain("cluster_ports", prerouting);
        self.contents.add_chain("cluster_ports_for_host", output);
        self.contents.prepend("nat_prerouting", rules!["jump cluster_ports"]);
        self.contents.prepend("nat_output", rules!["jump cluster_ports_for_host"]);
        let is_cluster_port = is_marked("ct");
        let mut source_nat = rules!["oifname {vxlan} snat ip to ip saddr"];
        // The other host accepts its peers' pool addresses as clients of all containers.
        source_nat.extend(self.plan.address.map(|own| format!("oifname {tunnel} {is_cluster_port} snat ip to {own}")));
        self.contents.prepend("nat_postrouting", source_nat);
    }

    fn add_filters(&mut self) {
        let ingress = &self.plan.ingress;
        add_address_sets(&mut self.contents, "public_floating", ingress.public_floating.iter().copied());
        let targets = ingress
            .targets
            .iter()
            .map(|(protocol, target)| format!("{} . {} . {}", target.ip(), protocol.as_str(), target.port()));
        self.contents.add_set("targets", "type ipv4_addr . inet_proto . inet_service", targets);
        let Self { bridges, vxlan, .. } = self;
        let is_cluster_port = is_marked("ct");
        let is_own_packet = is_marked("meta");
        let check = rules![
            // An internal container is refused with the other connections of containers.
            "{is_cluster_port} ct status dnat iifname != {bridges} accept",
            "{is_cluster_port} ct status dnat return",
            // The port has no backend.
            "{is_cluster_port} goto refuse",
            // The owner's own programs and bindings must not answer at a public address that it merely holds.
            "meta l4proto {{ icmp, ipv6-icmp }} return",
            "ct original ip daddr @public_floating goto refuse",
            "ct original ip6 daddr @public_floating6 goto refuse",
        ];
        let forward = rules![
            "iifname {vxlan} ct state new ip daddr . meta l4proto . th dport @targets accept",
            "iifname {vxlan} ct state {{ new, invalid, untracked }} drop",
            "ct state new jump check_cluster_port",
        ];
        let input = rules![
            "iifname {vxlan} ct state != {{ established, related }} drop",
            "ct state new jump check_cluster_port",
        ];
        let output = rules!["{is_own_packet} accept", "{is_cluster_port} accept"];
        self.contents.add_chain("check_cluster_port", check);
        // A host keeps serving its ports while its agent is away and its node is down.
        let from_entry_host = rules!["ip saddr @hosts ip daddr . meta l4proto . th dport @targets return"];
        self.contents.prepend("check_sender", from_entry_host);
        self.contents.prepend("forward", forward);
        self.contents.prepend("input", input);
        self.contents.prepend("output", output);
    }

    /// Gives each packet the mark of its connection, which routes it and lets it through iptables.
    fn add_steering(&mut self) {
        let Self { bridges, vxlan, plan, .. } = self;
        let pool = plan.pools.containers;
        let marks = plan.ingress.vxlan_peers.iter();
        let marks = marks.map(|(subnet, host)| format!("{subnet} : {:#x}", marks::wrapped_with(pool, *host)));
        self.contents.add_set("mark_of_subnet", "type ipv4_addr : mark; flags interval", marks);
        // Containers and nodes take the plain tunnel: a reply to a node's own address would never leave that node.
        let mut wrap = rules!["iifname {bridges} return", "iifname @engine_bridges return"];
        // VXLAN leads only to containers with their own address. A server on a host's network would reply past it.
        let choose_host = "ip daddr != @hosts ct mark set ip daddr map @mark_of_subnet";
        wrap.push(format!("ip saddr != @nodes ct mark set {FROM_OUTSIDE:#x} {choose_host}"));
        self.contents.add_chain("choose_path", wrap);
        let is_cluster_port = is_marked("ct");
        let steer = rules![
            // Every packet renews the way back, so a connection follows a floating address to its next owner.
            "iifname {vxlan} ct direction original ct mark set meta mark",
            "iifname {vxlan} return",
            "ct state new ct mark {CLUSTER_PORT:#x} ct status dnat jump choose_path",
            "{is_cluster_port} meta mark set ct mark",
        ];
        self.contents.add_base_chain("steer", STEER, steer);
    }

    /// Turns a mark into the outer destination of a VXLAN packet, and an outer source into a mark. The inner and the
    /// outer packet inherit each other's mark.
    fn add_wrapping(&mut self) {
        let Self { tunnel, vxlan, plan, mtu, .. } = self;
        let hosts: BTreeSet<_> = plan.ingress.vxlan_peers.values().collect();
        let marks = || hosts.iter().map(|host| (host, marks::wrapped_with(plan.pools.containers, **host)));
        let by_host = marks().map(|(host, mark)| format!("{host} : {mark:#x}"));
        let by_number = marks().map(|(host, mark)| format!("{:#x} : {host}", mark & HOST_MASK));
        self.contents.add_set("mark_of_host", "type ipv4_addr : mark", by_host);
        self.contents.add_set("host_of_number", "type mark : ipv4_addr", by_number);
        let arriving = format!("iifname {tunnel} ip daddr @hosts udp dport {VXLAN_PORT}");
        let unwrap = rules!["{arriving} meta mark set ip saddr map @mark_of_host notrack accept", "{arriving} drop"];
        let leaving = format!("udp dport {VXLAN_PORT} {}", is_marked("meta"));
        let stand_in = plan.pools.services.network();
        let wrap = rules![
            "ip daddr {stand_in} {leaving} ip daddr set meta mark & {HOST_MASK:#x} map @host_of_number notrack accept"
        ];
        // With the whole mark, the outer packet would be routed into the device again.
        let unwrapped_bits = !(WRAPPED ^ CLUSTER_PORT);
        let is_wrapped = format!("meta mark & {WRAPPED_MASK:#x} == {WRAPPED:#x}");
        let unmark = rules!["oifname {vxlan} {is_wrapped} meta mark set meta mark & {unwrapped_bits:#x}"];
        self.contents.add_base_chain("unwrap", RAW_PREROUTING, unwrap);
        self.contents.add_base_chain("wrap", RAW_OUTPUT, wrap);
        self.contents.add_base_chain("unmark", AFTER_NAT, unmark);
        let segment_size = mtu.saturating_sub(HEADERS_LENGTH + WRAPPING_LENGTH);
        let clamp = rules!["oifname {vxlan} tcp flags & syn == syn tcp option maxseg size set {segment_size}"];
        self.contents.prepend("forward", clamp);
        self.contents.prepend("input", rules!["{arriving} accept"]);
        self.contents.prepend("postrouting", rules!["oifname {vxlan} accept"]);
    }

    /// Passes the packets of connections that have changed their entry host to [`crate::reroute`].
    fn add_rerouting(&mut self) {
        let bridges = &self.bridges;
        let pool = self.plan.pools.containers;
        let is_mid_stream = "ct state new tcp flags & syn == 0";
        let is_from_outside = format!("{} ct mark != {CLUSTER_PORT:#x}", is_marked("ct"));
        let restore = "tcp sport set ct original proto-src tcp dport set ct original proto-dst \
                       ip daddr set ct original ip daddr meta mark set ct mark";
        // No rule translates the source of such a packet, so the kernel did that to avoid an existing entry.
        let log = format!("log group {LOG_GROUP} snaplen 64");
        let reroute = rules!["{is_mid_stream} {is_from_outside} oifname {bridges} ct status snat {restore} {log} drop"];
        self.contents.add_base_chain("reroute", AFTER_NAT, reroute);
        // While an entry is being replaced, the container's packet would be masqueraded and get a reset.
        let is_reply = format!("iifname {bridges} ip daddr != {pool} ip saddr . meta l4proto . th sport @targets");
        self.contents.prepend("forward", rules!["{is_mid_stream} {is_reply} drop"]);
    }
}

/// Adds the IPv4 addresses as the set `name`, and the others as the set with a 6 after that name.
fn add_address_sets(contents: &mut Contents, name: &str, addresses: impl Iterator<Item = IpAddr>) {
    let (ipv4, ipv6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.partition(IpAddr::is_ipv4);
    contents.add_set(name, ADDRESS_SET, ipv4);
    contents.add_set(&format!("{name}6"), "type ipv6_addr", ipv6);
}

/// The rules of a port's chain. A connection that is marked and not translated is refused later.
fn mark_and_translate(translation: Option<String>) -> Vec<String> {
    vec![format!("ct mark set {CLUSTER_PORT:#x}"), translation.unwrap_or_else(|| "accept".to_owned())]
}

/// The rule that translates to the backend of the client's bucket. `None` if there is no backend.
fn choose_replica(open: &OpenPort) -> Option<String> {
    let protocol = open.port.protocol.as_str();
    match open.backends.as_slice() {
        [] => None,
        [only] => Some(format!("meta l4proto {protocol} dnat ip to {only}")),
        _ => {
            let buckets = open.buckets().into_iter().enumerate();
            let buckets: Vec<String> =
                buckets.map(|(bucket, to)| format!("{bucket} : {} . {}", to.ip(), to.port())).collect();
            // Without a seed, each host's kernel would pick its own.
            let hash = format!("jhash ip saddr . {protocol} sport mod {} seed 1", buckets.len());
            Some(format!("meta l4proto {protocol} dnat ip addr . port to {hash} map {{ {} }}", buckets.join(", ")))
        }
    }
}
