//! Tests of what clients see, from a node's view to the documents and events.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use dunlin_core::docker::{Client, Deployed, DeployedReplica, EXPOSE_LABEL};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, ContainerOption, Endpoint, EndpointMode, Epoch, Image, Mode, NetworkName, NodeName, Phase,
    ReplicaKey, Resources, RevisionId, Service, ServiceKey, ServiceSpec, Slot, Workload,
};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_network::{Host, Location, Membership, NetworkMap, Pools, Readiness, Replica};
use serde_json::{Value, json};

use crate::inventory::RETRY;
use crate::{Catalog, Details, Events, Inventory, Listing, Output, Refusal, Route};

const ME: NodeId = NodeId([1; 16]);
const OTHER: NodeId = NodeId([2; 16]);
const VIRTUAL: &str = "10.80.0.9";
const NOW: Wall = Wall(1_700_000_600_000);

/// A service with its replicas, from which a [`Deployed`] borrows.
struct Site {
    key: ServiceKey,
    service: Service,
    network: dunlin_network::Service,
    replicas: Vec<(Replica, Allocation)>,
}

/// A service of the stack `s`, with one ready replica on each of these nodes.
fn site(name: &str, image: &str, networks: &[&str], nodes: &[NodeId]) -> Site {
    let key = ServiceKey::parse(&format!("s/{name}")).unwrap();
    let image = Image { image: image.into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let service = Service { mode: Mode::Replicated(1), spec: ServiceSpec::bare(Workload::Docker(image)) };
    let network = dunlin_network::Service {
        networks: networks.iter().map(|name| (NetworkName::new(name), Membership::default())).collect(),
        virtual_address: VIRTUAL.parse().ok(),
        ..Default::default()
    };
    let replica = |(number, node): (u8, &NodeId)| {
        let slot = Slot::Number(number.into());
        let key = ReplicaKey { service: key.clone(), slot };
        let replica = Replica {
            alloc: AllocId::of(&key, Epoch(1), *node),
            slot,
            node: *node,
            location: Location::Container(Ipv4Addr::new(10, 64, 0, number)),
            readiness: Readiness::Ready,
            host_name: None,
            is_suspect: false,
            is_cut_off: false,
        };
        (replica, Allocation { phase: Phase::Running, ..Allocation::pending(key, RevisionId(1), Epoch(1)) })
    };
    let replicas = (1..).zip(nodes).map(replica).collect();
    Site { key, service, network, replicas }
}

fn map() -> NetworkMap {
    let host = Host {
        name: NodeName::new("me").unwrap(),
        service_address: Ipv4Addr::LOCALHOST.into(),
        addresses: Vec::new(),
        tunnel: None,
        subnets: vec!["10.64.0.0/24".parse().unwrap()],
        lost_subnets: Vec::new(),
        is_down: false,
        is_silent: false,
    };
    let pools = Pools { containers: "10.64.0.0/12".parse().unwrap(), services: "10.80.0.0/16".parse().unwrap() };
    NetworkMap { pools, hosts: [(ME, host)].into(), services: BTreeMap::new(), ingress: Default::default() }
}

/// The listing for the first site as the only client.
fn list(sites: &[Site], sees_all: bool, map: Option<&NetworkMap>) -> Listing {
    let mut all = Vec::new();
    for Site { key, service, network, replicas } in sites {
        let replicas = replicas.iter().map(|(replica, record)| DeployedReplica {
            replica: *replica,
            record,
            host: format!("h{}", replica.node.0[0]),
        });
        all.push(Deployed { key, service, network: network.clone(), replicas: replicas.collect() });
    }
    let capacity = Resources { cpu_milli: 7_500, memory_bytes: 1 << 30 };
    Listing::new(ME, BTreeSet::from([Client { service: sites[0].key.clone(), sees_all }]), &all, map, capacity)
}

fn details(alloc: AllocId) -> Option<Details> {
    let container = json!({
        "Id": alloc.to_string().repeat(4),
        "Path": "server",
        "Args": ["--password=hunter2"],
        "Mounts": [{"Source": "/hunter2"}],
        "State": {"StartedAt": "2023-11-14T22:13:20.123456789Z"},
        "Config": {
            "Env": ["VIRTUAL_HOST=a.test", "VIRTUAL_HOST_PASSWORD=hunter2", "DB=hunter2", "NETWORK_ACCESS=internal"],
            "Labels": {"old": "hunter2"},
            "ExposedPorts": {"80/tcp": {}},
        },
        "NetworkSettings": {"Networks": {"bridge": {"IPAddress": "172.17.0.2"}}},
    });
    Details::from_engine(&container, &json!({"Config": {"Labels": {"of-image": "1"}}}))
}

/// Lets these hosts answer the questions that are due, and the others stay silent.
fn complete(inventory: &mut Inventory, listing: &Listing, answering: &[NodeId], now: Instant) -> Arc<Catalog> {
    for question in inventory.update(listing, now) {
        let allocations = question.allocations().into_iter().filter(|_| answering.contains(&question.node));
        inventory.record(&question, allocations.map(details).collect(), now);
    }
    assert!(inventory.update(listing, now).is_empty());
    Arc::new(inventory.build_catalogs(listing).into_values().next().unwrap())
}

fn catalog(sites: &[Site], sees_all: bool) -> Arc<Catalog> {
    complete(&mut Inventory::default(), &list(sites, sees_all, Some(&map())), &[ME, OTHER], Instant::ZERO)
}

fn names(catalog: &Catalog, filters: &str) -> Vec<String> {
    let rows = catalog.list_containers(filters, None, NOW).unwrap();
    rows.as_array().unwrap().iter().map(|row| row["Names"][0].as_str().unwrap()[1..].to_owned()).collect()
}

fn address(catalog: &Catalog, name: &str) -> Value {
    catalog.find(name).unwrap().inspect()["NetworkSettings"]["Networks"]["front"]["IPAddress"].clone()
}

fn shop() -> Vec<Site> {
    vec![
        site("edge", "traefik", &["front"], &[ME]),
        site("web", "shop:1", &["back", "front"], &[ME, OTHER]),
        site("db", "postgres", &["back"], &[OTHER]),
    ]
}

fn actions(events: &mut Events, catalog: &Arc<Catalog>) -> Vec<String> {
    let line = |event: &Value| format!("{} {}", event["Actor"]["Attributes"]["name"], event["Action"]).replace('"', "");
    events.advance(catalog, NOW).iter().map(line).collect()
}

#[test]
fn client_of_networks_sees_only_its_neighbours_and_no_output() {
    let seen = catalog(&shop(), false);
    assert_eq!(names(&seen, ""), ["s-edge-1", "s-web-1", "s-web-2"]);
    assert_eq!(seen.find("s-db-1"), Err(Refusal::NoSuchContainer("s-db-1".into())));
    assert_eq!(seen.inspect_network("back"), Err(Refusal::NoSuchNetwork("back".into())));
    assert_eq!(seen.find_for_output("s-web-1"), Err(Refusal::NeedsClusterView));
}

#[test]
fn client_of_cluster_sees_all_containers_and_their_output() {
    let seen = catalog(&shop(), true);
    assert_eq!(names(&seen, ""), ["s-db-1", "s-edge-1", "s-web-1", "s-web-2"]);
    assert_eq!(seen.find_for_output("s-db-1").unwrap().location().0, OTHER);
}

#[test]
fn info_has_the_processors_and_memory_of_the_cluster() {
    let info = catalog(&shop(), true).describe();
    assert_eq!(info["NCPU"], 8);
    assert_eq!(info["MemTotal"], 1 << 30);
}

#[test]
fn socket_proxy_sees_the_networks_of_the_reverse_proxy_that_reaches_it() {
    let mut sites = shop();
    sites[0] = site("edge", "traefik", &["front", "socket"], &[OTHER]);
    sites.insert(0, site("filter", "tecnativa/docker-socket-proxy", &["socket"], &[ME]));
    sites.push(site("other", "traefik", &["back"], &[ME]));
    assert_eq!(names(&catalog(&sites, false), ""), ["s-edge-1", "s-filter-1", "s-web-1", "s-web-2"]);
}

#[test]
fn documents_hold_no_arguments_mounts_or_private_variables() {
    let seen = catalog(&shop(), true);
    let inspected = seen.find("s-web-2").unwrap().inspect();
    assert_eq!(inspected["Config"]["Env"], json!(["VIRTUAL_HOST=a.test", "NETWORK_ACCESS=internal"]));
    let everything = format!("{inspected} {} {:?}", seen.list_containers("", None, NOW).unwrap(), details(AllocId(1)));
    assert!(!everything.contains("hunter2"), "{everything}");
}

#[test]
fn container_has_the_names_labels_and_ports_of_compose() {
    let mut sites = shop();
    sites[1].service.spec.labels.insert(EXPOSE_LABEL.into(), "8080/tcp".into());
    sites[2].service.spec.networks.container_name = Some("database".into());
    let seen = catalog(&sites, true);
    assert!(seen.find("database").is_ok());
    let web = seen.find("s-web-2").unwrap();
    let labels = web.labels();
    for (label, value) in [("project", "s"), ("service", "web"), ("container-number", "2")] {
        assert_eq!(labels[&format!("com.docker.compose.{label}")], value);
    }
    assert_eq!(labels["of-image"], "1");
    assert_eq!(web.inspect()["NetworkSettings"]["Ports"], json!({"80/tcp": null, "8080/tcp": null}));
    assert_eq!(web.summarize(NOW)["Status"], "Up 9 minutes on h2 (healthy)");
    assert_eq!(seen.find(&web.details.id[..12]), Ok(web));
}

#[test]
fn address_is_the_services_unless_the_proxy_must_tell_replicas_apart() {
    assert_eq!(address(&catalog(&shop(), false), "s-web-2"), VIRTUAL);
    let mut sites = shop();
    sites[1].network.endpoint_mode = EndpointMode::Replicas;
    assert_eq!(address(&catalog(&sites, false), "s-web-2"), "10.64.0.2");
    for label in [
        "traefik.http.services.a.loadbalancer.sticky.cookie",
        "traefik.http.services.a.loadBalancer.sticky.cookie",
        "com.github.nginx-proxy.nginx-proxy.loadbalance",
        "caddy.reverse_proxy.lb_policy",
    ] {
        let mut sites = shop();
        sites[1].service.spec.labels.insert(label.into(), "x".into());
        assert_eq!(address(&catalog(&sites, false), "s-web-2"), "10.64.0.2", "{label}");
    }
}

#[test]
fn container_on_the_hosts_network_has_its_hosts_address() {
    let mut sites = shop();
    let (replica, record) = &mut sites[1].replicas[1];
    replica.location = Location::Host;
    record.endpoint = Some(Endpoint { instance: None, node: [192, 168, 1, 2].into(), ports: Vec::new() });
    assert_eq!(address(&catalog(&sites, false), "s-web-2"), "192.168.1.2");
}

#[test]
fn site_on_the_hosts_network_is_seen_from_another_stack_if_it_has_a_proxys_labels() {
    let mut sites = vec![site("edge", "traefik", &["front"], &[ME]), site("plex", "plex", &["media"], &[OTHER])];
    let Workload::Docker(image) = &mut sites[1].service.spec.workload else { panic!("a container") };
    image.options.push(ContainerOption::HostNetwork);
    let (replica, record) = &mut sites[1].replicas[0];
    replica.location = Location::Host;
    record.endpoint = Some(Endpoint { instance: None, node: [192, 168, 1, 2].into(), ports: Vec::new() });
    assert_eq!(names(&catalog(&sites, false), ""), ["s-edge-1"]);
    sites[1].service.spec.labels.insert("traefik.enable".into(), "true".into());
    assert_eq!(address(&catalog(&sites, false), "s-plex-1"), "192.168.1.2");
}

#[test]
fn client_outside_the_service_network_gets_addresses_of_its_own_host_only() {
    let seen = complete(&mut Inventory::default(), &list(&shop(), false, None), &[ME, OTHER], Instant::ZERO);
    assert_eq!(address(&seen, "s-web-1"), "172.17.0.2");
    assert_eq!(address(&seen, "s-web-2"), "");
}

#[test]
fn first_catalog_waits_for_all_questions_and_later_ones_do_not() {
    let mut inventory = Inventory::default();
    let mut sites = shop();
    let listing = list(&sites, false, None);
    let questions = inventory.update(&listing, Instant::ZERO);
    for question in &questions {
        inventory.update(&listing, Instant::ZERO);
        assert!(inventory.build_catalogs(&listing).is_empty());
        inventory.record(question, Vec::new(), Instant::ZERO);
    }
    inventory.update(&listing, Instant::ZERO);
    sites.push(site("new", "i", &["front"], &[OTHER]));
    let listing = list(&sites, false, None);
    assert_eq!(inventory.update(&listing, Instant::ZERO).len(), 1);
    let seen = inventory.build_catalogs(&listing).into_values().next().unwrap();
    assert_eq!(names(&seen, ""), ["s-edge-1", "s-web-1", "s-web-2"]);
}

#[test]
fn container_of_a_silent_host_is_listed_from_the_view_and_asked_for_again() {
    let mut sites = shop();
    let variables = [("VIRTUAL_HOST".into(), "b.test".into()), ("DB".into(), "hunter2".into())];
    sites[1].service.spec.environment = variables.into();
    let listing = list(&sites, false, Some(&map()));
    let mut inventory = Inventory::default();
    let guessed = complete(&mut inventory, &listing, &[ME], Instant::ZERO).find("s-web-2").unwrap().inspect();
    assert_eq!(guessed["Id"].as_str().unwrap().len(), 64);
    assert_eq!(guessed["Config"]["Env"], json!(["VIRTUAL_HOST=b.test"]));
    assert_eq!(guessed["Config"]["ExposedPorts"], json!({"80/tcp": {}}), "from the other replica");
    let later = complete(&mut inventory, &listing, &[OTHER], Instant::ZERO + RETRY);
    assert_eq!(later.find("s-web-2").unwrap().details.id, sites[1].replicas[1].0.alloc.to_string().repeat(4));
}

#[test]
fn restarted_agent_shows_saved_details_while_hosts_are_silent() {
    let listing = list(&shop(), false, Some(&map()));
    let mut first = Inventory::default();
    let before = complete(&mut first, &listing, &[ME, OTHER], Instant::ZERO);
    let saved = first.take_unsaved().unwrap();
    assert!(!saved.contains("hunter2"), "{saved}");
    assert_eq!(first.take_unsaved(), None);

    let mut second = Inventory::restore(&saved);
    second.clear();
    assert_eq!(complete(&mut second, &listing, &[], Instant::ZERO), before);
    complete(&mut second, &listing, &[ME], Instant::ZERO + RETRY);
    assert_eq!(second.take_unsaved(), Some(saved), "the silent host's details are saved again");
}

#[test]
fn damaged_saved_details_count_as_none() {
    let seen = complete(&mut Inventory::restore("[[1,"), &list(&shop(), false, None), &[], Instant::ZERO);
    assert_eq!(names(&seen, ""), ["s-edge-1", "s-web-1", "s-web-2"]);
}

#[test]
fn restarted_container_is_inspected_again() {
    let mut sites = shop();
    let mut inventory = Inventory::default();
    complete(&mut inventory, &list(&sites, false, None), &[ME, OTHER], Instant::ZERO);
    sites[1].replicas[1].1.restarts += 1;
    let questions = inventory.update(&list(&sites, false, None), Instant::ZERO);
    assert_eq!(questions.iter().flat_map(|it| it.allocations()).collect::<Vec<_>>(), [sites[1].replicas[1].0.alloc]);
}

#[test]
fn events_are_the_differences_between_catalogs() {
    let mut sites = shop();
    let mut events = Events::new(r#"{"type":{"container":true}}"#).unwrap();
    let first = actions(&mut events, &catalog(&sites, false));
    assert_matches!(&first[..], [one] if one.ends_with("health_status: healthy"), "{first:?}");
    assert_eq!(actions(&mut events, &catalog(&sites, false)), [""; 0]);

    sites[1].replicas[0].0.readiness = Readiness::Stopping;
    sites[2].replicas.clear();
    assert_eq!(actions(&mut events, &catalog(&sites, false)), ["s-web-1 health_status: unhealthy"]);

    sites[1].replicas.pop();
    sites.push(site("new", "i", &["front"], &[ME]));
    assert_eq!(actions(&mut events, &catalog(&sites, false)), ["s-new-1 start", "s-web-2 die", "s-web-2 destroy"]);

    sites[0].service.spec.labels.insert("a".into(), "b".into());
    assert_eq!(actions(&mut events, &catalog(&sites, false)), ["s-edge-1 health_status: healthy"]);
}

#[test]
fn filters_select_events() {
    let mut sites = shop();
    let mut events = Events::new(r#"{"event":["die"],"label":["com.docker.compose.service=web"]}"#).unwrap();
    assert_eq!(actions(&mut events, &catalog(&sites, true)), [""; 0]);
    sites[1].replicas.pop();
    sites[2].replicas.pop();
    assert_eq!(actions(&mut events, &catalog(&sites, true)), ["s-web-2 die"]);
}

#[test]
fn filters_select_containers() {
    let seen = catalog(&shop(), true);
    let cases: [(&str, &[&str]); 6] = [
        (r#"{"label":{"com.docker.compose.service=web":true,"dunlin.host=h2":true}}"#, &["s-web-2"]),
        (r#"{"name":["^/s-db-1$","edge"]}"#, &["s-db-1", "s-edge-1"]),
        (r#"{"ancestor":["shop"],"status":["running"]}"#, &["s-web-1", "s-web-2"]),
        (r#"{"network":["front"],"name":["-1$"]}"#, &["s-edge-1", "s-web-1"]),
        (r#"{"status":["exited"]}"#, &[]),
        (r#"{"health":["unhealthy"]}"#, &[]),
    ];
    for (filters, expected) in cases {
        assert_eq!(names(&seen, filters), expected, "{filters}");
    }
    assert_eq!(seen.list_containers(r#"{"volume":["a"]}"#, None, NOW), Err(Refusal::UnknownFilter("volume".into())));
    assert_eq!(seen.list_containers("[", None, NOW), Err(Refusal::BadFilters));
}

#[test]
fn limit_shortens_the_list_of_containers() {
    let rows = catalog(&shop(), true).list_containers("", 2.try_into().ok(), NOW).unwrap();
    assert_eq!(rows.as_array().unwrap().len(), 2);
}

#[test]
fn routes_accept_any_version_and_refuse_writes() {
    assert_eq!(Route::parse("HEAD", "/_ping"), Ok(Route::Ping));
    assert_eq!(Route::parse("GET", "/v1.24/containers/json"), Ok(Route::Containers));
    assert_eq!(Route::parse("GET", "/v1.52/containers/v1/logs"), Ok(Route::Output("v1", Output::Logs)));
    assert_eq!(Route::parse("GET", "/version"), Ok(Route::Version));
    assert_eq!(Route::parse("POST", "/v1.44/containers/a/kill"), Err(Refusal::ReadOnly));
    assert_eq!(Route::parse("GET", "/services"), Err(Refusal::NoSwarm));
    for path in ["/containers/a/archive", "/containers/a/export", "/containers/a/attach/ws"] {
        assert_eq!(Route::parse("GET", path), Err(Refusal::NoSuchPath(path.into())));
    }
}

#[test]
fn engine_gets_only_known_parameters() {
    assert_eq!(Output::Logs.to_target("details=1&stdout=1&tail=5"), "logs?stdout=1&tail=5");
    assert_eq!(Output::Top.to_target("ps_args=auxe"), "top?ps_args=-eo+pid,user,time,comm");
}
