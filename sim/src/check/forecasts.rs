//! Forecasts: the loss of a host has the outcome that `whatif` has predicted on another host.
//!
//! Each service has as many ready replicas as the listed moves leave it. An application that was called safe runs, and
//! one that was not has lost something. A forecast is checked if it was made in a settled cluster, for one `pull-plug`
//! that no other step follows too soon. A loss that could separate sites is left to P16.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::query::ask::{DataAction, ReplicaAction, Supposed, list_critical_nodes};
use dunlin_gossip::model::{Service, ServiceKey, StackName, VolumeName};

use super::p13_failover::{SURVIVAL_TIME, forecast_loss};
use super::subjects::Subjects;
use super::{expected, p1_convergence, p3_dependencies, p3_host_faults, p3_progress, p5_one_claim, p16_visitors};
use crate::scenario::{Action, DataOrder, Order, Target};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;
use crate::world::workload::Behaviour;

const PROMISE: &str = "forecasts";

/// A forecast whose loss has happened, and whose outcome is not due yet.
#[derive(Debug)]
pub(crate) struct PendingForecast {
    at: Nanos,
    host: HostNo,
    supposed: Supposed,
    /// The services whose processes run until they are stopped.
    services: BTreeMap<ServiceKey, Replicas>,
    /// The services that had a process exit with code 0 before the loss.
    finished: BTreeSet<ServiceKey>,
}

/// The number of a service's ready replicas.
#[derive(Clone, Copy, Debug)]
struct Replicas {
    before: usize,
    predicted: usize,
    /// True if the service should have one. A global service need not suit any host.
    is_needed: bool,
}

/// Drops the last forecast. If the step that is about to run pulls a plug, asks `whatif` about it.
pub(crate) fn record_step(world: &mut World, action: &Action) {
    world.checks.forecast = None;
    let Action::Order { how: Order::Data(DataOrder::PullPlug), hosts: Target::Hosts(hosts) } = action else { return };
    let [host] = hosts[..] else { return };
    if !is_predictable(world) {
        return;
    }
    let Some(supposed) = forecast_loss(world, &[host]) else { return };
    if may_release_dependents(world, &supposed) {
        return;
    }

    let mut services = BTreeMap::new();
    for (key, service) in expected::wanted(world).into_iter().filter(|(_, service)| is_steady(service)) {
        let before = list_ready_hosts(world, &key);
        let left = before.iter().filter(|no| **no != host).count();
        let predicted = read_prediction(world, &supposed, &key, left);
        let is_needed = service.mode.count().map_or(!before.is_empty(), |count| count > 0);
        services.insert(key, Replicas { before: before.len(), predicted, is_needed });
    }
    if let Some(stack) = find_risk_that_lose_any_misses(world, host, &supposed) {
        let detail = format!("{stack} would not survive the loss of host {host}, but `--lose-any` calls it safe");
        world.violation(PROMISE, Subjects::of_hosts([host]).with_topic("lose-any"), detail);
    }

    let successes = world.truth.self_exited.iter().filter(|(_, (_, has_succeeded))| *has_succeeded);
    let finished = successes.map(|(replica, _)| replica.service.clone()).collect();
    world.checks.forecast = Some(PendingForecast { at: world.now, host, supposed, services, finished });
}

/// True if nothing but the loss will change which replicas run.
fn is_predictable(world: &World) -> bool {
    let has_nat = world.net.internet.as_ref().is_some_and(|it| it.entries().count() < world.hosts.len());
    !has_nat
        && world.scenario.load.is_empty()
        && p1_convergence::members_disagree(world, 0).is_none()
        && p3_host_faults::check(world).is_ok()
        && p3_progress::check(world).is_ok()
        && p5_one_claim::check(world).is_ok()
}

/// True if the loss lets a waiting replica start while some service waits for a dependency. `whatif` does not predict
/// the starts that follow, and calls such an application down anyway.
fn may_release_dependents(world: &World, supposed: &Supposed) -> bool {
    supposed.changes.iter().any(|change| change.action() == Some(ReplicaAction::Start))
        && expected::wanted(world).iter().any(|(key, service)| p3_dependencies::waits(world, key, service))
}

