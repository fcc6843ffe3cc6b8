//! Checks that data directories written by earlier builds open without loss. `tests/fixtures/make` created them.

mod settings;
mod standby;

use std::assert_matches;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use dunlin_agent::disk::Disk;
use dunlin_gossip::model::{
    Allocation, Home, Mode, NodeHeader, NodeOrders, Origin, PortRange, Preemptible, Removal, Service, SlotResult,
    StackManifest, Strategy, Token, Workload,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Kind, Record, codec};
use dunlin_images::Store;
use dunlin_tests::cluster::{Cluster, TIMEOUT};
use dunlin_tests::env::{has_namespaces, skip_test};
use dunlin_tests::wait::until;
use dunlin_transport::{Credentials, NodeKeys};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tempfile::TempDir;

/// The release of format version 1.
const RELEASED: &str = "395752e";
/// The last build before the extension section. It added `host_ip`, host addresses and origins.
const LAST_WITH_TAILS: &str = "412cbeb";
/// Release 0.2.0: format version 1 with extension fields, the image store and the service network.
const SECOND_RELEASE: &str = "898bf389";
/// Release 0.3.0. It also has the fixture of [`standby`].
const THIRD_RELEASE: &str = "cd941127";
/// A build shortly before 0.4.0. Its fixture of [`standby`] keeps the copy of a folder outside the project.
const BEFORE_FOURTH_RELEASE: &str = "0.4.0";
/// Release 0.4.0. Its fixture of [`standby`] has lineages, a tail and the point of an update.
const FOURTH_RELEASE: &str = "0fa1a865";
/// A build shortly before 0.5.0. It also has the fixture of [`standby`].
const BEFORE_FIFTH_RELEASE: &str = "14a281bd";
/// Release 0.5.0. It also has the fixture of [`standby`].
const FIFTH_RELEASE: &str = "77098989";
const FIXTURES: [&str; 8] = [
    RELEASED,
    LAST_WITH_TAILS,
    SECOND_RELEASE,
    THIRD_RELEASE,
    BEFORE_FOURTH_RELEASE,
    FOURTH_RELEASE,
    BEFORE_FIFTH_RELEASE,
    FIFTH_RELEASE,
];

fn unpack(name: &str) -> TempDir {
    let folder = TempDir::new().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{name}.tar.gz"));
    let tar = Command::new("tar").arg("--no-same-owner").arg("-xzf").arg(archive).current_dir(&folder).status();
    assert!(tar.unwrap().success());
    folder
}

/// The records of a fixture's state file.
struct Stored(Vec<Record>);

impl Stored {
    fn open(name: &str) -> Self {
        Self::read(&unpack(name).path().join("data"))
    }

    fn read(data: &Path) -> Self {
        assert!(NodeKeys::load(data).unwrap().is_some());
        let cluster = Credentials::load(data).unwrap().expect("credentials").cluster;
        let (_disk, loaded) = Disk::open(data, cluster, Wall(0), 0).unwrap();
        assert_eq!(loaded.skipped, [""; 0]);
        Self(loaded.records)
    }

    fn values<T: DeserializeOwned>(&self, kind: Kind) -> Vec<T> {
        let records = self.0.iter().filter(|record| record.id().kind == kind);
        records.filter_map(Record::payload).map(|payload| codec::decode(payload).unwrap()).collect()
    }

    fn only<T: DeserializeOwned + Debug>(&self, kind: Kind) -> T {
        let [value] = self.values(kind).try_into().expect("one record of this kind");
        value
    }

    fn service(&self, key: &str) -> Service {
        let is_it = |record: &&Record| record.id().kind == Kind::SERVICE && *record.id().key == *key.as_bytes();
        self.0.iter().find(is_it).and_then(Record::read_as).expect("the service")
    }

    fn first_header(&self) -> NodeHeader {
        let headers = self.values::<NodeHeader>(Kind::HEADER);
        headers.into_iter().find(|header| header.name.as_str() == "n1").expect("the header of n1")
    }
}

/// Restarts the first agent on an unpacked fixture and without an engine. Returns the rows of `dunlin services`.
fn start_agent_on(cluster: &mut Cluster, folder: &TempDir) -> Value {
    cluster.kill_node(0);
    std::fs::remove_dir_all(&cluster.nodes[0].dir).unwrap();
    std::fs::rename(folder.path().join("data"), &cluster.nodes[0].dir).unwrap();
    cluster.start_agent_with(0, &[("DOCKER_HOST", "unix:///nonexistent/docker.sock")]);
    let node = &cluster.nodes[0];
    until("the agent to answer", TIMEOUT, || node.json(&["services"]).map_err(|_| node.log()))
}

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn every_record_decodes_and_encodes_to_the_same_bytes() {
    for name in FIXTURES {
        let stored = Stored::open(name);
        assert!(stored.0.len() > 20, "{name} has {} records", stored.0.len());
        for (record, payload) in stored.0.iter().filter_map(|record| Some((record, record.payload()?))) {
            let again = record.id().kind.reencode(payload);
            assert_eq!(again.as_deref(), Some(payload), "{name}: {record:?}");
        }
    }
}

