//! Writes how a service is run: its mode, restarts, resources, placement and rollouts.

use alloc::format;
use alloc::string::{String, ToString};

use dunlin_core::text::cpus;
use dunlin_gossip::model::{
    Autoscale, Constraint, Cron, Job, Metric, Mode, PlacementRules, Preemptible, Prefer, Promotion, Resources,
    RestartCondition, RolloutPolicy, Service, ServiceSpec, UpdatePolicy, WHOLE_DEVICE,
};
use serde_json::{Value, json};

use super::Definition;
use super::mapping::{Mapping, duration, size};
use super::yaml::MERGE;

/// `default` is a specification with the parser's defaults.
pub(super) fn write(definition: &Definition<'_>, default: &ServiceSpec, out: &mut Mapping) {
    let spec = &definition.service.spec;
    write_mode(definition.service, out);
    write_restart(spec, default, out);
    write_resources(spec, default, out);
    write_rules(&spec.placing, out);
    write_rollout(&definition.policy, out);
    // The parser and the deploy append their own constraints to those of the file.
    let tie = spec.host_tie().map(|(constraint, _)| constraint);
    for constraint in spec.constraints.iter().take_while(|it| can_be_written(it) && Some(*it) != tie) {
        out.push("deploy.placement.constraints", constraint.to_string());
    }
    out.put("x-dunlin.priority", spec.priority);
    out.set_unless("x-dunlin.dns_ttl", format!("{}s", spec.naming.ttl), format!("{}s", default.naming.ttl));
    match spec.prefer {
        Prefer::Ready => {}
        Prefer::New => out.set("x-dunlin.prefer", "new"),
        Prefer::Old => out.set("x-dunlin.prefer", "old"),
        Prefer::Majority => out.set("x-dunlin.partition", "majority"),
    }
}

fn can_be_written(constraint: &Constraint) -> bool {
    let prefixes = ["node.labels.", "node.platform.", "node.hostname", "node.id"];
    prefixes.iter().any(|prefix| constraint.attribute.starts_with(prefix))
}

fn write_autoscale(policy: &Autoscale, out: &mut Mapping) {
    out.set("x-dunlin.autoscale.min", policy.min);
    out.set("x-dunlin.autoscale.max", policy.max);
    match policy.metric {
        Metric::Cpu => out.set("x-dunlin.autoscale.cpu", format!("{}%", policy.target)),
        Metric::Requests => out.set("x-dunlin.autoscale.requests", policy.target),
    }
    out.set_unless("x-dunlin.autoscale.shrink_after", duration(policy.shrink_after), duration(Autoscale::SHRINK_AFTER));
}

fn write_mode(service: &Service, out: &mut Mapping) {
    if let Some(policy) = &service.spec.autoscale {
        return write_autoscale(policy, out);
    }
    let mode = &service.mode;
    out.set_unless("deploy.replicas", mode.count(), None);
    match mode {
        Mode::Replicated(_) => {}
        Mode::Global => out.set("deploy.mode", "global"),
        Mode::Job(_) => out.set("deploy.mode", "replicated-job"),
        Mode::GlobalJob(_) => out.set("deploy.mode", "global-job"),
        Mode::Cron(cron) => {
            let default = Cron::of(cron.calendar, cron.job);
            out.set("x-dunlin.schedule.cron", cron.calendar.to_string());
            out.set_unless("x-dunlin.schedule.timezone", cron.zone.to_string(), default.zone.to_string());
            out.set_unless("x-dunlin.schedule.overlap", cron.overlap.as_str(), default.overlap.as_str());
            out.set_unless("x-dunlin.schedule.missed", cron.missed.as_str(), default.missed.as_str());
            out.set_unless("x-dunlin.schedule.history", cron.history, default.history);
            out.put("x-dunlin.schedule.deadline", cron.deadline.map(duration));
        }
    }
    if let Some(job) = mode.job() {
        out.put("x-dunlin.job.parallelism", job.parallelism);
        out.put("x-dunlin.job.timeout", job.timeout.map(duration));
        if service.spec.restart.condition != RestartCondition::None {
            out.set_unless("x-dunlin.job.backoff_limit", job.backoff_limit, Job::default().backoff_limit);
        }
    }
}

fn write_restart(spec: &ServiceSpec, default: &ServiceSpec, out: &mut Mapping) {
    // Only a file without any restart policy has this one.
    if spec.restarts_only_server {
        return;
    }
    let restart = &spec.restart;
    let condition = match restart.condition {
        RestartCondition::None => "no",
        RestartCondition::OnFailure => "on-failure",
        RestartCondition::Any => "always",
    };
    out.set("restart", condition);
    out.put("deploy.restart_policy.max_attempts", restart.max_attempts);
    out.set_unless("deploy.restart_policy.delay", duration(restart.delay), duration(default.restart.delay));
    out.set_unless("deploy.restart_policy.window", duration(restart.window), duration(default.restart.window));
}

