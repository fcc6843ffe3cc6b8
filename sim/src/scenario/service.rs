//! The `services` key of a scenario.

use std::collections::BTreeSet;

use dunlin_gossip::model::{Mode, PublishScope, RolloutPolicy, Service, ServiceName};

use super::notation::{BYTES, COUNT, MILLIS, U32, U64};
use super::policy::{self, Rollout};
use super::syntax::{Custom, Keys, List, Mapping, Syntax as _, Words, block_list};
use super::yaml::Value;
use super::{ServiceLine, model, schedule};
use crate::world::workload::Behaviour;

/// A list of services. It rejects duplicate names, because the later service would replace the earlier one.
pub(super) const SERVICES: Custom<Vec<ServiceLine>> = Custom {
    read: |value| {
        let mut lines = Vec::new();
        let mut names = BTreeSet::new();
        for item in value.items()? {
            let line = SERVICE.read(&item)?;
            if !names.insert(line.name.clone()) {
                return Err(item
                    .map()?
                    .require("name")?
                    .error("is the name of an earlier service; rename one of them"));
            }
            lines.push(line);
        }
        Ok(lines)
    },
    write: |lines| block_list(lines.iter().map(service_line)),
};

const SERVICE: Custom<ServiceLine> = Custom { read, write: service_line };

const NAME: Custom<String> = Custom {
    read: |value| {
        let name = value.text()?;
        ServiceName::new(&name).map_err(|e| value.error(&e.to_string()))?;
        Ok(name)
    },
    write: String::clone,
};

const PRIORITY: Custom<i32> = Custom {
    read: |value| i32::try_from(U64.read(value)?).map_err(|_| value.error("must be a priority")),
    write: i32::to_string,
};

const PORT: Custom<u16> = Custom {
    read: |value| {
        let number = u16::try_from(U32.read(value)?).ok().filter(|number| *number > 0);
        number.ok_or_else(|| value.error("must be from 1 to 65535"))
    },
    write: u16::to_string,
};

const PUBLISH: Words<PublishScope> =
    Words(&[("subnet", PublishScope::Subnet), ("private", PublishScope::Private), ("public", PublishScope::Public)]);

/// Reads `spec` first, because it sets the defaults of the other keys.
fn read(value: &Value<'_>) -> Result<ServiceLine, String> {
    let defaults = match value.map()?.take("spec") {
        Some(spec) => {
            let (service, rollout) = model::read(&spec)?;
            model::line("", service, rollout)
        }
        None => ServiceLine { behaviour: model::DEFAULT_BEHAVIOUR, ..ServiceLine::plain("", 0) },
    };
    Mapping { defaults, keys }.read(value)
}

/// Formats a service, omitting the keys that have their default values.
pub(crate) fn service_line(line: &ServiceLine) -> String {
    let defaults = ServiceLine { behaviour: line.default_behaviour(), ..ServiceLine::plain("", 0) };
    Mapping { defaults, keys }.write(line)
}

/// Formats a service of a running cluster as an entry of a scenario file's `services`.
#[must_use]
pub fn service_text(name: &ServiceName, service: Service, rollout: RolloutPolicy, on: Vec<u32>) -> String {
    service_line(&ServiceLine { on, ..model::line(name.as_str(), service, rollout) })
}

/// Parses one entry of `services`.
pub(crate) fn read_service(text: &str) -> Result<ServiceLine, String> {
    SERVICE.read_text("service", text)
}

fn keys(line: &mut ServiceLine, defaults: &ServiceLine, keys: &mut Keys<'_>) {
    keys.required("name", &mut line.name, &NAME);
    if line.model.is_some() {
        keys.always("replicas", &mut line.replicas, &COUNT);
    } else {
        keys.required("replicas", &mut line.replicas, &COUNT);
    }
    keys.optional("on", &mut line.on, &defaults.on, &List(&U32));
    keys.maybe("stacks", &mut line.stacks, &COUNT);
    keys.check("on", line.stacks.is_none(), "does not go with `stacks`, which take the hosts in turn");
    line.when.keys(keys);
    keys.maybe("port", &mut line.port, &PORT);
    keys.check("publish", line.port.is_some(), "needs a `port`");
    keys.optional("publish", &mut line.publish, &defaults.publish, &PUBLISH);
    behaviour_keys(&mut line.behaviour, &defaults.behaviour, keys);
    keys.on_read("spec", &mut |_| Ok(()));
    keys.on_write("spec", &|| model::text(line).unwrap_or_default());

    // `from` and `to` work by scaling, so they need a replica count.
    let is_counted = match &line.model {
        Some(model) => matches!(model.mode, Mode::Replicated(_)),
        None => line.behaviour.is_long_running(),
    };
    for key in ["from", "to"] {
        keys.check(key, is_counted, "is for services with long-running replicas, not for jobs or global services");
    }
    if line.model.is_some() {
        keys.hint = "; the rest stands in `spec`";
        return;
    }

    let partition = Words(&[("available", false), ("majority", true)]);
    keys.optional("partition", &mut line.behaviour.is_exclusive, &false, &partition);
    let reserve = &mut line.behaviour.reserve;
    keys.optional("cpu-milli", &mut reserve.cpu_milli, &defaults.behaviour.reserve.cpu_milli, &U64);
    keys.optional("memory", &mut reserve.memory_bytes, &defaults.behaviour.reserve.memory_bytes, &BYTES);
    keys.optional("priority", &mut line.priority, &0, &PRIORITY);
    let mut rollout = Rollout { policy: line.rollout, pace: line.pace };
    keys.optional("rollout", &mut rollout, &Rollout::default(), &policy::syntax());
    line.rollout = rollout.policy;
    line.pace = rollout.pace;
    keys.optional("parallelism", &mut line.parallelism, &0, &U32);
    keys.check("schedule", line.behaviour.finish_ms > 0, "needs `finish-after`, because each run must end");
    keys.maybe("schedule", &mut line.cron, &schedule::syntax());
}

/// Declares the keys that set the behaviour of a service's processes.
pub(super) fn behaviour_keys(behaviour: &mut Behaviour, defaults: &Behaviour, keys: &mut Keys<'_>) {
    keys.optional("start", &mut behaviour.start_ms, &defaults.start_ms, &MILLIS);
    let no_effect = "has no effect: a service without a health check is ready as soon as it runs";
    keys.check("ready", !defaults.unchecked, no_effect);
    keys.optional("ready", &mut behaviour.ready_ms, &defaults.ready_ms, &MILLIS);
    keys.optional("crash-after", &mut behaviour.crash_ms, &defaults.crash_ms, &MILLIS);
    keys.optional("finish-after", &mut behaviour.finish_ms, &defaults.finish_ms, &MILLIS);
    keys.optional("hang-after", &mut behaviour.hang_ms, &defaults.hang_ms, &MILLIS);
    keys.optional("stop", &mut behaviour.stop_ms, &defaults.stop_ms, &MILLIS);
    keys.optional("fail-one-in", &mut behaviour.fail_one_in, &defaults.fail_one_in, &U64);
    keys.optional("bad-version", &mut behaviour.bad_version, &defaults.bad_version, &U64);
    keys.optional("uses-cpu-milli", &mut behaviour.uses_milli, &defaults.uses_milli, &U64);
}
