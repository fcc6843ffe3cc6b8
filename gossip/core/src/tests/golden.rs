//! Golden bytes: future builds must read today's disk and wire formats, byte for byte.
//!
//! A change here is a change of format. Never edit the old bytes: add lines for a new version beside them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::copy_marker;
use crate::hlc::Hlc;
use crate::id::{Actor, Generation, NodeId, hex};
use crate::model::*;
use crate::state::AwayReport;
use crate::state::hours::{Hours, Settled};
use crate::time::Wall;
use crate::wire::{Context, Coverage, DeclaredVersion, Record, RecordId, Stamp, WireVersion, codec, rehearsal};

/// Asserts that the value encodes to these bytes, and that the bytes decode to the value.
fn golden<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, expected: &str) {
    assert_eq!(hex(&codec::encode(value)), expected, "the format of {value:?} changed");
    assert_eq!(codec::decode::<T>(&bytes(expected)).as_ref(), Ok(value));
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn record(record: &Record, expected: &str) {
    assert_eq!(hex(record.bytes()), expected, "the format of records changed");
    assert_eq!(Record::read(&bytes(expected)).as_ref(), Ok(record));
}

const NODE: NodeId = NodeId([0x11; 16]);
const ACTOR: Actor = Actor { node: NODE, generation: Generation(0x0190_0000_0001) };

fn service_key() -> ServiceKey {
    ServiceKey { stack: StackName::new("shop").unwrap(), service: ServiceName::new("web").unwrap() }
}

fn replica(slot: Slot) -> ReplicaKey {
    ReplicaKey { service: service_key(), slot }
}

fn port() -> PublishedPort {
    PublishedPort { name: "http".into(), protocol: Protocol::Tcp, inner: 80, outer: 8080, reach: Reach::Cluster }
}

fn spec(workload: Workload) -> ServiceSpec {
    ServiceSpec {
        environment: BTreeMap::from([("A".into(), "1".into())]),
        ports: vec![PortSpec { name: "http".into(), target: None, published: Some(80), protocol: Protocol::Udp }],
        health: Some(HealthCheck {
            probe: Probe::Http { port: "http".into(), path: "/".into() },
            interval: Duration::from_millis(1_500),
            timeout: Duration::from_secs(1),
            retries: 3,
            start_period: Duration::ZERO,
        }),
        restart: RestartPolicy {
            condition: RestartCondition::Any,
            delay: Duration::from_secs(5),
            max_attempts: Some(2),
            window: Duration::from_secs(60),
        },
        stop: StopPolicy { signal: "SIGTERM".into(), grace: Duration::from_secs(10) },
        reservation: Resources::DEFAULT_REQUEST,
        limits: Resources::default(),
        constraints: vec![Constraint {
            attribute: "node.labels.zone".into(),
            op: ConstraintOp::NotEqual,
            value: "b".into(),
        }],
        priority: -1,
        prefer: Prefer::Ready,
        ..ServiceSpec::bare(workload)
    }
}

/// Asserts that a change to a value appends exactly these bytes to its payload.
fn appends<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    mut value: T,
    change: impl FnOnce(&mut T),
    expected: &str,
) {
    let before = hex(&codec::encode(&value));
    change(&mut value);
    golden(&value, &format!("{before}{expected}"));
}

/// The bytes of each nested tail of a specification when all its fields have their defaults, without inner tails.
const PLACING: &str = "020000000000000000";
const TOLERANCE: &str = "0200";
const DEMAND: &str = "020000000000";

fn hello() -> ServiceSpec {
    spec(Workload::program("hello"))
}

fn header() -> NodeHeader {
    NodeHeader::named(NodeName::new("n1").unwrap())
}

fn claim() -> Allocation {
    Allocation::pending(replica(Slot::Number(2)), RevisionId(1), Epoch(5))
}

#[test]
fn record_envelopes_keep_their_bytes() {
    let payload = b"payload".as_slice();
    let seen = vec![(ACTOR, 0x0001_0000_0002)];
    let context = Stamp::from(Context { author: ACTOR, asker: Requester::new("ann"), seen, below: 4 });
    record(
        &Record::write(RecordId::service(&service_key()), context.clone(), Hlc(0x0001_0000_0002), Some(payload)),
        "0100020873686f702f7765620011111111111111111111111111111111fd010000009001000003616e6e0111111111111111111111111111111111fd0100000090010000fd020000000100000004fd020000000100000001077061796c6f6164",
    );
    record(
        &Record::write(RecordId::token(TokenId(7)), context, Hlc(0x0001_0000_0002), None),
        "0100030800000000000000070011111111111111111111111111111111fd010000009001000003616e6e0111111111111111111111111111111111fd0100000090010000fd020000000100000004fd020000000100000000",
    );
    let sequence = Stamp::Sequence { generation: ACTOR.generation, sequence: 300 };
    record(
        &Record::write(RecordId::header(NODE), sequence.clone(), Hlc(5), Some(payload)),
        "010120101111111111111111111111111111111101fd0100000090010000fb2c010501077061796c6f6164",
    );
    record(
        &Record::write(RecordId::allocation(NODE, AllocId(9)), sequence, Hlc(5), None),
        "0101211811111111111111111111111111111111000000000000000901fd0100000090010000fb2c010500",
    );
    record(
        &Record::write(RecordId::roster(NODE), Stamp::Fact { author: ACTOR }, Hlc(5), Some(payload)),
        "01024010111111111111111111111111111111110211111111111111111111111111111111fd01000000900100000501077061796c6f6164",
    );
    record(&copy_marker(NODE), "0101261011111111111111111111111111111111010000000100");
}

#[test]
fn trie_positions_and_disk_slots_keep_their_bytes() {
    assert_eq!(RecordId::stack(&StackName::new("shop").unwrap()).hash(), 0xdf91030080cf7d84);
    let stamp = Stamp::from(Context { author: ACTOR, asker: Requester::default(), seen: vec![(ACTOR, 5)], below: 0 });
    let desired = Record::write(RecordId::service(&service_key()), stamp, Hlc(5), None);
    assert_eq!(hex(&desired.slot()), "00020873686f702f77656211111111111111111111111111111111fd010000009001000005");
    let fact = Record::write(RecordId::removal(NODE), Stamp::Fact { author: ACTOR }, Hlc(5), Some(b""));
    assert_eq!(hex(&fact.slot()), "02411011111111111111111111111111111111");
}

#[test]
fn services_manifests_and_waves_keep_their_bytes() {
    let exec = Workload::Exec(Exec { argv: vec!["hello".into(), "-p".into()], working_dir: None, user: None });
    golden(
        &Service { mode: Mode::Replicated(3), spec: spec(exec) },
        "000300020568656c6c6f022d700001014101310104687474700001500101010468747470012f01fc0065cd1d010003000002050001023c00075349475445524d0a0064fc00000004000001106e6f64652e6c6162656c732e7a6f6e650101620100",
    );
    let image = Image {
        image: "nginx:1".into(),
        entrypoint: None,
        command: Some(vec!["run".into()]),
        working_dir: Some("/srv".into()),
        options: Vec::new(),
    };
    let mut docker = spec(Workload::Docker(image));
    docker.health = None;
    docker.prefer = Prefer::Old;
    golden(
        &Service { mode: Mode::Global, spec: docker },
        "0101076e67696e783a310001010372756e01042f7372760101410131010468747470000150010002050001023c00075349475445524d0a0064fc00000004000001106e6f64652e6c6162656c732e7a6f6e650101620102",
    );
    golden(&Probe::Command(vec!["true".into()]), "00010474727565");
    golden(&Probe::Tcp { port: "80".into() }, "02023830");
    golden(&vec![RestartCondition::None, RestartCondition::OnFailure, RestartCondition::Any], "03000102");
    golden(&vec![Prefer::Ready, Prefer::New, Prefer::Old, Prefer::Majority], "0400010203");
    let services = BTreeMap::from([(ServiceName::new("web").unwrap(), Hlc(0x0001_0000_0002))]);
    let manifest = StackManifest { deployed: Hlc(5), services: services.clone(), rollouts: BTreeMap::new() };
    golden(&manifest, "050103776562fd0200000001000000");
    let wave = Wave {
        deployed: Hlc(5),
        services,
        nodes: vec![NODE],
        wait: Duration::from_secs(30),
        policies: BTreeMap::new(),
    };
    golden(&wave, "050103776562fd020000000100000001111111111111111111111111111111111e0000");
    let verdict = |outcome| Verdict { deployed: Hlc(5), outcome };
    golden(
        &[Outcome::Well, Outcome::Restarted, Outcome::LeftOut, Outcome::Refused].map(verdict).to_vec(),
        "040500050105020503",
    );
}

