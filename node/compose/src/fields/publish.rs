//! Decides which ports of a service are cluster ports or forwarded ports, and reads `x-dunlin.publish`.

use alloc::format;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_core::network::cluster_ports::{can_have_cluster_ports, can_have_forwarded_ports};
use dunlin_gossip::model::{ClusterPort, ForwardedPort, PublishScope, Service};

use super::ports::Port;
use crate::diagnostic::Log;
use crate::value::{Value, quoted};

const VALUES: &str = "write host, subnet (the default), private or public";

/// Sets the cluster ports and the forwarded ports of a service. The deploy sets their ranks, and adds the ports that
/// name floating addresses.
pub(super) fn publish_ports(service: &mut Service, ports: &[Port], publish: Option<&Value<'_>>, log: &mut Log<'_>) {
    let is_possible = can_have_cluster_ports(service);
    let mut indexes: Vec<u32> = Vec::new();
    let mut forwarded = Vec::new();
    for (index, port) in (0..).zip(ports).filter(|(_, port)| port.is_fixed_on_all_addresses()) {
        if is_possible && !port.is_host_mode {
            indexes.push(index);
        } else if can_have_forwarded_ports(service) {
            forwarded.extend(port.spec.fixed().map(|port| ForwardedPort { port, rank: 0 }));
        }
    }

    let scope = publish.map_or(Some(PublishScope::Subnet), |value| read_scope(value, log));
    let has_effect = !indexes.is_empty() || scope.is_none() && !forwarded.is_empty();
    if !has_effect && let Some(value) = publish {
        let (what, remedy) = if is_possible {
            (
                "'publish' has no effect on any port of this service",
                "it needs a port such as \"80:80\", without mode: host",
            )
        } else {
            ("'publish' has no effect on a job, a process, or the host's or an internal network", "remove it")
        };
        log.warn(value.mark(), &value.path, what, remedy);
    }
    if let Some(scope) = scope {
        service.spec.cluster_ports = indexes.into_iter().map(|port| ClusterPort { port, scope, rank: 0 }).collect();
        service.spec.forwarded_ports = forwarded;
    }
}

/// Reads `x-dunlin.publish`. Returns `None` for `host`, and after an error.
fn read_scope(value: &Value<'_>, log: &mut Log<'_>) -> Option<PublishScope> {
    match value.text(log, VALUES)? {
        "host" => None,
        "subnet" => Some(PublishScope::Subnet),
        "private" => Some(PublishScope::Private),
        "public" => Some(PublishScope::Public),
        other => {
            value.error(log, format!("{} is not a valid value of 'publish'", quoted(other)), VALUES);
            None
        }
    }
}

impl Port {
    fn is_fixed_on_all_addresses(&self) -> bool {
        self.spec.published.is_some() && !self.is_local && self.host_ips.iter().all(IpAddr::is_unspecified)
    }

    /// True if all of its addresses could be floating addresses. Only the deploy knows whether they are.
    pub(crate) fn may_be_floating(&self) -> bool {
        self.spec.published.is_some()
            && !self.host_ips.is_empty()
            && self.host_ips.iter().all(|ip| !ip.is_loopback() && !ip.is_unspecified())
    }
}
