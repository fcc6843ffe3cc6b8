//! Optional features of a swarm scenario. Each has its own generator, so it does not affect the seed's other choices.
//! This module adds no faults: taints and labels that move work off a host are operator decisions.

use std::collections::BTreeMap;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{
    Affinity, Constraint, ConstraintOp, DeviceGroup, DeviceRequest, ExtraCapacity, FailureAction, Job, Mode, PortRange,
    Preemptible, Prefer, PublishScope, Resources, RolloutPolicy, ServiceName, Skew, Strategy, TaintEffect,
    WHOLE_DEVICE,
};
use dunlin_gossip::rng::Rng;
use dunlin_gossip::time::Duration;

use super::FIRST;
use crate::scenario::{
    Action, Count, Crash, Files, InitialOrders, NodeLine, Order, RolloutCommand, Scenario, ServiceLine, ServiceNetwork,
    Step, Target, policy, service_from_model,
};
use crate::world::queue::{MS, Nanos, SECOND};
use crate::world::workload::Behaviour;

/// The time from the first deploy until claims reserve their learnt usage.
const LEARNS: Nanos = 340 * SECOND;

pub(super) fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[usize::try_from(rng.below(from.len() as u64)).unwrap_or(0)]
}

/// A constraint to hosts with an SSD.
fn on_ssd() -> Vec<Constraint> {
    let attribute = "node.labels.disk".to_owned();
    let value = "ssd".to_owned();
    vec![Constraint { attribute, op: ConstraintOp::Equal, value }]
}

/// In one of six scenarios, makes hosts differ and gives one service a placement rule.
pub(super) fn vary_hosts(scenario: &mut Scenario, mut rng: Rng) {
    if rng.below(6) != 0 || scenario.hosts < 4 {
        return;
    }
    let small = Resources { cpu_milli: 2_000, memory_bytes: 4 << 30 };
    let some = scenario.hosts.div_ceil(2);
    let node = |count, capacity, labels: &[(&str, &str)]| NodeLine {
        count,
        name: None,
        capacity,
        supply: ExtraCapacity::default(),
        labels: labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect_map(),
        zone: None,
        ordered: InitialOrders::default(),
    };
    scenario.nodes = vec![node(some, scenario.capacity, &[("disk", "ssd")]), node(scenario.hosts - some, small, &[])];
    let Some(line) = scenario.services.first_mut() else { return };
    let mut service = crate::operators::service(line, 0, 1);
    match rng.below(3) {
        0 => service.spec.constraints = on_ssd(),
        1 => service.spec.placing.spread = vec!["zone".to_owned()],
        _ => service.spec.placing.max_per_node = Some(1),
    }
    let replicas = line.replicas;
    let behaviour = line.behaviour;
    *line = ServiceLine { replicas, behaviour, ..service_from_model(&line.name, service, line.rollout) };
}

/// In half of the scenarios with equal hosts, gives a service a placement, affinity, port, device or conflict rule.
pub(super) fn add_placement_rule(scenario: &mut Scenario, mut rng: Rng) {
    if rng.below(2) != 0 || !scenario.nodes.is_empty() {
        return;
    }
    let is_plain = |line: &ServiceLine| {
        line.behaviour.finish_ms == 0
            && line.cron.is_none()
            && !line.behaviour.is_exclusive
            && line.behaviour.bad_version == 0
    };
    let Some(index) = scenario.services.iter().position(is_plain) else { return };
    let other = scenario.services.iter().enumerate().find(|(at, _)| *at != index).map(|(_, line)| line.name.clone());
    let Some(line) = scenario.services.get_mut(index) else { return };
    let mut service = crate::operators::service(line, 0, 1);
    let spec = &mut service.spec;
    let mut devices = Vec::new();
    let other = other.and_then(|name| ServiceName::new(&name).ok());
    let by = |anti, weight| {
        let service = other.clone()?;
        Some(Affinity { stack: None, service, label: None, anti, weight })
    };
    match rng.below(14) {
        0 => spec.placing.affinities.extend(by(false, None)),
        1 => spec.placing.affinities.extend(by(true, None)),
        2 => spec.placing.affinities.extend(by(rng.below(2) == 0, Some(3))),
        3 => spec.placing.skews = vec![Skew { label: "zone".to_owned(), most: 1 }],
        4 => spec.placing.strategy = Strategy::Spread,
        5 => spec.placing.strategy = Strategy::Binpack,
        6 => spec.ports.iter_mut().for_each(|port| port.published = Some(9_000)),
        7 => spec.port_ranges = vec![PortRange { port: 0, first: 9_000, last: 9_001 }],
        8 => {
            devices = vec![DeviceGroup { kind: "gpu".to_owned(), model: String::new(), count: 2 }];
            let request = DeviceRequest { kind: "gpu".to_owned(), models: Vec::new(), count: 1, milli: WHOLE_DEVICE };
            spec.placing.devices = vec![request];
        }
        9 => spec.prefer = Prefer::Old,
        10 => spec.prefer = Prefer::New,
        11 => spec.placing.preemptible = Preemptible::Never,
        12 => {
            (line.rollout.update.on_failure, line.rollout.update.max_failure_ppm) = (FailureAction::Continue, 250_000)
        }
        _ => {
            service.mode = Mode::Global;
            line.replicas = Count::Fixed(0);
            line.rollout.canary = None;
        }
    }
    let supply = ExtraCapacity { devices, ..ExtraCapacity::default() };
    // All hosts are of one kind. Listing them gives each a zone label.
    let count = scenario.hosts;
    let capacity = scenario.capacity;
    let labels = BTreeMap::new();
    let ordered = InitialOrders::default();
    scenario.nodes = vec![NodeLine { count, name: None, capacity, supply, labels, zone: None, ordered }];
    let replicas = line.replicas;
    let behaviour = line.behaviour;
    *line = ServiceLine { replicas, behaviour, ..service_from_model(&line.name, service, line.rollout) };
}