/// A user and container options have their own variants, so a build that does not know them does not run the workload.
/// A workload without them keeps its original bytes.
#[test]
fn workload_user_and_container_options_keep_their_bytes() {
    let exec = Exec { argv: vec!["hello".into()], working_dir: None, user: None };
    golden(&Workload::Exec(exec.clone()), "00010568656c6c6f00");
    golden(&Workload::Exec(Exec { user: Some("www:web".into()), ..exec }), "02010568656c6c6f00077777773a776562");
    let texts = |text: &str| vec![text.to_owned()];
    let pair = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
    let kvm = || "/dev/kvm".to_owned();
    let options = vec![
        ContainerOption::User("www:web".into()),
        ContainerOption::Hostname("web".into()),
        ContainerOption::CapAdd(texts("NET_ADMIN")),
        ContainerOption::CapDrop(texts("ALL")),
        ContainerOption::Privileged,
        ContainerOption::ReadOnly,
        ContainerOption::Init(true),
        ContainerOption::Tmpfs(pair("/run", "size=64m")),
        ContainerOption::ShmSize(64 << 20),
        ContainerOption::Ulimits(BTreeMap::from([("nofile".into(), Ulimit { soft: 1_024, hard: -1 })])),
        ContainerOption::Sysctls(pair("net.core.somaxconn", "1024")),
        ContainerOption::GroupAdd(texts("988")),
        ContainerOption::SecurityOpt(texts("no-new-privileges")),
        ContainerOption::ExtraHosts(texts("db:10.0.0.1")),
        ContainerOption::Devices(vec![HostDevice { source: kvm(), target: kvm(), permissions: "rw".into() }]),
        ContainerOption::Cpuset("0-3,5".into()),
        ContainerOption::OomScoreAdj(-500),
        ContainerOption::Tty,
        ContainerOption::StdinOpen,
        ContainerOption::HostPid,
        ContainerOption::HostIpc,
    ];
    let image = Image { image: "i".into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    golden(&Workload::Docker(image.clone()), "010169000000");
    golden(
        &Workload::Docker(Image { options, ..image }),
        "0301690000001500077777773a77656201037765620201094e45545f41444d494e030103414c4c040506010701042f72756e0873697a653d36346d08fc000000040901066e6f66696c65fb0008010a01126e65742e636f72652e736f6d6178636f6e6e04313032340b01033938380c01116e6f2d6e65772d70726976696c656765730d010b64623a31302e302e302e310e01082f6465762f6b766d082f6465762f6b766d0272770f05302d332c3510fbe70311121314",
    );
}

#[test]
fn binary_secret_keeps_its_bytes_and_is_unreadable_as_text() {
    golden(&FileContent(vec![0xfe, 0xed, 0]), "03feed00");
    assert!(codec::decode::<Content>(&bytes("03feed00")).is_err(), "an older node must not mount other bytes");
}

#[test]
fn configs_secrets_and_logging_keep_their_bytes() {
    let file = |target: &str, content: &str, (uid, gid), mode| {
        let target = target.to_owned();
        let content = FileContent(content.into());
        ContainerFile { target, content, uid, gid, mode }
    };
    golden(&ContainerOption::Configs(vec![file("/a", "x=1", (0, 5), 0o444)]), "1601022f6103783d310005fb2401");
    golden(&ContainerOption::Secrets(vec![file("/b", "s", (1_000, 0), 0o400)]), "1701022f620173fbe80300fb0001");
    golden(&ContainerOption::Annotations(BTreeMap::from([("a".into(), "b".into())])), "180101610162");
    let logging = Logging { driver: Some("local".into()), options: BTreeMap::from([("a".into(), "b".into())]) };
    golden(&ContainerOption::Logging(logging), "1901056c6f63616c0101610162");
    golden(&ContainerOption::Logging(Logging::default()), "190000");
    golden(&ContainerOption::HostNetwork, "1a");
    assert_eq!(format!("{:?}", Content("hunter2".to_owned())), "7 bytes", "it may be a secret");
}

#[test]
fn mounts_and_volume_homes_keep_their_bytes() {
    let mount = |target: &str, read_only, source| Mount { target: target.to_owned(), read_only, source };
    let pair = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
    let path = HostPath { path: "/srv".into(), create: true, propagation: "rslave".into(), relabel: "z".into() };
    let volume = Volume {
        name: Some("_data".into()),
        external: true,
        no_copy: true,
        driver: Some("local".into()),
        options: pair("type", "nfs"),
        labels: pair("a", "b"),
    };
    golden(
        &ContainerOption::Mounts(vec![
            mount("/a", true, MountSource::Host(path)),
            mount("/b", false, MountSource::Volume(volume)),
            mount("/c", false, MountSource::Volume(Volume::default())),
            mount("/d", false, MountSource::Memory { bytes: 64 << 20, mode: 0o700 }),
        ]),
        "1504022f610100042f737276010672736c617665017a022f62000101055f64617461010101056c6f63616c010474797065036e66730101610162022f630001000000000000022f640002fc00000004fbc001",
    );
    let shop = StackName::new("shop").unwrap();
    let home = Home::new(Hlc(5), NODE, Some(shop.clone()));
    golden(&home, "0511111111111111111111111111111111010473686f70");
    golden(&Home { vacant: true, ..home.clone() }, "0511111111111111111111111111111111010473686f700201");
    let named = Home { name: Some(NodeName::new("n1").unwrap()), ..home.clone() };
    golden(&named, "0511111111111111111111111111111111010473686f70030401026e31");
    golden(&Home { vacant: true, ..named }, "0511111111111111111111111111111111010473686f700201030401026e31");
    let context = Stamp::from(Context { author: ACTOR, asker: Requester::default(), seen: vec![(ACTOR, 5)], below: 0 });
    assert_eq!(VolumeName::resolve("shop_data", &shop), VolumeName::resolve("_data", &shop));
    record(
        &Record::write(
            RecordId::volume(&VolumeName::resolve("_data", &shop)),
            context,
            Hlc(5),
            Some(&codec::encode(&home)),
        ),
        "0100110973686f705f646174610011111111111111111111111111111111fd0100000090010000000111111111111111111111111111111111fd010000009001000005000501170511111111111111111111111111111111010473686f70",
    );
}

#[test]
fn shipments_and_subpaths_keep_their_bytes() {
    use crate::model::{EntryKind, FileBytes, FileTree, Purpose, Shipment, TreeEntry};
    let entry = |path: &str, kind| TreeEntry { path: path.to_owned(), kind, uid: 1, gid: 2, mode: 0o7 };
    let tree = FileTree(vec![
        entry("", EntryKind::Folder),
        entry("a", EntryKind::File(FileBytes(vec![0xff, 0]))),
        entry("b", EntryKind::Link("a".to_owned())),
    ]);
    let shipment = |purpose, tree| Shipment { source: "/s".to_owned(), purpose, tree };
    golden(
        &ContainerOption::Shipments(vec![shipment(Purpose::Copy, tree), shipment(Purpose::Seed, FileTree(vec![]))]),
        "3902022f730003000101020701610002ff000102070162020161010207022f730100",
    );
    golden(&FileTree::stored("r".to_owned()), "0100030172000000");
    golden(&ContainerOption::Subpaths(BTreeMap::from([("/a".to_owned(), "b".to_owned())])), "3a01022f610162");
    assert_eq!(format!("{:?}", FileBytes(b"hunter2".to_vec())), "7 bytes", "it may be a secret");
}

#[test]
fn option_for_templates_keeps_its_bytes() {
    golden(&ContainerOption::Templates, "3d");
}

#[test]
fn unset_variables_keep_their_bytes() {
    golden(&ContainerOption::UnsetVariables(vec!["A".to_owned()]), "3c010141");
}

#[test]
fn rollouts_and_failures_keep_their_bytes() {
    let back = UpdatePolicy {
        parallelism: 2,
        delay: Duration::from_secs(10),
        order: UpdateOrder::StartFirst,
        monitor: Duration::from_millis(1_500),
        max_failure_ppm: 250_000,
        on_failure: FailureAction::Rollback,
    };
    let canary = Canary { count: 1, promotion: Promotion::ByHealth(Duration::from_secs(60)) };
    let policy = RolloutPolicy { update: UpdatePolicy::default(), rollback: back, canary: Some(canary) };
    let rollout = Rollout {
        policy,
        of: RevisionId(0xaabb),
        from: Some(RevisionId(7)),
        attempt: Hlc(5),
        paused: false,
        promoted: true,
        undo: false,
    };
    golden(&rollout, "0100000005000000020a000101fc0065cd1dfc90d00300030101013c00fbbbaa010705000100");
    golden(
        &Rollout { policy: RolloutPolicy::default(), from: None, ..rollout },
        "0100000005000000010000000500000000fbbbaa0005000100",
    );
    golden(&Promotion::ByHand, "00");
    golden(&vec![UpdateOrder::StopFirst, UpdateOrder::StartFirst], "020001");
    let actions = [FailureAction::Retry, FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback];
    golden(&actions.to_vec(), "0400010203");
    let failure = Failure {
        attempt: Hlc(5),
        replica: replica(Slot::Number(2)),
        revision: RevisionId(0xaabb),
        node: NODE,
        reason: "no".into(),
        at: Wall(6),
        among: 0,
    };
    golden(&failure, "050473686f70037765620002fbbbaa11111111111111111111111111111111026e6f06");
    golden(
        &Failure { among: 4, ..failure },
        "050473686f70037765620002fbbbaa11111111111111111111111111111111026e6f060204",
    );
    let rollouts = BTreeMap::from([(ServiceName::new("web").unwrap(), Hlc(5))]);
    golden(&StackManifest { deployed: Hlc(5), services: BTreeMap::new(), rollouts }, "050002010377656205");
}

#[test]
fn origin_of_a_stack_keeps_its_bytes() {
    use crate::model::{MountAccess, Original, OriginalUse};

    let origin = Origin { node: NODE, folder: "/srv".into(), moved_in_on: None, knows_sites: false, originals: vec![] };
    golden(&origin, "11111111111111111111111111111111042f737276");
    extends(&origin, &[], |it| it.moved_in_on = Some(NODE), "eeeeef0101110111111111111111111111111111111111");
    extends(&origin, &[], |it| it.knows_sites = true, "eeeeef01020101");

    let mount = |access| OriginalUse::Mount { source: "/b".into(), access };
    golden(
        &[MountAccess::ReadOnly, MountAccess::Writable, MountAccess::Public].map(mount),
        "00022f620000022f620100022f6202",
    );
    let usage =
        OriginalUse::Declared { service: ServiceName::new("c").unwrap(), target: "/d".into(), deployed: vec![7] };
    let original = Original { node: NODE, path: "/a".into(), usage };
    let bytes = "eeeeef01031c0111111111111111111111111111111111022f61010163022f640107";
    extends(&origin, &[], |it| it.originals = vec![original.clone()], bytes);
}

#[test]
fn voter_lists_and_ballots_keep_their_bytes() {
    let other = NodeId([0x22; 16]);
    let third = NodeId([0x33; 16]);
    let list = VoterList { version: 3, voters: vec![NODE, other, third], previous: vec![NODE, other] };
    golden(
        &list,
        "0303111111111111111111111111111111112222222222222222222222222222222233333333333333333333333333333333021111111111111111111111111111111122222222222222222222222222222222",
    );
    golden(&VoterList::first(NODE), "01011111111111111111111111111111111100");
    let ballot = Ballot { number: 300, node: other, generation: ACTOR.generation };
    golden(
        &Accepted { ballot, list: VoterList::first(NODE) },
        "fb2c0122222222222222222222222222222222fd010000009001000001011111111111111111111111111111111100",
    );
    let promised = Promised { up_to: 300 };
    golden(&promised, "fb2c01");
    let stamp = Stamp::Sequence { generation: ACTOR.generation, sequence: 300 };
    record(
        &Record::write(RecordId::promised(NODE), stamp, Hlc(5), Some(&codec::encode(&promised))),
        "01012a101111111111111111111111111111111101fd0100000090010000fb2c01050103fb2c01",
    );
}

/// A tail with default values takes no bytes, and each value has exactly one encoding.
#[test]
fn placement_tail_keeps_its_bytes_and_rejects_damage() {
    let exec = Workload::program("hello");
    let mut full = Service { mode: Mode::Replicated(3), spec: spec(exec) };
    let plain = codec::encode(&full);
    full.spec.placing = PlacementRules {
        further: ExtraResources { pids: 5, disk_bytes: 6 },
        devices: vec![DeviceRequest { kind: "gpu".into(), models: vec!["T4".into()], count: 1, milli: 500 }],
        strategy: Strategy::Binpack,
        spread: vec!["zone".into()],
        max_per_node: Some(2),
        affinities: vec![Affinity {
            stack: None,
            service: ServiceName::new("db").unwrap(),
            label: Some("rack".into()),
            anti: true,
            weight: Some(7),
        }],
        skews: vec![Skew { label: "zone".into(), most: 1 }],
        ..PlacementRules::default()
    };
    let bytes = codec::encode(&full);
    assert_eq!(bytes[..plain.len()], plain, "the fields that old nodes know keep their position");
    appends(
        hello(),
        |spec| spec.placing = full.spec.placing.clone(),
        "02050601036770750102543401fbf4010201047a6f6e650102010002646201047261636b01010701047a6f6e6501",
    );
    assert_eq!(codec::decode::<Service>(&bytes).as_ref(), Ok(&full));
    assert!((plain.len() + 1..bytes.len()).all(|cut| codec::decode::<Service>(&bytes[..cut]).is_err()), "cut short");
    for tail in [[2].as_slice(), &[2, 0, 0, 0, 0, 0, 0, 0, 0]] {
        assert!(codec::decode_known::<Service>(&[&plain, tail].concat()).is_err(), "{tail:?}");
    }
    let later = codec::decode_known::<Service>(&[plain.as_slice(), &[1, 42]].concat()).map(|(service, _)| service);
    assert_eq!(later.as_ref().map(codec::encode), Ok(plain), "bytes that a later version appends are ignored");
    let ops = [
        ConstraintOp::Matches,
        ConstraintOp::MatchesNot,
        ConstraintOp::In,
        ConstraintOp::NotIn,
        ConstraintOp::Below,
        ConstraintOp::AtMost,
        ConstraintOp::Above,
        ConstraintOp::AtLeast,
    ];
    golden(&ops.to_vec(), "080203040506070809");
    golden(&vec![Strategy::Apart, Strategy::Spread, Strategy::Binpack], "03000102");
}

#[test]
fn supply_and_held_devices_keep_their_bytes() {
    let devices = vec![DeviceGroup { kind: "gpu".into(), model: "T4".into(), count: 2 }];
    let supply = ExtraCapacity { further: ExtraResources { pids: 5, disk_bytes: 6 }, devices };
    appends(header(), |h| h.supply = supply.clone(), "020506010367707502543402");
    appends(
        header(),
        |h| (h.supply, h.rebalancing_since) = (supply.clone(), Some(Epoch(7))),
        "020506010367707502543402020107",
    );
    let second = Some(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)));
    appends(
        header(),
        |h| (h.supply, h.second_address) = (supply, second),
        "02050601036770750254340202000201000a000001",
    );
    let held =
        ExtraReservation { devices: vec![DeviceHold { unit: 3, milli: 500 }], ..ExtraReservation::default() }.boxed();
    appends(claim(), |a| a.held = held.clone(), "020100000103fbf401");
    let relieved = Some(Box::new(RebalanceSource { node: NodeId([3; 16]), alloc: AllocId(9), full: 12, mean: 55 }));
    appends(
        claim(),
        |a| (a.held, a.relieves) = (held, relieved.clone()),
        &format!("020100000103fbf4010201{}090c37", "03".repeat(16)),
    );
    appends(claim(), |a| a.relieves = relieved, &format!("02010000000201{}090c37", "03".repeat(16)));
    appends(claim(), |a| a.held = ExtraReservation::default().boxed(), "");
}

