//! Parses the lines of a timeline into actions.

use dunlin_gossip::model::TaintEffect;
use dunlin_gossip::rng::Ratio;
use dunlin_gossip::wire::WireVersion;

use super::action::{Action, Crash, Cut, DiskState, Files, HostFault, Order, PoisonStage, Step, Target};
use super::parse::conditions;
use super::policy;
use super::yaml::{Map, Value, parse_u32};
use crate::world::net::{Conditions, HostNo};
use crate::world::queue::{MS, Nanos};

const ACTIONS: &str = "deploy, conflict, double-deploy, scale, rollout, remove, drain, undrain, cordon, uncordon, remove-nodes, no-schedule, no-execute, untaint, label, write-loop, poison, crash-agents, roll, crash-hosts, kill-processes, \
                       hang-processes, restart, partition, mute, deafen, clog, refuse, lossy, flip-flop, swizzle, sever, half-sever, \
                       heal, network, save-disks, fail-syncs, fill-disks, free-disks, slow-disks, jump-clocks, \
                       drift-clocks, pause, suspend, slow, hang-drivers, lose-commands, stop-engines, \
                       start-engines, calm";

/// The node operations whose only argument is the target.
const ORDERS: [Order; 7] = [
    Order::Undrain,
    Order::Cordon,
    Order::Uncordon,
    Order::Remove,
    Order::Taint(TaintEffect::NoSchedule),
    Order::Taint(TaintEffect::NoExecute),
    Order::Untaint,
];

/// Parses a timeline, whose lines must be sorted by time.
pub(super) fn timeline(value: Value<'_>, network: &Conditions) -> Result<Vec<Step>, String> {
    let mut steps: Vec<Step> = Vec::new();
    let mut conditions_now = network.clone();
    for line in value.list()? {
        let mut map: Map<'_> = line.map()?;
        // A missing `at` may be misspelt, so report unknown keys first. With `at`, `action` reports them.
        if !map.has("at") {
            map = map.check_keys(&format!("at, {ACTIONS}"))?;
        }
        let at_value = map.require("at")?;
        let at = at_value.time()?;
        if steps.last().is_some_and(|last| last.at > at) {
            return Err(at_value.error("is earlier than the line before it; write the timeline in order"));
        }
        let (word, value) = map.single(ACTIONS)?;
        let action = action(&word, value, &conditions_now)?;
        if steps.last().is_some_and(|last| matches!(last.action, Action::Calm { .. })) {
            return Err(at_value.error("comes after `calm`, which must be the last line of the timeline"));
        }
        if let Action::Network(now) = &action {
            conditions_now = now.clone();
        }
        steps.push(Step { at, action });
    }
    Ok(steps)
}

fn action(word: &str, value: Value<'_>, network: &Conditions) -> Result<Action, String> {
    let cut = |value: &Value<'_>, how| Ok(Action::Cut { how, hosts: target(value)? });
    let host_fault = |value: &Value<'_>, how| Ok(Action::HostFault { how, hosts: target(value)? });
    let crash = |value: &Value<'_>, what| Ok(Action::Crash { what, hosts: target(value)? });
    if let Some(how) = ORDERS.into_iter().find(|how| how.word() == word) {
        return Ok(Action::Order { how, hosts: target(&value)? });
    }
    match word {
        "deploy" => Ok(Action::Deploy { at: place(value)?, files: Files::Different }),
        "conflict" => Ok(Action::Deploy { at: target(&value)?, files: Files::Different }),
        "double-deploy" => Ok(Action::Deploy { at: target(&value)?, files: Files::Same }),
        "remove" => Ok(Action::Remove { at: place(value)? }),
        "scale" => scale(value),
        "rollout" => rollout(value),
        "drain" => drain(value),
        "label" => {
            target_with(value, "set", label).map(|(hosts, label)| Action::Order { how: Order::Label(label), hosts })
        }
        "write-loop" => write_loop(value),
        "poison" => poison(value),
        "crash-agents" => crash(&value, Crash::Agents),
        "roll" => roll(value),
        "crash-hosts" => crash(&value, Crash::Hosts),
        "kill-processes" => crash(&value, Crash::Processes),
        "hang-processes" => crash(&value, Crash::HungProcesses),
        "restart" => restart(value),
        "partition" => cut(&value, Cut::Partition),
        "mute" => cut(&value, Cut::Mute),
        "deafen" => cut(&value, Cut::Deaf),
        "clog" => cut(&value, Cut::Clog),
        "refuse" => cut(&value, Cut::Refuse),
        "lossy" => target_with(value, "loss", |v| v.ratio()).map(|(hosts, loss): (_, Ratio)| {
            let how = Cut::Lossy(loss);
            Action::Cut { how, hosts }
        }),
        "flip-flop" => flip_flop(value),
        "swizzle" => {
            let (hosts, within) = target_with(value, "within", |v| v.time())?;
            Ok(Action::Cut { how: Cut::Swizzle { within }, hosts })
        }
        "sever" => sever(Cut::Pairs, value),
        "half-sever" => sever(Cut::HalfPairs, value),
        "heal" if value.is_null() => Ok(Action::Heal(None)),
        "heal" => Ok(Action::Heal(Some(target(&value)?))),
        "network" => Ok(Action::Network(conditions(value, network.clone())?)),
        "save-disks" => host_fault(&value, HostFault::SaveDisk),
        "fail-syncs" => host_fault(&value, HostFault::FailSync),
        "fill-disks" => host_fault(&value, HostFault::FillDisk),
        "free-disks" => host_fault(&value, HostFault::FreeDisk),
        "stop-engines" => host_fault(&value, HostFault::StopEngine),
        "start-engines" => host_fault(&value, HostFault::StartEngine),
        "slow-disks" => host_fault_action(target_with(value, "by", |v| v.time())?, HostFault::SlowDisk),
        "jump-clocks" => host_fault_action(target_with(value, "by", jump)?, HostFault::JumpClock),
        "drift-clocks" => host_fault_action(target_with(value, "ppm", drift)?, HostFault::DriftClock),
        "pause" => host_fault_action(target_with(value, "time", |v| v.time())?, HostFault::Pause),
        "suspend" => host_fault_action(target_with(value, "time", |v| v.time())?, HostFault::Suspend),
        "slow" => host_fault_action(target_with(value, "times", |v| v.number())?, HostFault::Slow),
        "hang-drivers" => host_fault_action(target_with(value, "time", |v| v.time())?, HostFault::HangDrivers),
        "lose-commands" => host_fault_action(target_with(value, "time", |v| v.time())?, HostFault::LoseCommands),
        "calm" => Ok(Action::Calm { core: target(&value)? }),
        _ => Err(value.error(&format!("is not known; the actions are {ACTIONS}"))),
    }
}

