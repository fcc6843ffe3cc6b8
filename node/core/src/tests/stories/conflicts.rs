//! Concurrent writes: which version wins, how conflicts are listed, and how they are resolved.

use std::assert_matches;

use dunlin_gossip::model::{
    ContainerFile, ContainerOption, FileContent, Image, Mode, NodeOrders, RolloutPolicy, Service, UpdatePolicy,
    Workload,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::{Kind, Record, RecordId};

use crate::contract::{Ack, OrderEdit, Reply, Request};
use crate::query::{self, ConflictRow};
use crate::tests::stories::cluster::{Cluster, id, key, service, stack};
use crate::tests::stories::refused;

const TIMEOUT: Duration = Duration::from_secs(2);

fn versioned(replicas: u32, version: &str) -> Service {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".to_string(), version.to_string());
    service
}

/// Returns two partitioned nodes that run `web` and `db`.
fn partitioned() -> Cluster {
    partition(Cluster::new(2))
}

fn partition(mut cluster: Cluster) -> Cluster {
    cluster.deploy(0, &[("web", versioned(1, "1")), ("db", service(1))]);
    cluster.until("both are up", 5, |f| f.is_up("web", 1) && f.is_up("db", 1));
    cluster.cut.insert((0, 1));
    cluster.run(Duration::from_secs(1));
    cluster
}

fn write(cluster: &mut Cluster, n: usize, request: Request) {
    let id = cluster.request(n, request);
    assert_matches!(cluster.reply(id), Reply::Written(_));
}

fn remove(cluster: &mut Cluster, n: usize) {
    write(cluster, n, Request::Remove { stack: stack(), ack: Ack::Default, timeout: TIMEOUT });
}

fn scale(cluster: &mut Cluster, n: usize, name: &str, replicas: u32) {
    write(cluster, n, Request::Scale { service: key(name), replicas, ack: Ack::Default, timeout: TIMEOUT });
}

/// Returns the mode and `VERSION` of a service in the view of node `n`.
fn in_force(cluster: &Cluster, n: usize, name: &str) -> Option<(Mode, Option<String>)> {
    let current = cluster.hosts[n].node.as_ref()?.view().services().get(&key(name))?;
    Some((current.service.mode, current.service.spec.environment.get("VERSION").cloned()))
}

fn heal(cluster: &mut Cluster) {
    cluster.cut.clear();
    cluster.until("both hold the same", 60, |f| {
        let root = |n: usize| f.hosts[n].node.as_ref().map(|node| node.gossip().state().sync_root());
        root(0) == root(1)
    });
}

#[test]
fn deploy_keeps_unchanged_service_against_concurrent_removal() {
    let mut cluster = partitioned();
    cluster.deploy(0, &[("web", versioned(1, "2")), ("db", service(1))]);
    cluster.run(Duration::from_millis(10));
    remove(&mut cluster, 1);
    heal(&mut cluster);
    for n in [0, 1] {
        assert_eq!(in_force(&cluster, n, "web"), Some((Mode::Replicated(1), Some("2".to_string()))));
        assert_eq!(in_force(&cluster, n, "db"), Some((Mode::Replicated(1), None)), "the deploy named it");
    }
}

#[test]
fn update_wins_over_concurrent_stack_removal() {
    for scaled_first in [true, false] {
        let mut cluster = partitioned();
        if scaled_first {
            scale(&mut cluster, 0, "web", 2);
            remove(&mut cluster, 1);
        } else {
            remove(&mut cluster, 1);
            scale(&mut cluster, 0, "web", 2);
        }
        heal(&mut cluster);
        for n in [0, 1] {
            assert_eq!(in_force(&cluster, n, "web"), Some((Mode::Replicated(2), Some("1".to_string()))));
            assert_eq!(in_force(&cluster, n, "db"), None, "nobody updated it");
        }
    }
}

/// The manifest that the scale request writes names registers that the removal deleted.
#[test]
fn update_concurrent_with_removal_survives_restarts_and_tombstone_collection() {
    let mut cluster = Cluster::new(2);
    let update = UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", service(1)), ("db", service(1))], policy);
    cluster.until("both are up", 5, |f| f.is_up("web", 1) && f.is_up("db", 1));
    cluster.cut.insert((0, 1));
    cluster.run(Duration::from_secs(1));
    scale(&mut cluster, 0, "web", 2);
    remove(&mut cluster, 1);
    heal(&mut cluster);
    let check = |cluster: &Cluster, when: &str| {
        for n in [0, 1] {
            assert_eq!(in_force(cluster, n, "web"), Some((Mode::Replicated(2), None)), "at n{n} {when}");
            assert_eq!(in_force(cluster, n, "db"), None, "at n{n} {when}");
            let node = cluster.hosts[n].node.as_ref().expect("it runs");
            assert!(node.view().is_whole(&stack()), "at n{n} {when}");
        }
    };
    check(&cluster, "once both know");
    for (later, when) in [(0, "after a boot"), (3, "after a boot when the deletions are forgotten")] {
        cluster.run(Duration::from_secs(later * 3_600));
        check(&cluster, "hours later");
        for n in [0, 1] {
            cluster.kill_agent(n);
            cluster.boot(n);
            cluster.run(Duration::from_secs(12));
            check(&cluster, when);
        }
    }
    cluster.kill(1);
    cluster.hosts[1].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind == Kind::ROSTER);
    cluster.boot(1);
    cluster.run(Duration::from_secs(20));
    check(&cluster, "on a new disk");
}

