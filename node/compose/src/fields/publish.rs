//! Decides which ports of a service are cluster ports, and reads `x-dunlin.publish`.

use alloc::format;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_core::network::cluster_ports::can_have_cluster_ports;
use dunlin_gossip::model::{ClusterPort, PublishScope, Service};

use super::ports::Port;
use crate::diagnostic::Log;
use crate::value::{Value, quoted};

const VALUES: &str = "write host, subnet (the default), private or public";

/// The cluster ports of a service. The deploy sets their ranks, and adds the ports that name floating addresses.
pub(super) fn cluster_ports(
    service: &Service,
    ports: &[Port],
    publish: Option<&Value<'_>>,
    log: &mut Log<'_>,
) -> Vec<ClusterPort> {
    let is_possible = can_have_cluster_ports(service);
    let eligible = (0..).zip(ports).filter(|(_, port)| is_possible && port.can_be_cluster_port());
    let indexes: Vec<u32> = eligible.map(|(index, _)| index).collect();
    if let Some(value) = publish.filter(|_| indexes.is_empty()) {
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
    let Some(scope) = publish.map_or(Some(PublishScope::Subnet), |value| read_scope(value, log)) else {
        return Vec::new();
    };
    indexes.into_iter().map(|port| ClusterPort { port, scope, rank: 0 }).collect()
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
    fn can_be_cluster_port(&self) -> bool {
        self.spec.published.is_some()
            && !self.is_host_mode
            && !self.is_local
            && self.host_ips.iter().all(IpAddr::is_unspecified)
    }

    /// True if all of its addresses could be floating addresses. Only the deploy knows whether they are.
    pub(crate) fn may_be_floating(&self) -> bool {
        self.spec.published.is_some()
            && !self.host_ips.is_empty()
            && self.host_ips.iter().all(|ip| !ip.is_loopback() && !ip.is_unspecified())
    }
}