#[test]
fn services_have_the_fields_of_their_compose_file() {
    for stored in FIXTURES.map(Stored::open) {
        let web = stored.service("shop/web").spec;
        assert_eq!(web.environment["GREETING"], "hello");
        assert_eq!(web.labels["tier"], "front");
        assert_eq!((web.pids_limit, web.firm_cpu, web.firm_memory), (50, true, false));
        assert_eq!(web.naming.ttl, 5);
        assert_eq!(web.depends_on[0].service.as_str(), "db");
        assert!(web.restarted_ms > 0);
        assert_eq!((web.placing.strategy, web.placing.max_per_node), (Strategy::Spread, Some(2)));
        assert_eq!(web.placing.spread, ["zone"]);
        assert_eq!(web.placing.devices[0].milli, 250);
        assert_eq!(web.placing.affinities[0].weight, Some(3));
        assert_eq!(web.placing.skews[0].most, 2);
        assert_eq!(web.placing.tolerations[0].key.as_deref(), Some("old"));
        assert_eq!((web.placing.preemptible, web.placing.stays), (Preemptible::Never, true));

        let db = stored.service("shop/db").spec;
        assert_matches!(&db.workload, Workload::Docker(image) if image.image == "busybox:fixture");
        assert_eq!(db.workload.mounts()[0].target, "/data");
        assert_eq!(db.port_ranges, [PortRange { port: 1, first: 18_000, last: 18_100 }]);
        assert_eq!(db.local_ports, [2]);

        assert_matches!(stored.service("shop/migrate").mode, Mode::Job(_));
        assert_matches!(stored.service("shop/report").mode, Mode::Cron(_));
    }
}

#[test]
fn cluster_has_its_nodes_tokens_orders_and_volume() {
    for stored in FIXTURES.map(Stored::open) {
        let manifest: StackManifest = stored.only(Kind::STACK);
        assert_eq!(manifest.services.len(), 5);
        assert!(manifest.rollouts.keys().any(|service| service.as_str() == "web"));
        let header = stored.first_header();
        assert_eq!(header.second_address, Some(address("fd00::1")));
        assert_eq!((header.supply.further.pids, header.supply.devices[0].count), (1_000, 2));
        let orders: NodeOrders = stored.only(Kind::NODE_ORDERS);
        assert_eq!((orders.labels["disk"].as_str(), orders.taints[0].key.as_str()), ("ssd", "old"));
        let tokens = stored.values::<Token>(Kind::TOKEN);
        assert!(tokens.iter().any(|token| token.label == "attic" && token.uses == Some(3)));
        assert!(stored.only::<Removal>(Kind::REMOVAL).token.is_some());
        let home: Home = stored.only(Kind::VOLUME);
        assert_eq!((home.name, home.vacant), (Some(header.name), false));
        assert!(stored.only::<SlotResult>(Kind::FINISH).succeeded);
        let allocations = stored.values::<Allocation>(Kind::ALLOCATION);
        assert!(allocations.iter().filter_map(|alloc| alloc.held.as_ref()).any(|held| held.devices.len() == 1));
    }
}

#[test]
fn fields_added_after_the_release_are_decoded() {
    let stored = Stored::open(LAST_WITH_TAILS);
    assert_eq!(stored.service("shop/db").spec.host_ips.of("5432"), [address("192.0.2.1")]);
    assert!(stored.first_header().host_addresses.all.contains(&address("192.0.2.2")));
    assert_eq!(stored.only::<Origin>(Kind::ORIGIN).folder, "/srv/shop");
}

#[test]
fn image_store_of_the_second_release_has_its_image_whole() {
    let folder = unpack(SECOND_RELEASE);
    let store = Store::open(&folder.path().join("data/images"));
    let [entry] = store.entries().try_into().expect("one image");
    assert!(entry.name.ends_with("stored:fixture"), "{}", entry.name);
    assert!(store.verify_image(&entry.digest).unwrap());
}

#[test]
fn json_of_a_specification_keeps_the_shape_that_was_served() {
    for name in FIXTURES {
        let served = std::fs::read(unpack(name).path().join("served.json")).unwrap();
        let served: Value = serde_json::from_slice(&served).unwrap();
        let rows = served["services"].as_array().unwrap();
        assert_eq!(rows.len(), 5);
        for row in rows {
            let service: Service = serde_json::from_value(row["service"].clone()).unwrap();
            let mut today = serde_json::to_value(service).unwrap();
            if name == RELEASED {
                today["spec"]["later"].as_object_mut().unwrap().remove("host_ips");
            }
            assert_eq!(today, row["service"]);
        }
    }
}

/// The agent renews the node's certificate at its start, so the age of a fixture does not matter.
#[test]
fn agent_starts_on_each_fixture_and_lists_its_services() {
    if !has_namespaces() {
        return skip_test("agent_starts_on_each_fixture_and_lists_its_services", "network namespaces need root");
    }
    let mut cluster = Cluster::start_on_network(1);
    for name in FIXTURES {
        let rows = start_agent_on(&mut cluster, &unpack(name));
        let names: BTreeSet<&str> = rows.as_array().unwrap().iter().filter_map(|row| row["service"].as_str()).collect();
        assert_eq!(
            Vec::from_iter(names),
            ["shop/broken", "shop/db", "shop/migrate", "shop/report", "shop/web"],
            "{rows}"
        );
    }
}
