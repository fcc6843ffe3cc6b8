//! The notation of rollout policies and rollout commands in scenario files.

use dunlin_gossip::model::{Canary, FailureAction, Promotion, RolloutPolicy, UpdateOrder, UpdatePolicy};

use super::notation::{COUNT, Count, DURATION, PERCENT, U32, U64};
use super::syntax::{Custom, Keys, Mapping, Syntax, Words};
use super::yaml::{Map, Value};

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

/// The `rollout` key of a service.
#[derive(Clone, PartialEq, Default)]
pub(super) struct Rollout {
    pub(super) policy: RolloutPolicy,
    /// The parallelism, if it depends on the number of hosts.
    pub(super) pace: Option<Count>,
}

const ORDER: Words<UpdateOrder> =
    Words(&[("stop-first", UpdateOrder::StopFirst), ("start-first", UpdateOrder::StartFirst)]);
const ON_FAILURE: Words<FailureAction> = Words(&[
    ("retry", FailureAction::Retry),
    ("pause", FailureAction::Pause),
    ("continue", FailureAction::Continue),
    ("rollback", FailureAction::Rollback),
]);
/// A percentage, in parts per million.
const PPM: Custom<u32> = Custom {
    read: |value| {
        let ratio = PERCENT.read(value)?;
        Ok(u32::try_from(u64::from(ratio.num) * 1_000_000 / u64::from(ratio.den.max(1))).unwrap_or(1_000_000))
    },
    write: |ppm| match ppm % 10_000 {
        0 => format!("{}%", ppm / 10_000),
        rest => format!("{}.{rest:04}%", ppm / 10_000),
    },
};

/// `{parallelism: 2, order: start-first, on-failure: rollback, canary: 1}`.
pub(super) fn syntax() -> Mapping<Rollout> {
    Mapping { defaults: Rollout::default(), keys }
}

fn keys(rollout: &mut Rollout, defaults: &Rollout, keys: &mut Keys<'_>) {
    let RolloutPolicy { update, rollback, canary } = &mut rollout.policy;
    let defaults = &defaults.policy.update;
    let mut parallelism = rollout.pace.unwrap_or(Count::Fixed(update.parallelism));
    keys.optional("parallelism", &mut parallelism, &Count::Fixed(defaults.parallelism), &COUNT);
    match parallelism {
        Count::Fixed(slots) => update.parallelism = slots,
        pace => rollout.pace = Some(pace),
    }
    keys.optional("delay", &mut update.delay, &defaults.delay, &DURATION);
    keys.optional("order", &mut update.order, &defaults.order, &ORDER);
    keys.optional("monitor", &mut update.monitor, &defaults.monitor, &DURATION);
    keys.optional("on-failure", &mut update.on_failure, &defaults.on_failure, &ON_FAILURE);
    keys.optional("max-failure-ratio", &mut update.max_failure_ppm, &defaults.max_failure_ppm, &PPM);
    *rollback = rollback_policy(*update);

    let mut count = canary.map(|canary| canary.count);
    let mut after = match canary {
        Some(Canary { promotion: Promotion::ByHealth(after), .. }) => Some(*after),
        _ => None,
    };
    keys.maybe("canary", &mut count, &U32);
    keys.maybe("promote-after", &mut after, &DURATION);
    *canary = count.map(|count| Canary { count, promotion: after.map_or(Promotion::ByHand, Promotion::ByHealth) });
}

/// Derives the rollback policy from an update policy: it has the same settings, but retries on failure.
pub(crate) fn rollback_policy(update: UpdatePolicy) -> UpdatePolicy {
    UpdatePolicy { on_failure: FailureAction::Retry, ..update }
}

const COMMANDS: Words<RolloutCommand> = Words(&[
    ("pause", RolloutCommand::Pause),
    ("resume", RolloutCommand::Resume),
    ("promote", RolloutCommand::Promote),
    ("undo", RolloutCommand::Undo { to: None }),
]);

/// A rollout command. The version that `undo` returns to is a second key, `to`, of the same mapping.
pub(super) struct CommandSyntax;

impl Syntax<RolloutCommand> for CommandSyntax {
    fn read(&self, value: &Value<'_>) -> Result<RolloutCommand, String> {
        COMMANDS.read(value)
    }

    fn write(&self, command: &RolloutCommand) -> String {
        match command {
            RolloutCommand::Undo { to: Some(version) } => format!("undo, to: {version}"),
            plain => COMMANDS.write(plain),
        }
    }

    fn take(&self, map: &mut Map<'_>, key: &'static str) -> Result<RolloutCommand, String> {
        let command = COMMANDS.take(map, key);
        let Some(to) = map.take("to") else { return command };
        match command? {
            RolloutCommand::Undo { .. } => Ok(RolloutCommand::Undo { to: Some(U64.read(&to)?) }),
            _ => Err(to.error("is only valid with `order: undo`")),
        }
    }
}