/// True if a service's processes neither end nor fail by themselves.
fn is_steady(service: &Service) -> bool {
    let it = Behaviour::of(&service.spec.workload);
    it.is_long_running() && !it.is_bad() && it.crash_ms == 0 && it.hang_ms == 0 && it.fail_one_in == 0
}

/// The host of each ready process of a service.
fn list_ready_hosts(world: &World, key: &ServiceKey) -> Vec<HostNo> {
    let mut hosts = Vec::new();
    for host in &world.hosts {
        let ready = host.processes.all.values().filter(|it| it.replica.service == *key && it.is_ready(world.now));
        hosts.extend(ready.map(|_| host.no));
    }
    hosts
}

/// Reads from a forecast how many replicas a service would have. `left` of them run on the hosts that are not lost.
fn read_prediction(world: &World, supposed: &Supposed, key: &ServiceKey, left: usize) -> usize {
    let stopped = supposed.data.iter().filter(|change| change.action() == Some(DataAction::Stop));
    let stopped: BTreeSet<VolumeName> = stopped.flat_map(|it| &it.volumes).cloned().map(VolumeName).collect();
    if world.data.mounts.get(key).is_some_and(|volumes| volumes.iter().any(|name| stopped.contains(name))) {
        return 0;
    }

    let prefix = format!("{key}.");
    let moves = supposed.changes.iter().filter(|change| change.replica.starts_with(&prefix));
    let stops = moves.clone().filter(|it| !it.from.is_empty() && !supposed.gone.contains(&it.from)).count();
    let starts = moves.filter(|it| !it.to.is_empty()).count();
    (left + starts).saturating_sub(stops)
}

fn list_stacks_at_risk(supposed: &Supposed) -> impl Iterator<Item = &str> {
    supposed.applications.iter().filter(|it| !it.survives).map(|it| it.stack.as_str())
}

/// A stack that would not survive the loss of a host, and would survive each loss that `--lose-any` tries.
fn find_risk_that_lose_any_misses(world: &World, host: HostNo, supposed: &Supposed) -> Option<String> {
    let mut missed: BTreeSet<&str> = list_stacks_at_risk(supposed).collect();
    let node = (0..world.host_count()).filter(|no| *no != host).find_map(|no| world.ready_node(no))?;
    for critical in list_critical_nodes(node.view(), &node.voters().voters) {
        let other = forecast_loss(world, &[*world.by_id.get(&critical)?])?;
        missed.retain(|stack| list_stacks_at_risk(&other).all(|found| found != *stack));
    }
    missed.first().map(ToString::to_string)
}

/// Compares the forecast with the outcome, once that is due.
pub(super) fn check(world: &mut World) {
    let now = world.now;
    let Some(forecast) = world.checks.forecast.take_if(|it| it.at + SURVIVAL_TIME <= now) else { return };
    check_replicas(world, &forecast);
    let stacks: BTreeSet<&StackName> = forecast.services.keys().map(|key| &key.stack).collect();
    for stack in stacks {
        check_verdict(world, &forecast, stack);
    }
}

fn check_replicas(world: &mut World, forecast: &PendingForecast) {
    let host = forecast.host;
    for (key, Replicas { before, predicted, .. }) in &forecast.services {
        let hosts = list_ready_hosts(world, key);
        if hosts.len() != *predicted {
            let moves = forecast.supposed.changes.iter();
            let moves: Vec<String> = moves.map(|it| format!("{} {} {}", it.action, it.replica, it.to)).collect();
            let detail = format!(
                "without host {host}, {key} should have {predicted} of its {before} replicas, but runs on hosts \
                 {hosts:?}; `whatif` said: {}",
                moves.join(", ")
            );
            world.violation(PROMISE, Subjects::of_service(key, [host]).with_topic("replicas"), detail);
        }

        let prefix = format!("{key}.");
        if predicted < before {
            world.faults.count_effect(if *predicted == 0 { "forecast-down" } else { "forecast-fewer" });
        } else if forecast.supposed.changes.iter().any(|change| change.replica.starts_with(&prefix)) {
            world.faults.count_effect("forecast-back");
        }
    }
}

