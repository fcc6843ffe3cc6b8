//! What a deploy says of names.

use std::net::IpAddr;
use std::time::Duration;

use dunlin_core::contract::{Ack, OrderEdit, ProblemKind, Request};
use dunlin_core::query;
use dunlin_gossip::model::{
    Canary, ContainerOption, DriverKind, HealthCheck, Image, Mode, Probe, Promotion, Protocol, RolloutPolicy, Service,
    Workload,
};
use dunlin_names::Wanted;

use crate::flock::{Flock, id, key, service};
use crate::{refused, written};

#[test]
fn a_name_that_will_lead_nowhere_is_told_at_the_deploy() {
    let mut flock = Flock::new(1);
    let (mut silent, mut local) = (service(1), service(1));
    silent.spec.ports.clear();
    local.spec.local_ports.push(0);
    let reply = flock.deploy(0, &[("web", service(1)), ("silent", silent), ("local", local)]);
    let warnings = &written(&reply).warnings;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].starts_with("shop/local: only its own host reaches its ports"), "{warnings:?}");
    assert!(warnings[1].starts_with("shop/silent: it publishes no port"), "{warnings:?}");
    flock.until("all are up", 3, |f| f.ps(0).iter().filter(|row| row.ready).count() == 3);
    let at = |name: &str| {
        let row = flock.ps(0).into_iter().find(|row| row.service == key(name).to_string());
        row.and_then(|row| row.endpoint.first()?.split_once(':').map(|(ip, _)| ip.to_string()))
    };
    assert_eq!((at("web").as_deref(), at("local").as_deref()), (Some("10.0.0.1"), Some("127.0.0.1")));
}

#[test]
fn a_service_beside_one_that_dns_cannot_tell_from_it_is_refused() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("web", service(1))]);
    let timeout = Duration::from_secs(5);
    let add = Request::Add { service: key("WEB"), specification: Box::new(service(1)), ack: Ack::Default, timeout };
    let asked = flock.request(0, add);
    let (kind, text) = refused(&flock.reply(asked));
    assert!(kind == ProblemKind::BadRequest && text.contains("there is a service shop/web already"), "{text}");
}

#[test]
fn a_node_s_label_that_names_could_not_read_is_refused() {
    let mut flock = Flock::new(1);
    let set = [("dns-weight".to_string(), "70000".to_string())].into();
    let (edit, timeout) = (OrderEdit::Label { set, remove: Vec::new() }, Duration::from_secs(5));
    let asked = flock.request(0, Request::Order { node: id(0), edit, ack: Ack::Default, timeout });
    let (kind, text) = refused(&flock.reply(asked));
    assert!(kind == ProblemKind::BadRequest && text.contains("write a number from 0 to 65535"), "{text}");
}

#[test]
fn what_stops_runs_on_for_those_who_have_its_address() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    let named = |f: &Flock| f.hosts.iter().map(|host| host.names[&key("web")].len()).max();
    // Nobody takes over from the last one, but some have its address all the same.
    for left in [2, 1, 0] {
        flock.deploy(0, &[("web", service(left))]);
        let left = left as usize;
        flock.until("nobody answers with one of them", 1, |f| named(f) == Some(left));
        flock.run(Duration::from_millis(900));
        assert_eq!(flock.placed("web").len(), left + 1, "{}", flock.describe());
        flock.until("it is gone", 1, |f| f.placed("web").len() == left);
    }
}

