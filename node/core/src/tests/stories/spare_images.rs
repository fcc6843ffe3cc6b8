//! Nodes fetch the image of a replica that they may have to take over.

use dunlin_gossip::model::{Mode, Service, Workload};
use dunlin_placement::K;

use super::failures::{container, with_engines};
use super::*;
use crate::images::cache::CachePlan;
use crate::images::spares::Spares;
use crate::view::View;

const PINNED: &str = "web:1@sha256:00";

fn with_image(image: &str) -> Service {
    let mut service = container();
    if let Workload::Docker(container) = &mut service.spec.workload {
        container.image = image.to_string();
    }
    service
}

fn running(nodes: usize, web: Service) -> Cluster {
    let mut cluster = with_engines(nodes);
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is up", 20, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(2));
    cluster
}

fn view(cluster: &Cluster, n: usize) -> &View {
    cluster.hosts[n].node.as_ref().expect("it runs").view()
}

fn list_fetchers(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.hosts.len()).filter(|n| !Spares::new(view(cluster, *n)).wanted.is_empty()).collect()
}

#[test]
fn node_that_takes_a_replica_over_is_among_the_few_that_fetch_its_image() {
    let mut cluster = running(K + 4, with_image(PINNED));
    let (_, owner) = cluster.placed("web")[0];
    let fetchers = list_fetchers(&cluster);
    assert_eq!(fetchers.len(), K);
    assert!(!fetchers.contains(&owner));
    cluster.kill(owner);
    cluster.until("it is up elsewhere", 30, |f| f.placed("web").iter().any(|(_, n)| fetchers.contains(n)));
}

#[test]
fn image_of_a_single_replica_comes_from_its_node_and_not_from_the_registry() {
    let cluster = running(3, with_image(PINNED));
    let (_, owner) = cluster.placed("web")[0];
    assert_eq!(CachePlan::new(view(&cluster, (owner + 1) % 3), "sha256:00").pullers, [id(owner)]);
    assert_eq!(CachePlan::new(view(&cluster, owner), "sha256:00").pullers, []);
}

#[test]
fn no_node_fetches_a_bare_tag_or_the_image_of_a_service_that_is_tied_to_data() {
    assert_eq!(list_fetchers(&running(3, with_image("web:1"))), [0; 0]);
    let mut tied = with_image(PINNED);
    tied.spec.constraints.push(Constraint::on_volume("data"));
    assert_eq!(list_fetchers(&running(3, tied)), [0; 0]);
}

#[test]
fn image_that_a_service_with_data_shares_is_fetched_for_the_service_without() {
    let mut cluster = running(3, with_image(PINNED));
    let mut tied = with_image(PINNED);
    tied.spec.constraints.push(Constraint::on_volume("data"));
    cluster.deploy(0, &[("web", with_image(PINNED)), ("db", tied)]);
    cluster.until("it is up", 20, |f| f.is_up("db", 1));
    let hosts = ["web", "db"].map(|name| cluster.placed(name)[0].1);
    let others: Vec<usize> = (0..3).filter(|n| !hosts.contains(n)).collect();
    assert_eq!(list_fetchers(&cluster), others);
}

#[test]
fn image_of_an_earlier_revision_is_unused_and_no_longer_wanted() {
    let mut cluster = running(3, with_image(PINNED));
    cluster.deploy(0, &[("web", with_image("web:2@sha256:01"))]);
    cluster.run(Duration::from_secs(30));
    let (_, owner) = cluster.placed("web")[0];
    let Spares { unused, wanted } = Spares::new(view(&cluster, (owner + 1) % 3));
    assert_eq!(wanted, ["web:2@sha256:01"]);
    assert!(unused.contains(PINNED));
    assert_eq!(Spares::new(view(&cluster, owner)), Spares::default());
}

#[test]
fn image_of_a_stopped_service_is_no_spare() {
    let mut cluster = running(2, with_image(PINNED));
    let stopped = Service { mode: Mode::Replicated(0), ..with_image(PINNED) };
    cluster.deploy(0, &[("web", stopped)]);
    cluster.run(Duration::from_secs(30));
    for n in 0..2 {
        assert_eq!(Spares::new(view(&cluster, n)), Spares::default());
    }
}
