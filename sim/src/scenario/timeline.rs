//! The `timeline` key of a scenario, with the notation of every action.

use dunlin_gossip::model::TaintEffect;
use dunlin_gossip::wire::WireVersion;

use super::action::{Action, Crash, Cut, DataOrder, DiskState, Files, HostFault, Order, PoisonStage, Step, Target};
use super::latency::conditions;
use super::notation::{COUNT, PERCENT, QUOTED, SERVICE, SIGNED_MILLIS, TIME, U32, U64};
use super::notation::{zone_letter, zone_number};
use super::policy::CommandSyntax;
use super::syntax::{Checked, Custom, List, Maybe, Scalar, Syntax, Words, block_list, flow_mapping};
use super::yaml::{Map, Value};
use crate::world::net::{Conditions, HostNo};
use crate::world::queue::Nanos;

/// Generates the reader and the writer of actions from one table.
///
/// A row has the key, the action, and the notation of its variables: `(x: SYNTAX)` if the key's value is `x` itself, or
/// `{x: SYNTAX, ..}` if it is a mapping with the variables as its keys. A key may have one row of each form. The action
/// is an expression for the reader and a pattern for the writer, so the compiler reports an action without a row.
macro_rules! actions {
    (|$network:ident| $($key:literal: $variant:ident $fields:tt $(if $guard:expr)? => $form:tt;)*) => {
        /// The key of each row.
        const KEYS: &[&str] = &[$($key),*];

        /// Parses the value of an action's key.
        fn read_action(key: &str, value: &Value<'_>, $network: &Conditions) -> Result<Action, String> {
            let has_one_form = KEYS.iter().filter(|known| **known == key).count() == 1;
            match key {
                $($key if has_one_form || value.is_map() == actions!(@is_mapping $form) => {
                    actions!(@read value $form);
                    Ok(Action::$variant $fields)
                })*
                _ => Err(value.error(&format!("is not known; the actions are {}", action_keys().join(", ")))),
            }
        }

        impl Action {
            /// Returns the action's key in a scenario file.
            #[must_use]
            #[allow(unused_variables, reason = "the patterns are shared with `argument`")]
            pub fn word(&self) -> &'static str {
                match self {
                    $(Self::$variant $fields $(if $guard)? => $key,)*
                }
            }

            /// Formats the action's value in a scenario file. `network` holds the conditions before the action.
            pub(crate) fn argument(&self, $network: &Conditions) -> String {
                match self {
                    $(Self::$variant $fields $(if $guard)? => actions!(@write $form),)*
                }
            }
        }
    };
    (@is_mapping ($($row:tt)*)) => { false };
    (@is_mapping {$($row:tt)*}) => { true };
    (@read $value:ident ($name:ident: $syntax:expr)) => { let $name = $syntax.read($value)?; };
    (@read $value:ident {$($name:ident: $syntax:expr),*}) => {
        let mut map = $value.map()?;
        $(let $name = $syntax.take(&mut map, stringify!($name));)*
        map.reject_unknown("")?;
        $(let $name = $name?;)*
    };
    (@write ($name:ident: $syntax:expr)) => { $syntax.write($name) };
    (@write {$($name:ident: $syntax:expr),*}) => { flow_mapping(&[$((stringify!($name), $syntax.write($name))),*]) };
}