#[test]
fn tolerations_preemption_and_labels_keep_their_bytes() {
    let in_demand = |bytes: &str| format!("{PLACING}{TOLERANCE}{DEMAND}{bytes}");
    appends(hello(), |s| s.placing.preemptible = Preemptible::From(-3), &in_demand("020105"));
    appends(hello(), |s| s.placing.preemptible = Preemptible::Never, &in_demand("0202"));
    appends(hello(), |s| s.placing.preemptible = Preemptible::ByHigher, "");
    appends(hello(), |s| s.placing.stays = true, &in_demand("02000201"));
    let labels = BTreeMap::from([("primary".into(), String::new()), ("version".into(), "2".into())]);
    appends(hello(), |s| s.labels = labels, &in_demand("020002000202077072696d617279000776657273696f6e0132"));
    let tolerations = vec![
        Toleration { key: None, value: None, effect: None },
        Toleration { key: Some("gpu".into()), value: Some("old".into()), effect: Some(TaintEffect::NoExecute) },
    ];
    let mut full = hello();
    full.placing.max_per_node = Some(2);
    let plain = codec::encode(&full);
    appends(full.clone(), |s| s.placing.tolerations = tolerations.clone(), "0202000000010367707501036f6c640101");
    full.placing.tolerations = tolerations;
    let bytes = codec::encode(&full);
    assert!(
        (plain.len() + 1..bytes.len()).all(|cut| codec::decode::<ServiceSpec>(&bytes[..cut]).is_err()),
        "cut short"
    );
}

