//! The `network` key of a scenario, and tables of one-way latency with their presets.

use std::sync::Arc;

use super::matrix::{Matrix, Unit};
use super::notation::{PERCENT, RATE, TIME, quoted};
use super::syntax::{Custom, List, Mapping, Scalar, Syntax as _};
use crate::world::net::Conditions;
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
fn preset_name(table: &[u64]) -> Option<&'static str> {
    ["loopback", "lan", "metro", "wan"].into_iter().find(|name| preset(name).is_some_and(|known| known == table))
}

/// The name of a preset, or an ascending list of times.
pub(super) const TABLE: Custom<Vec<Nanos>> = Custom {
    read: |value| {
        if !value.is_list() {
            let error = "must be loopback, lan, metro, wan, or an ascending list of times";
            return preset(&value.text()?).ok_or_else(|| value.error(error));
        }
        let table = List(&TIME).read(value)?;
        if table.is_empty() || !table.is_sorted() {
            return Err(value.error("must be a non-empty list of times, ascending"));
        }
        Ok(table)
    },
    write: |table| preset_name(table).map_or_else(|| List(&TIME).write(table), str::to_owned),
};

const UNIT: Scalar<Unit> = Scalar {
    parse: Unit::named,
    format: |unit| unit.word().to_owned(),
    error: "must be s, ms or us: the unit of the file's round trips",
};

/// The `latency` key: either one table for all pairs of hosts, or a recorded matrix.
const LATENCY: Custom<(Vec<Nanos>, Option<Arc<Matrix>>)> = Custom {
    read: |value| {
        if !value.is_map() {
            return Ok((TABLE.read(value)?, None));
        }
        let mut map = value.map()?.check_keys(&["file", "unit"])?;
        let file = map.require("file")?;
        let unit = map.take("unit").map_or(Ok(Unit::Milliseconds), |unit| UNIT.read(&unit))?;
        let (name, text) = file.file()?;
        let matrix = Matrix::read(&name, &text, unit, &value.names.hosts)?;
        Ok((Conditions::default().latency, Some(Arc::new(matrix))))
    },
    write: |(table, matrix)| match matrix {
        Some(matrix) => format!("{{file: {}, unit: {}}}", quoted(&matrix.file), UNIT.write(&matrix.unit)),
        None => TABLE.write(table),
    },
};

/// Network conditions, of which only those that differ from `before` are listed.
pub(super) fn conditions(before: &Conditions) -> Mapping<Conditions> {
    Mapping {
        defaults: before.clone(),
        keys: |network, before, keys| {
            let mut latency = (network.latency.clone(), network.pairs.clone());
            keys.optional("latency", &mut latency, &(before.latency.clone(), before.pairs.clone()), &LATENCY);
            (network.latency, network.pairs) = latency;
            keys.optional("jitter", &mut network.jitter, &before.jitter, &TIME);
            keys.optional("loss", &mut network.loss, &before.loss, &PERCENT);
            keys.optional("duplicate", &mut network.duplicate, &before.duplicate, &PERCENT);
            keys.optional("reorder", &mut network.reorder, &before.reorder, &PERCENT);
            keys.optional("bandwidth", &mut network.bandwidth, &before.bandwidth, &RATE);
        },
    }
}

/// Parses the value of `network`. Missing keys get their values from `before`.
pub(crate) fn read_conditions(text: &str, before: &Conditions) -> Result<Conditions, String> {
    conditions(before).read_text("network", text)
}

/// Formats the conditions that differ from the default network.
pub(crate) fn conditions_text(network: &Conditions) -> String {
    conditions(&Conditions::default()).write(network)
}