/// In one of three scenarios, gives services different priorities.
pub(super) fn priorities(services: &mut [ServiceLine], mut rng: Rng) {
    if rng.below(3) == 0 {
        services.iter_mut().for_each(|line| line.priority = [0, 0, 5, 10][usize::try_from(rng.below(4)).unwrap_or(0)]);
    }
}

/// In one of three scenarios, sets `partition: majority` on one service. Jobs and crons do not support it.
pub(super) fn require_majority(services: &mut [ServiceLine], mut rng: Rng) {
    let index = usize::try_from(rng.below(9)).unwrap_or(usize::MAX);
    if let Some(line) = services.get_mut(index).filter(|line| line.behaviour.finish_ms == 0 && line.cron.is_none()) {
        line.behaviour.is_exclusive = true;
    }
}

/// For one in three rollouts that pause or roll back on failure, tolerates some failures first.
pub(super) fn tolerate_failures(services: &mut [ServiceLine], mut rng: Rng) {
    for rollout in services.iter_mut().map(|line| &mut line.rollout) {
        if matches!(rollout.update.on_failure, FailureAction::Pause | FailureAction::Rollback) {
            rollout.update.max_failure_ppm = pick(&mut rng, &[0, 0, 250_000]);
            rollout.rollback = policy::rollback_policy(rollout.update);
        }
    }
}

/// Gives half of the jobs a retry limit, perhaps a timeout, and perhaps a version that always fails.
pub(super) fn limit_job_retries(services: &mut [ServiceLine], mut rng: Rng) {
    let is_job = |line: &&mut ServiceLine| line.behaviour.finish_ms > 0 && line.cron.is_none() && line.model.is_none();
    let Some(line) = services.iter_mut().find(is_job).filter(|_| rng.below(2) == 0) else { return };
    let mut service = crate::operators::service(line, 0, 1);
    if let Mode::Job(job) = &mut service.mode {
        job.backoff_limit = pick(&mut rng, &[0, 2, 4]);
        job.timeout = pick(&mut rng, &[None, Some(Duration::from_secs(4))]);
    }
    let behaviour = Behaviour { bad_version: pick(&mut rng, &[0, 0, 2, 3]), ..line.behaviour };
    *line = ServiceLine { replicas: line.replicas, behaviour, ..service_from_model(&line.name, service, line.rollout) };
}

/// In one of sixteen scenarios, a service has no reservation and uses more than the default. All steps after the first
/// deploy are delayed until its usage has been learnt.
pub(super) fn add_learnt_usage(scenario: &mut Scenario, mut rng: Rng) {
    let Some(line) = scenario.services.first_mut().filter(|line| line.model.is_none() && rng.below(16) == 0) else {
        return;
    };
    line.behaviour.reserve = Resources::DEFAULT_REQUEST;
    line.behaviour.uses_milli = pick(&mut rng, &[200, 700, 3_000]);
    scenario.timeline.iter_mut().filter(|step| step.at > FIRST).for_each(|step| step.at += LEARNS);
    scenario.end += LEARNS;
}