/// The removal deletes the value of `db` that the scaling's manifest names, but not that of a concurrent older deploy.
#[test]
fn older_value_beside_a_deletion_stays_in_force_after_tombstone_collection() {
    let mut cluster = Cluster::new(3);
    let deploy = |cluster: &mut Cluster, at, replicas| {
        cluster.deploy_with(at, &[("web", service(1)), ("db", service(replicas))], RolloutPolicy::default());
        cluster.run(Duration::from_secs(2));
    };
    deploy(&mut cluster, 0, 1);
    cluster.cut.extend([(0, 2), (1, 2)]);
    deploy(&mut cluster, 2, 2);
    deploy(&mut cluster, 0, 3);
    cluster.cut.insert((0, 1));
    scale(&mut cluster, 0, "web", 2);
    remove(&mut cluster, 1);
    heal(&mut cluster);

    for hours in [0, 3] {
        cluster.run(Duration::from_secs(hours * 3_600));
        cluster.kill_agent(0);
        cluster.boot(0);
        cluster.run(Duration::from_secs(12));
        for n in 0..3 {
            for name in ["web", "db"] {
                let found = in_force(&cluster, n, name);
                assert_eq!(found, Some((Mode::Replicated(2), None)), "{name} at n{n} after {hours} h");
            }
        }
    }
    let state = cluster.hosts[0].node.as_ref().expect("it runs").gossip().state();
    assert_eq!(state.siblings(&RecordId::service(&key("db"))).len(), 1, "the tombstone is collected");
}

#[test]
fn skipped_value_beside_a_deletion_keeps_its_replicas() {
    let mut cluster = partitioned();
    scale(&mut cluster, 0, "web", 2);
    cluster.run(Duration::from_secs(1));
    remove(&mut cluster, 1);
    heal(&mut cluster);
    cluster.until("web is up", 20, |f| f.is_up("web", 2));
    let placed = cluster.placed("web");

    let state = cluster.hosts[0].node.as_ref().expect("it runs").gossip().state();
    let record = state.value(&RecordId::service(&key("web"))).expect("the scaling survives").hash();
    for n in [0, 1] {
        cluster.hosts[n].skip.insert(record);
        cluster.kill_agent(n);
        cluster.boot(n);
    }
    cluster.run(Duration::from_secs(60));
    assert_eq!(cluster.placed("web"), placed);
}

#[test]
fn scale_does_not_drop_service_added_concurrently() {
    let mut cluster = partitioned();
    cluster.deploy(1, &[("web", versioned(1, "1")), ("db", service(1)), ("cache", service(1))]);
    cluster.run(Duration::from_millis(10));
    scale(&mut cluster, 0, "db", 2);
    heal(&mut cluster);
    for n in [0, 1] {
        assert_eq!(in_force(&cluster, n, "cache"), Some((Mode::Replicated(1), None)), "added by a concurrent deploy");
        assert_eq!(in_force(&cluster, n, "db"), Some((Mode::Replicated(2), None)), "written last");
    }
}

