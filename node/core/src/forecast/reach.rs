//! Judges whether clients would still find a service after a loss, and what would make them.

use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::model::{PublishScope, Service, ServiceKey};

use super::survival::{Effects, Risk};
use crate::http::routes;
use crate::network::cluster_ports::can_have_forwarded_ports;
use crate::network::ingress::DNS_PORT;
use crate::network::open_ports::OpenPorts;
use crate::view::View;

/// The risk that a service would run, but not where its clients expect it.
pub(super) fn find_risk(view: &View, key: &ServiceKey, service: &Service, effects: &Effects<'_>) -> Option<Risk> {
    let name = key.to_string();
    if let Some(lost) = effects.urls.iter().find(|url| url.service == name && !url.returns) {
        return Some(Risk {
            why: format!("{} would stop answering", lost.url),
            remedy: choose_remedy(view, key, service),
        });
    }

    let has_unknown_ports = service.spec.workload.is_on_host_network()
        && can_have_forwarded_ports(service)
        && service.spec.ports.is_empty()
        && !routes::declared(view).any(|(other, route)| other == key && routes::is_enabled(view, route.source));
    (has_unknown_ports && effects.interrupted.contains(key)).then(|| Risk {
        why: format!("{name} has network_mode: host and names no port, so its address would change"),
        remedy: format!("list the ports of {name} under 'ports'"),
    })
}

/// The next step that brings the fixed ports of a service to a floating address.
fn choose_remedy(view: &View, key: &ServiceKey, service: &Service) -> String {
    if view.addressing().floating.is_empty() {
        return "dunlin address add IP".to_string();
    }
    let spec = &service.spec;
    let open = OpenPorts::new(view);
    let shared = open.of(key, spec).enumerate().filter(|(index, _)| !spec.is_local_port(*index));
    let mut fixed = shared.filter_map(|(_, port)| Some((port.spec.published?, port)));
    let closed = fixed.find(|(_, port)| port.floating().is_empty());
    let (number, port) = match closed {
        Some(closed) if !open.owners.is_empty() => closed,
        // The ports are in order, so the address lacks an owner.
        Some(_) | None => return "dunlin address ls".to_string(),
    };

    let is_bound = port.cluster_port().is_none();
    if !can_have_forwarded_ports(service) {
        format!("give {key} a route in x-dunlin.http, in place of the fixed port {number}")
    } else if is_bound && spec.host_ips.exclusive(&port.spec.name).is_some() {
        format!("remove the host's address from port {number}")
    } else if is_bound && !port.is_forwarded {
        format!("deploy {key} again, without x-dunlin.publish: host")
    } else if port.is_outside {
        "dunlin doctor".to_string()
    } else if is_bound && (number == DNS_PORT || !open.has_private_address()) {
        format!("publish port {number} without mode: host or network_mode: host")
    } else if !open.has_private_address() && spec.cluster_ports.iter().all(|it| it.scope != PublishScope::Public) {
        format!("give {key} x-dunlin.publish: public")
    } else {
        format!("publish a free port in place of {number}")
    }
}
