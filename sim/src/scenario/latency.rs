//! Tables of one-way latency: the presets and their notation in scenario files.

use super::notation::time;
use super::yaml::Value;
use crate::world::queue::Nanos;

/// Returns the preset table with this name. The values are estimates for typical networks: mostly low, with a tail.
pub(crate) fn preset(name: &str) -> Option<Vec<u64>> {
    let micros: &[u64] = match name {
        "loopback" => &[20, 30, 40, 60, 200],
        "lan" => &[100, 150, 200, 250, 300, 400, 600, 1_000, 2_000],
        "metro" => &[500, 800, 1_000, 1_200, 1_500, 2_000, 3_000, 5_000, 10_000],
        "wan" => &[5_000, 10_000, 20_000, 30_000, 40_000, 60_000, 80_000, 110_000, 150_000],
        _ => return None,
    };
    Some(micros.iter().map(|us| us * 1_000).collect())
}

/// Returns the name of the preset that equals `table`, if there is one.
pub(crate) fn preset_name(table: &[u64]) -> Option<&'static str> {
    ["loopback", "lan", "metro", "wan"].into_iter().find(|name| preset(name).is_some_and(|known| known == table))
}

pub(super) fn latency(value: Value<'_>) -> Result<Vec<Nanos>, String> {
    if !value.is_list() {
        let error = value.error("must be loopback, lan, metro, wan, or an ascending list of times");
        return preset(&value.text()?).ok_or(error);
    }
    let error = value.error("must be a non-empty list of times, ascending");
    let table: Vec<Nanos> = value.list()?.iter().map(Value::time).collect::<Result<_, _>>()?;
    if table.is_empty() || !table.is_sorted() { Err(error) } else { Ok(table) }
}

pub(super) fn table(latency: &[Nanos]) -> String {
    if let Some(name) = preset_name(latency) {
        return name.to_owned();
    }
    format!("[{}]", latency.iter().map(|nanos| time(*nanos)).collect::<Vec<_>>().join(", "))
}
