//! Parses a square matrix of recorded round-trip times into one-way latencies. This module does no I/O.
//!
//! Columns are separated by tabs, commas, semicolons or spaces. The matrix may have a header row and leading columns
//! with names, which may be numbers. An off-diagonal cell that is empty, zero, negative or `nan` is missing. It gets
//! the value of the reverse direction, or else the median of all values.

use std::collections::BTreeMap;

use dunlin_gossip::collect::CollectOrdered;

use super::decimal::parse_scaled;
use crate::world::queue::Nanos;

/// One-way times between machines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Matrix {
    /// The resolved path of the file.
    pub file: String,
    /// The unit of the file's numbers.
    pub unit: Unit,
    size: usize,
    /// The latencies in row-major order. The diagonal is 0 where the file has no value.
    one_way: Vec<Nanos>,
    /// The median of all latencies.
    median: Nanos,
    /// The machine of each host, repeated for further hosts. `None` if the file names other hosts but not this one.
    machines: Vec<Option<usize>>,
}

/// A unit of time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
    /// Microseconds.
    Microseconds,
}

impl Unit {
    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Seconds, Self::Milliseconds, Self::Microseconds].into_iter().find(|unit| unit.word() == name)
    }

    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Seconds => "s",
            Self::Milliseconds => "ms",
            Self::Microseconds => "us",
        }
    }

    /// Returns the power of ten that converts this unit to nanoseconds.
    const fn digits(self) -> u32 {
        match self {
            Self::Seconds => 9,
            Self::Milliseconds => 6,
            Self::Microseconds => 3,
        }
    }
}

impl Matrix {
    /// Returns the number of machines.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Returns the latency between two hosts. Hosts map to machines by name, or else round-robin. Returns `None` if
    /// both map to the same machine and the file has no value on its diagonal.
    #[must_use]
    pub fn one_way(&self, from: u32, to: u32) -> Option<Nanos> {
        let machine = |host: u32| self.machines.get(host as usize % self.machines.len()).copied().flatten();
        let (Some(from), Some(to)) = (machine(from), machine(to)) else { return Some(self.median) };
        self.one_way.get(from * self.size + to).copied().filter(|time| *time > 0)
    }

    /// The shortest latency of any pair.
    pub(crate) fn min_latency(&self) -> Option<Nanos> {
        self.one_way.iter().copied().filter(|time| *time > 0).min()
    }