/// Parses `3`, `10%`, `2/host`, `[0, 4]`, `zone-b`, or `zone-` followed by a zone's name.
fn target(value: &Value<'_>) -> Result<Target, String> {
    if value.is_list() {
        return hosts(value.items()?).map(Target::Hosts);
    }
    if let Ok(text) = value.text()
        && let Some(name) = text.strip_prefix("zone-")
    {
        return value.zone(name).map(Target::Zone);
    }
    let all = "must be a number such as 3, 2/host or 10% (of the hosts), a list such as [0, 4] (these, counted from 0) \
               or a zone such as zone-a";
    value.count().map(Target::Count).map_err(|_| value.error(all))
}

fn hosts(items: Vec<Value<'_>>) -> Result<Vec<HostNo>, String> {
    items.iter().map(parse_u32).collect()
}

/// Parses the node that receives a request: `{at: [3]}`, or an empty value for a random node.
fn place(value: Value<'_>) -> Result<Target, String> {
    if value.is_null() {
        return Ok(Target::ONE);
    }
    target(&value.map()?.check_keys("at")?.require("at")?)
}

/// Parses `{hosts: ..., NAME: ...}`.
fn target_with<'a, T>(
    value: Value<'a>,
    name: &str,
    read: impl FnOnce(Value<'a>) -> Result<T, String>,
) -> Result<(Target, T), String> {
    let mut map = value.map()?.check_keys(&format!("hosts, {name}"))?;
    Ok((target(&map.require("hosts")?)?, read(map.require(name)?)?))
}

#[allow(clippy::unnecessary_wraps, reason = "an arm among arms that can fail")]
fn host_fault_action<T>((hosts, by): (Target, T), how: impl FnOnce(T) -> HostFault) -> Result<Action, String> {
    Ok(Action::HostFault { how: how(by), hosts })
}

fn jump(value: Value<'_>) -> Result<i64, String> {
    let (ahead, time) = value.signed_time()?;
    let ms = i64::try_from(time / MS).map_err(|_| value.error("is too far"))?;
    Ok(if ahead { ms } else { -ms })
}

fn drift(value: Value<'_>) -> Result<i64, String> {
    let ppm: Option<i64> = value.text()?.parse().ok().filter(|ppm: &i64| ppm.abs() <= 10_000);
    ppm.ok_or_else(|| value.error("must be a number from -10000 to 10000 (millionths)"))
}

fn scale(value: Value<'_>) -> Result<Action, String> {
    let mut map = value.map()?.check_keys("service, replicas, at")?;
    let service = map.require("service")?.service()?;
    let replicas = map.require("replicas")?.count()?;
    let at = map.optional("at", Target::ONE, |v| target(&v))?;
    Ok(Action::Scale { service, replicas, at })
}

/// Parses `2` or `{hosts: 2, deadline: 30s}`.
fn drain(value: Value<'_>) -> Result<Action, String> {
    if !value.is_map() {
        return Ok(Action::Order { how: Order::Drain(None), hosts: target(&value)? });
    }
    let (hosts, deadline) = target_with(value, "deadline", |v| v.time())?;
    Ok(Action::Order { how: Order::Drain(Some(deadline)), hosts })
}