fn conflicts_at(cluster: &Cluster, n: usize) -> Vec<ConflictRow> {
    query::conflicts(cluster.hosts[n].node.as_ref().expect("it runs"))
}

/// Returns the conflicts. Asserts that both nodes list the same.
fn agreed_conflicts(cluster: &Cluster) -> Vec<ConflictRow> {
    let rows = conflicts_at(cluster, 0);
    assert_eq!(rows, conflicts_at(cluster, 1), "every node shows the same");
    rows
}

#[test]
fn revision_that_one_side_keeps_and_the_other_removes_is_no_conflict() {
    let mut cluster = partitioned();
    cluster.deploy(1, &[("web", versioned(1, "2")), ("db", service(1))]);
    remove(&mut cluster, 1);
    cluster.run(Duration::from_millis(10));
    cluster.deploy(0, &[("web", versioned(1, "3")), ("db", service(1))]);
    heal(&mut cluster);
    let state = cluster.hosts[0].node.as_ref().expect("it runs").gossip().state();
    assert!(state.conflicts().any(|(winner, _)| winner.id().kind == Kind::REVISION));
    let rows = agreed_conflicts(&cluster);
    assert!(rows.iter().all(|row| row.kind != "other"), "{rows:?}");
}

/// Builds the request that resolves the conflict named `what` in favour of `version`.
fn choice(cluster: &Cluster, n: usize, what: &str, version: &str) -> Request {
    let named = query::conflict_named(cluster.hosts[n].node.as_ref().expect("it runs"), what);
    let [(_, register)] = named.as_slice() else { panic!("{what} is one conflict: {named:?}") };
    let keep = u64::from_str_radix(version, 16).expect("a version");
    Request::Resolve { register: register.clone(), keep, ack: Ack::Default, timeout: TIMEOUT }
}

fn resolve(cluster: &mut Cluster, n: usize, what: &str, version: &str) {
    let choice = choice(cluster, n, what, version);
    write(cluster, n, choice);
    cluster.run(Duration::from_secs(1));
}

/// Both sides deploy. Node 1's `web` wins; node 0's deploy also has a `cache`.
fn after_concurrent_deploys() -> Cluster {
    let mut cluster = partitioned();
    cluster.deploy(0, &[("web", versioned(1, "2")), ("db", service(1)), ("cache", service(1))]);
    cluster.run(Duration::from_millis(10));
    cluster.deploy(1, &[("web", versioned(2, "3")), ("db", service(1))]);
    heal(&mut cluster);
    cluster
}

#[test]
fn conflict_lists_both_versions_and_resolve_keeps_one() {
    let mut cluster = after_concurrent_deploys();
    let rows = agreed_conflicts(&cluster);
    let whats: Vec<&str> = rows.iter().map(|row| row.what.as_str()).collect();
    assert_eq!(whats, ["shop", "shop/web"], "db is written alike on both sides");
    let web = &rows[1].versions;
    assert_eq!((web.len(), web[0].in_force, web[1].in_force), (2, true, false));
    assert_eq!((web[0].node.as_str(), web[1].node.as_str(), web[1].author.as_str()), ("n1", "n0", "ann"));
    assert!(web[0].hlc > web[1].hlc && web[0].at_ms > 0 && web[0].difference.is_empty());
    let fields: Vec<_> = web[1].difference.iter().map(|f| (f.field.as_str(), f.here.as_deref())).collect();
    assert_eq!(fields, [("mode", Some("Replicated 1")), ("spec.environment.VERSION", Some("2"))]);
    let services = &rows[0].versions[1].difference[0];
    assert_eq!(services.here.as_deref(), Some("cache, db, web"));

    let older = web[1].version.clone();
    resolve(&mut cluster, 1, "web", &older);
    assert_eq!(in_force(&cluster, 0, "web"), Some((Mode::Replicated(1), Some("2".to_string()))));
    assert_eq!(agreed_conflicts(&cluster).len(), 0, "resolving also rewrites the stack's manifest");
}