actions! { |network|
    "deploy": Deploy { at, files: Files::Different } if is_one_host(at) => (at: PLACE);
    "conflict": Deploy { at, files: Files::Different } => (at: TARGET);
    "double-deploy": Deploy { at, files: Files::Same } => (at: TARGET);
    "scale": Scale { service, replicas, at } => {service: SERVICE, replicas: COUNT, at: TargetOrAny};
    "rollout": Rollout { service, order, at } => {service: SERVICE, order: CommandSyntax, at: TargetOrAny};
    "remove": Remove { at } => (at: PLACE);

    "drain": Order { how: Order::Drain(None), hosts } => (hosts: TARGET);
    "drain": Order { how: Order::Drain(Some(deadline)), hosts } => {hosts: TARGET, deadline: TIME};
    "undrain": Order { how: Order::Undrain, hosts } => (hosts: TARGET);
    "cordon": Order { how: Order::Cordon, hosts } => (hosts: TARGET);
    "uncordon": Order { how: Order::Uncordon, hosts } => (hosts: TARGET);
    "remove-nodes": Order { how: Order::Remove, hosts } => (hosts: TARGET);
    "no-schedule": Order { how: Order::Taint(TaintEffect::NoSchedule), hosts } => (hosts: TARGET);
    "no-execute": Order { how: Order::Taint(TaintEffect::NoExecute), hosts } => (hosts: TARGET);
    "untaint": Order { how: Order::Untaint, hosts } => (hosts: TARGET);
    "label": Order { how: Order::Label(set), hosts } => {hosts: TARGET, set: LABEL};
    "add-public-zone": Order { how: Order::AddPublicZone, hosts } => (hosts: TARGET);

    "protect": Order { how: Order::Data(DataOrder::Protect), hosts } => (hosts: TARGET);
    "fail-over": Order { how: Order::Data(DataOrder::FailOver), hosts } => (hosts: TARGET);
    "restart-cleanly": Order { how: Order::Data(DataOrder::RestartAgent), hosts } => (hosts: TARGET);
    "reboot": Order { how: Order::Data(DataOrder::Reboot), hosts } => (hosts: TARGET);
    "name-standby": Order { how: Order::Data(DataOrder::NameStandby), hosts } => (hosts: TARGET);
    "move-data": Order { how: Order::Data(DataOrder::Move), hosts } => (hosts: TARGET);
    "cancel-move": Order { how: Order::Data(DataOrder::Cancel), hosts } => (hosts: TARGET);
    "promote": Order { how: Order::Data(DataOrder::Promote), hosts } => (hosts: TARGET);
    "promote-safely": Order { how: Order::Data(DataOrder::PromoteSafely), hosts } => (hosts: TARGET);
    "protect-by-default": Order { how: Order::Data(DataOrder::ProtectByDefault), hosts } => (hosts: TARGET);
    "stop-writes": Order { how: Order::Data(DataOrder::StopWrites), hosts } => (hosts: TARGET);
    "fill-to-reserve": Order { how: Order::Data(DataOrder::FillToReserve), hosts } => (hosts: TARGET);
    "shake-copies": Order { how: Order::Data(DataOrder::ShakeCopies), hosts } => (hosts: TARGET);
    "calm-copies": Order { how: Order::Data(DataOrder::CalmCopies), hosts } => (hosts: TARGET);
    "hasten-history": Order { how: Order::Data(DataOrder::HastenHistory), hosts } => (hosts: TARGET);
    "add-bucket": Order { how: Order::Data(DataOrder::AddBucket), hosts } => (hosts: TARGET);
    "share-bucket": Order { how: Order::Data(DataOrder::ShareBucket), hosts } => (hosts: TARGET);
    "stall-restores": Order { how: Order::Data(DataOrder::StallRestores), hosts } => (hosts: TARGET);
    "flicker": Order { how: Order::Data(DataOrder::Flicker), hosts } => (hosts: TARGET);
    "roll-back-data": Order { how: Order::Data(DataOrder::RollBack), hosts } => (hosts: TARGET);
    "pull-plug": Order { how: Order::Data(DataOrder::PullPlug), hosts } => (hosts: TARGET);
    "add-volume": Order { how: Order::Data(DataOrder::AddVolume), hosts } => (hosts: TARGET);
    "restore": Order { how: Order::Data(DataOrder::Restore), hosts } => (hosts: TARGET);
    "set-home": Order { how: Order::Data(DataOrder::SetHome), hosts } => (hosts: TARGET);
    "repair-data": Order { how: Order::Data(DataOrder::Repair), hosts } => (hosts: TARGET);
    "shake-data": Crash { what: Crash::ShakeData { within }, hosts } => {hosts: TARGET, within: TIME};

    "write-loop": WriteLoop { at, time, every, kib } => {at: TARGET, time: TIME, every: INTERVAL, kib: RECORD_KIB};
    "poison": Poison { at, place, first } => {at: TARGET, place: POISON_STAGE, first: Maybe(&SATURATING_U32)};

    "crash-agents": Crash { what: Crash::Agents, hosts } => (hosts: TARGET);
    "roll": Crash { what: Crash::Rolling { within, down, version }, hosts }
        => {hosts: TARGET, within: TIME, down: TIME, version: Maybe(&VERSION)};
    "crash-hosts": Crash { what: Crash::Hosts, hosts } => (hosts: TARGET);
    "kill-processes": Crash { what: Crash::Processes, hosts } => (hosts: TARGET);
    "hang-processes": Crash { what: Crash::HungProcesses, hosts } => (hosts: TARGET);
    "restart": Restart { disk, hosts: None, version: None } => (disk: DISK);
    "restart": Restart { disk, hosts, version } => {disk: DISK, hosts: Maybe(&TARGET), version: Maybe(&VERSION)};

    "partition": Cut { how: Cut::Partition, hosts } => (hosts: TARGET);
    "mute": Cut { how: Cut::Mute, hosts } => (hosts: TARGET);
    "deafen": Cut { how: Cut::Deaf, hosts } => (hosts: TARGET);
    "clog": Cut { how: Cut::Clog, hosts } => (hosts: TARGET);
    "refuse": Cut { how: Cut::Refuse, hosts } => (hosts: TARGET);
    "cut-uplink": Cut { how: Cut::Uplink, hosts } => (hosts: TARGET);
    "lossy": Cut { how: Cut::Lossy(loss), hosts } => {hosts: TARGET, loss: PERCENT};
    "flip-flop": Cut { how: Cut::FlipFlop { on, off, times }, hosts }
        => {hosts: TARGET, on: TIME, off: TIME, times: REPEATS};
    "swizzle": Cut { how: Cut::Swizzle { within }, hosts } => {hosts: TARGET, within: TIME};
    "sever": Cut { how: Cut::Pairs, hosts } => (hosts: PAIRS);
    "half-sever": Cut { how: Cut::HalfPairs, hosts } => (hosts: PAIRS);
    "heal": Heal(hosts) => (hosts: TARGET_OR_ALL);
    "network": Network(changed) => (changed: conditions(network));

    "save-disks": HostFault { how: HostFault::SaveDisk, hosts } => (hosts: TARGET);
    "fail-syncs": HostFault { how: HostFault::FailSync, hosts } => (hosts: TARGET);
    "fill-disks": HostFault { how: HostFault::FillDisk, hosts } => (hosts: TARGET);
    "free-disks": HostFault { how: HostFault::FreeDisk, hosts } => (hosts: TARGET);
    "slow-disks": HostFault { how: HostFault::SlowDisk(by), hosts } => {hosts: TARGET, by: TIME};
    "jump-clocks": HostFault { how: HostFault::JumpClock(by), hosts } => {hosts: TARGET, by: SIGNED_MILLIS};
    "drift-clocks": HostFault { how: HostFault::DriftClock(ppm), hosts } => {hosts: TARGET, ppm: DRIFT};
    "pause": HostFault { how: HostFault::Pause(time), hosts } => {hosts: TARGET, time: TIME};
    "suspend": HostFault { how: HostFault::Suspend(time), hosts } => {hosts: TARGET, time: TIME};
    "slow": HostFault { how: HostFault::Slow(times), hosts } => {hosts: TARGET, times: U64};
    "hang-drivers": HostFault { how: HostFault::HangDrivers(time), hosts } => {hosts: TARGET, time: TIME};
    "lose-commands": HostFault { how: HostFault::LoseCommands(time), hosts } => {hosts: TARGET, time: TIME};
    "install-old-release": HostFault { how: HostFault::InstallOldRelease, hosts } => (hosts: TARGET);
    "install-new-release": HostFault { how: HostFault::InstallNewRelease, hosts } => (hosts: TARGET);
    "stop-engines": HostFault { how: HostFault::StopEngine, hosts } => (hosts: TARGET);
    "start-engines": HostFault { how: HostFault::StartEngine, hosts } => (hosts: TARGET);

    "calm": Calm { core } => (core: TARGET);
}