/// Parses `disk=ssd`.
fn label(value: Value<'_>) -> Result<String, String> {
    let text = value.text()?;
    let is_label = text.split_once('=').is_some_and(|(label, _)| !label.is_empty());
    if is_label { Ok(text) } else { Err(value.error("must be a label and its value, such as disk=ssd")) }
}

fn write_loop(value: Value<'_>) -> Result<Action, String> {
    let mut map = value.map()?.check_keys("at, time, every, kib")?;
    let at = target(&map.require("at")?)?;
    let time = map.require("time")?.time()?;
    let every_value = map.require("every")?;
    let every: Nanos = every_value.time()?;
    let kib_value = map.require("kib")?;
    let kib = parse_u32(&kib_value)?;
    if every == 0 {
        return Err(every_value.error("must be greater than zero"));
    }
    if kib > 64 {
        return Err(kib_value.error("must be at most 64, because a record's size is limited"));
    }
    Ok(Action::WriteLoop { at, time, every, kib })
}

fn rollout(value: Value<'_>) -> Result<Action, String> {
    let mut map = value.map()?.check_keys("service, order, to, at")?;
    let service = map.require("service")?.service()?;
    let order = policy::order(&mut map)?;
    let at = map.optional("at", Target::ONE, |v| target(&v))?;
    Ok(Action::Rollout { service, order, at })
}

fn poison(value: Value<'_>) -> Result<Action, String> {
    let mut map = value.map()?.check_keys("at, place, first")?;
    let at = target(&map.require("at")?)?;
    let place_value = map.require("place")?;
    let place = match place_value.text()?.as_str() {
        "read" => PoisonStage::Read,
        "act" => PoisonStage::Act,
        _ => return Err(place_value.error("must be read or act")),
    };
    let first = map.optional("first", None, |v| v.number().map(Some))?;
    let first = first.map(|first| u32::try_from(first).unwrap_or(u32::MAX));
    Ok(Action::Poison { at, place, first })
}

fn roll(value: Value<'_>) -> Result<Action, String> {
    let mut map = value.map()?.check_keys("hosts, within, down, version")?;
    let hosts = target(&map.require("hosts")?)?;
    let within = map.require("within")?.time()?;
    let down = map.require("down")?.time()?;
    let version = map.optional("version", None, |v| version(&v).map(Some))?;
    Ok(Action::Crash { what: Crash::Rolling { within, down, version }, hosts })
}

fn version(value: &Value<'_>) -> Result<WireVersion, String> {
    match value.text()?.as_str() {
        "current" => Ok(WireVersion::CURRENT),
        "next" => Ok(WireVersion::NEXT),
        _ => Err(value.error("must be current or next")),
    }
}

fn restart(value: Value<'_>) -> Result<Action, String> {
    if !value.is_map() {
        return Ok(Action::Restart { hosts: None, disk: disk_state(&value)?, version: None });
    }
    let mut map = value.map()?.check_keys("disk, hosts, version")?;
    let disk = disk_state(&map.require("disk")?)?;
    let hosts = map.optional("hosts", None, |v| target(&v).map(Some))?;
    let version = map.optional("version", None, |v| version(&v).map(Some))?;
    Ok(Action::Restart { hosts, disk, version })
}

fn disk_state(value: &Value<'_>) -> Result<DiskState, String> {
    match value.text()?.as_str() {
        "kept-disk" => Ok(DiskState::Kept),
        "old-disk" => Ok(DiskState::Old),
        "old-disk-and-clock" => Ok(DiskState::OldWithSlowClock),
        "lost-disk" => Ok(DiskState::Lost),
        _ => Err(value.error("must be kept-disk, old-disk, old-disk-and-clock or lost-disk")),
    }
}

fn flip_flop(value: Value<'_>) -> Result<Action, String> {
    let mut map = value.map()?.check_keys("hosts, on, off, times")?;
    let hosts = target(&map.require("hosts")?)?;
    let on: Nanos = map.require("on")?.time()?;
    let off: Nanos = map.require("off")?.time()?;
    let times_value = map.require("times")?;
    let times = parse_u32(&times_value)?;
    if times == 0 || times > 1_000 {
        return Err(times_value.error("must be from 1 to 1000"));
    }
    Ok(Action::Cut { how: Cut::FlipFlop { on, off, times }, hosts })
}

fn sever(how: Cut, value: Value<'_>) -> Result<Action, String> {
    if !value.is_list() {
        return Ok(Action::Cut { how, hosts: Target::Count(value.count()?) });
    }
    let error = value.error("must be a number of pairs, or a list such as [[0, 1], [2, 5]]");
    let pair = |item: Value<'_>| match hosts(item.items()?)?.as_slice() {
        [a, b] if a != b => Ok([*a, *b]),
        _ => Err(error.clone()),
    };
    let pairs: Vec<[HostNo; 2]> = value.items()?.into_iter().map(pair).collect::<Result<_, _>>()?;
    Ok(Action::Cut { how, hosts: Target::Hosts(pairs.concat()) })
}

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