    /// Parses a file. `hosts` holds the names of the scenario's hosts.
    pub(super) fn read(file: &str, text: &str, unit: Unit, hosts: &[Option<String>]) -> Result<Self, String> {
        let rows: Vec<(usize, &str)> =
            (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#')).collect();
        let separator = ['\t', ',', ';'].into_iter().find(|c| rows.first().is_some_and(|(_, row)| row.contains(*c)));
        let mut cells: Vec<(usize, Vec<&str>)> =
            rows.into_iter().map(|(line, row)| (line, split(row, separator))).collect();
        let is_name = |cell: &&str| !cell.is_empty() && number(cell, unit).is_none() && !is_missing(cell);
        let has_names = cells.first().is_some_and(|(_, row)| row.iter().any(&is_name));
        let is_numbered = !has_names && is_numbered(&cells);
        let above = if has_names || is_numbered { cells.remove(0).1 } else { Vec::new() };
        let named = cells.first().map_or(0, |(_, row)| row.iter().take_while(|cell| is_name(cell)).count());
        let names = if is_numbered { 1 } else { named };
        let size = cells.len();
        if size == 0 {
            return Err(format!("{file}:1: no numbers; a latency file holds a square matrix of round-trip times"));
        }
        let mut times: Vec<Option<Nanos>> = Vec::with_capacity(size * size);
        for (line, row) in &cells {
            if row.len() != size + names {
                let found = row.len().saturating_sub(names);
                return Err(format!("{file}:{line}: {found} numbers in a file of {size} lines; it must be square"));
            }
            for (column, cell) in row.iter().enumerate().skip(names) {
                let time = number(cell, unit).filter(|time| *time > 0);
                if time.is_none() && number(cell, unit).is_none() && !is_missing(cell) {
                    return Err(format!(
                        "{file}:{line}: column {}: {cell:?} is not a number; write a round-trip time",
                        column + 1
                    ));
                }
                times.push(time);
            }
        }
        let (one_way, median) = fill_missing(&times, size)
            .ok_or_else(|| format!("{file}:1: all round-trip times are missing; at least one is required"))?;
        let called: Vec<&str> = match names.checked_sub(1) {
            Some(column) => cells.iter().filter_map(|(_, row)| row.get(column).copied()).collect(),
            None => above.into_iter().take(size).collect(),
        };
        let machines = by_name(hosts, &called).unwrap_or_else(|| (0..size).map(Some).collect());
        Ok(Self { file: file.to_owned(), unit, size, one_way, median, machines })
    }
}

fn split(row: &str, separator: Option<char>) -> Vec<&str> {
    let cells: Vec<&str> = match separator {
        None => row.split_whitespace().collect(),
        // A trailing tab does not start another cell.
        Some('\t') => row.trim_end().split('\t').map(str::trim).collect(),
        Some(separator) => row.split(separator).map(str::trim).collect(),
    };
    cells.into_iter().map(|cell| cell.trim_matches('"').trim()).collect()
}

/// True if the header row and first column hold numeric names, as pandas writes them, with an empty corner cell. A
/// matrix without names may also have an empty corner. But then the rest of its diagonal is empty too, and its first
/// row does not count 0, 1, 2.
fn is_numbered(cells: &[(usize, Vec<&str>)]) -> bool {
    let Some(((_, above), below)) = cells.split_first() else { return false };
    let Some(("", labels)) = above.split_first().map(|(corner, labels)| (*corner, labels)) else { return false };
    let is_filled = |(at, (_, row)): (usize, &(usize, Vec<&str>))| row.get(at).is_some_and(|cell| !is_missing(cell));
    let counts = || labels.iter().enumerate().all(|(at, label)| *label == at.to_string());
    !below.is_empty() && ((1..).zip(below).all(is_filled) || counts())
}

fn number(cell: &str, unit: Unit) -> Option<Nanos> {
    parse_scaled(cell, unit.digits())
}

fn is_missing(cell: &str) -> bool {
    cell.is_empty()
        || cell.eq_ignore_ascii_case("nan")
        || cell == "-"
        || cell.strip_prefix('-').is_some_and(|n| parse_scaled(n, 0).is_some())
}

/// Returns the one-way latencies with missing values filled in, and their median. Returns `None` if all are missing.
fn fill_missing(round_trips: &[Option<Nanos>], size: usize) -> Option<(Vec<Nanos>, Nanos)> {
    let at = |a: usize, b: usize| round_trips.get(a * size + b).copied().flatten();
    let pairs = || (0..size).flat_map(|a| (0..size).map(move |b| (a, b)));
    let mut known: Vec<Nanos> = pairs().filter(|(a, b)| a != b).filter_map(|(a, b)| at(a, b)).collect();
    known.sort_unstable();
    let median = known.get(known.len() / 2).copied().or_else(|| at(0, 0))?;
    let time = |(a, b): (usize, usize)| {
        let missing = if a == b { 0 } else { at(b, a).unwrap_or(median) };
        at(a, b).unwrap_or(missing) / 2
    };
    Some((pairs().map(time).collect(), median / 2))
}

/// Maps each host to the first recorded machine with the same name. Returns `None` if no name matches.
pub(super) fn by_name(hosts: &[Option<String>], machines: &[impl AsRef<str>]) -> Option<Vec<Option<usize>>> {
    let numbers: BTreeMap<&str, usize> =
        machines.iter().enumerate().rev().map(|(number, name)| (name.as_ref(), number)).collect_map();
    let found: Vec<Option<usize>> = hosts.iter().map(|name| numbers.get(name.as_deref()?).copied()).collect();
    found.iter().any(Option::is_some).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::super::{Action, parse_with};
    use super::*;

    fn times(text: &str, unit: Unit) -> Result<Vec<Nanos>, String> {
        Matrix::read("m", text, unit, &[]).map(|matrix| matrix.one_way)
    }

    #[test]
    fn matrix_is_parsed_with_and_without_names() {
        let expected = Ok(vec![0, 1_000_000, 2_000_000, 0]);
        assert_eq!(times("0\t2\t\n4\t0\t\n", Unit::Milliseconds), expected);
        assert_eq!(times("0 2000\n4000 0\n", Unit::Microseconds), expected);
        assert_eq!(times("0;2e-3\r\n0.004;0\r\n", Unit::Seconds), expected);
        assert_eq!(times("from,Here,There\nHere,,2\nThere,4,\n", Unit::Milliseconds), expected);
        assert_eq!(times("region,from,to_a,to_b\nX,X 1,0,2\nX,X 2,4,0\n", Unit::Milliseconds), expected);
    }

    #[test]
    fn numeric_names_are_not_read_as_round_trips() {
        let expected = Ok(vec![0, 1_000_000, 2_000_000, 0]);
        assert_eq!(times(",0,1\n0,0.0,2.0\n1,4.0,0.0\n", Unit::Milliseconds), expected);
        assert_eq!(times("\t17\t4\n17\t0\t2\n4\t4\t0\n", Unit::Milliseconds), expected);
        assert_eq!(times(",0,1\n0,,2\n1,4,\n", Unit::Milliseconds), expected, "the diagonal is empty");
        assert_eq!(times(",2\n4,\n", Unit::Milliseconds), expected, "no names at all");
    }

    #[test]
    fn missing_value_gets_reverse_direction_or_median() {
        let text = "0 0 6\n2 0 0\n-1 nan 0\n";
        let ms = 1_000_000;
        let expected = vec![0, ms, 3 * ms, ms, 0, 3 * ms, 3 * ms, 3 * ms, 0];
        assert_eq!(times(text, Unit::Milliseconds), Ok(expected));
    }

    #[test]
    fn unnamed_hosts_map_to_machines_round_robin() {
        let matrix = Matrix::read("m", "0.5 8\n6 0\n", Unit::Milliseconds, &[]).expect("a square");
        assert_eq!(matrix.one_way(0, 1), Some(4_000_000));
        assert_eq!(matrix.one_way(3, 2), Some(3_000_000));
        assert_eq!(matrix.one_way(0, 2), Some(250_000), "the file says how far a machine is from itself");
        assert_eq!(matrix.one_way(1, 3), None);
    }

    #[test]
    fn named_hosts_map_to_machines_by_name() -> Result<(), String> {
        let ms = 1_000_000;
        let beside = "from,oslo,rome,lima\noslo,0,2,6\nrome,4,0,8\nlima,6,8,0\n";
        for file in [beside, "oslo,rome,lima\n0,2,6\n4,0,8\n6,8,0\n"] {
            let read = |name: &str| Ok((name.to_owned(), file.to_owned()));
            let text = "name: x\nabout: y\nhosts: 4\nnodes: [{name: rome}, {name: oslo}, {name: bern}]\nsettle: 1s\n\
                        end: 9s\nnetwork: {latency: {file: t.csv}}\n\
                        timeline: [{at: 1s, network: {latency: {file: t.csv, unit: s}}}]\n";
            let scenario = parse_with("s", text, &read)?;
            assert_eq!(parse_with("s", &scenario.text(), &read)?, scenario, "{}", scenario.text());
            let matrix = scenario.network.pairs.ok_or("a recording")?;
            assert_eq!((matrix.one_way(0, 1), matrix.one_way(1, 0)), (Some(2 * ms), Some(ms)));
            assert_eq!(matrix.one_way(0, 2), Some(3 * ms), "bern is not in the file and gets the median");
            assert_eq!((matrix.one_way(0, 3), matrix.one_way(3, 1)), (None, Some(2 * ms)), "the list begins again");
            let later = scenario.timeline.first().map(|step| step.action.clone());
            let Some(Action::Network(later)) = later else { return Err("the network changes".to_owned()) };
            assert_eq!(later.pairs.and_then(|matrix| matrix.one_way(0, 1)), Some(2_000 * ms));
        }
        Ok(())
    }

    #[test]
    fn invalid_matrix_is_rejected_with_its_line() {
        for (text, place) in [
            ("", "m:1: "),
            ("0 1\n", "m:1: "),
            ("0 1\n1\n", "m:2: "),
            ("0,1\n1,x\n", "m:2: column 2: "),
            ("0 0\n0 0\n", "m:1: "),
        ] {
            let refused = times(text, Unit::Seconds).expect_err(text);
            assert!(refused.starts_with(place), "{text:?}: {refused}");
        }
    }
}
