//! Stacks that share a folder: what a deploy says, and what a restore takes.

use dunlin_gossip::model::{PointId, StackName};

use super::backups::send;
use super::copy_reports::{GROUP, mounting, volume};
use super::failures::with_engines;
use super::rollbacks::deploy_with_folders;
use super::*;
use crate::data::deploy::{self, Decided, Deploy, Survey};
use crate::view::View;

fn view_of(cluster: &Cluster) -> &View {
    cluster.hosts[0].node.as_ref().expect("it runs").view()
}

fn deploy_both(of_shop: &[&str], of_staging: &[&str]) -> Cluster {
    let mut cluster = with_engines(1);
    deploy_with_folders(&mut cluster, "shop", 1, of_shop);
    deploy_with_folders(&mut cluster, "staging", 1, of_staging);
    cluster
}

/// Asks for the restore of a folder from a point with these roots.
fn restore(cluster: &mut Cluster, name: &str, roots: &[&str]) -> Reply {
    let point = PointId { node: id(0), group: GROUP, id: "point".to_string(), target: None };
    let roots = roots.iter().map(|root| volume(root)).collect();
    send(cluster, 0, Request::RestoreData { volume: volume(name), point, roots })
}

fn list_restored(cluster: &Cluster) -> Vec<&str> {
    view_of(cluster).moves().values().flat_map(|order| order.members.keys()).map(|name| name.0.as_str()).collect()
}

#[test]
fn restore_takes_neither_the_data_of_another_stack_nor_a_shared_folder() {
    let mut cluster = deploy_both(&["/shop", "/uploads"], &["/db", "/logs", "/uploads"]);
    let reply = restore(&mut cluster, "/db", &["/db", "/logs", "/shop", "/uploads"]);
    assert_eq!(list_restored(&cluster), ["/db", "/logs"]);
    assert_eq!(
        written(&reply).warnings,
        [
            "/uploads is shared with stack shop, so it stays; to restore it too, name it",
            "the services of stack shop stop for a moment too"
        ]
    );
}

#[test]
fn restore_takes_a_folder_that_another_stack_only_reads() {
    let mut cluster = deploy_both(&["/shop", "/uploads"], &["/db", "/uploads:ro"]);
    written(&restore(&mut cluster, "/shop", &["/db", "/shop", "/uploads"]));
    assert_eq!(list_restored(&cluster), ["/shop", "/uploads"]);
}

#[test]
fn restore_that_names_a_shared_folder_takes_only_that() {
    let mut cluster = deploy_both(&["/shop", "/uploads"], &["/db", "/uploads"]);
    written(&restore(&mut cluster, "/uploads", &["/db", "/shop", "/uploads"]));
    assert_eq!(list_restored(&cluster), ["/uploads"]);
}

#[test]
fn restore_is_refused_if_its_folder_lies_in_one_that_another_stack_writes_to() {
    let mut cluster = deploy_both(&["/srv/shop"], &["/srv"]);
    assert!(refused(&restore(&mut cluster, "/srv/shop", &["/srv"])).1.contains("it lies in /srv"));
}

/// Decides the deploy of a third stack that writes to these folders.
fn decide_deploy(cluster: &Cluster, folders: &[&str]) -> Decided {
    let stack = StackName::new("blog").expect("a name");
    let facts = deploy::Cluster::of(view_of(cluster), Some(&stack));
    let services = [(key("db").service, mounting(folders, folders))].into();
    let deploy = Deploy::new(stack, services, [].into(), &Default::default(), &facts);
    deploy.decide(&facts, &Survey::new()).expect("no obstacle")
}

#[test]
fn deploy_warns_of_other_writers_and_notes_other_readers() {
    let cluster = deploy_both(&["/shop", "/uploads"], &["/db", "/uploads:ro"]);
    let decided = decide_deploy(&cluster, &["/uploads"]);
    assert_eq!(
        decided.warnings().collect::<Vec<_>>(),
        ["/uploads is shared with stack shop, and each writes to it; if that is not meant, mount another"]
    );
    assert_eq!(decided.remarks().collect::<Vec<_>>(), ["/uploads is shared with stack staging"]);
}
