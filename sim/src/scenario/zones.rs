//! Zones: their number, the latencies between them, and the letters assigned to their names.

use std::collections::{BTreeMap, BTreeSet};

use super::latency::TABLE;
use super::notation::{MAX_ZONES, U32, zone_letter, zone_number};
use super::syntax::{Checked, Mapping, Syntax, flow_mapping};
use super::yaml::Value;
use crate::world::queue::Nanos;

/// The `zones` key of a scenario.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Zones {
    /// The number of zones.
    pub count: u32,
    /// One-way latencies between zones, in the format of
    /// [`Conditions::latency`](crate::world::net::Conditions::latency). The network's latencies apply inside a zone,
    /// and everywhere if this is empty.
    pub latency: Vec<Nanos>,
    /// Measured latencies for a pair of zones (lower number first) or inside one zone. They override `latency`.
    pub between: BTreeMap<(u32, u32), Vec<Nanos>>,
}

impl Default for Zones {
    fn default() -> Self {
        Self { count: 1, latency: Vec::new(), between: BTreeMap::new() }
    }
}

/// `{count: 3, latency: metro, between: {a-b: [1ms, 2ms], c-c: loopback}}`.
pub(super) fn syntax() -> Mapping<Zones> {
    Mapping {
        defaults: Zones::default(),
        keys: |zones, defaults, keys| {
            let count = Checked(&U32, |count| (1..=MAX_ZONES).contains(count), "must be from 1 to 26");
            keys.required("count", &mut zones.count, &count);
            keys.optional("latency", &mut zones.latency, &defaults.latency, &TABLE);
            keys.optional("between", &mut zones.between, &defaults.between, &Between { zones: zones.count });
        },
    }
}

impl Zones {
    /// Formats the value as YAML that parses back to an equal value.
    pub(crate) fn text(&self) -> String {
        syntax().write(self)
    }

    /// Returns the latencies between hosts in zones `a` and `b`, or `None` if the network's latencies apply.
    pub(crate) fn table(&self, a: u32, b: u32) -> Option<&[Nanos]> {
        let of_pair = if self.between.is_empty() { None } else { self.between.get(&(a.min(b), a.max(b))) };
        let of_all = || Some(&self.latency).filter(|times| a != b && !times.is_empty());
        of_pair.or_else(of_all).map(Vec::as_slice)
    }
}

/// `{a-b: [1ms, 2ms], c-c: loopback}`, among this many zones.
struct Between {
    zones: u32,
}

impl Syntax<BTreeMap<(u32, u32), Vec<Nanos>>> for Between {
    fn read(&self, value: &Value<'_>) -> Result<BTreeMap<(u32, u32), Vec<Nanos>>, String> {
        let mut all = BTreeMap::new();
        for (key, times) in value.map()?.all() {
            let pair = key.split_once('-').and_then(|(a, b)| Some((zone_number(a)?, zone_number(b)?)));
            let Some((a, b)) = pair.filter(|(a, b)| *a.max(b) < self.zones) else {
                let last = zone_letter(self.zones - 1);
                let why = format!("must be two zones, such as a-b, or a-a for one; the last zone is {last}");
                return Err(times.error(&why));
            };
            if all.insert((a.min(b), a.max(b)), TABLE.read(&times)?).is_some() {
                return Err(times.error("duplicates the reverse pair; both directions have the same latency"));
            }
        }
        Ok(all)
    }

    fn write(&self, all: &BTreeMap<(u32, u32), Vec<Nanos>>) -> String {
        let entries =
            all.iter().map(|((a, b), times)| (format!("{}-{}", zone_letter(*a), zone_letter(*b)), TABLE.write(times)));
        flow_mapping(&entries.collect::<Vec<_>>())
    }
}

/// Parses the value of `zones`.
pub(crate) fn read_zones(text: &str) -> Result<Zones, String> {
    syntax().read_text("zones", text)
}

/// Assigns a zone number to each name. A name that is a letter gets that letter's zone. The other names get the
/// remaining zones in name order. Returns `None` if there are more names than letters.
#[must_use]
pub fn number_zones(names: &BTreeSet<String>) -> Option<BTreeMap<String, u32>> {
    number_zones_except(names, BTreeSet::new())
}

/// Like [`number_zones`], but skips the zones in `taken`.
pub(super) fn number_zones_except(names: &BTreeSet<String>, mut taken: BTreeSet<u32>) -> Option<BTreeMap<String, u32>> {
    taken.extend(names.iter().filter_map(|name| zone_number(name)));
    let mut left = (0..MAX_ZONES).filter(|zone| !taken.contains(zone));
    let mut zones = BTreeMap::new();
    for name in names {
        zones.insert(name.clone(), zone_number(name).or_else(|| left.next())?);
    }
    Some(zones)
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;
    use crate::world::queue::MS;

    const REST: &str = "name: x\nabout: y\nhosts: 4\nend: 9s\nsettle: 1s\n";

    #[test]
    fn latency_of_a_zone_pair_overrides_the_common_latency() -> Result<(), String> {
        let text = format!("{REST}zones: {{count: 3, latency: [9ms], between: {{b-a: [2ms, 4ms], c-c: [1ms]}}}}\n");
        let scenario = parse("x", &text)?;
        let zones = &scenario.zones;
        assert_eq!(zones.table(0, 1), Some([2 * MS, 4 * MS].as_slice()));
        assert_eq!(zones.table(1, 0), zones.table(0, 1));
        assert_eq!((zones.table(2, 2), zones.table(0, 2)), (Some([MS].as_slice()), Some([9 * MS].as_slice())));
        assert_eq!(zones.table(1, 1), None, "the network's latency applies inside a zone");
        assert_eq!(parse("x", &scenario.text())?, scenario, "{}", scenario.text());
        Ok(())
    }

    #[test]
    fn invalid_zone_pair_is_rejected_with_its_location() {
        for (between, expected) in [
            ("{a-c: lan}", "x:6: zones.between.a-c: must be two zones"),
            ("{ab: lan}", "x:6: zones.between.ab: must be two zones"),
            ("{a-b: lan, b-a: lan}", "x:6: zones.between.b-a: duplicates the reverse pair"),
            ("{a-b: near}", "x:6: zones.between.a-b: must be loopback, lan"),
        ] {
            let error = parse("x", &format!("{REST}zones: {{count: 2, between: {between}}}\n")).expect_err(between);
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn zone_named_by_a_letter_keeps_that_letter() {
        let of = |names: &[&str]| number_zones(&names.iter().map(|name| (*name).to_owned()).collect());
        let numbers = |names: &[&str]| of(names).map(|zones| zones.into_values().collect::<Vec<_>>());
        assert_eq!(numbers(&["b", "c"]), Some(vec![1, 2]));
        // The result is in name order: attic, b, cellar.
        assert_eq!(numbers(&["cellar", "b", "attic"]), Some(vec![0, 1, 2]));
        assert_eq!(numbers(&["a", "", "attic"]), Some(vec![1, 0, 2]));
        let many: Vec<String> = (0..27).map(|n| format!("z{n}")).collect();
        assert_eq!(number_zones(&many.into_iter().collect()), None);
    }
}