#[test]
fn pids_limit_and_port_ranges_keep_their_bytes() {
    let demand = |spec: &mut ServiceSpec| {
        spec.pids_limit = 9;
        spec.firm_cpu = true;
        spec.port_ranges = vec![PortRange { port: 1, first: 8_000, last: 8_010 }];
        spec.local_ports = vec![2];
    };
    appends(hello(), demand, &format!("{PLACING}0200020901000101fb401ffb4a1f0102"));
}

#[test]
fn dependencies_keep_their_bytes() {
    let db = Dependency { service: ServiceName::new("db").unwrap(), until: StartCondition::Healthy, revision: None };
    appends(hello(), |s| s.depends_on = vec![db], "0304010201026462010000");
    appends(hello(), |s| s.restarted_ms = 5, "030401020005");
    golden(&vec![StartCondition::Started, StartCondition::Healthy, StartCondition::Finished], "03000102");
}

fn any_address() -> HostIps {
    HostIps { by_port: BTreeMap::from([("a".to_owned(), vec![IpAddr::V4(Ipv4Addr::UNSPECIFIED)])]) }
}

#[test]
fn host_ips_follow_fields_of_first_format() {
    appends(hello(), |s| s.host_ips = any_address(), "0304010304010161010000000000");
    appends(hello(), |s| (s.host_ips, s.restarted_ms) = (any_address(), 5), "0304010200050304010161010000000000");
}

/// Changes that make a specification end with each of its nested placing tails, or with none.
const PLACING_TAILS: [fn(&mut ServiceSpec); 7] = [
    |_| {},
    |s| s.placing.max_per_node = Some(1),
    |s| s.placing.tolerations = vec![Toleration { key: None, value: None, effect: None }],
    |s| s.pids_limit = 9,
    |s| s.placing.preemptible = Preemptible::Never,
    |s| s.placing.stays = true,
    |s| s.labels = BTreeMap::from([("a".into(), "b".into())]),
];

#[test]
fn dns_ttl_keeps_its_bytes_after_any_tails() {
    appends(hello(), |s| s.naming.ttl = 0, "030400");
    appends(hello(), |s| s.naming.ttl = 3_600, "0304fb100e");
    appends(hello(), |s| s.naming = DnsPolicy::default(), "");
    for change in PLACING_TAILS {
        let mut plain = hello();
        change(&mut plain);
        appends(plain.clone(), |s| s.naming.ttl = 5, "030405");
        let known = codec::encode(&plain);
        let bytes = [&*known, &[3, 4, 5]].concat();
        // A reader ignores bytes that it does not know, after the last tail or within it.
        for (later, expected) in
            [([&*bytes, &[1, 42]].concat(), &bytes), ([&*known, &[3, 4, 1, 7, 9]].concat(), &known)]
        {
            let read = codec::decode_known::<ServiceSpec>(&later).map(|(read, _)| codec::encode(&read));
            assert_eq!(read.as_ref(), Ok(expected));
        }
    }
}

/// A section with the unknown tag 200.
const UNKNOWN_TAG: &str = "eeeeef01c80107";

/// Asserts that an extension has the same bytes after every combination of tails, and that an unknown extension does
/// not affect the tails.
fn extends<T: Serialize + DeserializeOwned + PartialEq + Debug + Clone>(
    base: &T,
    tails: &[fn(&mut T)],
    extend: impl Fn(&mut T),
    expected: &str,
) {
    for chosen in 0..1 << tails.len() {
        let mut value = base.clone();
        tails.iter().enumerate().filter(|(bit, _)| chosen >> bit & 1 == 1).for_each(|(_, change)| change(&mut value));
        let newer = [codec::encode(&value), bytes(UNKNOWN_TAG)].concat();
        assert_eq!(codec::decode::<T>(&newer).as_ref(), Ok(&value));
        appends(value, &extend, expected);
    }
}

#[test]
fn networks_of_a_service_keep_their_bytes() {
    let attachment = |network| Attachment { network, aliases: vec![], fixed_address: None, is_internal: false };
    let own = Attachment {
        aliases: vec!["b".into()],
        fixed_address: Some(Ipv4Addr::new(10, 0, 0, 9)),
        is_internal: true,
        network: NetworkRef::Own("a".into()),
    };
    let networks = ServiceNetworks {
        attachments: vec![own, attachment(NetworkRef::Named(NetworkName::new("c")))],
        container_name: Some("d".into()),
        links: BTreeMap::from([("e".into(), ServiceName::new("f").unwrap())]),
        external_links: BTreeMap::from([("g".into(), "h".into())]),
        endpoint_mode: EndpointMode::Replicas,
    };
    let later: [fn(&mut ServiceSpec); 3] =
        [|s| s.naming.ttl = 5, |s| s.restarted_ms = 5, |s| s.host_ips = any_address()];
    let expected = "eeeeef01012102000161010162010a000009010101630000000101640101650166010167016801";
    extends(&hello(), &[PLACING_TAILS.as_slice(), &later].concat(), |s| s.networks = networks.clone(), expected);
}