#[test]
fn in_a_rollout_labels_lead_to_the_revision_that_has_them() {
    let labelled = |replicas, version: &str, tag: Option<&str>| {
        let mut service: Service = service(replicas);
        let labels = &mut service.spec.labels;
        labels.insert("version".into(), version.into());
        labels.extend(tag.map(|tag| (tag.to_owned(), String::new())));
        service
    };
    let mut flock = Flock::new(3);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    let count = |f: &Flock, name: &str| f.resolves(name, Wanted::A).map(|found| found.len());
    flock.deploy_so(0, &[("web", labelled(3, "1", None))], policy);
    flock.until("all are found by their label", 5, |f| count(f, "1.version.web.shop") == Some(3));
    flock.deploy_so(1, &[("web", labelled(3, "2", Some("canary")))], policy);
    let is_canary = |f: &Flock| {
        let one = f.resolves("canary.web.shop", Wanted::A).filter(|found| found.len() == 1);
        one.is_some() && one == f.resolves("2.version.web.shop", Wanted::A) && count(f, "1.version.web.shop") == Some(2)
    };
    flock.until("the canary is found by its own", 10, is_canary);
    // An agent that starts anew knows them both as well.
    flock.kill_agent(2);
    flock.run(Duration::from_millis(100));
    flock.boot(2);
    flock.until("it is so for a new agent", 15, |f| f.is_up("web", 3) && is_canary(f));
}

#[test]
fn what_runs_on_a_node_of_both_families_has_both_addresses() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", service(2))]);
    flock.until("both are up", 5, |f| f.is_up("web", 2));
    let second: IpAddr = "fd00::2".parse().expect("an address");
    for told in [Some(second), None] {
        flock.kill_agent(1);
        flock.hosts[1].header.second_address = told;
        flock.boot(1);
        let expected: Vec<IpAddr> = told.into_iter().collect();
        flock.until("every name of it follows", 20, |f| {
            let names = ["web.shop", "n1.node"];
            f.is_up("web", 2) && names.iter().all(|name| f.resolves(name, Wanted::Aaaa).as_ref() == Some(&expected))
        });
        assert_eq!(flock.resolves("web.shop", Wanted::A).map(|found| found.len()), Some(2));
    }
}

/// At which addresses a name below the zone is answered, those of version 4 first.
fn named(flock: &Flock, name: &str) -> Vec<IpAddr> {
    [Wanted::A, Wanted::Aaaa].map(|wanted| flock.resolves(name, wanted).unwrap_or_default()).concat()
}

#[test]
fn a_process_has_those_addresses_of_its_node_at_which_it_listens() {
    let mut flock = Flock::new(1);
    let (mut datagrams, mut checked) = (service(1), service(1));
    datagrams.spec.ports[0].protocol = Protocol::Udp;
    flock.deploy(0, &[("web", service(1)), ("log", datagrams)]);
    flock.until("both are up", 5, |f| f.is_up("web", 1) && f.is_up("log", 1));
    let [first, second] = ["10.0.0.1", "fd00::1"].map(|text| text.parse::<IpAddr>().expect("an address"));
    flock.kill_agent(0);
    flock.hosts[0].header.second_address = Some(second);
    flock.boot(0);
    for (deaf, expected) in [(vec![second], vec![first]), (vec![], vec![first, second]), (vec![first], vec![second])] {
        flock.hosts[0].deaf = deaf.into_iter().collect();
        flock.until("names follow", 60, |f| named(f, "web.shop") == expected);
        assert_eq!(named(&flock, "log.shop"), [first, second], "UDP does not tell who listens");
    }
    // Its health is tried there too.
    let probe = Probe::Tcp { port: "http".to_string() };
    let [interval, timeout, start_period] = [1, 1, 0].map(Duration::from_secs);
    checked.spec.health = Some(HealthCheck { probe, interval, timeout, retries: 3, start_period });
    flock.deploy(0, &[("web", service(1)), ("checked", checked)]);
    flock.until("it is well where it listens", 5, |f| named(f, "checked.shop") == [second]);
    // Who accepts nowhere tells nothing new, also to an agent that starts anew.
    flock.hosts[0].deaf.insert(second);
    flock.run(Duration::from_secs(70));
    assert_eq!(named(&flock, "web.shop"), [second]);
    flock.kill_agent(0);
    flock.boot(0);
    flock.until("it is named again", 20, |f| !named(f, "web.shop").is_empty());
    assert_eq!(named(&flock, "web.shop"), [second]);
}

