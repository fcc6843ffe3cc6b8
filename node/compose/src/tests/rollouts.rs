//! Rollout policies and canaries: their keys and their errors.

use super::*;

fn policy(keys: &str) -> RolloutPolicy {
    let project = parse_ok(&wrap(&format!("image: x\ndeploy: {keys}")));
    project.policies.values().next().copied().unwrap_or_default()
}

#[test]
fn update_and_rollback_config_are_parsed_or_refused() {
    assert_eq!(policy("{replicas: 2}"), RolloutPolicy::default());
    let swarm = policy("{update_config: {}}").update;
    assert_eq!((swarm.parallelism, swarm.on_failure), (1, FailureAction::Pause), "Swarm's defaults");
    let full = policy(
        "{update_config: {parallelism: 0, delay: 10s, order: start-first, monitor: 1m, max_failure_ratio: 0.25, \
         failure_action: rollback}, rollback_config: {parallelism: 3, failure_action: continue}}",
    );
    let expected = UpdatePolicy {
        parallelism: 0,
        delay: Duration::from_secs(10),
        order: UpdateOrder::StartFirst,
        monitor: Duration::from_secs(60),
        max_failure_ppm: 250_000,
        on_failure: FailureAction::Rollback,
    };
    assert_eq!(full.update, expected);
    assert_eq!((full.rollback.parallelism, full.rollback.on_failure), (3, FailureAction::Continue));
    check(&[
        (
            "deploy: {update_config: {order: both}}",
            &["4:37: services.s.deploy.update_config.order: \"both\" is not a valid order"],
        ),
        (
            "deploy: {update_config: {max_failure_ratio: 1.5}}",
            &["4:49: services.s.deploy.update_config.max_failure_ratio: \"1.5\" is not a valid ratio"],
        ),
        (
            "ports: ['127.0.0.1:80:80']\ndeploy: {mode: global, update_config: {order: start-first}}",
            &["5:51: services.s.deploy.update_config.order: start-first is impossible for a global service"],
        ),
        (
            "deploy: {rollback_config: {failure_action: rollback}}",
            &["4:48: services.s.deploy.rollback_config.failure_action: \"rollback\" is not a valid failure action"],
        ),
    ]);
}

#[test]
fn canary_keys_are_parsed_or_refused() {
    let canary = |text: &str| {
        let project = parse_ok(&wrap(&format!("image: x\ndeploy: {{replicas: 3}}\nx-dunlin: {{canary: {text}}}")));
        project.policies.values().next().and_then(|policy| policy.canary)
    };
    assert_eq!(canary("{count: 1}"), Some(Canary { count: 1, promotion: Promotion::ByHand }));
    let by_health = Promotion::ByHealth(Duration::from_secs(60));
    assert_eq!(canary("{count: 2, promote: by-health, after: 60s}"), Some(Canary { count: 2, promotion: by_health }));
    check(&[
        (
            "deploy: {replicas: 2}\nx-dunlin: {canary: {count: 3}}",
            &["5:32: services.s.x-dunlin.canary.count: 3 canaries but only 2 replicas"],
        ),
        (
            "deploy: {mode: global}\nx-dunlin: {canary: {count: 1}}",
            &["5:24: services.s.x-dunlin.canary: a global service cannot have canaries"],
        ),
        ("x-dunlin: {canary: {promote: by-hand}}", &["4:24: services.s.x-dunlin.canary: the canary has no 'count'"]),
        (
            "x-dunlin: {canary: {count: 1, after: 5s}}",
            &["4:42: services.s.x-dunlin.canary.after: 'after' does not apply to canaries"],
        ),
    ]);
}

#[test]
fn only_replicated_services_without_count_are_listed_as_such() {
    let project = parse_ok(
        "services:
  plain: {image: i}
  one: {image: i, deploy: {replicas: 1}}
  scaled: {image: i, scale: 1}
  job: {image: i, deploy: {mode: replicated-job}}
  each: {image: i, deploy: {mode: global}}",
    );
    assert_eq!(project.without_count.iter().map(ToString::to_string).collect::<Vec<_>>(), ["plain"]);
}