#[test]
fn caches_of_a_service_keep_their_bytes() {
    extends(&hello(), &PLACING_TAILS, |s| s.caches = vec!["/a".into()], "eeeeef01020401022f61");
}

#[test]
fn seed_and_owner_of_a_home_keep_their_bytes() {
    let home = Home::new(Hlc(5), NODE, None);
    let tails: [fn(&mut Home); 2] = [|home| home.vacant = true, |home| home.name = NodeName::new("n1").ok()];
    extends(&home, &tails, |home| home.seed = Some(7), "eeeeef0101020107");

    let stack = StackName::new("s").unwrap();
    let service = ServiceKey { stack: stack.clone(), service: ServiceName::new("d").unwrap() };
    let owner = DataOwner::Volume { replica: ReplicaKey { service, slot: Slot::Number(1) }, target: "/a".into() };
    let volume = ImplicitData { owner, is_superseded: false, writer: None };
    extends(&home, &tails, |home| home.implicit = Some(volume.clone()), "eeeeef01020d0100017301640001022f610000");
    let file = ImplicitData {
        owner: DataOwner::File { stack, source: "/a".into() },
        is_superseded: true,
        writer: ServiceName::new("d").ok(),
    };
    extends(&home, &tails, |home| home.implicit = Some(file.clone()), "eeeeef01020b01010173022f6101010164");
}

#[test]
fn network_of_a_node_keeps_its_bytes() {
    let network = NodeNetwork {
        tunnel: TunnelInfo { public_key: [0x22; 32], port: 7401, kind: TunnelKind::UserSpace },
        subnets: vec![SubnetClaim { subnet: "10.1.2.0/24".parse().unwrap(), since: Wall(5), was_used: true }],
    };
    let tails: [fn(&mut NodeHeader); 5] = [
        |h| h.supply.further.pids = 1,
        |h| h.rebalancing_since = Some(Epoch(7)),
        |h| h.second_address = Some(Ipv6Addr::LOCALHOST.into()),
        |h| h.flaps.count = 1,
        |h| h.host_addresses.all = vec![Ipv4Addr::LOCALHOST.into()],
    ];
    let expected = format!("eeeeef01012d01{}fbe91c01010a010200180501", "22".repeat(32));
    extends(&header(), &tails, |h| h.network = Some(network.clone()), &expected);
    golden(&TunnelKind::Kernel, "00");
    assert!(codec::decode::<SubnetClaim>(&bytes("0a010200210501")).is_err(), "a prefix of 33 bits");
}

#[test]
fn network_faults_of_a_node_keep_their_bytes() {
    let faults = NetworkFaults {
        unreachable: vec![NodeId([0x22; 16])],
        relayed: vec![NodeId([0x33; 16])],
        failure: Some("a".into()),
        lacks_engine_rules: true,
    };
    let expected = format!("eeeeef01022601{}01{}01016101", "22".repeat(16), "33".repeat(16));
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.network_faults = faults.clone(), &expected);
}

#[test]
fn ability_to_notify_keeps_its_bytes() {
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.can_notify = true, "eeeeef01070101");
}

#[test]
fn abilities_for_failover_keep_their_bytes() {
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.can_leave_caches = true, "eeeeef01090101");
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.can_forward_ports = true, "eeeeef010a0101");
}

#[test]
fn stopped_replicas_keep_their_bytes() {
    let replica = ReplicaKey { service: ServiceKey::parse("a/b").unwrap(), slot: Slot::Number(1) };
    let expected = "eeeeef010f080101610162000107";
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.stopped = [(replica.clone(), Epoch(7))].into(), expected);
}

#[test]
fn port_openings_keep_their_bytes() {
    let service = ServiceKey::parse("a/b").unwrap();
    let opening = PortOpening { service, address: [192, 0, 2, 2].into(), deployed: Hlc(7) };
    let expected = "eeeeef010d0b010161016200c000020207";
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.port_openings = vec![opening.clone()], expected);
}

#[test]
fn knowledge_of_sites_keeps_its_bytes() {
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.knows_sites = true, "eeeeef010e0101");
}

#[test]
fn filtered_ports_keep_their_bytes() {
    let port = Port { protocol: Protocol::Tcp, number: 80 };
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.filtered_ports = vec![port], "eeeeef011003010050");
}

#[test]
fn agent_faults_keep_their_bytes() {
    use crate::model::{AgentFault, FaultKind};
    let fault = AgentFault { kind: FaultKind::LOGIN_REJECTED, subject: "a".into(), detail: "b".into(), since: Wall(7) };
    let expected = "eeeeef010b0701020161016207";
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.agent_faults = vec![fault.clone()], expected);
}

#[test]
fn exposure_keeps_its_bytes() {
    let outside = Some([192, 0, 2, 2].into());
    let exposure = Exposure { outside, is_reached: true, neighbour: Some(NodeId([7; 16])) };
    let expected = "eeeeef010c180100c0000202010107070707070707070707070707070707";
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.exposure = exposure, expected);
}

#[test]
fn public_addresses_keep_their_bytes() {
    use crate::model::{PublicAddresses, Visit, VisitFault};
    let visits =
        [([192, 0, 2, 2].into(), Visit::Passed), ([192, 0, 2, 3].into(), Visit::Failed(80, VisitFault::OtherNode))];
    let addresses = PublicAddresses { on_card: vec![[192, 0, 2, 2].into()], visits: visits.into() };
    let expected = "eeeeef0111150100c00002020200c00002020000c0000203015002";
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.public_addresses = addresses.clone(), expected);
}

#[test]
fn host_faults_keep_their_bytes() {
    use crate::model::HostFault::{DiskFull, DiskHung, EngineDiskFull, EngineDown};
    let faults = [(EngineDown, Wall(5)), (DiskFull, Wall(6)), (DiskHung, Wall(7)), (EngineDiskFull, Wall(8))];
    extends(&header(), &[|h| h.flaps.count = 1], |h| h.faults = faults.into(), "eeeeef010309040005010602070308");
    extends(&claim(), &[|a| a.learnt.cpu_milli = 1], |a| a.must_move = true, "eeeeef01020101");
}

#[test]
fn address_of_an_allocation_keeps_its_bytes() {
    let tails: [fn(&mut Allocation); 3] = [
        |a| a.held = ExtraReservation { further: ExtraResources { pids: 1, disk_bytes: 0 }, devices: vec![] }.boxed(),
        |a| a.relieves = Some(Box::new(RebalanceSource { node: NODE, alloc: AllocId(9), full: 12, mean: 55 })),
        |a| a.learnt.cpu_milli = 1,
    ];
    let address = Some(Ipv4Addr::new(10, 1, 2, 3));
    extends(&claim(), &tails, |a| a.address = address, "eeeeef010105010a010203");
    assert!(!claim().is_equivalent_to(&Allocation { address, ..claim() }));
}

#[test]
fn consent_and_further_standbys_keep_their_bytes() {
    let base = Protection::OF_NEW_CLUSTER;
    extends(&base, &[], |p| p.may_leave_site = true, "eeeeef01010101");
    let expected = "eeeeef0102110107070707070707070707070707070707";
    extends(&base, &[], |p| p.more_standbys = vec![NodeId([7; 16])], expected);
}