#[test]
fn conflict_shows_that_secrets_differ_without_their_content() {
    check_conflict_of_secrets(b'a', "content");
    check_conflict_of_secrets(0xff, "content.hex");
}

fn check_conflict_of_secrets(first_byte: u8, name: &str) {
    let of_secret = |text: &str| {
        let target = "/run/secrets/db".to_string();
        let content = FileContent([first_byte].into_iter().chain(text.bytes()).collect());
        let file = ContainerFile { target, content, uid: 0, gid: 0, mode: 0o400 };
        let options = vec![ContainerOption::Secrets(vec![file])];
        let mut service = service(1);
        service.spec.workload =
            Workload::Docker(Image { image: "db".into(), entrypoint: None, command: None, working_dir: None, options });
        service
    };
    let mut cluster = partition(Cluster::new(2));
    cluster.deploy(0, &[("web", of_secret("hunter2")), ("db", service(1))]);
    cluster.run(Duration::from_millis(10));
    cluster.deploy(1, &[("web", of_secret("swordfish")), ("db", service(1))]);
    heal(&mut cluster);
    let rows = agreed_conflicts(&cluster);
    let field = &rows.last().expect("they are in conflict").versions[1].difference[0];
    assert_eq!(field.field, format!("spec.workload.DockerWith.options.0.Secrets.0.{name}"));
    assert_eq!((field.in_force.as_deref(), field.here.as_deref()), (Some("10 bytes"), Some("8 bytes")));
    let printed = format!("{rows:?}");
    assert!(!printed.contains("hunter2") && !printed.contains("swordfish"), "{printed}");
}

#[test]
fn resolving_stack_restores_the_chosen_deploy() {
    let mut cluster = after_concurrent_deploys();
    let older = agreed_conflicts(&cluster)[0].versions[1].version.clone();
    resolve(&mut cluster, 1, "shop", &older);
    for n in [0, 1] {
        assert_eq!(in_force(&cluster, n, "web"), Some((Mode::Replicated(1), Some("2".to_string()))));
        assert_eq!(in_force(&cluster, n, "cache"), Some((Mode::Replicated(1), None)));
    }
    assert_eq!(agreed_conflicts(&cluster), []);
}

#[test]
fn update_against_removal_resolves_either_way() {
    for keep_removal in [true, false] {
        let mut cluster = partitioned();
        scale(&mut cluster, 0, "web", 2);
        remove(&mut cluster, 1);
        heal(&mut cluster);
        let rows = agreed_conflicts(&cluster);
        let web = rows.iter().find(|row| row.what == "shop/web").expect("it is in conflict");
        assert!(web.versions[0].in_force && !web.versions[0].removed && web.versions[1].removed);
        let kept = web.versions[usize::from(keep_removal)].version.clone();
        resolve(&mut cluster, 0, "shop/web", &kept);
        assert_eq!(in_force(&cluster, 1, "web").is_none(), keep_removal);
        assert_eq!(agreed_conflicts(&cluster), []);
    }
}

#[test]
fn later_deploy_ends_conflict_and_stale_resolve_is_refused() {
    let mut cluster = after_concurrent_deploys();
    let rows = agreed_conflicts(&cluster);
    let named = query::conflict_named(cluster.hosts[0].node.as_ref().expect("it runs"), "shop/web");
    cluster.deploy(0, &[("web", versioned(1, "4")), ("db", service(1))]);
    cluster.run(Duration::from_secs(1));
    assert_eq!(agreed_conflicts(&cluster), []);
    let keep = u64::from_str_radix(&rows[1].versions[1].version, 16).expect("a version");
    let register = named[0].1.clone();
    let id = cluster.request(0, Request::Resolve { register, keep, ack: Ack::Default, timeout: TIMEOUT });
    let Reply::Rejected(rejection) = cluster.reply(id) else { panic!("a stale resolve must be refused") };
    assert!(rejection.to_string().contains("dunlin conflicts"), "{rejection}");
}

