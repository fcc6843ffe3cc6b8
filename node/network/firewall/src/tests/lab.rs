//! Two hosts with a firewall each. A veth pair stands in for the tunnel, and a namespace for each container.
//!
//! Host `n` has the subnet `10.200.n.0/24`. Host 1 is `192.0.2.1` on a LAN whose other machine is `192.0.2.9`.

use std::net::Ipv4Addr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NetworkName;
use dunlin_network::{Backends, HostPlan, Peer, Pools};

use crate::tests::namespace::Namespace;
use crate::{Config, Finding, Firewall, Repair};

pub(crate) const VXLAN_ID: u32 = 0x12_3456;

pub(crate) fn ip(text: &str) -> Ipv4Addr {
    text.parse().expect("an address")
}

pub(crate) fn backends(addresses: &[&str]) -> Backends {
    Backends { addresses: addresses.iter().map(|address| ip(address)).collect(), port_aliases: Vec::new() }
}

pub(crate) struct Host {
    pub(crate) net: Namespace,
    pub(crate) config: Config,
    pub(crate) plan: HostPlan,
    pub(crate) firewall: Firewall,
}

impl Host {
    fn new(net: Namespace, number: u8) -> Self {
        let other = 3 - number;
        net.run(&format!(
            "echo 0 > /proc/sys/net/bridge/bridge-nf-call-iptables
             ip link add dlb0 address 02:00:00:00:00:0{number} type bridge; ip link set dlb0 up
             ip address add 10.200.{number}.1/24 dev dlb0
             ip link set dlt up; ip address add 10.200.{number}.1/32 dev dlt
             for pool in 10.200.0.0/16 10.201.0.0/16; do
                 ip route add $pool via 10.200.{other}.1 dev dlt onlink src 10.200.{number}.1
             done"
        ));
        let subnets = |number: u8| vec![format!("10.200.{number}.0/24").parse().expect("a subnet")];
        let [containers, services] = ["10.200.0.0/16", "10.201.0.0/16"].map(|pool| pool.parse().expect("a pool"));
        let peer = Peer {
            node: NodeId([other; 16]),
            public_key: [other; 32],
            endpoints: vec![([192, 0, 2, other], 7401).into()],
            subnets: subnets(other),
            is_down: false,
            is_silent: false,
        };
        let plan = HostPlan {
            ingress: dunlin_network::IngressPlan::default(),
            pools: Pools { containers, services },
            address: Some(Ipv4Addr::new(10, 200, number, 1)),
            subnets: subnets(number),
            peers: vec![peer],
            networks: [].into(),
            internal: [].into(),
            virtual_addresses: [].into(),
            live: [].into(),
        };
        let [table, tunnel_device, bridge_prefix] = ["dunlin-1a2b", "dlt", "dlb"].map(str::to_owned);
        let config = Config {
            table,
            tunnel_device,
            bridge_prefix,
            tunnel_port: 7401,
            agent_port: Some(7400),
            agent_address: None,
            public_dns: Vec::new(),
            mtu: 1280,
        };
        let firewall = net.enter(|| Firewall::new(config.clone(), VXLAN_ID)).expect("a firewall");
        Self { net, config, plan, firewall }
    }

    pub(crate) fn apply(&mut self) {
        self.net.enter(|| self.firewall.apply(&self.plan)).expect("the plan applies");
    }

    pub(crate) fn repair(&mut self) -> Vec<Repair> {
        self.net.enter(|| self.firewall.repair()).expect("the repair works")
    }

    /// Discards the firewall's in-memory state, as a restart of the agent does.
    pub(crate) fn restart(&mut self) {
        self.firewall = self.net.enter(|| Firewall::new(self.config.clone(), VXLAN_ID)).expect("a firewall");
    }

    pub(crate) fn diagnose(&self) -> Vec<Finding> {
        self.net.enter(|| crate::diagnose(&self.config, &self.plan)).expect("a diagnosis")
    }

    /// Attaches a namespace to a bridge as the engine does, and points the namespace's default route at the bridge.
    pub(crate) fn attach(&self, container: &Namespace, bridge: &str, address: &str) {
        let [a, b, c, d] = ip(address).octets();
        let port = format!("{bridge}p{d}");
        let path = container.path();
        self.net.run(&format!(
            "ip link del v{port} 2>/dev/null || true
             ip link add v{port} type veth peer name {bridge} address 02:42:00:00:{c:02x}:{d:02x} netns {path}
             ip link set v{port} master {bridge} up"
        ));
        container.run(&format!(
            "ip address add {address}/24 dev {bridge}; ip link set {bridge} up
             ip route replace default via {a}.{b}.{c}.1"
        ));
        // The kernel reports the carrier up to a second late, and the bridge forwards nothing until then.
        let is_up = || self.net.run(&format!("bridge link show dev v{port}")).contains("state forwarding");
        let probe = || if is_up() { Ok(()) } else { Err("the bridge port is not forwarding yet".to_owned()) };
        dunlin_test_host::wait::until(&port, crate::tests::namespace::PATIENCE, probe);
    }