#[test]
fn former_node_of_a_home_keeps_its_bytes() {
    let tails: [fn(&mut Home); 2] = [|home| home.vacant = true, |home| home.name = NodeName::new("n1").ok()];
    let expected = "eeeeef0104110111111111111111111111111111111111";
    extends(&Home::new(Hlc(5), NODE, None), &tails, |home| home.taken_from = Some(NODE), expected);
}

#[test]
fn last_exit_of_an_allocation_keeps_its_bytes() {
    use crate::model::{ExitKind, LastExit};
    for (kind, byte) in [
        (ExitKind::Success, "00"),
        (ExitKind::Failure, "01"),
        (ExitKind::Unobserved, "02"),
        (ExitKind::RepeatedSuccess, "03"),
    ] {
        let exit = LastExit { at: Wall(7), kind, detail: "a".into() };
        let extend = |a: &mut Allocation| a.last_exit = Some(Box::new(exit.clone()));
        extends(&claim(), &[|a| a.learnt.cpu_milli = 1], extend, &format!("eeeeef0104050107{byte}0161"));
    }
}

#[test]
fn cluster_ports_and_floating_addresses_keep_their_bytes() {
    let cluster_port = ClusterPort { port: 1, scope: PublishScope::Public, rank: 3 };
    extends(&hello(), &[], |s| s.cluster_ports = vec![cluster_port], "eeeeef01030401010203");
    extends(&hello(), &[], |s| s.docker_view = DockerView::Cluster, "eeeeef01040102");
    extends(&hello(), &[], |s| s.cased_container_name = Some("A".into()), "eeeeef010503010141");
    extends(&hello(), &[], |s| s.http = vec!["A".into()], "eeeeef010603010141");
    let ports = RoutePorts { of_image: vec![80], closed: vec![81] };
    extends(&claim(), &[], |a| a.route_ports = Some(Box::new(ports.clone())), "eeeeef0105050101500151");
    let port = Port { protocol: Protocol::Udp, number: 53 };
    extends(&claim(), &[], |a| a.routed = vec![port], "eeeeef010303010135");

    let header = NodeHeader::named(NodeName::new("a").unwrap());
    let address = IpAddr::from([10, 0, 0, 1]);
    let hardware = Some([1, 2, 3, 4, 5, 6]);
    let interface = InterfaceAddress { address, prefix_len: 24, is_published: true, hardware, is_wireless: false };
    let ingress = NodeIngress { addresses: vec![interface], opens_loopback: true, has_vxlan: true };
    extends(&header, &[], |h| h.ingress = Some(ingress.clone()), "eeeeef0104130101000a000001180101010203040506000101");
    let taken = TakenPort { port, address, holder: None };
    extends(&header, &[], |h| h.taken_ports = vec![taken.clone()], "eeeeef010509010135000a00000100");
    extends(&header, &[], |h| h.floating = [(address, FloatingStatus::Owner)].into(), "eeeeef01060701000a00000100");
    extends(&header, &[], |h| h.failing_routes = [(5, RouteFault::NoLoginServer)].into(), "eeeeef010803010502");
    golden(&FloatingAddress { is_routed: true, hook: Some("h".into()), constraints: vec![] }, "0101016800");
}

#[test]
fn only_an_unknown_tag_marks_a_service_as_newer() {
    let coverage = |section: &str| {
        let payload = [codec::encode(&Service { mode: Mode::Global, spec: hello() }), bytes(section)].concat();
        let stamp =
            Stamp::from(Context { author: ACTOR, asker: Requester::default(), seen: vec![(ACTOR, 5)], below: 0 });
        WireVersion::CURRENT.coverage(&Record::write(RecordId::service(&service_key()), stamp, Hlc(5), Some(&payload)))
    };
    assert_eq!(coverage(""), Coverage::Whole);
    assert_eq!(coverage("eeeeef0101050000000001"), Coverage::Whole, "a known tag");
    assert_eq!(coverage(UNKNOWN_TAG), Coverage::Part);
    assert_eq!(coverage("eeeeef0201050000000001c80107"), Coverage::Part, "an unknown tag after a known one");
    assert_eq!(coverage("eeeeef010106000000000107"), Coverage::Part, "a known tag with a longer value");
}

#[test]
fn node_orders_keep_their_bytes() {
    let orders = NodeOrders {
        cordoned: true,
        drain: Some(Drain { since: Wall(5), deadline: Some(Duration::from_secs(600)) }),
        labels: BTreeMap::from([("disk".into(), "ssd".into())]),
        taints: vec![Taint { key: "gpu".into(), effect: TaintEffect::NoExecute, value: "old".into() }],
    };
    golden(&orders, "01010501fb58020001046469736b03737364010367707501036f6c64");
    golden(NodeOrders::none(), "00000000");
    golden(&vec![TaintEffect::NoSchedule, TaintEffect::NoExecute], "020001");
    let context = Stamp::from(Context { author: ACTOR, asker: Requester::default(), seen: vec![(ACTOR, 5)], below: 0 });
    record(
        &Record::write(RecordId::node_orders(NODE), context, Hlc(5), Some(&codec::encode(NodeOrders::none()))),
        "01000610111111111111111111111111111111110011111111111111111111111111111111fd0100000090010000000111111111111111111111111111111111fd0100000090010000050005010400000000",
    );
}

#[test]
fn jobs_cron_and_slot_results_keep_their_bytes() {
    let timeout = Some(Duration::from_secs(60));
    let job = Job { completions: 9, parallelism: 2, backoff_limit: 1, timeout, since: Hlc(5), again: Hlc(6) };
    golden(&vec![Mode::Job(job), Mode::GlobalJob(Job::default())], "0202090201013c00050603010006000000");
    let calendar =
        Calendar { minutes: 1, hours: 8, days: 1 << 31, months: 2, weekdays: 1, either: true, floats: false };
    let overlap = Overlap::Forbid;
    let missed = MissedPolicy::Skip;
    let zone = ZoneName::new("Europe/Berlin").expect("a name");
    golden(
        &Mode::Cron(Cron { zone, overlap, missed, deadline: timeout, history: 3, ..Cron::of(calendar, job) }),
        "040108fc00000080020101000d4575726f70652f4265726c696e0100013c0003090201013c000506",
    );
    golden(&vec![Overlap::Allow, Overlap::Replace], "020002");
    golden(&vec![MissedPolicy::Skip, MissedPolicy::RunOnce], "020001");
    assert_eq!(&RecordId::finish(&replica(Slot::Run(1_764_558_000, 1))).key[..], b"shop/web.1764558000-1");
    let finish = SlotResult {
        replica: replica(Slot::Number(2)),
        revision: RevisionId(1),
        epoch: Epoch(5),
        succeeded: true,
        node: NODE,
        code: Some(-1),
        detail: "ok".into(),
        began: Wall(5),
        at: Wall(6),
    };
    golden(&finish, "0473686f70037765620002010501111111111111111111111111111111110101026f6b0506");
    assert_eq!(&RecordId::finish(&finish.replica).key[..], b"shop/web.2");
}