/// The new write is not on disk yet when the resolve request chooses an earlier version.
#[test]
fn resolve_does_not_undo_pending_write() {
    let ack = Ack::Default;
    let timeout = TIMEOUT;
    let added = Request::Add { service: key("job"), specification: Box::new(service(1)), ack, timeout };
    let scaled = Request::Scale { service: key("web"), replicas: 3, ack, timeout };
    for (what, write) in [("shop", added), ("shop/web", scaled)] {
        let mut cluster = after_concurrent_deploys();
        let rows = agreed_conflicts(&cluster);
        let row = rows.iter().find(|row| row.what == what).expect("it is in conflict");
        let choice = choice(&cluster, 0, what, &row.versions[1].version);
        let [write, choice] = [write, choice].map(|request| cluster.request(0, request));
        let text = refused(&cluster.reply(choice)).1;
        assert!(text.contains("dunlin conflicts"), "{text}");
        assert_matches!(cluster.reply(write), Reply::Written(_));
    }
}

/// Adds one service to the stack, through node `n`.
fn add(cluster: &mut Cluster, n: usize, name: &str) {
    let specification = Box::new(versioned(1, name));
    write(cluster, n, Request::Add { service: key(name), specification, ack: Ack::Default, timeout: TIMEOUT });
}

fn names(cluster: &Cluster, n: usize) -> Vec<String> {
    let services = query::services(cluster.hosts[n].node.as_ref().expect("it is up"));
    services.into_iter().map(|row| row.service).collect()
}

#[test]
fn concurrent_additions_to_stack_all_take_effect() {
    // The stack either exists already or is created by the additions.
    for deployed in [true, false] {
        let mut cluster = Cluster::new(2);
        if deployed {
            cluster.deploy(0, &[("web", service(1))]);
            cluster.until("it is up", 5, |f| f.is_up("web", 1));
        }
        cluster.cut.insert((0, 1));
        cluster.run(Duration::from_secs(1));
        add(&mut cluster, 0, "left");
        add(&mut cluster, 1, "right");
        heal(&mut cluster);
        cluster.until("both run", 20, |f| f.is_up("left", 1) && f.is_up("right", 1));
        let all = |f: &Cluster| (0..2).map(|n| names(f, n)).collect::<Vec<_>>();
        let mut expected = vec!["shop/left", "shop/right"];
        expected.extend(deployed.then_some("shop/web"));
        assert_eq!(all(&cluster), [expected.clone(), expected.clone()]);
        assert!(query::conflicts(cluster.hosts[0].node.as_ref().expect("it is up")).is_empty());
        // A restarted node reaches the same result, and the next write includes both additions.
        cluster.kill_agent(1);
        cluster.boot(1);
        cluster.run(Duration::from_secs(12));
        assert_eq!(names(&cluster, 1), expected);
        add(&mut cluster, 1, "third");
        cluster.run(Duration::from_secs(2));
        expected.insert(2, "shop/third");
        assert_eq!(all(&cluster), [expected.clone(), expected.clone()]);
        let drop = |name| Request::Drop { service: key(name), ack: Ack::Default, timeout: TIMEOUT };
        write(&mut cluster, 0, drop("left"));
        cluster.until("it is gone", 10, |f| !names(f, 1).contains(&"shop/left".to_string()));
        expected.remove(0);
        assert_eq!(all(&cluster)[1], expected, "the others stay");
        for name in ["right", "third", "web"].into_iter().take(2 + usize::from(deployed)) {
            write(&mut cluster, 1, drop(name));
            cluster.run(Duration::from_secs(1));
        }
        assert!(query::stacks(cluster.hosts[0].node.as_ref().expect("it is up")).is_empty(), "the stack is gone too");
    }
}

#[test]
fn drop_concurrent_with_addition_removes_only_named_service() {
    let mut cluster = partitioned();
    add(&mut cluster, 0, "job");
    let drop = Request::Drop { service: key("db"), ack: Ack::Default, timeout: TIMEOUT };
    write(&mut cluster, 1, drop);
    heal(&mut cluster);
    cluster.until("both changes apply", 20, |f| {
        f.is_up("job", 1) && (0..2).all(|n| names(f, n) == ["shop/job", "shop/web"])
    });
    // The result is the same for a node that boots after the tombstone is collected.
    cluster.run(Duration::from_secs(3 * 3_600));
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(Duration::from_secs(12));
    assert_eq!(names(&cluster, 0), ["shop/job", "shop/web"]);
}

