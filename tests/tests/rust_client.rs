//! Runs the manual's example of the Rust client, from `node/api/src/lib.rs`, against a real agent.

use std::path::Path;
use std::time::Duration;

use dunlin_api::{Ack, Client, ListServices, ScaleBody, ScaleService};
use dunlin_tests::cluster::Cluster;

const STACK: &str = "services:
  web:
    command: sleep 100000
    deploy: {resources: {reservations: {cpus: '0.05', memory: 8M}}}
";

/// Users have copied these lines from the manual, so they have to compile as they are.
fn run_example(data_dir: &Path) -> Result<(), dunlin_api::Error> {
    let client = Client::local(Path::new(data_dir));
    let body = ScaleBody { service: "shop/web".into(), replicas: 5, ack: Ack::Default, timeout_ms: 10_000 };
    let written = client.send(ScaleService, &body, Duration::from_secs(10))?;
    for row in client.at_least(Some(written.hlc)).get(ListServices)? {
        println!("{}: {} of {} ready", row.service, row.ready, row.replicas_wanted);
    }
    Ok(())
}

#[test]
fn example_scales_a_service() {
    let cluster = Cluster::start(1);
    assert!(cluster.deploy(0, STACK, &[]).status.success());

    run_example(&cluster.nodes[0].dir).unwrap();

    let rows = Client::local(&cluster.nodes[0].dir).get(ListServices).unwrap();
    assert_eq!((rows[0].service.as_str(), rows[0].replicas_wanted), ("shop/web", 5));
}

#[test]
fn this_file_has_each_line_of_the_example() {
    let example = include_str!("../../node/api/src/lib.rs").split("```").nth(1).expect("an example");
    let example = example.replace("\"/var/lib/dunlin\"", "data_dir");
    let lines = example.lines().filter_map(|line| line.strip_prefix("//! "));
    for line in lines.filter(|line| !line.starts_with('#')) {
        assert!(include_str!("rust_client.rs").contains(line), "{line}");
    }
}
