//! Imports the nodes and tasks of a real cluster from the CSV files that `dunlin sim place` reads.
//!
//! Nodes become hosts. Tasks become services, which either run all the time or come and go as recorded. The result is
//! stored in the scenario, so it can be written, replayed and shrunk without the files.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{Mode, RolloutPolicy, Service, ServiceSpec, Strategy};

use super::churn::FASTER;
use super::model::line;
use super::node::ZONE;
use super::notation::{MAX_ZONES, TIME, U32, zone_number};
use super::syntax::{Checked, Maybe, Syntax as _};
use super::yaml::{Map, Value};
use super::zones::number_zones;
use super::{InitialOrders, Lifetime, NodeLine, ServiceLine};
use crate::bench::placing::list;
use crate::world::queue::{MS, Nanos, SECOND};

/// Parses `{file: nodes.csv, take: 30}`. Consecutive identical nodes without names are merged into one entry.
pub(super) fn nodes(value: &Value<'_>) -> Result<Vec<NodeLine>, String> {
    let mut map = value.map()?.check_keys(&["file", "take"])?;
    let (file, text) = map.require("file")?.file()?;
    let take = take(&mut map)?;
    let hosts = list::nodes(&file, &text)?;
    let places = list::places(&file, &text)?;
    let zones = zones(&file, &places)?;
    let mut lines: Vec<NodeLine> = Vec::new();
    for (host, place) in sample_evenly(hosts.into_iter().zip(places).collect(), take) {
        let mut labels = place.labels;
        // If a zone's name is a letter, its hosts get that letter as their `zone` label anyway.
        if !place.zone.is_empty() && zone_number(&place.zone).is_none() {
            labels.insert(ZONE.to_owned(), place.zone.clone());
        }
        let line = NodeLine {
            count: 1,
            name: place.name,
            capacity: host.header.allocatable,
            supply: host.header.supply,
            labels,
            zone: zones.get(&place.zone).copied(),
            ordered: InitialOrders::default(),
        };
        let is_like =
            |last: &&mut NodeLine| line.name.is_none() && NodeLine { count: last.count, ..line.clone() } == **last;
        match lines.last_mut().filter(is_like) {
            Some(last) => last.count += 1,
            None => lines.push(line),
        }
    }
    Ok(lines)
}

/// Numbers the zones that a list names. If only some nodes have a zone, the others form one more zone.
fn zones(file: &str, places: &[list::Place]) -> Result<BTreeMap<String, u32>, String> {
    let names: BTreeSet<String> = places.iter().map(|place| place.zone.clone()).collect_set();
    if names.iter().all(String::is_empty) {
        return Ok(BTreeMap::new());
    }
    let zones = number_zones(&names);
    zones.ok_or_else(|| format!("{file}:1: {} zones; a scenario has {MAX_ZONES} at most", names.len()))
}

/// Parses `{file: tasks.csv, take: 200}`. Tasks with equal requests become one service. The services are named
/// `task-1`, `task-2` and so on, in order of first appearance. With `faster`, each task is its own service and comes
/// and goes as recorded.
pub(super) fn tasks(value: &Value<'_>) -> Result<Vec<ServiceLine>, String> {
    let no_tasks = value.error("has no task in this time span; the replay starts at the first task plus `skip`");
    let mut map = value.map()?.check_keys(&["file", "take", "from", "to", "faster", "skip"])?;
    let (file, text) = map.require("file")?.file()?;
    let take = take(&mut map)?;
    let pace = TimeMapping::take(&mut map)?;
    let read = list::tasks(&file, &text, Strategy::default())?;
    let Some(pace) = pace else {
        let mut counts: Vec<u32> = vec![0; read.specs.len()];
        sample_evenly(read.tasks, take).for_each(|spec| counts[spec] += 1);
        let asked = read.specs.into_iter().zip(counts).filter(|(_, count)| *count > 0);
        return Ok((1..).zip(asked).map(|(number, (spec, count))| task(number, spec, count)).collect());
    };
    let stays = list::stays(&file, &text)?;
    let first = stays.iter().map(|(arrival, _)| *arrival).min().unwrap_or(0);
    let visits = read.tasks.into_iter().zip(stays);
    let visits = visits.filter_map(|(spec, (arrival, departure))| {
        let when = pace.when(arrival - first, departure.map(|departure| departure - first))?;
        Some((read.specs.get(spec)?.clone(), when))
    });
    let visits: Vec<(ServiceSpec, Lifetime)> = sample_evenly(visits.collect(), take).collect();
    if visits.is_empty() {
        return Err(no_tasks);
    }
    let visit = |(number, (spec, when)): (usize, _)| ServiceLine { when, ..task(number, spec, 1) };
    Ok((1..).zip(visits).map(visit).collect())
}