    /// Uses the program `iptables` to write the rules of Docker 20.10 for the default bridge and for dunlin's bridge.
    pub(crate) fn add_engine_rules(&self, iptables: &str) {
        self.net.run(&format!(
            "{iptables}-restore --noflush <<END
*filter
:FORWARD DROP
:DOCKER-USER -
:DOCKER-ISOLATION -
:DOCKER -
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION
-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -j DOCKER
-A FORWARD -i dlb0 -j ACCEPT
-A FORWARD -i docker0 -j ACCEPT
-A DOCKER-ISOLATION -i dlb0 -o docker0 -j DROP
-A DOCKER-ISOLATION -i docker0 -o dlb0 -j DROP
-A DOCKER-USER -j RETURN
COMMIT
*nat
:DOCKER -
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
COMMIT
END"
        ));
    }

    /// Puts two guests on a bridge of another program. The second has the address 10.9.0.3.
    pub(crate) fn add_guests(&self) -> [Namespace; 2] {
        self.net.run("ip link add guests up type bridge");
        ["10.9.0.2", "10.9.0.3"].map(|address| {
            let guest = Namespace::new().expect("a namespace");
            self.attach(&guest, "guests", address);
            guest
        })
    }

    /// Publishes a container's port 80 as the engine does without its proxy. Needs the engine's rules.
    pub(crate) fn publish(&self, port: u16, container: &str) {
        self.net.run(&format!(
            "iptables-nft -A DOCKER -d {container} -p tcp --dport 80 -j ACCEPT
             iptables-nft -t nat -A PREROUTING -m addrtype --dst-type LOCAL -p tcp --dport {port} \
                 -j DNAT --to-destination {container}:80"
        ));
    }
}

pub(crate) struct Lab {
    pub(crate) one: Host,
    pub(crate) two: Host,
    pub(crate) lan: Namespace,
}

impl Lab {
    pub(crate) fn new() -> Result<Self, String> {
        let create = || Namespace::new().map_err(|error| format!("cannot make a network namespace: {error}"));
        let one = create()?;
        let two = create()?;
        let lan = create()?;
        match one.enter(crate::check_prerequisites) {
            Err(error @ crate::Error::Program { .. }) => panic!("{error}"),
            other => other.map_err(|error| error.to_string())?,
        }
        one.run(&format!(
            "ip link add dlt type veth peer name dlt netns {}; ip link add eth0 type veth peer name eth0 netns {}
             ip address add 192.0.2.1/24 dev eth0; ip link set eth0 up; ip route add default via 192.0.2.9",
            two.path(),
            lan.path()
        ));
        lan.run("ip address add 192.0.2.9/24 dev eth0; ip link set eth0 up");
        Ok(Self { one: Host::new(one, 1), two: Host::new(two, 2), lan })
    }

    /// Starts a container on the host that owns its address, and adds it to both plans.
    pub(crate) fn container(&mut self, address: &str, networks: &[&str]) -> Namespace {
        let container = Namespace::new().expect("a namespace");
        let host = if address.starts_with("10.200.1.") { &self.one } else { &self.two };
        host.attach(&container, "dlb0", address);
        self.edit(|plan| plan.live.extend([ip(address)]));
        self.join(address, networks);
        container
    }

    /// Makes a container or a host a member of networks.
    pub(crate) fn join(&mut self, address: &str, networks: &[&str]) {
        let address = ip(address);
        self.edit(|plan| {
            for name in networks {
                let network = plan.networks.entry(NetworkName::new(name)).or_default();
                network.members.insert(address);
                network.senders.extend(plan.subnets[0].contains(&address).then_some(address));
            }
        });
    }

    /// Removes a container from both plans, as if it had exited or its host were down.
    pub(crate) fn forget(&mut self, address: &str) {
        let address = ip(address);
        self.edit(|plan| {
            plan.live.remove(&address);
            plan.virtual_addresses.values_mut().for_each(|backends| backends.addresses.retain(|a| *a != address));
            for network in plan.networks.values_mut() {
                network.members.remove(&address);
                network.senders.remove(&address);
            }
        });
    }

    pub(crate) fn serve(&mut self, virtual_address: &str, addresses: &[&str]) {
        self.edit(|plan| plan.virtual_addresses.extend([(ip(virtual_address), backends(addresses))]));
    }

    pub(crate) fn edit(&mut self, change: impl Fn(&mut HostPlan)) {
        change(&mut self.one.plan);
        change(&mut self.two.plan);
    }

    pub(crate) fn apply(&mut self) {
        self.one.apply();
        self.two.apply();
    }
}
