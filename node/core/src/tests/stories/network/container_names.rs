//! Which containers get their `container_name`.

use std::collections::BTreeMap;

use dunlin_gossip::model::{Service, StackName};

use super::{TIMEOUT, cluster_with_network, containers_with};
use crate::contract::{Ack, ContainerNames, DeployOptions, Request};
use crate::tests::stories::cluster::{Cluster, key};
use crate::tests::stories::written;

fn named(replicas: u32) -> Service {
    let mut service = containers_with(replicas, Vec::new());
    service.spec.networks.container_name = Some("db".to_string());
    service.spec.cased_container_name = Some("DB".to_string());
    service
}

/// Deploys a stack of one service, and returns the names with which its first container starts.
fn start(cluster: &mut Cluster, stack: &str, name: &str, service: Service) -> ContainerNames {
    let stack = StackName::new(stack).expect("a name");
    let request = Request::Deploy {
        stack: stack.clone(),
        services: [(key(name).service, service)].into(),
        policies: BTreeMap::new(),
        waves: None,
        options: DeployOptions::default(),
        ack: Ack::Default,
        timeout: TIMEOUT,
    };
    let request = cluster.request(0, request);
    written(&cluster.reply(request));
    let names = |cluster: &Cluster| {
        cluster.hosts[0].starts.iter().find(|start| start.replica.service.stack == stack).map(|it| it.names.clone())
    };
    cluster.until("it starts", 30, |cluster| names(cluster).is_some());
    names(cluster).expect("it has started")
}

#[test]
fn container_name_is_used_only_for_a_single_replica() {
    for (replicas, expected) in [(1, Some("DB")), (2, None)] {
        let names = start(&mut cluster_with_network(1), "shop", "postgres", named(replicas));
        assert_eq!(names.custom.as_deref(), expected);
    }
}

#[test]
fn container_name_yields_to_a_service_of_another_stack_whichever_starts_first() {
    let mut cluster = cluster_with_network(1);
    start(&mut cluster, "shop", "postgres", named(1));
    let names = start(&mut cluster, "blog", "db", containers_with(1, Vec::new()));
    assert_eq!(names.revoked, ["DB".to_string()].into());
    assert_eq!(start(&mut cluster, "wiki", "postgres", named(1)).custom, None);
}