/// In one of four scenarios, taints hosts and perhaps untaints them. If hosts have labels, some are relabelled.
pub(super) fn add_taints_and_labels(scenario: &mut Scenario, mut rng: Rng) {
    let has_labels = scenario.nodes.iter().any(|node| !node.labels.is_empty());
    let Some(calm) = scenario.timeline.last().map(|step| step.at) else { return };
    if !has_labels && rng.below(4) != 0 {
        return;
    }
    let first = scenario.timeline.iter().map(|step| step.at).find(|at| *at > FIRST).unwrap_or(FIRST).min(calm - MS);
    for _ in 0..=rng.below(3) {
        let at = first + rng.below((calm - first) / MS) * MS;
        let some = 1 + u32::try_from(rng.below(u64::from(scenario.hosts.div_ceil(2)))).unwrap_or(0);
        let mut order = |at, how| {
            let hosts = Target::Count(Count::Fixed(some));
            scenario.timeline.push(Step { at, action: Action::Order { how, hosts } });
        };
        if has_labels && rng.below(2) == 0 {
            order(at, Order::Label(pick(&mut rng, &["disk=ssd", "disk=none"]).to_owned()));
            continue;
        }
        order(at, Order::Taint(pick(&mut rng, &[TaintEffect::NoSchedule, TaintEffect::NoExecute])));
        if rng.below(2) == 0 {
            order((at + pick(&mut rng, &[500, 5_000, 20_000]) * MS).min(calm - MS), Order::Untaint);
        }
    }
    // The calm phase must remain the last step.
    Step::sort(&mut scenario.timeline);
}

/// Gives half of the services that have canaries two or three canaries, up to their replica count.
pub(super) fn canaries(services: &mut [ServiceLine], mut rng: Rng) {
    for line in services {
        if let Some(canary) = &mut line.rollout.canary
            && let Count::Fixed(replicas) = line.replicas
        {
            canary.count = pick(&mut rng, &[1, 1, 2, 3]).min(replicas);
        }
    }
}

/// In one of eight scenarios, adds a global job for all hosts or those with an SSD. Half of these jobs have a retry
/// limit, perhaps a timeout, and perhaps a version that always fails.
pub(super) fn add_global_job(scenario: &mut Scenario, mut rng: Rng) {
    if rng.below(8) != 0 {
        return;
    }
    let mut behaviour = Behaviour {
        start_ms: 20,
        ready_ms: 50,
        finish_ms: pick(&mut rng, &[100, 1_000, 5_000]),
        stop_ms: pick(&mut rng, &[5, 1_000]),
        reserve: Resources { cpu_milli: 50, memory_bytes: 32 << 20 },
        ..Behaviour::default()
    };
    let mut service = crate::operators::service(&ServiceLine { behaviour, ..ServiceLine::plain("chore", 1) }, 0, 1);
    let mut job = Job { backoff_limit: u32::MAX, ..Job::default() };
    if rng.below(2) == 0 {
        job.backoff_limit = pick(&mut rng, &[0, 2, 4]);
        job.timeout = pick(&mut rng, &[None, Some(Duration::from_secs(4))]);
        behaviour.bad_version = pick(&mut rng, &[0, 0, 2, 3]);
    }
    service.mode = Mode::GlobalJob(job);
    if scenario.nodes.iter().any(|node| !node.labels.is_empty()) && rng.below(2) == 0 {
        service.spec.constraints = on_ssd();
    }
    scenario.services.push(ServiceLine { behaviour, ..service_from_model("chore", service, RolloutPolicy::default()) });
}

/// In one of six scenarios, rolls a service back to a named earlier version, but never to one that always crashes.
pub(super) fn add_undo(scenario: &mut Scenario, mut rng: Rng) {
    let is_deploy = |step: &&Step| matches!(step.action, Action::Deploy { .. });
    let deploys: Vec<Nanos> = scenario.timeline.iter().filter(is_deploy).map(|step| step.at).collect();
    let Some(calm) = scenario.timeline.last().map(|step| step.at) else { return };
    if deploys.len() < 2 || rng.below(6) != 0 {
        return;
    }
    let last = pick(&mut rng, &deploys[1..]);
    let earlier = deploys.iter().filter(|at| **at < last).count().max(1);
    let version = 1 + rng.below(earlier as u64);
    let lines: Vec<&ServiceLine> = scenario.services.iter().collect();
    let line = pick(&mut rng, &lines);
    let at = (last + pick(&mut rng, &[500, 5_000, 20_000]) * MS).min(calm - MS);
    if line.behaviour.bad_version != version {
        let order = RolloutCommand::Undo { to: Some(version) };
        let action = Action::Rollout { service: line.name.clone(), order, at: Target::ONE };
        scenario.timeline.push(Step { at, action });
    }
    // The calm phase must remain the last step.
    Step::sort(&mut scenario.timeline);
}

