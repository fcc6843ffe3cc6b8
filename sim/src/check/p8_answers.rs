//! P8, end to end: a node's DNS server answers with exactly the instances that its core reported. The check queries the
//! real zone, as a client would.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::ServiceKey;
use dunlin_gossip::rng::Seed;
use dunlin_names::{Answer, Data, Fqdn, QueryType, Zone};

use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;

/// The zone that every host serves.
const DOMAIN: &str = "dunlin.internal";
/// Larger worlds have no DNS zones. A thousand zones would cost memory and find no more bugs than one.
const MOST_HOSTS: usize = 64;

/// The zone for a starting agent, if the world is small enough to have zones.
pub(crate) fn zone(hosts: usize) -> Option<Box<Zone>> {
    (hosts <= MOST_HOSTS).then(|| Box::new(Zone::new(DOMAIN, "sim", 1)))
}

/// Checks all service answers of a host, if its zone has changed since the last successful check.
pub(crate) fn check(world: &mut World, no: HostNo) {
    let host = &world.hosts[no as usize];
    let is_judged = host.is_zone_new && host.is_up() && world.faults.is_judged(no);
    let Some(zone) = host.zone.as_ref().filter(|_| is_judged) else { return };
    let differs = world.answers.services(no).find_map(|service| {
        let reported = reported(world, no, service).filter(|_| is_reachable(world, service))?;
        let answered = answered(zone, service);
        (answered != reported).then(|| {
            let detail = format!("host {no} would answer {answered:?} for {service}, but should give {reported:?}");
            (Subjects::of_service(service, [no]), detail)
        })
    });
    match differs {
        Some((about, detail)) => world.violation("p8-honest-names", about, detail),
        None => world.hosts[no as usize].is_zone_new = false,
    }
}

/// True if a service has DNS answers: it has a port, and all its ports are open to other hosts.
fn is_reachable(world: &World, service: &ServiceKey) -> bool {
    let line = world.scenario.services.iter().find(|line| line.name == service.service.as_str());
    let Some(spec) = line.and_then(|line| line.model.as_ref()).map(|model| &model.spec) else { return true };
    !spec.ports.is_empty() && spec.local_ports.is_empty()
}

/// The addresses of the instances that the host's core reported. `None` if one of their nodes no longer exists.
fn reported(world: &World, no: HostNo, service: &ServiceKey) -> Option<BTreeSet<IpAddr>> {
    let places = world.answers.by(no, service, ..);
    places.map(|(_, node)| world.by_id.get(node).map(|on| world.hosts[*on as usize].address)).collect()
}

fn answered(zone: &Zone, service: &ServiceKey) -> BTreeSet<IpAddr> {
    let name = Fqdn::parse(&format!("{}.{}.{DOMAIN}", service.service, service.stack));
    match zone.answer(&name, QueryType::A, &mut Seed(0).rng()) {
        Answer::Found { answers, .. } => {
            let address = |data| if let Data::Address(address) = data { Some(address) } else { None };
            answers.into_iter().filter_map(|record| address(record.data)).collect_set()
        }
        Answer::NoData(_) | Answer::NoName(_) | Answer::NotOurs => BTreeSet::new(),
    }
}
