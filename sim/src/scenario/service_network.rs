//! The service network of a scenario: which hosts take part, the pool's size, and which services share a network.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_gossip::model::{Attachment, Image, NetworkRef, Service, ServiceName, Workload};
use ipnet::Ipv4Net;

use super::Count;
use super::notation::{COUNT, QUOTED, SERVICE, TIME, quoted};
use super::syntax::{Custom, List, Mapping, Syntax as _, flow_mapping};
use super::yaml::Value;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The maximum number of subnets in a scenario's pool. The default pool has this size.
const MAX_SUBNETS: u32 = 4_096;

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
}

pub(super) fn syntax() -> Mapping<ServiceNetwork> {
    Mapping {
        defaults: ServiceNetwork {
            hosts: Count::Percent(100),
            others_from: None,
            subnets: None,
            networks: BTreeMap::new(),
        },
        keys: |network, _, keys| {
            keys.always("hosts", &mut network.hosts, &COUNT);
            keys.maybe("others-from", &mut network.others_from, &TIME);
            keys.maybe("subnets", &mut network.subnets, &COUNT);
            keys.always("networks", &mut network.networks, &NETWORKS);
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

impl ServiceNetwork {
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

    /// True if two services share a network.
    pub(crate) fn connects(&self, one: &ServiceName, other: &ServiceName) -> bool {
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