fn task(number: usize, spec: ServiceSpec, count: u32) -> ServiceLine {
    let service = Service { mode: Mode::Replicated(count), spec };
    line(&format!("task-{number}"), service, RolloutPolicy::default())
}

/// Maps the time of a task list to scenario time.
struct TimeMapping {
    /// The scenario time at which the replay starts.
    from: Nanos,
    /// The scenario time after which no task starts or stops.
    to: Nanos,
    /// The speed-up: this many recorded seconds take one simulated second.
    faster: u64,
    /// The number of recorded seconds to skip at the start.
    skip: u64,
}

impl TimeMapping {
    /// Takes `from`, `to`, `faster` and `skip` from a mapping. Returns `None` if it has none of them.
    fn take(map: &mut Map<'_>) -> Result<Option<Self>, String> {
        let from = map.take("from");
        let to = map.take("to");
        let skip = map.take("skip");
        let Some(faster_value) = map.take("faster") else {
            let alone = from.or(to).or(skip);
            return alone.map_or(Ok(None), |v| Err(v.error("needs `faster`, the speed-up factor of the replay")));
        };
        let faster = FASTER.read(&faster_value)?;
        let (Some(from), Some(to_value)) = (from, to) else {
            return Err(faster_value.error("needs `from` and `to`: when the replay starts and ends"));
        };
        let from = TIME.read(&from)?;
        let to = TIME.read(&to_value)?;
        if to <= from {
            return Err(to_value.error("must be later than `from`"));
        }
        let skip = skip.map_or(Ok(0), |skip| TIME.read(&skip))? / SECOND;
        Ok(Some(Self { from, to, faster, skip }))
    }

    /// Returns the lifetime of a task in scenario time. `came` and `went` are seconds after the first task's start.
    /// Returns `None` if the task is outside the replayed span or lasts less than a millisecond.
    fn when(&self, arrival: u64, departure: Option<u64>) -> Option<Lifetime> {
        let moment = |seconds: u64| {
            let after = u128::from(seconds.saturating_sub(self.skip)) * u128::from(SECOND) / u128::from(self.faster);
            let after = u64::try_from(after).unwrap_or(Nanos::MAX) / MS * MS;
            self.from.saturating_add(after).min(self.to)
        };
        let from = moment(arrival);
        let to = departure.map(moment);
        let is_there = from < self.to && to.is_none_or(|to| to > from);
        // Tasks that were already running start with the deploy, instead of in a burst when the replay starts.
        let from = if arrival <= self.skip { 0 } else { from };
        is_there.then_some(Lifetime { from, to: to.filter(|to| *to < self.to) })
    }
}

/// Parses `take`, the number of rows to use.
fn take(map: &mut Map<'_>) -> Result<Option<u32>, String> {
    Maybe(&Checked(&U32, |rows| *rows > 0, "must be at least 1; leave it out to take all")).take(map, "take")
}

/// Picks `take` items evenly spread over `all`. Lists are sorted by kind or time, so a prefix would be too uniform.
fn sample_evenly<T>(all: Vec<T>, take: Option<u32>) -> impl Iterator<Item = T> {
    let count = all.len() as u64;
    let take = take.map_or(count, u64::from).min(count);
    let is_taken = move |at: u64| (at + 1) * take / count > at * take / count;
    (0..).zip(all).filter(move |(at, _)| is_taken(*at)).map(|(_, one)| one)
}

