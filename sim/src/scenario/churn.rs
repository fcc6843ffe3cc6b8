//! Churn: hosts that keep crashing and restarting, replayed from a recording or generated from the seed.
//!
//! Churn is expanded into timeline steps before the run starts, so a run, its script and its story only see single
//! crashes and restarts. The steps for a recording depend only on the file, the hosts, their names and the speed-up.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_gossip::rng::{Rng, Seed};

use super::Scenario;
use super::action::{Action, Crash, DiskState, Step, Target};
use super::node::host_names;
use super::notation::{QUOTED, TIME, U64};
use super::outages::{Outages, read};
use super::syntax::{Checked, Keys, Mapping};
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos};

/// A generated duration is at most this many times the minimum.
const TAIL: u64 = 1_024;

/// The `churn` key of a scenario.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Churn {
    /// The earliest time at which a host may be down.
    pub from: Nanos,
    /// The time by which all hosts are up again.
    pub to: Nanos,
    /// The source of the outages.
    pub source: Source,
}

/// The source of the outages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// Outages are replayed from a file.
    Recorded {
        /// The resolved path of the file.
        file: String,
        /// The speed-up: this many recorded seconds take one simulated second.
        faster: u64,
        /// The file's outages.
        outages: Arc<Outages>,
    },
    /// Outages are generated from the seed. Durations have a heavy tail: half of them exceed twice the minimum, and one
    /// in ten exceeds ten times the minimum.
    Generated {
        /// The minimum time for which a host is up.
        up: Nanos,
        /// The minimum time for which a host is down.
        down: Nanos,
    },
}

/// The speed-up of a recording.
pub(super) const FASTER: Checked<'_, u64> =
    Checked(&U64, |faster| *faster > 0, "must be at least 1 (the recorded speed)");

pub(super) const SYNTAX: Mapping<Churn> =
    Mapping { defaults: Churn { from: 0, to: 0, source: Source::Generated { up: 0, down: 0 } }, keys };

fn keys(churn: &mut Churn, _: &Churn, keys: &mut Keys<'_>) {
    keys.required("from", &mut churn.from, &TIME);
    keys.required("to", &mut churn.to, &TIME);
    keys.check("to", churn.to > churn.from, "must be later than `from`");
    if keys.has("file") {
        churn.source = Source::Recorded { file: String::new(), faster: 0, outages: Arc::default() };
    }
    match &mut churn.source {
        Source::Recorded { file, faster, outages } => {
            keys.required("file", file, &QUOTED);
            keys.required("faster", faster, &FASTER);
            keys.on_read("file", &mut |name| {
                let (path, text) = name.file()?;
                *outages = Arc::new(read(&path, &text)?);
                *file = path;
                Ok(())
            });
        }
        Source::Generated { up, down } => {
            let shortest = Checked(&TIME, |time| *time >= MS, "must be at least 1ms");
            keys.required("up", up, &shortest);
            keys.required("down", down, &shortest);
            keys.hint = "; a recording has `file` and `faster` instead of `up` and `down`";
        }
    }
}

impl Churn {
    /// Returns all outages as (host, start, end) in scenario time. `names` holds the names of the hosts.
    fn spans(&self, hosts: u32, names: &[Option<String>], seed: Seed) -> Vec<(HostNo, Nanos, Nanos)> {
        let of_hosts: Vec<Vec<(Nanos, Nanos)>> = match &self.source {
            Source::Recorded { faster, outages, .. } => {
                outages.of_hosts(hosts, names).into_iter().map(|spans| self.recorded(spans, *faster)).collect()
            }
            Source::Generated { up, down } => {
                let rng = |no: HostNo| seed.split("churn").nth(u64::from(no)).rng();
                (0..hosts).map(|no| self.generate(rng(no), *up, *down)).collect()
            }
        };
        let all = (0..).zip(of_hosts).flat_map(|(no, of)| of.into_iter().map(move |(start, end)| (no, start, end)));
        all.filter(|(_, start, end)| *start < self.to && start < end).collect()
    }

