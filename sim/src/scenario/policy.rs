//! How a service goes over to a new version, as it stands in a scenario file, and what is said about it on the way.

use dunlin_gossip::model::{Canary, FailureAction, Promotion, RolloutPolicy, UpdateOrder, UpdatePolicy};
use dunlin_gossip::time::Duration;

use super::notation::{Count, count, time};
use super::yaml::{Map, Value, small};
use crate::world::queue::Nanos;

const KEYS: &str = "parallelism, delay, order, monitor, on-failure, max-failure-ratio, canary, promote-after";
const ACTIONS: [FailureAction; 4] =
    [FailureAction::Retry, FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback];

/// What is said about a rollout, as people say it: a version is a write of the file, counted from 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RolloutWord {
    /// No further slot has its turn.
    Pause,
    /// It goes on.
    Resume,
    /// The canaries are good.
    Promote,
    /// The way back.
    Undo {
        /// To which version; none: to the one before.
        to: Option<u64>,
    },
}

/// `{parallelism: 2, order: start-first, delay: 1s, monitor: 5s, on-failure: rollback, max-failure-ratio: 25%, canary: 1,
/// promote-after: 10s}`; the way back is like the way forth, and retries. A parallelism that depends on the number of
/// hosts stands apart.
pub(super) fn read(value: Value<'_>) -> Result<(RolloutPolicy, Option<Count>), String> {
    let mut map = value.map()?.only(KEYS)?;
    let usual = UpdatePolicy::default();
    let (parallelism, pace) = match map.maybe("parallelism", Count::Fixed(usual.parallelism), |v| v.count())? {
        Count::Fixed(slots) => (slots, None),
        grows => (usual.parallelism, Some(grows)),
    };
    let update = UpdatePolicy {
        parallelism,
        delay: nanos(&mut map, "delay", usual.delay)?,
        order: map.maybe("order", usual.order, |v| {
            let (text, orders) = (v.text()?, [UpdateOrder::StopFirst, UpdateOrder::StartFirst]);
            let found = orders.into_iter().find(|order| order.as_str() == text);
            found.ok_or_else(|| v.refuse("must be stop-first or start-first"))
        })?,
        monitor: nanos(&mut map, "monitor", usual.monitor)?,
        max_failure_ppm: map.maybe("max-failure-ratio", usual.max_failure_ppm, |v| {
            let ratio = v.ratio()?;
            let ppm = u64::from(ratio.num) * 1_000_000 / u64::from(ratio.den.max(1));
            Ok(u32::try_from(ppm).unwrap_or(1_000_000))
        })?,
        on_failure: map.maybe("on-failure", usual.on_failure, |v| {
            let text = v.text()?;
            let found = ACTIONS.into_iter().find(|action| action.as_str() == text);
            found.ok_or_else(|| v.refuse("must be retry, pause, continue or rollback"))
        })?,
    };
    let count = map.maybe("canary", None, |v| small(&v).map(Some))?;
    let after = map.maybe("promote-after", None, |v| v.time().map(Some))?;
    let promotion = after.map_or(Promotion::ByHand, |after| Promotion::ByHealth(Duration::from_nanos(after)));
    let canary = count.map(|count| Canary { count, promotion });
    Ok((RolloutPolicy { update, rollback: back(update), canary }, pace))
}

/// The way back of such a way forth.
pub(crate) fn back(update: UpdatePolicy) -> UpdatePolicy {
    UpdatePolicy { on_failure: FailureAction::Retry, ..update }
}

fn nanos(map: &mut Map<'_>, key: &str, usual: Duration) -> Result<Duration, String> {
    map.maybe(key, usual, |v| v.time().map(Duration::from_nanos))
}

/// As it is read.
pub(super) fn text(policy: &RolloutPolicy, pace: Option<Count>) -> String {
    let (update, usual) = (policy.update, UpdatePolicy::default());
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
    let (whole, rest) = (update.max_failure_ppm / 10_000, update.max_failure_ppm % 10_000);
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

/// What is said about a rollout: `order: undo`, perhaps with `to: 2`.
pub(super) fn order(map: &mut Map<'_>) -> Result<RolloutWord, String> {
    let (value, to) = (map.need("order")?, map.take("to"));
    let word = match value.text()?.as_str() {
        "pause" => RolloutWord::Pause,
        "resume" => RolloutWord::Resume,
        "promote" => RolloutWord::Promote,
        "undo" => return Ok(RolloutWord::Undo { to: to.map(|to| to.number()).transpose()? }),
        _ => return Err(value.refuse("must be pause, resume, promote or undo")),
    };
    to.map_or(Ok(word), |to| Err(to.refuse("is for undo: the version to which it goes back")))
}

/// As it is read, behind `order: `.
pub(super) fn said(word: RolloutWord) -> String {
    match word {
        RolloutWord::Pause => "pause".to_owned(),
        RolloutWord::Resume => "resume".to_owned(),
        RolloutWord::Promote => "promote".to_owned(),
        RolloutWord::Undo { to: None } => "undo".to_owned(),
        RolloutWord::Undo { to: Some(version) } => format!("undo, to: {version}"),
    }
}