/// Edits the orders of node 1, through node `n`.
fn order(cluster: &mut Cluster, n: usize, edit: OrderEdit) {
    write(cluster, n, Request::Order { node: id(1), edit, ack: Ack::Default, timeout: TIMEOUT });
}

fn label(label: &str, value: &str) -> OrderEdit {
    OrderEdit::Label { set: [(label.to_string(), value.to_string())].into(), remove: Vec::new() }
}

/// Returns the orders of node 1. Asserts that both nodes agree.
fn agreed_orders(cluster: &Cluster) -> NodeOrders {
    let known = |n: usize| cluster.hosts[n].node.as_ref().expect("it runs").view().orders_of(id(1)).clone();
    assert_eq!(known(0), known(1), "every node knows the same orders");
    known(0)
}

#[test]
fn orders_from_both_sides_of_partition_are_merged() {
    for drained_first in [true, false] {
        let mut cluster = partitioned();
        let mut orders = [OrderEdit::Drain { deadline: None }, label("rack", "7")];
        if !drained_first {
            orders.reverse();
        }
        for (n, edit) in orders.into_iter().enumerate() {
            order(&mut cluster, n, edit);
            cluster.run(Duration::from_millis(10));
        }
        heal(&mut cluster);
        let both = agreed_orders(&cluster);
        assert!(both.drain.is_some() && both.labels["rack"] == "7", "{both:?}");
        let rows = agreed_conflicts(&cluster);
        let node = rows.iter().find(|row| row.kind == "node").expect("it is shown");
        assert_eq!((node.what.as_str(), node.versions.len()), ("node:n1", 2));
        assert!(node.versions.iter().all(|version| !version.in_force && !version.difference.is_empty()), "{node:?}");
        // The merged orders apply to later placements and survive a restart.
        scale(&mut cluster, 0, "web", 3);
        let is_heeded = |f: &Cluster| f.is_up("web", 3) && f.placed("web").iter().all(|(_, host)| *host == 0);
        cluster.until("no replica runs on the drained node", 180, is_heeded);
        cluster.kill_agent(0);
        cluster.boot(0);
        cluster.run(Duration::from_secs(12));
        assert_eq!(agreed_orders(&cluster), both);
        // The next order supersedes both versions.
        order(&mut cluster, 1, OrderEdit::Cordon);
        heal(&mut cluster);
        assert_eq!(agreed_orders(&cluster), NodeOrders { cordoned: true, ..both });
        assert!(!agreed_conflicts(&cluster).iter().any(|row| row.kind == "node"), "one version remains");
    }
}

/// An order from before the partition is indistinguishable from one that was given again during it.
#[test]
fn undrain_loses_to_concurrent_order_that_still_has_the_drain() {
    let mut cluster = Cluster::new(2);
    order(&mut cluster, 0, OrderEdit::Drain { deadline: None });
    cluster.run(Duration::from_secs(1));
    cluster.cut.insert((0, 1));
    cluster.run(Duration::from_secs(1));
    order(&mut cluster, 0, label("rack", "7"));
    cluster.run(Duration::from_millis(10));
    order(&mut cluster, 1, OrderEdit::Undrain);
    heal(&mut cluster);
    assert!(agreed_orders(&cluster).drain.is_some());
    let rows = agreed_conflicts(&cluster);
    let versions = &rows[0].versions;
    assert_eq!((versions[0].in_force, versions[1].in_force, versions[1].removed), (true, false, true));
    order(&mut cluster, 0, OrderEdit::Undrain);
    heal(&mut cluster);
    let left = agreed_orders(&cluster);
    assert!(left.drain.is_none() && left.labels["rack"] == "7", "{left:?}");
    assert_eq!(agreed_conflicts(&cluster), []);
}