    /// Converts outages from milliseconds of the recording to scenario time.
    fn recorded(&self, spans: &[(u64, u64)], faster: u64) -> Vec<(Nanos, Nanos)> {
        let moment = |ms: u64| {
            let after = u128::from(ms) * u128::from(MS) / u128::from(faster);
            u64::try_from(after)
                .ok()
                .and_then(|after| self.from.checked_add(after))
                .map_or(self.to, |at| at.min(self.to))
        };
        spans.iter().map(|(start, end)| (moment(*start), moment(*end))).collect()
    }

    fn generate(&self, mut rng: Rng, up: Nanos, down: Nanos) -> Vec<(Nanos, Nanos)> {
        // A Pareto distribution with exponent one.
        let mut time = |shortest: Nanos| shortest.saturating_mul(TAIL) / (1 + rng.below(TAIL));
        let mut spans = Vec::new();
        let mut now = self.from;
        loop {
            let start = now.saturating_add(time(up));
            let end = start.saturating_add(time(down)).min(self.to);
            if start >= self.to {
                return spans;
            }
            spans.push((start, end));
            now = end;
        }
    }

    /// Returns the timeline steps in order. At equal times, restarts come before crashes.
    fn steps(&self, hosts: u32, names: &[Option<String>], seed: Seed) -> Vec<Step> {
        let mut moments: BTreeMap<Nanos, [Vec<HostNo>; 2]> = BTreeMap::new();
        for (no, start, end) in self.spans(hosts, names, seed) {
            moments.entry(start).or_default()[1].push(no);
            moments.entry(end).or_default()[0].push(no);
        }
        let line = |at: Nanos, index: usize, hosts: Vec<HostNo>| {
            let hosts = Target::Hosts(hosts);
            let back = Action::Restart { hosts: Some(hosts.clone()), disk: DiskState::Kept, version: None };
            Step { at, action: if index == 0 { back } else { Action::Crash { what: Crash::Hosts, hosts } } }
        };
        let lines =
            moments.into_iter().flat_map(|(at, both)| (0..).zip(both).map(move |(index, hosts)| (at, index, hosts)));
        lines.filter(|(_, _, hosts)| !hosts.is_empty()).map(|(at, index, hosts)| line(at, index, hosts)).collect()
    }
}

impl Scenario {
    /// Returns a copy of the scenario with its churn expanded into timeline steps for this seed.
    #[must_use]
    pub(crate) fn expand_churn(&self, seed: Seed) -> Self {
        let mut scenario = self.clone();
        if let Some(churn) = scenario.churn.take() {
            scenario.timeline.extend(churn.steps(scenario.hosts, &host_names(&scenario.nodes), seed));
            Step::sort(&mut scenario.timeline);
        }
        scenario
    }
}

#[cfg(test)]
mod tests {
    use super::super::{parse, parse_with};
    use super::*;
    use crate::world::queue::SECOND;

    const REST: &str = "name: x\nabout: y\nhosts: 2\nsettle: 5s\nend: 100s\n";

    fn lines(churn: &str, file: &str) -> Result<Vec<String>, String> {
        let read = |path: &str| Ok((path.to_owned(), file.to_owned()));
        let scenario = parse_with("s", &format!("{REST}churn: {churn}\n"), &read)?.expand_churn(Seed(1));
        let text = scenario.text();
        assert_eq!(parse("s", &text)?, scenario);
        Ok(text.lines().filter_map(|line| line.strip_prefix("  - ")).map(|line| line.trim().to_owned()).collect())
    }

    #[test]
    fn recording_becomes_crashes_and_restarts_in_scenario_time() {
        let file = "node,down_start_s,down_end_s\na,0,3600\nb,7200,999999999\na,3600,7200\na,18000,18360\n";
        let found = lines("{from: 10s, to: 20s, file: t.csv, faster: 3600}", file);
        let expected = [
            "{at: 10s, crash-hosts: [0]}",
            "{at: 12s, restart: {disk: kept-disk, hosts: [0]}}",
            "{at: 12s, crash-hosts: [1]}",
            "{at: 15s, crash-hosts: [0]}",
            "{at: 15100ms, restart: {disk: kept-disk, hosts: [0]}}",
            "{at: 20s, restart: {disk: kept-disk, hosts: [1]}}",
        ];
        assert_eq!(found, Ok(expected.map(str::to_owned).to_vec()));
    }