fn action_keys() -> Vec<&'static str> {
    let mut keys = KEYS.to_vec();
    keys.dedup();
    keys
}

fn is_one_host(target: &Target) -> bool {
    *target == Target::ONE || matches!(target, Target::Hosts(hosts) if hosts.len() == 1)
}

/// A list of steps, sorted by time. A `network` step lists only the conditions that it changes.
pub(super) struct Timeline<'a> {
    pub(super) initial_network: &'a Conditions,
}

impl Syntax<Vec<Step>> for Timeline<'_> {
    fn read(&self, value: &Value<'_>) -> Result<Vec<Step>, String> {
        let mut steps: Vec<Step> = Vec::new();
        let mut network = self.initial_network.clone();
        for line in value.items()? {
            let mut map = line.map()?;
            // A missing `at` may be misspelt, so report unknown keys first. With `at`, `read_action` reports them.
            if !line.has("at") {
                map = map.check_keys(&[vec!["at"], action_keys()].concat())?;
            }
            let at_value = map.require("at")?;
            let at = TIME.read(&at_value)?;
            if steps.last().is_some_and(|last| last.at > at) {
                return Err(at_value.error("is earlier than the line before it; write the timeline in order"));
            }
            let others: Vec<_> = map.all().filter(|(key, _)| *key != "at").collect();
            let [(key, value)] = others.as_slice() else {
                return Err(line.error(&format!("must have exactly one of these keys: {}", action_keys().join(", "))));
            };
            let action = read_action(key, value, &network)?;
            if steps.last().is_some_and(|last| matches!(last.action, Action::Calm { .. })) {
                return Err(at_value.error("comes after `calm`, which must be the last line of the timeline"));
            }
            if let Action::Network(changed) = &action {
                network = changed.clone();
            }
            steps.push(Step { at, action });
        }
        Ok(steps)
    }

    fn write(&self, steps: &Vec<Step>) -> String {
        let mut network = self.initial_network;
        block_list(steps.iter().map(|Step { at, action }| {
            let line = format!("{{at: {}, {}: {}}}", TIME.write(at), action.word(), action.argument(network));
            if let Action::Network(changed) = action {
                network = changed;
            }
            line
        }))
    }
}

