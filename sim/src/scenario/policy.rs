//! Parses and formats rollout policies and rollout commands in scenario files.

use dunlin_gossip::model::{Canary, FailureAction, Promotion, RolloutPolicy, UpdateOrder, UpdatePolicy};
use dunlin_gossip::time::Duration;

use super::notation::{Count, count, time};
use super::yaml::{Map, Value, parse_u32};
use crate::world::queue::Nanos;

const KEYS: &str = "parallelism, delay, order, monitor, on-failure, max-failure-ratio, canary, promote-after";
const ACTIONS: [FailureAction; 4] =
    [FailureAction::Retry, FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback];

/// An operator's command for a rollout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RolloutCommand {
    /// No further slot is updated.
    Pause,
    /// Continues a paused rollout.
    Resume,
    /// Accepts the canaries, so that the other slots follow.
    Promote,
    /// Rolls back to an earlier version.
    Undo {
        /// The version, numbered by deploys from 1. `None` means the previous version.
        to: Option<u64>,
    },
}

/// Parses a policy such as `{parallelism: 2, order: start-first, on-failure: rollback, canary: 1}`; `KEYS` lists all
/// keys. A parallelism that depends on the number of hosts is returned separately.
pub(super) fn read(value: Value<'_>) -> Result<(RolloutPolicy, Option<Count>), String> {
    let mut map = value.map()?.check_keys(KEYS)?;
    let usual = UpdatePolicy::default();
    let (parallelism, pace) = match map.optional("parallelism", Count::Fixed(usual.parallelism), |v| v.count())? {
        Count::Fixed(slots) => (slots, None),
        grows => (usual.parallelism, Some(grows)),
    };
    let update = UpdatePolicy {
        parallelism,
        delay: nanos(&mut map, "delay", usual.delay)?,
        order: map.optional("order", usual.order, |v| {
            let text = v.text()?;
            let orders = [UpdateOrder::StopFirst, UpdateOrder::StartFirst];
            let found = orders.into_iter().find(|order| order.as_str() == text);
            found.ok_or_else(|| v.error("must be stop-first or start-first"))
        })?,
        monitor: nanos(&mut map, "monitor", usual.monitor)?,
        max_failure_ppm: map.optional("max-failure-ratio", usual.max_failure_ppm, |v| {
            let ratio = v.ratio()?;
            let ppm = u64::from(ratio.num) * 1_000_000 / u64::from(ratio.den.max(1));
            Ok(u32::try_from(ppm).unwrap_or(1_000_000))
        })?,
        on_failure: map.optional("on-failure", usual.on_failure, |v| {
            let text = v.text()?;
            let found = ACTIONS.into_iter().find(|action| action.as_str() == text);
            found.ok_or_else(|| v.error("must be retry, pause, continue or rollback"))
        })?,
    };
    let count = map.optional("canary", None, |v| parse_u32(&v).map(Some))?;
    let after = map.optional("promote-after", None, |v| v.time().map(Some))?;
    let promotion = after.map_or(Promotion::ByHand, |after| Promotion::ByHealth(Duration::from_nanos(after)));
    let canary = count.map(|count| Canary { count, promotion });
    Ok((RolloutPolicy { update, rollback: rollback_policy(update), canary }, pace))
}

/// Derives the rollback policy from an update policy: it has the same settings, but retries on failure.
pub(crate) fn rollback_policy(update: UpdatePolicy) -> UpdatePolicy {
    UpdatePolicy { on_failure: FailureAction::Retry, ..update }
}

fn nanos(map: &mut Map<'_>, key: &str, usual: Duration) -> Result<Duration, String> {
    map.optional(key, usual, |v| v.time().map(Duration::from_nanos))
}

/// Formats a policy in the syntax that [`read`] accepts.
pub(super) fn text(policy: &RolloutPolicy, pace: Option<Count>) -> String {
    let update = policy.update;
    let usual = UpdatePolicy::default();
    let span = |duration: Duration| time(Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX));
    let mut parts = Vec::new();
    let mut part = |differs: bool, text: String| {
        if differs {
            parts.push(text);
        }
    };
    let parallelism = pace.unwrap_or(Count::Fixed(update.parallelism));
    part(parallelism != Count::Fixed(usual.parallelism), format!("parallelism: {}", count(parallelism)));
    part(update.delay != usual.delay, format!("delay: {}", span(update.delay)));
    part(update.order != usual.order, format!("order: {}", update.order.as_str()));
    part(update.monitor != usual.monitor, format!("monitor: {}", span(update.monitor)));
    part(update.on_failure != usual.on_failure, format!("on-failure: {}", update.on_failure.as_str()));
    let whole = update.max_failure_ppm / 10_000;
    let rest = update.max_failure_ppm % 10_000;
    let ratio = if rest == 0 { format!("{whole}%") } else { format!("{whole}.{rest:04}%") };
    part(update.max_failure_ppm != usual.max_failure_ppm, format!("max-failure-ratio: {ratio}"));
    if let Some(Canary { count, promotion }) = policy.canary {
        part(true, format!("canary: {count}"));
        if let Promotion::ByHealth(after) = promotion {
            part(true, format!("promote-after: {}", span(after)));
        }
    }
    format!("{{{}}}", parts.join(", "))
}

/// Parses a rollout command: `order`, and for `undo` an optional `to`.
pub(super) fn order(map: &mut Map<'_>) -> Result<RolloutCommand, String> {
    let value = map.require("order")?;
    let to = map.take("to");
    let word = match value.text()?.as_str() {
        "pause" => RolloutCommand::Pause,
        "resume" => RolloutCommand::Resume,
        "promote" => RolloutCommand::Promote,
        "undo" => return Ok(RolloutCommand::Undo { to: to.map(|to| to.number()).transpose()? }),
        _ => return Err(value.error("must be pause, resume, promote or undo")),
    };
    to.map_or(Ok(word), |to| Err(to.error("is only valid with `order: undo`")))
}

/// Formats a rollout command as the text after `order: `.
pub(super) fn command_text(word: RolloutCommand) -> String {
    match word {
        RolloutCommand::Pause => "pause".to_owned(),
        RolloutCommand::Resume => "resume".to_owned(),
        RolloutCommand::Promote => "promote".to_owned(),
        RolloutCommand::Undo { to: None } => "undo".to_owned(),
        RolloutCommand::Undo { to: Some(version) } => format!("undo, to: {version}"),
    }
}