    #[test]
    fn hosts_get_the_outages_of_recorded_machines_with_their_names() -> Result<(), String> {
        let file = "host,down_start_s,down_end_s\nlima,0,10\ngone,0,10\noslo,20,30\n";
        let read = |path: &str| Ok((path.to_owned(), file.to_owned()));
        let deaths = |hosts: &str| {
            let churn = "churn: {from: 10s, to: 60s, file: t.csv, faster: 1}";
            let text = format!("name: x\nabout: y\n{hosts}\nsettle: 5s\nend: 100s\n{churn}\n");
            let scenario = parse_with("s", &text, &read)?.expand_churn(Seed(1));
            let died = |step: Step| match step.action {
                Action::Crash { hosts: Target::Hosts(hosts), .. } => Some((step.at / SECOND, hosts)),
                _ => None,
            };
            Ok::<_, String>(scenario.timeline.into_iter().filter_map(died).collect::<Vec<_>>())
        };
        let named = "nodes: [{name: oslo}, {name: rome}, {name: lima}]";
        assert_eq!(deaths(named)?, [(10, vec![2]), (30, vec![0])]);
        assert_eq!(deaths(&format!("{named}\nhosts: 5"))?, [(10, vec![2]), (30, vec![0])], "the others stay");
        assert_eq!(deaths(&format!("{named}\nhosts: 2"))?, [(30, vec![0])], "this world has no lima");
        let unknown = deaths("nodes: [{name: bern}, {count: 2}]")?;
        assert_eq!(unknown, [(10, vec![0, 1]), (30, vec![2])], "hosts are assigned in order");
        Ok(())
    }

    #[test]
    fn generated_churn_differs_by_seed_and_has_a_heavy_tail() -> Result<(), String> {
        let text = format!("{REST}churn: {{from: 10s, to: 90s, up: 2s, down: 500ms}}\n");
        let scenario = parse("s", &text)?;
        assert_eq!(parse("s", &scenario.text())?, scenario);
        assert_ne!(scenario.expand_churn(Seed(1)), scenario.expand_churn(Seed(2)));
        let churn = scenario.churn.ok_or("there is churn")?;
        let away: Vec<Nanos> = churn.spans(1_000, &[], Seed(3)).iter().map(|(_, start, end)| end - start).collect();
        let above = |time: Nanos| away.iter().filter(|away| **away > time).count() * 100 / away.len();
        assert!((40..60).contains(&above(SECOND)), "half are above twice the shortest: {}", above(SECOND));
        assert!((5..15).contains(&above(5 * SECOND)), "one in ten is above ten times: {}", above(5 * SECOND));
        Ok(())
    }

    #[test]
    fn invalid_churn_is_rejected_with_its_location() {
        for (churn, place) in [
            ("{from: 10s, to: 5s, up: 1s, down: 1s}", "s:6: churn.to: "),
            ("{from: 10s, to: 15s, up: 1s, down: 0s}", "s:6: churn.down: "),
            ("{from: 10s, to: 15s, file: t.csv}", "s:6: churn.faster: "),
            ("{from: 10s, to: 15s, file: t.csv, faster: 0}", "s:6: churn.faster: "),
            ("{from: 10s, to: 15s, file: t.csv, faster: 9}", "t.csv:2: "),
            ("{from: 10s, to: 15s, file: t.csv, faster: 9, up: 1s}", "s:6: churn.up: "),
        ] {
            let refused = lines(churn, "node,down_start_s,down_end_s\n1,x,2\n").expect_err(churn);
            assert!(refused.starts_with(place), "{churn}: {refused}");
        }
        let none = parse("s", &format!("{REST}churn: {{from: 1s, to: 2s, file: t.csv, faster: 2}}\n"));
        assert!(none.is_err_and(|e| e.starts_with("s:6: churn.file: ")));
    }
}