#[cfg(test)]
mod tests {
    use super::super::{Count, Scenario, parse, parse_with};
    use super::*;

    const NODES: &str =
        "sn,cpu_milli,memory_mib,gpu,model\na,8000,16384,0,\nb,8000,16384,0,\nc,4000,8192,2,T4\nd,8000,16384,0,\n";
    const TASKS: &str = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\none,1000,1024,1,500,T4\ntwo,2000,1024,0,,\n\
                         three,1000,1024,1,500,T4\nfour,2000,1024,0,,\n";
    /// Unnamed nodes in zones with descriptive names.
    const PLACED: &str = "cpu_milli,memory_mib,zone,label.disk\n8000,1024,cellar,ssd\n8000,1024,cellar,ssd\n8000,1024,b,\n\
                          8000,1024,attic,ssd\n";
    /// Times are in seconds. The second task never ends, and the last one starts late.
    const TIMED: &str = "cpu_milli,memory_mib,creation_time,deletion_time\n100,64,1000,1600\n100,64,1060,\n200,64,1120,1180\n\
                         100,64,1120,1120\n100,64,9000,9060\n";

    fn read(lines: &str) -> Result<Scenario, String> {
        let rest = "name: x\nabout: y\nsettle: 1s\nend: 9s\n";
        parse_with("s", &format!("{rest}{lines}"), &|name| {
            let text = match name {
                "nodes.csv" => NODES,
                "placed.csv" => PLACED,
                "timed.csv" => TIMED,
                "gone.csv" => "cpu_milli,memory_mib,creation_time,deletion_time\n100,64,5,9\n",
                _ => TASKS,
            };
            Ok((name.to_owned(), text.to_owned()))
        })
    }

    #[test]
    fn nodes_keep_their_names_and_equal_tasks_become_one_service() -> Result<(), String> {
        let scenario = read("nodes: {file: nodes.csv}\ntasks: {file: tasks.csv}\n")?;
        assert_eq!(scenario.hosts, 4);
        let names = scenario.nodes.iter().filter_map(|line| line.name.as_ref()).map(ToString::to_string);
        assert_eq!(names.collect::<Vec<_>>(), ["a", "b", "c", "d"]);
        let services: Vec<_> = scenario.services.iter().map(|line| (line.name.as_str(), line.replicas)).collect();
        assert_eq!(services, [("task-1", Count::Fixed(2)), ("task-2", Count::Fixed(2))]);
        let text = scenario.text();
        assert_eq!(parse("s", &text)?, scenario, "{text}");
        assert!(!text.contains(".csv") && text.contains("T4"), "{text}");
        Ok(())
    }