#[test]
fn allocations_and_refusals_keep_their_bytes() {
    let allocation = Allocation {
        reservation: Resources { cpu_milli: 250, memory_bytes: 1 << 20 },
        ports: vec![port()],
        ready_once: true,
        phase: Phase::Healthy,
        ready: true,
        endpoint: Some(Endpoint { instance: None, node: IpAddr::V4(Ipv4Addr::LOCALHOST), ports: vec![port()] }),
        restarts: 1,
        since: Wall(1_700_000_000_000),
        detail: "ok".into(),
        ..Allocation::pending(replica(Slot::Number(2)), RevisionId(0xaabb), Epoch(0x0001_0000_0002))
    };
    let plain = "0473686f70037765620002fbbbaafd0200000001000000fafc000010000104687474700050fb901f010103010100007f0000010104687474700050fb901f0101fd0068e5cf8b010000026f6b";
    golden(&allocation, plain);
    let learnt = Resources { cpu_milli: 150, memory_bytes: 0 };
    golden(&Allocation { learnt, ..allocation.clone() }, &format!("{plain}03049600"));
    let held = ExtraReservation { devices: vec![DeviceHold { unit: 3, milli: 500 }], ..ExtraReservation::default() };
    let held = held.boxed();
    golden(&Allocation { held, learnt, ..allocation }, &format!("{plain}020100000103fbf40103049600"));
    golden(&vec![Slot::Number(1), Slot::Node(NODE), Slot::Run(9, 2)], "0300010111111111111111111111111111111111020902");
    golden(&Phase::ALL.to_vec(), "080001020304050607");
    let refusal = |reason| Refusal {
        replica: replica(Slot::Number(2)),
        revision: RevisionId(1),
        reason,
        count: 2,
        until: Wall(1_700_000_000_000),
        holder: None,
    };
    golden(&refusal(RefusalReason::StartFailed("no".into())), "0473686f700377656200020100026e6f02fd0068e5cf8b010000");
    golden(&refusal(RefusalReason::PortTaken(80)), "0473686f7003776562000201045002fd0068e5cf8b010000");
    let held = Refusal { holder: Some(PortHolder::OwnDns), ..refusal(RefusalReason::PortTaken(80)) };
    golden(&held, "0473686f7003776562000201045002fd0068e5cf8b010000020100");
    let holders = vec![
        PortHolder::PreviousContainer("a".into()),
        PortHolder::Replica("b".into()),
        PortHolder::Container("c".into()),
        PortHolder::Process { name: "d".into(), pid: 7 },
    ];
    golden(&holders, "0401016102016203016304016407");
    let others =
        [RefusalReason::RestartsExhausted, RefusalReason::NeverReady, RefusalReason::NoRoom, RefusalReason::NoDriver];
    golden(&others.to_vec(), "0401020305");
    golden(&RefusalReason::Preempted(replica(Slot::Number(2))), "060473686f70037765620002");
}

#[test]
fn headers_roster_and_tokens_keep_their_bytes() {
    let header = NodeHeader {
        addresses: vec![SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), 7400)],
        service_address: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
        labels: BTreeMap::from([("zone".into(), "a".into())]).into(),
        allocatable: Resources { cpu_milli: 4_000, memory_bytes: 1 << 33 },
        drivers: vec![DriverKind::Exec, DriverKind::Docker],
        platform: Platform { os: "linux".into(), arch: "amd64".into() },
        version: "0.1.0".into(),
        certificate: CertificateInfo { holds: 7, shows: 6, until: Wall(5) },
        adopted: vec![AllocId(9)],
        ..header()
    };
    let plain = "026e31010100000000000000000000000000000001fbe81c000a00000101047a6f6e650161fba00ffd0000000002000000020001056c696e757805616d64363405302e312e300706050109";
    golden(&header, plain);
    let flaps = Flaps { count: 2, last: Wall(5) };
    golden(&NodeHeader { flaps, ..header.clone() }, &format!("{plain}03040205"));
    let address = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 7));
    let host_addresses = HostAddresses { all: vec![address], closed: vec![address] };
    let listed = "03040000020100cb0071070100cb007107";
    golden(&NodeHeader { host_addresses, ..header.clone() }, &format!("{plain}{listed}"));
    assert_eq!(codec::decode::<Flaps>(&bytes(&listed[4..8])), Ok(Flaps::default()), "the first format reads this far");
    golden(
        &NodeHeader { rebalancing_since: Some(Epoch(7)), flaps, ..header },
        &format!("{plain}0200000002010703040205"),
    );
    let entry = RosterEntry {
        node: NODE,
        name: NodeName::new("n1").unwrap(),
        certificate: vec![0x30, 0x82],
        seal_key: [0x22; 32],
        addresses: vec![SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7400)],
        admitted_by: Some(NODE),
        token: Some(TokenId(7)),
        at: Wall(1_700_000_000_000),
    };
    golden(
        &entry,
        "11111111111111111111111111111111026e31023082222222222222222222222222222222222222222222222222222222222222222201007f000001fbe81c01111111111111111111111111111111110107fd0068e5cf8b010000",
    );
    let removal = |kind| Removal { node: NODE, kind, by: NODE, at: Wall(5), token: None };
    golden(&removal(RemovalKind::Left), "11111111111111111111111111111111001111111111111111111111111111111105");
    golden(
        &Removal { token: Some(TokenId(7)), ..removal(RemovalKind::Revoked) },
        "111111111111111111111111111111110211111111111111111111111111111111050107",
    );
    golden(&vec![RemovalKind::Left, RemovalKind::Forgotten, RemovalKind::Revoked], "03000102");
    let token = Token {
        id: TokenId(7),
        secret_hash: [0x33; 32],
        issuer: NODE,
        label: "ci".into(),
        created: Wall(5),
        expires: Wall(1_700_000_000_000),
        uses: None,
    };
    let unlimited = "0733333333333333333333333333333333333333333333333333333333333333331111111111111111111111111111111102636905fd0068e5cf8b010000";
    golden(&token, unlimited);
    golden(&Token { uses: Some(3), ..token.clone() }, &format!("{unlimited}0103"));
    // An unreadable limit must not be mistaken for no limit.
    for cut in ["01", "01fb", "0103ff"] {
        assert!(codec::decode::<Token>(&bytes(&format!("{unlimited}{cut}"))).is_err(), "{cut}");
    }
}

#[test]
fn publications_and_away_records_keep_their_bytes() {
    golden(
        &Hours { roster: 1, remembers: 3, from: 10, below: 12, digests: vec![(10, 0xaabb), (11, 0x0001_0000_0002)] },
        "01030a0c020afbbbaa0bfd0200000001000000",
    );
    golden(&Settled { below: 472_222 }, "fc9e340700");
    golden(&AwayReport { nodes: vec![(NODE, 3_600)] }, "0111111111111111111111111111111111fb100e");
}

#[test]
fn version_records_keep_their_bytes_and_unknown_fields_are_ignored() {
    golden(&DeclaredVersion { most: WireVersion(2) }, "02");
    let sequence = Stamp::Sequence { generation: ACTOR.generation, sequence: 300 };
    record(
        &Record::write(RecordId::declared(NODE), sequence.clone(), Hlc(5), Some(&[2])),
        "010125101111111111111111111111111111111101fd0100000090010000fb2c0105010102",
    );
    // A kind that this version does not know, and a value with a field that it does not know.
    record(
        &Record::write(rehearsal::of_node(NODE), sequence.clone(), Hlc(5), Some(&rehearsal::value(9))),
        "0101fb017f101111111111111111111111111111111101fd0100000090010000fb2c0105010b0972656865617273616c09",
    );
    // A writer that appends a field must write all earlier optional fields, or readers would mistake it for one of
    // them.
    let removal = Removal { node: NODE, kind: RemovalKind::Revoked, by: NODE, at: Wall(7), token: Some(TokenId(7)) };
    let mut grown = codec::encode(&removal);
    grown.extend_from_slice(&[1, 42]);
    let fact = Record::write(RecordId::removal(NODE), Stamp::Fact { author: ACTOR }, Hlc(5), Some(&grown));
    assert_eq!(fact.read_as::<Removal>(), Some(removal));
    assert_eq!(codec::decode::<Removal>(&grown).ok(), None, "`decode` rejects trailing bytes");
}

