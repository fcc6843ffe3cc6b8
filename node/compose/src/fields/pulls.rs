//! `pull_policy` and `pull_refresh_after`. Only `never` and `build` are part of a revision; the other policies tell a
//! deploy when to ask the registry.

use alloc::collections::BTreeMap;
use alloc::format;

use dunlin_core::amount::{Dialect, parse_duration};
use dunlin_core::images::PullPolicy;
use dunlin_gossip::model::{ContainerOption, ServiceName};

use super::amounts::duration;
use crate::diagnostic::Log;
use crate::tree::{Entry, Kind};
use crate::value::{Value, quoted};

const POLICIES: &str = "write always, missing, never, daily, weekly, or every_ and a duration, as in every_12h";
const DAY_SECONDS: u64 = 24 * 3_600;

/// Returns `NeverPull` for the policies `never` and `build`. [`pull_policies`] reports invalid values.
pub(super) fn never_pull(value: &Value<'_>, _: &mut Log<'_>) -> Option<ContainerOption> {
    matches!(&value.node.kind, Kind::Scalar(scalar) if matches!(scalar.text.as_str(), "never" | "build"))
        .then_some(ContainerOption::NeverPull)
}

/// The policies of the services that state one.
pub(crate) fn pull_policies(services: &Value<'_>, log: &mut Log<'_>) -> BTreeMap<ServiceName, PullPolicy> {
    let read = |service: &Entry| Some((policy(service, log)?, ServiceName::new(&service.key).ok()?));
    services.node.entries().iter().filter_map(read).map(|(policy, name)| (name, policy)).collect()
}

fn policy(service: &Entry, log: &mut Log<'_>) -> Option<PullPolicy> {
    let get = |key: &str| {
        let node = service.value.get(key).filter(|node| !node.is_null())?;
        Some(Value::new(format!("services.{}.{key}", service.key), node))
    };
    let value = get("pull_policy");
    let after = get("pull_refresh_after");
    let text = value.as_ref().and_then(|value| value.text(log, POLICIES));
    if let Some(after) = after.as_ref().filter(|_| text != Some("refresh")) {
        log.warn(after.mark(), &after.path, "this key needs pull_policy: refresh", "add that, or remove the key");
    }
    let value = value?;
    match text? {
        "" | "never" => None,
        "build" if service.value.get("build").is_some() => None,
        "build" => {
            let what = "the service has no 'build', so its image is neither built nor pulled";
            log.warn(value.mark(), &value.path, what, "add 'build', or remove the key to pull the image");
            None
        }
        "always" => Some(PullPolicy::Always),
        "missing" | "if_not_present" => Some(PullPolicy::Missing),
        "daily" => Some(PullPolicy::EverySeconds(DAY_SECONDS)),
        "weekly" => Some(PullPolicy::EverySeconds(7 * DAY_SECONDS)),
        "refresh" => match after {
            Some(after) => duration(&after, log).map(|period| PullPolicy::EverySeconds(period.as_secs())),
            None => Some(PullPolicy::Always),
        },
        other => {
            let period = other.strip_prefix("every_").and_then(|text| parse_duration(text, Dialect::Compose));
            let seconds = period.map(|period| period.as_secs());
            if seconds.is_none() {
                value.error(log, format!("{} is not a valid pull policy", quoted(other)), POLICIES);
            }
            seconds.map(PullPolicy::EverySeconds)
        }
    }
}