/// `3`, `10%`, `2/host`, `[0, 4]`, `zone-b`, or `zone-` followed by a zone's name.
const TARGET: Custom<Target> = Custom {
    read: |value| {
        if value.is_list() {
            return List(&U32).read(value).map(Target::Hosts);
        }
        if let Ok(text) = value.text()
            && let Some(name) = text.strip_prefix("zone-")
        {
            let zones = &value.names.zones;
            return zone_number(name).or_else(|| zones.get(name).copied()).map(Target::Zone).ok_or_else(|| {
                let named: String = zones.keys().map(|name| ", zone-".to_owned() + name).collect();
                value.error(&format!("must be a zone such as zone-a, zone-b{named}"))
            });
        }
        let forms = "must be a number such as 3, 2/host or 10% (of the hosts), a list such as [0, 4] (these, counted \
                     from 0) or a zone such as zone-a";
        COUNT.read(value).map(Target::Count).map_err(|_| value.error(forms))
    },
    write: |target| match target {
        Target::Count(count) => COUNT.write(count),
        Target::Hosts(hosts) => List(&U32).write(hosts),
        Target::Zone(zone) => format!("zone-{}", zone_letter(*zone)),
    },
};

/// A target, or an empty value for all hosts.
const TARGET_OR_ALL: Custom<Option<Target>> = Custom {
    read: |value| if value.is_null() { Ok(None) } else { TARGET.read(value).map(Some) },
    write: |target| Maybe(&TARGET).write(target),
};

/// A target whose key may be absent, which means one random host.
struct TargetOrAny;

