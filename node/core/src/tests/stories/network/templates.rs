//! Swarm's templates: what a container starts with, and the names that its host name gives it.

use std::net::IpAddr;
use std::sync::Arc;

use dunlin_gossip::model::{Mount, MountSource, Slot, Volume};
use dunlin_names::MemberNames as _;
use dunlin_network::NetworkNames;

use super::*;
use crate::contract::{RUN_OF_LABEL, StartSpec};

fn mount(name: &str) -> Mount {
    let source = MountSource::Volume(Volume { name: Some(name.to_string()), ..Volume::default() });
    Mount { target: "/data".to_string(), read_only: false, source }
}

/// Two replicas with templates, as 0.5.0 has stored them.
fn stored_queue() -> Service {
    let options = vec![
        ContainerOption::Hostname("MQ-{{.Task.Slot}}".to_string()),
        ContainerOption::DomainName("example.org".to_string()),
        ContainerOption::Mounts(vec![mount("mq-{{.Task.Slot}}")]),
    ];
    let mut service = containers_with(2, options);
    let variables = [("TASK", "{{.Task.Name}} on {{.Node.ID}}"), ("FORMAT", "{{.Names}}")];
    service.spec.environment.extend(variables.map(|(name, text)| (name.to_string(), text.to_string())));
    service
}

fn queue() -> Service {
    let mut service = stored_queue();
    if let Workload::Docker(container) = &mut service.spec.workload {
        container.options.push(ContainerOption::Templates);
    }
    service
}

fn deploy(services: &[(&str, Service)]) -> Cluster {
    let mut cluster = cluster_with_network(2);
    written(&cluster.deploy(0, services));
    cluster.until("all run", 30, |cluster| services.iter().all(|(name, _)| is_reachable(cluster, name, 2)));
    cluster
}

fn find_start(cluster: &Cluster, slot: u32) -> &StartSpec {
    let mut running = cluster.hosts.iter().flat_map(|host| host.running.values());
    running.find(|run| run.replica.service == key("mq") && run.replica.slot == Slot::Number(slot)).expect("it runs")
}

/// The addresses of a name for the first replica of `mq`.
fn resolve(cluster: &Cluster, name: &str) -> Option<Vec<IpAddr>> {
    let names = NetworkNames::new(Arc::new(map(cluster, 0).clone()), id(0));
    let client = names.container(find_start(cluster, 1).network_address?)?;
    Some(names.resolve(client, name)?.addresses)
}

#[test]
fn replica_starts_with_its_own_values() {
    let cluster = deploy(&[("mq", queue())]);
    let start = find_start(&cluster, 2);
    assert!(start.workload.options().contains(&ContainerOption::Hostname("MQ-2".to_string())));
    assert_eq!(start.workload.mounts(), [mount("mq-2")]);
    assert_eq!(start.environment["TASK"], format!("shop_mq.2.{} on {}", start.alloc, start.node));
    assert_eq!(start.environment["FORMAT"], "{{.Names}}");
}

#[test]
fn stored_service_keeps_its_text() {
    let cluster = deploy(&[("mq", stored_queue())]);
    assert_eq!(find_start(&cluster, 2).workload, stored_queue().spec.workload);
    assert_eq!(resolve(&cluster, "mq-2"), None);
}

#[test]
fn host_name_leads_only_to_its_replica() {
    let mut run = queue();
    run.spec.labels.insert(RUN_OF_LABEL.to_string(), "mq".to_string());
    let mut apart = queue();
    apart.spec.networks.attachments.push(dunlin_gossip::model::Attachment {
        network: dunlin_gossip::model::NetworkRef::Own("apart".to_string()),
        aliases: Vec::new(),
        fixed_address: None,
        is_internal: false,
    });
    let cluster = deploy(&[("mq", queue()), ("run", run), ("apart", apart)]);

    let second = find_start(&cluster, 2).network_address.expect("an address");
    assert_eq!(resolve(&cluster, "mq-2"), Some(vec![second.into()]));
    assert_eq!(resolve(&cluster, "mq-2.example.org"), Some(vec![second.into()]));
    assert_eq!(resolve(&cluster, "mq-3"), None);
}