/// In one of four scenarios, deploys just after each crash of hosts or processes and each cut of the network. Deploys
/// at random times seldom meet a replica that is being replaced.
pub(super) fn deploy_after_faults(scenario: &mut Scenario, mut rng: Rng) {
    let Some(calm) = scenario.timeline.last().map(|step| step.at) else { return };
    if rng.below(4) != 0 {
        return;
    }

    let takes_replicas = |step: &&Step| {
        matches!(step.action, Action::Crash { what: Crash::Hosts | Crash::Processes, .. } | Action::Cut { .. })
    };
    let faults: Vec<Nanos> = scenario.timeline.iter().filter(takes_replicas).map(|step| step.at).collect();
    for fault in faults {
        let at = fault + rng.below(6_000) * MS;
        if at < calm {
            scenario.timeline.push(Step { at, action: Action::Deploy { at: Target::ONE, files: Files::Different } });
        }
    }
    Step::sort(&mut scenario.timeline);
}

/// In one of eight scenarios, turns the service network on, makes the hosts' interfaces differ, and gives long-running
/// services cluster ports. Two services often get the same number.
pub(super) fn add_cluster_ports(scenario: &mut Scenario, mut rng: Rng) {
    if rng.below(8) != 0 {
        return;
    }
    let lans = pick(&mut rng, &[1, 2, 3]);
    let mut one_in = |count| (0..scenario.hosts).filter(|_| rng.below(count) == 0).collect();
    scenario.service_network = Some(ServiceNetwork {
        lans,
        public: one_in(3),
        without_vxlan: one_in(4),
        listeners: one_in(8),
        ..ServiceNetwork::default()
    });
    let scopes = [PublishScope::Subnet, PublishScope::Subnet, PublishScope::Private, PublishScope::Public];
    for line in scenario.services.iter_mut().filter(|line| line.behaviour.is_long_running()) {
        line.port = Some(pick(&mut rng, &[80, 80, 443, 22]));
        line.publish = pick(&mut rng, &scopes);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::model::{ReplicaKey, Slot};
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::node_view;
    use crate::operators::service_key;
    use crate::scenario::{parse, service_line};
    use crate::search::swarm::draw;
    use crate::world::World;
    use crate::world::host::Host;

    /// The scenarios of the seeds that the CI gate runs.
    fn drawn() -> impl Iterator<Item = Scenario> {
        (1..=500).map(|seed| draw(seed, 20))
    }

    fn is_chore(line: &ServiceLine) -> bool {
        line.model.as_ref().is_some_and(|model| matches!(model.mode, Mode::GlobalJob(_)))
    }

    #[test]
    fn rare_features_occur_among_gate_seeds() {
        let mut chores = 0;
        let mut canaries = 0;
        let mut undone = 0;
        for Scenario { services, timeline, .. } in drawn() {
            let has_several = |line: &ServiceLine| line.rollout.canary.is_some_and(|canary| canary.count > 1);
            let names_a_version = |step: &Step| {
                matches!(step.action, Action::Rollout { order: RolloutCommand::Undo { to: Some(_) }, .. })
            };
            chores += u32::from(services.iter().any(is_chore));
            canaries += u32::from(services.iter().any(has_several));
            undone += u32::from(timeline.iter().any(names_a_version));
        }
        assert!(chores >= 10 && canaries >= 10 && undone >= 10, "{chores}, {canaries}, {undone}");
    }

    #[test]
    fn some_scenarios_get_deploys_between_their_faults_and_the_calm_phase() {
        let count_deploys =
            |it: &Scenario| it.timeline.iter().filter(|step| matches!(step.action, Action::Deploy { .. })).count();
        let mut changed = 0;
        for (seed, mut scenario) in (1..).zip(drawn()) {
            let before = count_deploys(&scenario);
            deploy_after_faults(&mut scenario, Seed(seed).rng());
            changed += u32::from(count_deploys(&scenario) > before);
            assert!(matches!(scenario.timeline.last(), Some(Step { action: Action::Calm { .. }, .. })), "{seed}");
        }
        assert!(changed >= 30, "{changed}");
    }

    #[test]
    fn generated_global_job_is_accepted_and_finishes_on_each_host() -> Result<(), String> {
        let lines = drawn().filter_map(|scenario| scenario.services.into_iter().find(is_chore));
        for line in lines.take(5) {
            let text = format!(
                "name: x\nabout: y\nstart: joined\nnodes: [{{count: 3, labels: {{disk: ssd}}}}]\nservices:\n  - {}\n\
                 timeline: [{{at: 12s, deploy: }}]\nsettle: 30s\nend: 60s\n",
                service_line(&line)
            );
            let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
            world.run();
            let service = service_key(&line.name).ok_or("a name")?;
            let has_ended = |host: &Host| {
                let replica = ReplicaKey { service: service.clone(), slot: Slot::Node(host.id) };
                host.node.get().is_some_and(|node| node_view::is_finished(node, &replica))
            };
            assert!(world.hosts.iter().all(has_ended), "{text}{:?}", world.operator.refused);
            assert_eq!(world.checks.violations, [], "{text}");
        }
        Ok(())
    }
}
