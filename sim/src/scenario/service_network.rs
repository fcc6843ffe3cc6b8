//! The service network of a scenario: which hosts take part, their addresses, the pool's size, and which services share
//! a network.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::model::{
    Attachment, Image, InterfaceAddress, NetworkRef, NodeIngress, Service, ServiceKey, ServiceName, Workload,
};
use dunlin_network::floating::MAX_ADDRESSES;
use ipnet::Ipv4Net;

use super::Count;
use super::notation::{BOOLEAN, COUNT, QUOTED, SERVICE, TIME, U32, quoted};
use super::syntax::{Checked, Custom, List, Mapping, Syntax as _, flow_mapping};
use super::yaml::Value;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The maximum number of subnets in a scenario's pool. The default pool has this size.
const MAX_SUBNETS: u32 = 4_096;
/// The most LANs. Their ranges end below the pools.
pub(super) const MAX_LANS: u32 = 16;

/// The value of `service-network`. With it, all services of a scenario are containers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceNetwork {
    /// The number of hosts, counted from the first, that take part from the start.
    pub hosts: Count,
    /// The other hosts take part once their agent starts at this time or later. `None` means never.
    pub others_from: Option<Nanos>,
    /// The number of subnets in the pool, rounded up to a power of two. `None` means the default pool.
    pub subnets: Option<Count>,
    /// The services of each network. Unlisted services are in the default network.
    pub networks: BTreeMap<String, Vec<String>>,
    /// The number of LANs. Hosts are dealt to them in turn.
    pub lans: u32,
    /// The hosts that also have a public address.
    pub public: Vec<HostNo>,
    /// The hosts whose kernel lacks VXLAN.
    pub without_vxlan: Vec<HostNo>,
    /// The hosts on which another program listens on every cluster port.
    pub listeners: Vec<HostNo>,
    /// The floating addresses that the cluster has from the start.
    pub floating: Vec<FloatingLine>,
}

/// A floating address of a scenario.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FloatingLine {
    /// The LAN in whose subnet the address lies.
    pub lan: u32,
    /// True if a hook moves the address, so that hosts of other LANs may own it too.
    pub is_routed: bool,
    /// The hosts that a constraint on their name excludes.
    pub not_on: Vec<HostNo>,
}

impl Default for ServiceNetwork {
    fn default() -> Self {
        Self {
            hosts: Count::Percent(100),
            others_from: None,
            subnets: None,
            networks: BTreeMap::new(),
            lans: 1,
            public: Vec::new(),
            without_vxlan: Vec::new(),
            listeners: Vec::new(),
            floating: Vec::new(),
        }
    }
}

pub(super) fn syntax() -> Mapping<ServiceNetwork> {
    Mapping {
        defaults: ServiceNetwork::default(),
        keys: |network, defaults, keys| {
            keys.always("hosts", &mut network.hosts, &COUNT);
            keys.maybe("others-from", &mut network.others_from, &TIME);
            keys.maybe("subnets", &mut network.subnets, &COUNT);
            keys.always("networks", &mut network.networks, &NETWORKS);
            let lans = Checked(&U32, |lans| (1..=MAX_LANS).contains(lans), "must be from 1 to 16");
            keys.optional("lans", &mut network.lans, &defaults.lans, &lans);
            keys.optional("public", &mut network.public, &defaults.public, &List(&U32));
            keys.optional("without-vxlan", &mut network.without_vxlan, &defaults.without_vxlan, &List(&U32));
            keys.optional("listeners", &mut network.listeners, &defaults.listeners, &List(&U32));
            keys.optional("floating", &mut network.floating, &defaults.floating, &List(&floating_syntax()));
            keys.check("floating", network.floating.len() <= MAX_ADDRESSES, "must have at most 16 addresses");
            let has_lans = network.floating.iter().all(|line| line.lan < network.lans);
            keys.check("floating", has_lans, "each `lan` must be less than `lans`");
        },
    }
}

fn floating_syntax() -> Mapping<FloatingLine> {
    Mapping {
        defaults: FloatingLine::default(),
        keys: |line, defaults, keys| {
            keys.always("lan", &mut line.lan, &U32);
            keys.optional("routed", &mut line.is_routed, &defaults.is_routed, &BOOLEAN);
            keys.optional("not-on", &mut line.not_on, &defaults.not_on, &List(&U32));
        },
    }
}

const NETWORKS: Custom<BTreeMap<String, Vec<String>>> = Custom {
    read: |value| value.table(|members| List(&QUOTED).read(members)),
    write: |networks| {
        let entries = networks.iter().map(|(name, members)| (quoted(name), List(&QUOTED).write(members)));
        flow_mapping(&entries.collect::<Vec<_>>())
    },
};

