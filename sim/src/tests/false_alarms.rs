//! Scenarios in which dunlin does nothing wrong. A broken promise here points to the simulated world or to a checker.

use crate::cli::{RunOptions, run_scenario};
use crate::scenario::parse;

fn assert_promises_hold(text: &str) -> Result<(), String> {
    let scenario = parse("test", text)?;
    let options = RunOptions { scenario: scenario.name.clone(), nodes: None, seeds: 1..=3, jobs: 1, json: true };
    for outcome in run_scenario(scenario, &options)? {
        assert_eq!(outcome.violations, []);
    }
    Ok(())
}

#[test]
fn job_that_ends_while_its_agent_is_paused_does_not_time_out() -> Result<(), String> {
    assert_promises_hold(
        r#"
name: paused-agent
about: a job ends in time while its agent is paused and its links time out
hosts: 3
start: joined
services:
  - name: work
    replicas: 3
    finish-after: 1s
    spec:
      mode: {"Job": {"completions": 3, "parallelism": 3, "backoff_limit": 0, "timeout": {"secs": 4, "nanos": 0}}}
      restart: {"condition": "OnFailure"}
timeline:
  - {at: 5s, deploy: }
  - {at: 5500ms, partition: [0]}
  - {at: 5500ms, pause: {hosts: 100%, time: 40s}}
  - {at: 46s, heal: }
settle: 60s
end: 110s
"#,
    )
}

#[test]
fn job_of_the_old_version_may_finish_during_an_update_before_a_rollback() -> Result<(), String> {
    assert_promises_hold(
        r#"
name: update-before-rollback
about: a scheduled dump of the old version still runs during an ordinary update, long before any rollback
hosts: 3
start: joined
compose:
  text: |
    services:
      db: {image: postgres, volumes: ["data:/var/lib/postgresql/data"]}
      dump: {image: dump, volumes: ["data:/data"], x-dunlin: {schedule: {cron: "* * * * *"}}}
    volumes: {data: }
  processes:
    dump: {finish-after: 20s}
timeline:
  - {at: 3s, deploy: }
  - {at: 20s, protect: [0]}
  - {at: 125s, deploy: }
  - {at: 210s, roll-back-data: [0]}
settle: 100s
end: 320s
"#,
    )
}

#[test]
fn replica_of_a_global_service_is_no_loss_of_a_drain() -> Result<(), String> {
    assert_promises_hold(
        "
name: drain-with-global-service
about: a drain stops the host's replica of a global service, which is no loss
hosts: 4
start: running
compose:
  text: |
    services:
      logs: {image: logs, deploy: {mode: global}}
timeline:
  - {at: 20s, drain: [0]}
settle: 30s
limits: {drain-losses: 0}
end: 60s
",
    )
}

#[test]
fn service_spreads_over_zones_without_a_list_of_nodes() -> Result<(), String> {
    assert_promises_hold(
        "
name: zones-without-labels
about: hosts in `zones` have the label `zone`, also without a list of `nodes`
hosts: 9
start: joined
zones: {count: 3, latency: metro}
compose:
  text: |
    services:
      web:
        image: web
        deploy: {replicas: 6}
        x-dunlin: {max_skew: {zone: 1}}
timeline:
  - {at: 3s, deploy: }
settle: 30s
limits: {deploy: 10s}
end: 60s
",
    )
}

#[test]
fn numbered_stacks_get_addresses_in_the_service_network() -> Result<(), String> {
    assert_promises_hold(
        "
name: stacks-in-service-network
about: a service in several stacks runs in the service network; nothing fails
hosts: 3
start: running
service-network: {}
services:
  - {name: web, replicas: 1, stacks: 1/host}
timeline: []
settle: 60s
end: 90s
",
    )
}