#[test]
fn container_options_for_dns_hooks_and_peers_keep_their_bytes() {
    let texts = |text: &str| vec![text.to_owned()];
    let hook = Hook {
        command: texts("a"),
        user: Some("u".into()),
        privileged: true,
        working_dir: Some("/".into()),
        environment: [("k".into(), Content("v".into()))].into(),
    };
    let service = Peer::Service(ServiceName::new("x").unwrap());
    let container = Peer::Container("y".into());
    golden(&ContainerOption::DnsServers(vec![Ipv4Addr::new(1, 2, 3, 4).into()]), "1b010001020304");
    golden(&ContainerOption::DnsSearch(texts("a")), "1c010161");
    golden(&ContainerOption::DnsOptions(texts("a")), "1d010161");
    golden(&ContainerOption::StartInterval(Duration::from_secs(5)), "1e0500");
    golden(&ContainerOption::PostStart(vec![hook]), "20010101610101750101012f01016b0176");
    golden(&ContainerOption::PreStop(vec![Hook { command: texts("a"), ..Hook::default() }]), "210101016100000000");
    golden(&ContainerOption::NoNetwork, "32");
    golden(&ContainerOption::NetworkOf(service.clone()), "33000178");
    golden(&ContainerOption::PidOf(container.clone()), "34010179");
    golden(&ContainerOption::IpcOf(service), "35000178");
    golden(&ContainerOption::IpcMode("none".into()), "36046e6f6e65");
    golden(&ContainerOption::VolumesFrom(vec![VolumesFrom { peer: container, read_only: true }]), "370101017901");
    golden(&ContainerOption::SharesVolumes, "38");
    golden(&ContainerOption::NeverPull, "3b");
}

#[test]
fn container_options_for_the_engine_keep_their_bytes() {
    let rate = |value| BTreeMap::from([("d".to_owned(), value)]);
    let pair = || BTreeMap::from([("k".to_owned(), "v".to_owned())]);
    let cpu = CpuScheduling { shares: 1, period: 2, quota: 3, realtime_period: 4, realtime_runtime: 5 };
    let block_io = BlockIo {
        weight: 10,
        device_weights: rate(1),
        read_bytes: rate(2),
        write_bytes: rate(3),
        read_operations: rate(4),
        write_operations: rate(5),
    };
    let ids = vec!["0".to_owned()];
    let capabilities = vec!["c".to_owned()];
    let devices = EngineDevices { driver: Some("n".into()), count: -1, ids, capabilities, options: pair() };
    golden(&ContainerOption::Runtime("a".into()), "1f0161");
    golden(&ContainerOption::MemorySwap(-1), "2201");
    golden(&ContainerOption::MemorySwappiness(60), "233c");
    golden(&ContainerOption::OomKillDisable, "24");
    golden(&ContainerOption::CpuScheduling(cpu), "250102030405");
    golden(&ContainerOption::BlockIo(block_io), "260a0101640101016402010164030101640401016405");
    golden(&ContainerOption::DomainName("a".into()), "270161");
    golden(&ContainerOption::HostUts, "28");
    golden(&ContainerOption::UserNamespace("a".into()), "290161");
    golden(&ContainerOption::MacAddress("a".into()), "2a0161");
    golden(&ContainerOption::HostCgroupNamespace(true), "2b01");
    golden(&ContainerOption::CgroupParent("a".into()), "2c0161");
    golden(&ContainerOption::DeviceCgroupRules(vec!["a".into()]), "2d010161");
    golden(&ContainerOption::StorageOptions(pair()), "2e01016b0176");
    golden(&ContainerOption::SeccompProfile(Content("{}".into())), "2f027b7d");
    golden(&ContainerOption::EngineDevices(vec![devices]), "300101016e0101013001016301016b0176");
    golden(&ContainerOption::EngineSocket, "31");
}

#[test]
fn autoscaling_keeps_its_bytes() {
    use crate::model::{Autoscale, Metric, SizeDecision, Sizing};

    let metric = Metric::Requests;
    let policy = Autoscale { min: 2, max: 3, metric, target: 4, shrink_after: Duration::from_secs(5) };
    extends(&hello(), &[], |s| s.autoscale = Some(policy), "eeeeef01070701020301040500");
    let decisions = vec![SizeDecision { at: Wall(7), from: 2, to: 3, metric, load_milli: 9, target_milli: 4 }];
    let sizing = Sizing { replicas: 3, is_pinned: true, decisions, deployed: Hlc(8), ..Sizing::default() };
    assert_eq!(codec::encode(&sizing), [3, 1, 0, 1, 7, 2, 3, 1, 9, 4, 8, 0]);
}

#[test]
fn forwarded_ports_keep_their_bytes() {
    let forwarded = ForwardedPort { port: Port { protocol: Protocol::Tcp, number: 80 }, rank: 2 };
    extends(&hello(), &[], |s| s.forwarded_ports = vec![forwarded], "eeeeef01090401005002");
}

#[test]
fn host_name_and_facts_about_host_paths_keep_their_bytes() {
    extends(&claim(), &[], |a| a.host_name = Some(AllocId(7)), "eeeeef0106020107");
    let facts = HostPathFacts { is_shared: false, is_on_network: true, mount_point: Some("/".into()) };
    extends(&hello(), &[], |s| s.host_paths = [("/a".into(), facts.clone())].into(), "eeeeef01080901022f61000101012f");
}

#[test]
fn findings_about_mounts_keep_their_bytes() {
    let memory = [("/b".into(), Some(FolderOwner { uid: 1, gid: 2, mode: 0o70 }))].into();
    let findings = MountFindings { own_path: Some("/a".into()), memory };
    extends(&hello(), &[], |s| s.mount_findings = findings.clone(), "eeeeef01120c01022f6101022f6201010238");
}

#[test]
fn pull_image_health_and_first_start_keep_their_bytes() {
    let pull = ImagePull { stage: PullStage::Receiving, done_bytes: 2, total_bytes: 3, is_advancing: true };
    extends(&claim(), &[], |a| a.pull = Some(Box::new(pull)), "eeeeef0107050101020301");
    let health = ImageHealth::Unhealthy("a".into());
    extends(&claim(), &[], |a| a.image_health = Some(Box::new(health.clone())), "eeeeef01080401020161");
    extends(&claim(), &[], |a| a.awaits_image_check = true, "eeeeef01090101");
    let failure = Some(FirstStartFailure { at: Wall(5), allocation: AllocId(7), detail: "a".into() });
    let first = FirstStart { empty_mounts: 2, failure };
    extends(&claim(), &[], |a| a.first_start = Some(Box::new(first.clone())), "eeeeef010a0701020105070161");
}

#[test]
fn rule_for_the_port_of_routes_keeps_its_bytes() {
    extends(&hello(), &[], |s| s.routes_to_lowest_port = true, "eeeeef010b0101");
}

#[test]
fn rules_for_checks_and_jobs_keep_their_bytes() {
    extends(&hello(), &[], |s| s.spares_only_replica = true, "eeeeef010d0101");
    extends(&hello(), &[], |s| s.stops_for_jobs = true, "eeeeef010e0101");
}

#[test]
fn facts_for_the_default_restart_policy_keep_their_bytes() {
    extends(&hello(), &[], |s| s.restarts_only_server = true, "eeeeef010f0101");
    extends(&claim(), &[], |a| a.has_listened = true, "eeeeef010b0101");
    extends(&claim(), &[], |a| a.lends_volumes = true, "eeeeef010c0101");
}

#[test]
fn shared_names_keep_their_bytes() {
    let stack = StackName::new("b").unwrap();
    extends(&hello(), &[], |s| s.shared_names = vec![("a".into(), stack.clone())], "eeeeef010c050101610162");
}

#[test]
fn copy_pause_keeps_its_bytes() {
    extends(&hello(), &[], |s| s.copy_pause = Some(Duration::from_secs(5)), "eeeeef010a03010500");
}
