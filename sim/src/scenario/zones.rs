//! Zones: how many there are, how far they lie apart, and which letter stands for which name.

use std::collections::{BTreeMap, BTreeSet};

use super::latency::{latency, table};
use super::notation::{MOST_ZONES, numbered, zone_letter};
use super::yaml::{Value, small, value};
use crate::world::queue::Nanos;

/// Zones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Zones {
    /// How many.
    pub count: u32,
    /// One-way latencies between them, as in [`Conditions::latency`](crate::world::net::Conditions::latency); inside they are the
    /// network's. Empty: the same.
    pub latency: Vec<Nanos>,
    /// The same between two of them, the lower number first, or inside one, where that was measured.
    pub between: BTreeMap<(u32, u32), Vec<Nanos>>,
}

impl Default for Zones {
    fn default() -> Self {
        Self { count: 1, latency: Vec::new(), between: BTreeMap::new() }
    }
}

impl Zones {
    /// `{count: 3, latency: metro, between: {a-b: [1ms, 2ms], c-c: loopback}}`
    pub(super) fn read(value: Value<'_>) -> Result<Self, String> {
        let mut map = value.map()?.only("count, latency, between")?;
        let count_value = map.need("count")?;
        let count = small(&count_value)?;
        if count == 0 || count > MOST_ZONES {
            return Err(count_value.refuse("must be from 1 to 26"));
        }
        let latency_of_all = map.maybe("latency", Vec::new(), latency)?;
        let between = map.maybe("between", BTreeMap::new(), |v| between(v, count))?;
        Ok(Self { count, latency: latency_of_all, between })
    }

    /// As a mapping that reads as the same.
    pub(crate) fn text(&self) -> String {
        let mut parts = vec![format!("count: {}", self.count)];
        if !self.latency.is_empty() {
            parts.push(format!("latency: {}", table(&self.latency)));
        }
        if !self.between.is_empty() {
            let pair = |((a, b), times): (&(u32, u32), &Vec<Nanos>)| {
                format!("{}-{}: {}", zone_letter(*a), zone_letter(*b), table(times))
            };
            parts.push(format!("between: {{{}}}", self.between.iter().map(pair).collect::<Vec<_>>().join(", ")));
        }
        format!("{{{}}}", parts.join(", "))
    }

    /// The latencies between hosts of two zones; none: those of the network.
    pub(crate) fn table(&self, a: u32, b: u32) -> Option<&[Nanos]> {
        let of_pair = if self.between.is_empty() { None } else { self.between.get(&(a.min(b), a.max(b))) };
        let of_all = || Some(&self.latency).filter(|times| a != b && !times.is_empty());
        of_pair.or_else(of_all).map(Vec::as_slice)
    }
}

/// `{a-b: [1ms, 2ms], c-c: loopback}`
fn between(value: Value<'_>, count: u32) -> Result<BTreeMap<(u32, u32), Vec<Nanos>>, String> {
    let mut all = BTreeMap::new();
    for (key, times) in value.map()?.all() {
        let pair = key.split_once('-').and_then(|(a, b)| Some((numbered(a)?, numbered(b)?)));
        let Some((a, b)) = pair.filter(|(a, b)| *a.max(b) < count) else {
            let last = zone_letter(count - 1);
            return Err(
                times.refuse(&format!("must be two zones, such as a-b, or a-a for one; the last here is {last}"))
            );
        };
        if all.insert((a.min(b), a.max(b)), latency(times.clone())?).is_some() {
            return Err(times.refuse("is here the other way round already: both ways take as long"));
        }
    }
    Ok(all)
}

/// Zones, as a scenario file has them.
pub(crate) fn read_zones(text: &str) -> Result<Zones, String> {
    Zones::read(value("zones", text)?)
}

/// Which zone each name gets, by its number: one that is called by a letter is that one, the others get what is left, in the order
/// of their names. None if there are more than there are letters.
#[must_use]
pub fn zones_named(names: &BTreeSet<String>) -> Option<BTreeMap<String, u32>> {
    zones_beside(names, BTreeSet::new())
}

/// The same where these are taken already.
pub(super) fn zones_beside(names: &BTreeSet<String>, mut taken: BTreeSet<u32>) -> Option<BTreeMap<String, u32>> {
    taken.extend(names.iter().filter_map(|name| numbered(name)));
    let mut left = (0..MOST_ZONES).filter(|zone| !taken.contains(zone));
    names.iter().map(|name| Some((name.clone(), numbered(name).or_else(|| left.next())?))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;
    use crate::world::queue::MS;

    const REST: &str = "name: x\nabout: y\nhosts: 4\nend: 9s\nsettle: 1s\n";

    #[test]
    fn what_is_known_of_two_zones_stands_before_what_holds_for_all() -> Result<(), String> {
        let text = format!("{REST}zones: {{count: 3, latency: [9ms], between: {{b-a: [2ms, 4ms], c-c: [1ms]}}}}\n");
        let scenario = parse("x", &text)?;
        let zones = &scenario.zones;
        assert_eq!(zones.table(0, 1), Some([2 * MS, 4 * MS].as_slice()));
        assert_eq!(zones.table(1, 0), zones.table(0, 1));
        assert_eq!((zones.table(2, 2), zones.table(0, 2)), (Some([MS].as_slice()), Some([9 * MS].as_slice())));
        assert_eq!(zones.table(1, 1), None, "inside it is as in the network");
        assert_eq!(parse("x", &scenario.text())?, scenario, "{}", scenario.text());
        Ok(())
    }

    #[test]
    fn pairs_that_make_no_sense_are_refused_with_their_place() {
        for (between, says) in [
            ("{a-c: lan}", "x:6: zones.between.a-c: must be two zones"),
            ("{ab: lan}", "x:6: zones.between.ab: must be two zones"),
            ("{a-b: lan, b-a: lan}", "x:6: zones.between.b-a: is here the other way round"),
            ("{a-b: near}", "x:6: zones.between.a-b: must be loopback, lan"),
        ] {
            let refusal = parse("x", &format!("{REST}zones: {{count: 2, between: {between}}}\n")).expect_err(between);
            assert!(refusal.starts_with(says), "{refusal}");
        }
    }

    #[test]
    fn a_zone_that_is_called_by_a_letter_keeps_it() {
        let of = |names: &[&str]| zones_named(&names.iter().map(|name| (*name).to_owned()).collect());
        let numbers = |names: &[&str]| of(names).map(|zones| zones.into_values().collect::<Vec<_>>());
        assert_eq!(numbers(&["b", "c"]), Some(vec![1, 2]));
        // In the order of names: attic, b, cellar.
        assert_eq!(numbers(&["cellar", "b", "attic"]), Some(vec![0, 1, 2]));
        assert_eq!(numbers(&["a", "", "attic"]), Some(vec![1, 0, 2]));
        let many: Vec<String> = (0..27).map(|n| format!("z{n}")).collect();
        assert_eq!(zones_named(&many.into_iter().collect()), None);
    }
}
