//! How a deploy treats an existing stack of the same name.

use std::collections::BTreeMap;

use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::{Kind, RecordId};

use crate::contract::{Ack, DeployOptions, RejectionKind, Reply, Request};
use crate::tests::stories::cluster::{Cluster, key, service, stack};
use crate::tests::stories::{refused, written};

const TIMEOUT: Duration = Duration::from_secs(5);

fn deployment(names: &[&str], options: DeployOptions) -> Request {
    let services = names.iter().map(|name| (key(name).service, service(1))).collect();
    let policies = BTreeMap::new();
    let waves = None;
    let ack = Ack::All;
    Request::Deploy { stack: stack(), services, policies, waves, options, ack, timeout: TIMEOUT }
}

fn deploy(cluster: &mut Cluster, n: usize, names: &[&str], options: DeployOptions) -> Reply {
    let id = cluster.request(n, deployment(names, options));
    cluster.reply(id)
}

fn from(folder: &str) -> DeployOptions {
    DeployOptions { folder: Some(folder.to_string()), ..DeployOptions::default() }
}

/// Two nodes that run `db` and `invoices`, deployed from `/billing` on n0.
fn billing() -> Cluster {
    let mut cluster = Cluster::new(2);
    written(&deploy(&mut cluster, 0, &["db", "invoices"], from("/billing")));
    cluster.until("both run", 10, |f| f.is_up("db", 1) && f.is_up("invoices", 1));
    cluster
}

#[test]
fn project_from_another_folder_or_host_without_a_common_service_is_refused() {
    let mut cluster = billing();
    for (n, folder) in [(0, "/blog"), (1, "/billing")] {
        let (kind, text) = refused(&deploy(&mut cluster, n, &["web"], from(folder)));
        assert_eq!(kind, RejectionKind::BadRequest);
        for part in ["/billing on n0", &format!("{folder} on n{n}"), "db, invoices", "--stack NAME", "--replace"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
    cluster.run(Duration::from_secs(5));
    assert!(cluster.is_up("db", 1) && cluster.is_up("invoices", 1));
}

#[test]
fn accepted_deploy_names_the_services_that_it_removes() {
    let cases = [
        ("web", from("/billing"), "db, invoices"),
        ("db", from("/checkout-17"), "invoices"),
        ("web", DeployOptions { replace: true, ..from("/blog") }, "db, invoices"),
        ("web", DeployOptions::default(), "db, invoices"),
    ];
    for (name, options, removed) in cases {
        let reply = deploy(&mut billing(), 0, &[name], options);
        let warning = format!("stack shop: not in the file, so stopped and removed: {removed}");
        assert!(written(&reply).warnings.contains(&warning), "{reply:?}");
    }
}

#[test]
fn origin_follows_the_last_deploy_and_goes_with_the_stack() {
    let mut cluster = billing();
    written(&deploy(&mut cluster, 1, &["db", "invoices"], from("/moved")));
    assert!(refused(&deploy(&mut cluster, 0, &["web"], from("/billing"))).1.contains("/moved on n1"));
    let id = cluster.request(0, Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT });
    written(&cluster.reply(id));
    let node = cluster.hosts[0].node.as_ref().expect("the agent runs");
    assert_eq!(node.gossip().state().value(&RecordId::origin(&stack())), None);
}

#[test]
fn stack_of_unknown_origin_is_replaced() {
    let mut cluster = Cluster::new(1);
    written(&deploy(&mut cluster, 0, &["db"], DeployOptions::default()));
    written(&deploy(&mut cluster, 0, &["web"], from("/blog")));
}

#[test]
fn deploy_without_a_count_keeps_a_scaling_that_is_not_on_disk_yet() {
    let uncounted = || DeployOptions { keep_replicas: [key("web").service].into(), ..DeployOptions::default() };
    let mut cluster = Cluster::new(1);
    written(&deploy(&mut cluster, 0, &["web"], uncounted()));
    cluster.until("a new service has one replica", 10, |f| f.is_up("web", 1));
    for replicas in [0, 4] {
        cluster.request(0, Request::Scale { service: key("web"), replicas, ack: Ack::All, timeout: TIMEOUT });
        let reply = deploy(&mut cluster, 0, &["web"], uncounted());
        let is_warned = written(&reply).warnings.iter().any(|text| text.contains("stays at 0 replicas"));
        assert_eq!(is_warned, replicas == 0);
        cluster.run(Duration::from_secs(10));
        assert!(cluster.is_up("web", replicas as usize), "{}", cluster.describe());
    }
    written(&deploy(&mut cluster, 0, &["web"], DeployOptions::default()));
    cluster.until("a file that states a count sets it", 10, |f| f.is_up("web", 1));
}

#[test]
fn provenance_exists_for_the_kept_revisions_only_and_ends_with_the_stack() {
    let mut cluster = Cluster::new(1);
    let count = |cluster: &Cluster| {
        cluster.hosts[0].node.as_ref().expect("a node").gossip().state().of_kind(Kind::PROVENANCE).count()
    };
    for priority in 0..15 {
        let mut request = deployment(&["web"], DeployOptions { externals: Some(Vec::new()), ..from("/shop") });
        if let Request::Deploy { services, .. } = &mut request {
            services.values_mut().for_each(|service| service.spec.priority = priority);
        }
        let id = cluster.request(0, request);
        written(&cluster.reply(id));
    }
    let revisions = crate::requests::revisions::revisions(cluster.hosts[0].node.as_ref().expect("a node"), &key("web"));
    assert_eq!(count(&cluster), revisions.len());
    assert!(revisions.iter().all(|revision| revision.deployed.as_ref().is_some_and(|by| by.author == "ann")));
    let id = cluster.request(0, Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT });
    written(&cluster.reply(id));
    assert_eq!(count(&cluster), 0);
}

#[test]
fn remote_project_stays_the_same_through_another_node() {
    let mut cluster = Cluster::new(2);
    written(&deploy(&mut cluster, 0, &["db"], from("laptop:/billing")));
    let reply = deploy(&mut cluster, 1, &["web"], from("laptop:/billing"));
    assert!(!written(&reply).warnings.concat().contains("last deployed"));
}