fn write_resources(spec: &ServiceSpec, default: &ServiceSpec, out: &mut Mapping) {
    let mut write = |key: &str, amount: fn(&Resources) -> u64, show: fn(u64) -> String, is_firm: bool| {
        let limit = amount(&spec.limits);
        let reserved = amount(&spec.reservation);
        let is_implied =
            if limit > 0 { reserved == limit } else { reserved == amount(&default.reservation) && !is_firm };
        out.put(&format!("deploy.resources.limits.{key}"), (limit > 0).then(|| show(limit)));
        out.put(&format!("deploy.resources.reservations.{key}"), (!is_implied).then(|| show(reserved)));
    };
    write("cpus", |resources| resources.cpu_milli, cpus, spec.firm_cpu);
    write("memory", |resources| resources.memory_bytes, size, spec.firm_memory);
    let further = spec.placing.further;
    out.put("deploy.resources.limits.pids", spec.pids_limit);
    out.set_unless("x-dunlin.pids", further.pids, spec.pids_limit);
    out.set_unless("x-dunlin.disk", size(further.disk_bytes), size(0));
    // A request without a share stands for devices that the engine selects.
    for request in spec.placing.devices.iter().filter(|request| request.milli > 0) {
        let item = Mapping::default()
            .with("kind", request.kind.clone())
            .with("count", request.count)
            .with("models", request.models.clone())
            .with("share", (request.milli != WHOLE_DEVICE).then(|| cpus(request.milli.into())));
        out.push("x-dunlin.devices", item);
    }
}

fn write_rules(rules: &PlacementRules, out: &mut Mapping) {
    out.put("deploy.placement.max_replicas_per_node", rules.max_per_node);
    out.set_unless("x-dunlin.strategy", rules.strategy.as_str(), PlacementRules::default().strategy.as_str());
    for label in &rules.spread {
        out.push("deploy.placement.preferences", json!({"spread": format!("node.labels.{label}")}));
    }
    for affinity in &rules.affinities {
        let stack = affinity.stack.as_ref().map(|stack| format!("{stack}/")).unwrap_or_default();
        let item = Mapping::default()
            .with("service", format!("{stack}{}", affinity.service))
            .with("label", affinity.label.clone())
            .with("anti", affinity.anti)
            .with("weight", affinity.weight);
        out.push("x-dunlin.affinity", item);
    }
    let skews = rules.skews.iter().map(|skew| (skew.label.clone(), skew.most));
    if rules.skews.is_sorted_by_key(|skew| skew.label.clone()) {
        out.put("x-dunlin.max_skew", Value::from_iter(skews));
    } else {
        // The order is part of the revision, and a mapping would be written in the order of its keys.
        skews.for_each(|skew| out.push(&format!("x-dunlin.max_skew.{MERGE}"), Value::from_iter([skew])));
    }
    for toleration in &rules.tolerations {
        let value = toleration.value.as_ref().map(|value| format!("={value}")).unwrap_or_default();
        let effect = toleration.effect.map(|effect| format!(":{}", effect.as_str())).unwrap_or_default();
        out.push("x-dunlin.tolerations", format!("{}{value}{effect}", toleration.key.as_deref().unwrap_or("*")));
    }
    match rules.preemptible {
        Preemptible::ByHigher => {}
        Preemptible::From(priority) => out.set("x-dunlin.preemptible", priority),
        Preemptible::Never => out.set("x-dunlin.preemptible", false),
    }
}

fn write_rollout(policy: &RolloutPolicy, out: &mut Mapping) {
    for (key, update) in [("deploy.update_config", policy.update), ("deploy.rollback_config", policy.rollback)] {
        if update == UpdatePolicy::default() {
            continue;
        }
        let ratio = format!("{}.{:06}", update.max_failure_ppm / 1_000_000, update.max_failure_ppm % 1_000_000);
        let config = json!({
            "parallelism": update.parallelism,
            "delay": duration(update.delay),
            "order": update.order.as_str(),
            "monitor": duration(update.monitor),
            "max_failure_ratio": ratio.trim_end_matches('0').trim_end_matches('.'),
            "failure_action": update.on_failure.as_str(),
        });
        out.set(key, config);
    }
    let Some(canary) = policy.canary else { return };
    out.set("x-dunlin.canary.count", canary.count);
    if let Promotion::ByHealth(after) = canary.promotion {
        out.set("x-dunlin.canary.promote", "by-health");
        out.set("x-dunlin.canary.after", duration(after));
    }
}
