//! Settings of a container's control group that placement does not count: `cpu_*`, swap and `blkio_config`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::model::{BlockIo, ContainerOption, CpuScheduling, ServiceSpec};

use super::amounts;
use crate::diagnostic::Log;
use crate::schema::{Fields, KeySupport::Used, Table};
use crate::value::{Value, quoted};

/// The keys that [`cpu_scheduling`] reads.
pub(super) const CPU_KEYS: [&str; 5] = ["cpu_shares", "cpu_period", "cpu_quota", "cpu_rt_period", "cpu_rt_runtime"];

const BLOCK_IO: Table = Table {
    name: "'blkio_config'",
    extensible: false,
    keys: &[
        ("device_read_bps", Used),
        ("device_read_iops", Used),
        ("device_write_bps", Used),
        ("device_write_iops", Used),
        ("weight", Used),
        ("weight_device", Used),
    ],
};
const RATE: Table = Table { name: "a device limit", extensible: false, keys: &[("path", Used), ("rate", Used)] };
const WEIGHT: Table = Table { name: "a device weight", extensible: false, keys: &[("path", Used), ("weight", Used)] };

/// Docker reads 0 and -1 as "the default".
fn is_default(value: &Value<'_>) -> bool {
    matches!(value.node.text(), "0" | "-1")
}

/// The settings in [`CPU_KEYS`]. None if all are at their defaults.
pub(super) fn cpu_scheduling(fields: &Fields<'_>, log: &mut Log<'_>) -> Option<ContainerOption> {
    let [shares, period, quota, realtime_period, realtime_runtime] = CPU_KEYS.map(|key| {
        let value = fields.get(key).filter(|value| !is_default(value));
        let amount = value.and_then(|value| match key {
            "cpu_shares" => value.number(log, 1, u32::MAX),
            "cpu_period" => microseconds(value, 1_000, 1_000_000, log),
            "cpu_quota" => microseconds(value, 1_000, u32::MAX, log),
            _ => microseconds(value, 1, u32::MAX, log),
        });
        amount.unwrap_or(0)
    });
    let cpu = CpuScheduling { shares, period, quota, realtime_period, realtime_runtime };
    (cpu != CpuScheduling::default()).then_some(ContainerOption::CpuScheduling(cpu))
}

/// A number of microseconds, or a duration with a unit.
fn microseconds(value: &Value<'_>, least: u32, most: u32, log: &mut Log<'_>) -> Option<u32> {
    if !value.node.text().ends_with(char::is_alphabetic) {
        return value.number(log, least, most);
    }
    let found = u32::try_from(amounts::duration(value, log)?.as_micros()).ok().filter(|us| (least..=most).contains(us));
    if found.is_none() {
        value.error(log, "the duration is out of range", format!("write from {least}us to {most}us"));
    }
    found
}

/// `memswap_limit`: -1 for unlimited swap, and none for the default.
pub(super) fn memory_swap(value: &Value<'_>, log: &mut Log<'_>) -> Option<i64> {
    if value.node.text() == "-1" {
        return Some(-1);
    }
    amounts::bytes(value, log).filter(|bytes| *bytes > 0).map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// `mem_swappiness`. Docker Compose reads 0 as the host's default too.
pub(super) fn swappiness(value: &Value<'_>, log: &mut Log<'_>) -> Option<u8> {
    if is_default(value) { None } else { u8::try_from(value.number(log, 1, 100)?).ok() }
}

/// `blkio_config`. None if it sets nothing.
pub(super) fn block_io(value: &Value<'_>, log: &mut Log<'_>) -> Option<BlockIo> {
    let fields = Fields::read(&BLOCK_IO, value, log)?;
    let mut rates = |key: &str| per_device(fields.get(key), &RATE, "rate", amounts::bytes, log);
    let found = BlockIo {
        read_bytes: rates("device_read_bps"),
        write_bytes: rates("device_write_bps"),
        read_operations: rates("device_read_iops"),
        write_operations: rates("device_write_iops"),
        device_weights: per_device(fields.get("weight_device"), &WEIGHT, "weight", weight, log),
        weight: fields.get("weight").and_then(|value| u16::try_from(weight(value, log)?).ok()).unwrap_or(0),
    };
    (found != BlockIo::default()).then_some(found)
}

fn weight(value: &Value<'_>, log: &mut Log<'_>) -> Option<u64> {
    if is_default(value) { None } else { value.number(log, 10, 1_000).map(u64::from) }
}

/// A list of `{path, KEY}` items.
fn per_device(
    list: Option<&Value<'_>>,
    table: &Table,
    key: &str,
    read: fn(&Value<'_>, &mut Log<'_>) -> Option<u64>,
    log: &mut Log<'_>,
) -> BTreeMap<String, u64> {
    let form = format!("write '- {{path: /dev/DEVICE, {key}: AMOUNT}}' items");
    let items = list.and_then(|list| list.list(log, &form)).unwrap_or_default();
    let entry = |item: &Value<'_>| {
        let fields = Fields::read(table, item, log)?;
        let (Some(path), Some(amount)) = (fields.get("path"), fields.get(key)) else {
            item.error(log, format!("{} needs 'path' and '{key}'", table.name), &form);
            return None;
        };
        let device = path.text(log, &form)?;
        if !device.starts_with('/') {
            path.error(log, format!("{} is not the path of a device", quoted(device)), &form);
        }
        Some((device.to_string(), read(amount, log)?))
    };
    items.iter().filter_map(entry).collect()
}

/// Refuses the settings that contradict the service's limits, as every engine would.
pub(super) fn check_against_limits(fields: &Fields<'_>, spec: &ServiceSpec, log: &mut Log<'_>) {
    let memory = spec.limits.memory_bytes;
    for option in spec.workload.options() {
        let (key, what, remedy) = match option {
            ContainerOption::MemorySwap(1..) if memory == 0 => {
                ("memswap_limit", "'memswap_limit' needs a memory limit", "add 'mem_limit', or remove it")
            }
            ContainerOption::MemorySwap(both) if u64::try_from(*both).is_ok_and(|both| both < memory) => (
                "memswap_limit",
                "'memswap_limit' is below the memory limit",
                "it counts memory and swap together: write the memory limit for no swap",
            ),
            ContainerOption::CpuScheduling(cpu) if spec.limits.cpu_milli > 0 && (cpu.quota > 0 || cpu.period > 0) => {
                let key = if cpu.quota > 0 { "cpu_quota" } else { "cpu_period" };
                (key, "a limit in 'cpus' sets the quota and its period already", "keep one of the two")
            }
            _ => continue,
        };
        if let Some(at) = fields.get(key) {
            at.error(log, what, remedy);
        }
    }
}