/// Clients keep a wrong address for as long as the service's TTL says.
#[test]
fn the_second_address_is_not_answered_before_a_process_was_seen_to_accept_there() {
    let mut flock = Flock::new(1);
    let [first, second] = ["10.0.0.1", "fd00::1"].map(|text| text.parse::<IpAddr>().expect("an address"));
    flock.kill_agent(0);
    flock.hosts[0].header.second_address = Some(second);
    flock.hosts[0].deaf.insert(second);
    flock.boot(0);
    flock.run(Duration::from_secs(1));
    let probe = Probe::Tcp { port: "http".to_string() };
    let [interval, timeout, start_period] = [10, 1, 60].map(Duration::from_secs);
    let mut checked = service(1);
    checked.spec.health = Some(HealthCheck { probe, interval, timeout, retries: 3, start_period });
    flock.deploy(0, &[("web", service(1)), ("checked", checked.clone())]);
    for _ in 0..600 {
        flock.run(Duration::from_millis(5));
        let found = ["web.shop", "checked.shop"].map(|name| named(&flock, name)).concat();
        assert!(found.iter().all(|at| *at == first), "{found:?}");
    }
    assert_eq!(["web.shop", "checked.shop"].map(|name| named(&flock, name)), [[first], [first]]);
    // One that opens its port late, and at both, has both once it is ready, not only with the next look that was due.
    flock.hosts[0].deaf.insert(first);
    flock.deploy(0, &[("web", service(1)), ("checked", checked.clone()), ("late", checked)]);
    flock.until("it runs", 5, |f| f.placed("late").len() == 1);
    flock.run(Duration::from_millis(2_800));
    flock.hosts[0].deaf.clear();
    flock.until("it is ready", 5, |f| !named(f, "late.shop").is_empty());
    flock.run(Duration::from_millis(10));
    assert_eq!(named(&flock, "late.shop"), [first, second]);
}

#[test]
fn a_container_with_its_host_s_network_has_the_addresses_at_which_it_listens() {
    let mut flock = Flock::new(1);
    let [first, second] = ["10.0.0.1", "fd00::1"].map(|text| text.parse::<IpAddr>().expect("an address"));
    flock.kill_agent(0);
    flock.hosts[0].header.drivers.push(DriverKind::Docker);
    flock.hosts[0].header.second_address = Some(second);
    flock.hosts[0].deaf.insert(second);
    flock.boot(0);
    flock.run(Duration::from_secs(1));
    let container = |options| {
        let image = Image { image: "i".to_string(), entrypoint: None, command: None, working_dir: None, options };
        let mut service = service(1);
        service.spec.workload = Workload::Docker(image);
        service
    };
    let [own, host_s] = [Vec::new(), vec![ContainerOption::HostNetwork]].map(container);
    flock.deploy(0, &[("own", own), ("host-s", host_s)]);
    flock.until("both are up", 20, |f| f.is_up("own", 1) && f.is_up("host-s", 1));
    assert_eq!(named(&flock, "own.shop"), [first, second], "its engine publishes it at both");
    assert_eq!(named(&flock, "host-s.shop"), [first]);
}

#[test]
fn what_runs_once_on_each_node_is_told_by_its_node() {
    let mut flock = Flock::new(2);
    let mut agent = service(1);
    agent.mode = Mode::Global;
    flock.deploy(0, &[("agent", agent)]);
    flock.until("both nodes have one", 5, |f| f.is_up("agent", 2));
    let rows = query::named(flock.hosts[0].node.as_ref().expect("it is up"), "agent", "shop", |_| None);
    let replicas: Vec<&str> = rows.iter().map(|row| row.replica.as_str()).collect();
    assert_eq!(replicas, ["shop/agent.n0", "shop/agent.n1"]);
}