    #[test]
    fn hosts_get_zones_and_labels_from_the_list() -> Result<(), String> {
        let lose = |zone: &str| {
            read(&format!("nodes: {{file: placed.csv}}\ntimeline: [{{at: 1s, crash-hosts: zone-{zone}}}]\n"))
        };
        let scenario = lose("cellar")?;
        // Letters are assigned in name order: attic gets a and cellar gets c, because b is taken.
        assert_eq!([0, 1, 2, 3].map(|no| scenario.zone_of(no)), [2, 2, 1, 0]);
        assert_eq!(scenario.nodes.iter().map(|line| line.count).collect::<Vec<_>>(), [2, 1, 1]);
        let labels = |no| {
            let line = scenario.labels_of(no);
            line.into_iter().map(|(label, value)| label + "=" + &value).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([0, 2].map(labels), ["disk=ssd zone=cellar", "zone=b"]);
        let met = |scenario: &Scenario| scenario.timeline.first().map(|step| step.action.clone());
        assert_eq!(met(&scenario), met(&lose("c")?));
        assert_eq!(parse("s", &scenario.text())?, scenario, "{}", scenario.text());
        let unknown = lose("roof").expect_err("there is no such zone");
        assert!(unknown.contains("must be a zone such as zone-a, zone-b, zone-attic, zone-cellar"), "{unknown}");
        Ok(())
    }

    #[test]
    fn tasks_start_and_stop_at_their_recorded_times_sped_up() -> Result<(), String> {
        let when = |more: &str| {
            let scenario = read(&format!(
                "hosts: 2\nstart: running\ntasks: {{file: timed.csv, faster: 60, from: 1s, to: 8s{more}}}\n"
            ))?;
            assert_eq!(parse("s", &scenario.text())?, scenario, "{}", scenario.text());
            let ms = |line: &ServiceLine| (line.name.clone(), line.when.from / MS, line.when.to.map(|to| to / MS));
            Ok::<_, String>(scenario.services.iter().map(ms).collect::<Vec<_>>())
        };
        let task = |number: u32, from, to| (format!("task-{number}"), from, to);
        // The first task outlasts the replayed span.
        let all = [task(1, 0, None), task(2, 2_000, None), task(3, 3_000, Some(4_000))];
        assert_eq!(when("")?, all);
        let later = [task(1, 0, None), task(2, 0, None), task(3, 0, Some(1_500))];
        assert_eq!(when(", skip: 150s")?, later);
        assert_eq!(when(", take: 1")?.len(), 1);
        assert_eq!(when(", skip: 8000s")?, [task(1, 0, None), task(2, 0, Some(2_000))]);
        Ok(())
    }

    #[test]
    fn take_samples_evenly_over_the_list() -> Result<(), String> {
        let scenario = read("nodes: {file: nodes.csv, take: 2}\ntasks: {file: tasks.csv, take: 1}\n")?;
        assert_eq!((scenario.hosts, scenario.services.len()), (2, 1));
        let taken = |take| sample_evenly((0..10).collect(), take).collect::<Vec<u32>>();
        assert_eq!(taken(Some(3)), [3, 6, 9]);
        assert_eq!((taken(None).len(), taken(Some(99)).len(), taken(Some(10)).len()), (10, 10, 10));
        Ok(())
    }

    #[test]
    fn invalid_list_is_rejected_with_its_location() {
        for (lines, expected) in [
            ("nodes: {take: 2}\n", "s:5: nodes.file: is missing"),
            ("nodes: {file: nodes.csv, take: 0}\n", "s:5: nodes.take: must be at least 1"),
            ("nodes: {file: nodes.csv}\ntasks: {file: tasks.csv, first: 1}\n", "s:6: tasks.first: is not known"),
            (
                "nodes: {file: nodes.csv}\nservices: [{name: task-2, replicas: 1}]\ntasks: {file: tasks.csv}\n",
                "s:7: tasks: has a service",
            ),
            ("hosts: 2\ntasks: {file: timed.csv, from: 1s}\n", "s:6: tasks.from: needs `faster`"),
            ("hosts: 2\ntasks: {file: timed.csv, faster: 1, from: 1s}\n", "s:6: tasks.faster: needs `from` and `to`"),
            ("hosts: 2\ntasks: {file: timed.csv, faster: 1, from: 1s, to: 1s}\n", "s:6: tasks.to: must be later"),
            (
                "hosts: 2\ntasks: {file: tasks.csv, faster: 1, from: 1s, to: 2s}\n",
                "tasks.csv:1:1: there is no column creation",
            ),
            (
                "hosts: 2\ntasks: {file: gone.csv, faster: 1, from: 1s, to: 2s, skip: 4s}\n",
                "s:6: tasks: has no task in this time",
            ),
        ] {
            let error = read(lines).expect_err(lines);
            assert!(error.starts_with(expected), "{error}");
        }
        let none = parse("s", "name: x\nabout: y\nsettle: 1s\nend: 9s\nnodes: {file: nodes.csv}\n");
        assert!(none.is_err_and(|e| e.starts_with("s:5: nodes.file: ")));
    }
}