impl Syntax<Target> for TargetOrAny {
    fn read(&self, value: &Value<'_>) -> Result<Target, String> {
        TARGET.read(value)
    }

    fn write(&self, target: &Target) -> String {
        TARGET.write(target)
    }

    fn take(&self, map: &mut Map<'_>, key: &'static str) -> Result<Target, String> {
        Ok(Maybe(&TARGET).take(map, key)?.unwrap_or(Target::ONE))
    }
}

/// The node that receives a request: `{at: [3]}`, or an empty value for a random node.
const PLACE: Custom<Target> = Custom {
    read: |value| {
        if value.is_null() { Ok(Target::ONE) } else { TARGET.take(&mut value.map()?.check_keys(&["at"])?, "at") }
    },
    write: |at| if *at == Target::ONE { String::new() } else { format!("{{at: {}}}", TARGET.write(at)) },
};

/// A number of pairs of hosts, or a list such as `[[0, 1], [2, 5]]`.
const PAIRS: Custom<Target> = Custom {
    read: |value| {
        if !value.is_list() {
            return COUNT.read(value).map(Target::Count);
        }
        let pairs: Vec<Vec<HostNo>> = List(&List(&U32)).read(value)?;
        if !pairs.iter().all(|pair| matches!(pair.as_slice(), [a, b] if a != b)) {
            return Err(value.error("must be a number of pairs, or a list such as [[0, 1], [2, 5]]"));
        }
        Ok(Target::Hosts(pairs.concat()))
    },
    write: |target| match target {
        Target::Hosts(hosts) => format!("{:?}", hosts.as_chunks::<2>().0),
        other => TARGET.write(other),
    },
};

const LABEL: Checked<'_, String> = Checked(
    &QUOTED,
    |text| text.split_once('=').is_some_and(|(label, _)| !label.is_empty()),
    "must be a label and its value, such as disk=ssd",
);
const INTERVAL: Checked<'_, Nanos> = Checked(&TIME, |time| *time > 0, "must be greater than zero");
const RECORD_KIB: Checked<'_, u32> =
    Checked(&U32, |kib| *kib <= 64, "must be at most 64, because a record's size is limited");
const REPEATS: Checked<'_, u32> = Checked(&U32, |times| (1..=1_000).contains(times), "must be from 1 to 1000");
const SATURATING_U32: Custom<u32> =
    Custom { read: |value| Ok(u32::try_from(U64.read(value)?).unwrap_or(u32::MAX)), write: u32::to_string };
const DRIFT: Scalar<i64> = Scalar {
    parse: |text| text.parse().ok().filter(|ppm| (-10_000..=10_000).contains(ppm)),
    format: i64::to_string,
    error: "must be a number from -10000 to 10000 (millionths)",
};
const POISON_STAGE: Words<PoisonStage> =
    Words(&[(PoisonStage::Read.word(), PoisonStage::Read), (PoisonStage::Act.word(), PoisonStage::Act)]);
const VERSION: Words<WireVersion> = Words(&[("current", WireVersion::CURRENT), ("next", WireVersion::NEXT)]);
const DISK: Words<DiskState> = Words(&[
    ("kept-disk", DiskState::Kept),
    ("old-disk", DiskState::Old),
    ("old-disk-and-clock", DiskState::OldWithSlowClock),
    ("empty-mount", DiskState::EmptyMount),
    ("lost-disk", DiskState::Lost),
]);

#[cfg(test)]
mod tests {
    use super::super::parse;

    #[test]
    fn invalid_target_error_lists_all_forms() {
        for wrong in ["a", "n3", "{zone: a}", ""] {
            let text = format!(
                "name: x\nabout: y\nhosts: 3\ntimeline: [{{at: 1s, crash-hosts: {wrong}}}]\nsettle: 1s\nend: 9s\n"
            );
            let error = parse("x", &text).expect_err(wrong);
            assert!(error.starts_with("x:4: timeline[0].crash-hosts: must be "), "{error}");
            assert!(["10%", "[0, 4]", "zone-a"].iter().all(|way| error.contains(way)), "{error}");
        }
    }
}