/// Checks that the networks list only services of the scenario. Those are known only after this key has been read.
pub(super) fn check_members(value: &Value<'_>) -> Result<(), String> {
    if let Some(networks) = value.map()?.take("networks") {
        networks.table(|members| List(&SERVICE).read(members))?;
    }
    Ok(())
}

/// Parses the value of `service-network`.
pub(crate) fn read_service_network(text: &str) -> Result<ServiceNetwork, String> {
    syntax().read_text("service-network", text)
}

impl ServiceNetwork {
    /// Formats the value as YAML that parses back to an equal value.
    pub(crate) fn text(&self) -> String {
        syntax().write(self)
    }

    /// True if it gives hosts other addresses than one each in one LAN.
    pub(super) fn assigns_addresses(&self) -> bool {
        self.lans > 1 || !self.public.is_empty() || !self.floating.is_empty()
    }

    /// The number of a host's LAN, from 0.
    pub(crate) const fn lan_of(&self, no: HostNo) -> u32 {
        no % self.lans
    }

    /// A host's address in its LAN. LAN `n` is `10.n.0.0/16`.
    pub(crate) const fn address_of(&self, no: HostNo) -> Ipv4Addr {
        Ipv4Addr::from_bits(10 << 24 | self.lan_of(no) << 16 | (no + 1))
    }

    /// The floating addresses with their lines. The first is `10.n.255.1` if it is in LAN `n`.
    pub(crate) fn floating_addresses(&self) -> impl Iterator<Item = (IpAddr, &FloatingLine)> {
        let address = |number: u32, lan: u32| Ipv4Addr::from_bits(10 << 24 | lan << 16 | 255 << 8 | number);
        (1..).zip(&self.floating).map(move |(number, line)| (address(number, line.lan).into(), line))
    }

    /// What a host's agent reports about its interfaces. The public addresses share a subnet, as at one provider.
    /// `--publish-on` allows those of the hosts with odd numbers.
    pub(crate) fn ingress_of(&self, no: HostNo) -> NodeIngress {
        let [a, b, c, d] = no.to_be_bytes();
        let interface = |address: Ipv4Addr, card: u8, is_published: bool| InterfaceAddress {
            address: address.into(),
            prefix_len: 16,
            is_published,
            hardware: Some([2, card, a, b, c, d]),
            is_wireless: false,
        };
        let mut addresses = vec![interface(self.address_of(no), 0, true)];
        if self.public.contains(&no) {
            addresses.push(interface(Ipv4Addr::from_bits(203 << 24 | (no + 1)), 1, no % 2 == 1));
        }
        NodeIngress { addresses, opens_loopback: true, has_vxlan: !self.without_vxlan.contains(&no) }
    }

    /// True if an agent that starts on this host at this time takes part.
    pub(crate) fn takes_part(&self, no: HostNo, hosts: u32, now: Nanos) -> bool {
        no < self.hosts.among(hosts) || self.others_from.is_some_and(|from| from <= now)
    }

    /// Returns the address range that operators configure, if the scenario limits the pool.
    pub(crate) fn configured_pool(&self, hosts: u32) -> Option<Ipv4Net> {
        let subnets = self.subnets?.among(hosts).clamp(1, MAX_SUBNETS).next_power_of_two();
        // Half of the range is for containers, and a subnet is a /24.
        Ipv4Net::new(Ipv4Addr::new(10, 64, 0, 0), u8::try_from(23 - subnets.ilog2()).ok()?).ok()
    }

    fn networks_of<'a>(&'a self, service: &'a ServiceName) -> impl Iterator<Item = &'a String> {
        let lists = move |members: &Vec<String>| members.iter().any(|member| member == service.as_str());
        self.networks.iter().filter(move |(_, members)| lists(members)).map(|(name, _)| name)
    }

    /// True if two services share a network. Each stack has networks of its own.
    pub(crate) fn connects(&self, one: &ServiceKey, other: &ServiceKey) -> bool {
        if one.stack != other.stack {
            return false;
        }
        let one = &one.service;
        let other = &other.service;
        let in_default = |service| self.networks_of(service).next().is_none();
        (in_default(one) && in_default(other))
            || self.networks_of(one).any(|name| self.networks_of(other).any(|theirs| theirs == name))
    }

    /// Turns a scenario's processes into containers in their networks.
    pub(crate) fn containerize(&self, services: &mut BTreeMap<ServiceName, Service>) {
        for (name, service) in services {
            let Workload::Exec(exec) = &service.spec.workload else { continue };
            let image = "simulated".to_owned();
            let command = Some(exec.argv.clone());
            service.spec.workload =
                Workload::Docker(Image { image, entrypoint: None, command, working_dir: None, options: Vec::new() });
            let attachment = |network: &String| Attachment {
                network: NetworkRef::Own(network.clone()),
                aliases: Vec::new(),
                fixed_address: None,
                is_internal: false,
            };
            service.spec.networks.attachments = self.networks_of(name).map(attachment).collect();
        }
    }
}