fn check_verdict(world: &mut World, forecast: &PendingForecast, stack: &StackName) {
    let host = forecast.host;
    let application = forecast.supposed.applications.iter().find(|it| it.stack == stack.as_str());
    let risk = application.and_then(|it| it.risks.first());
    let mut needed = forecast.services.iter().filter(|(key, replicas)| key.stack == *stack && replicas.is_needed);
    let down = needed.clone().map(|(key, _)| key).find(|key| list_ready_hosts(world, key).is_empty());
    let was_whole = needed.all(|(_, replicas)| replicas.before > 0);

    match (risk, down) {
        (None, Some(key)) => {
            let detail = format!("`whatif` called the loss of host {host} safe, but {key} is down");
            world.violation(PROMISE, Subjects::of_service(key, [host]).with_topic("false-green"), detail);
        }
        (Some(risk), None) if was_whole && is_unharmed(world, forecast, stack) => {
            let detail = format!("{stack} has survived the loss of host {host}, but `whatif` said: {}", risk.why);
            world.violation(PROMISE, Subjects::of_hosts([host]).with_topic("false-alarm"), detail);
        }
        (None, None) | (Some(_), _) => {}
    }
}

/// True if a stack whose steady services all run has certainly lost nothing else: no other service, data or URL.
fn is_unharmed(world: &World, forecast: &PendingForecast, stack: &StackName) -> bool {
    let in_use = forecast.services.iter().filter(|(_, replicas)| replicas.before > 0);
    let in_use: BTreeSet<&VolumeName> = in_use.filter_map(|(key, _)| world.data.mounts.get(key)).flatten().collect();
    let adds_zone = |action: &Action| matches!(action, Action::Order { how: Order::AddPublicZone, .. });
    let has_public_zone = world.scenario.timeline.iter().any(|step| adds_zone(&step.action));

    expected::wanted(world).iter().filter(|(key, _)| key.stack == *stack).all(|(key, service)| {
        let has_run =
            forecast.services.contains_key(key) || forecast.finished.contains(key) || service.mode.job().is_some();
        let has_its_data = world.data.mounts.get(key).into_iter().flatten().all(|name| in_use.contains(name));
        // No floating address has an owner here, so a fixed port ends with the address of its host.
        let has_fixed_port = service.spec.ports.iter().any(|port| port.published.is_some());
        let has_its_routes = service.spec.http.is_empty() || (has_public_zone && p16_visitors::is_visited(world, key));
        has_run && has_its_data && !has_fixed_port && has_its_routes
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_core::query::ask::Risk;
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    /// The broken parts of the promise, if `falsify` edits the forecast about the loss of the host of `web`.
    fn list_topics(cpu_of_others: u32, falsify: impl Fn(&mut PendingForecast)) -> Vec<String> {
        let text = format!(
            "name: x\nabout: y\nstart: running\nnodes: [{{count: 1}}, {{count: 2, cpu-milli: {cpu_of_others}}}]\n\
             services: [{{name: web, replicas: 1, on: [0], cpu-milli: 2000}}]\n\
             timeline: [{{at: 5s, pull-plug: [0]}}]\nsettle: 60s\nend: 70s\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text).expect("a scenario")), Seed(1));
        world.advance(6 * SECOND);
        falsify(world.checks.forecast.as_mut().expect("a forecast"));
        world.advance(SURVIVAL_TIME);
        assert!(world.checks.forecast.is_none(), "it has been checked");
        world.checks.violations.iter().filter_map(|it| it.topic.clone()).collect()
    }

    #[test]
    fn true_forecast_breaks_nothing() {
        assert_eq!(list_topics(4_000, |_| {}), [""; 0]);
        assert_eq!(list_topics(1_000, |_| {}), [""; 0]);
    }

    #[test]
    fn wrong_number_of_replicas_is_a_violation_in_both_directions() {
        for (cpu, wrong) in [(4_000, 0), (1_000, 1)] {
            let falsify = |it: &mut PendingForecast| it.services.values_mut().for_each(|it| it.predicted = wrong);
            assert_eq!(list_topics(cpu, falsify), ["replicas"]);
        }
    }

    #[test]
    fn safe_loss_that_leaves_a_service_down_is_a_violation() {
        assert_eq!(list_topics(1_000, |it| it.supposed.applications.clear()), ["false-green"]);
    }

    #[test]
    fn risk_for_an_application_that_survives_is_a_violation() {
        assert_eq!(list_topics(4_000, |it| it.supposed.applications[0].risks.push(Risk::default())), ["false-alarm"]);
    }
}
