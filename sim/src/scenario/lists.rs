//! Nodes and tasks of a real cluster, from the lists that `dunlin sim place` reads: nodes become hosts, and tasks services, which are
//! there all the time or come and go as they did. What comes of it stands in the scenario itself, so that it is written, replayed and
//! made small without the lists.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::{Mode, RolloutPolicy, Service, ServiceSpec, Strategy};

use super::model::line;
use super::node::ZONE;
use super::notation::{MOST_ZONES, numbered};
use super::yaml::{Map, Value, small};
use super::zones::zones_named;
use super::{NodeLine, Ordered, ServiceLine, When};
use crate::bench::placing::list;
use crate::world::queue::{MS, Nanos, SECOND};

/// `{file: nodes.csv, take: 30}`: neighbours that are alike and have no names are one line.
pub(super) fn nodes(value: Value<'_>) -> Result<Vec<NodeLine>, String> {
    let mut map = value.map()?.only("file, take")?;
    let (file, text) = map.need("file")?.file()?;
    let take = take(&mut map)?;
    let (hosts, places) = (list::nodes(&file, &text)?, list::places(&file, &text)?);
    let zones = zones(&file, &places)?;
    let mut lines: Vec<NodeLine> = Vec::new();
    for (host, place) in some(hosts.into_iter().zip(places).collect(), take) {
        let mut labels = place.labels;
        // One that is called by a letter has that for its label anyway.
        if !place.zone.is_empty() && numbered(&place.zone).is_none() {
            labels.insert(ZONE.to_owned(), place.zone.clone());
        }
        let line = NodeLine {
            count: 1,
            name: place.name,
            capacity: host.header.allocatable,
            supply: host.header.supply,
            labels,
            zone: zones.get(&place.zone).copied(),
            ordered: Ordered::default(),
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

/// The number of each zone that a list names. Nodes of which it says none are in one of their own, if others are somewhere.
fn zones(file: &str, places: &[list::Place]) -> Result<BTreeMap<String, u32>, String> {
    let names: BTreeSet<String> = places.iter().map(|place| place.zone.clone()).collect();
    if names.iter().all(String::is_empty) {
        return Ok(BTreeMap::new());
    }
    let zones = zones_named(&names);
    zones.ok_or_else(|| format!("{file}:1: {} zones; a scenario has {MOST_ZONES} at most", names.len()))
}

/// `{file: tasks.csv, take: 200}`: services `task-1`, `task-2` and so on, in the order in which the list first asks for such. With
/// `faster` each task is one, and comes and goes.
pub(super) fn tasks(value: Value<'_>) -> Result<Vec<ServiceLine>, String> {
    let nobody =
        value.refuse("has no task in this time; it begins with the first of the list, unless `skip` says otherwise");
    let mut map = value.map()?.only("file, take, from, to, faster, skip")?;
    let (file, text) = map.need("file")?.file()?;
    let take = take(&mut map)?;
    let pace = Pace::take(&mut map)?;
    let read = list::tasks(&file, &text, Strategy::default())?;
    let Some(pace) = pace else {
        let mut counts: Vec<u32> = vec![0; read.specs.len()];
        some(read.tasks, take).for_each(|spec| counts[spec] += 1);
        let asked = read.specs.into_iter().zip(counts).filter(|(_, count)| *count > 0);
        return Ok((1..).zip(asked).map(|(number, (spec, count))| task(number, spec, count)).collect());
    };
    let stays = list::stays(&file, &text)?;
    let first = stays.iter().map(|(came, _)| *came).min().unwrap_or(0);
    let visits = read.tasks.into_iter().zip(stays);
    let visits = visits.filter_map(|(spec, (came, went))| {
        let when = pace.when(came - first, went.map(|went| went - first))?;
        Some((read.specs.get(spec)?.clone(), when))
    });
    let visits: Vec<(ServiceSpec, When)> = some(visits.collect(), take).collect();
    if visits.is_empty() {
        return Err(nobody);
    }
    let visit = |(number, (spec, when)): (usize, _)| ServiceLine { when, ..task(number, spec, 1) };
    Ok((1..).zip(visits).map(visit).collect())
}

fn task(number: usize, spec: ServiceSpec, count: u32) -> ServiceLine {
    let service = Service { mode: Mode::Replicated(count), spec };
    line(&format!("task-{number}"), service, RolloutPolicy::default())
}

/// How the time of a list becomes that of a scenario.
struct Pace {
    /// The list begins,
    from: Nanos,
    /// and nobody comes or goes any more.
    to: Nanos,
    /// What took so many seconds there takes one.
    faster: u64,
    /// So many seconds of it are over when it begins.
    skip: u64,
}

impl Pace {
    /// `from`, `to`, `faster` and `skip` of a mapping; none if there is none of them.
    fn take(map: &mut Map<'_>) -> Result<Option<Self>, String> {
        let (from, to, skip) = (map.take("from"), map.take("to"), map.take("skip"));
        let Some(faster_value) = map.take("faster") else {
            let alone = from.or(to).or(skip);
            return alone.map_or(Ok(None), |v| Err(v.refuse("needs `faster`: what took so many seconds takes one")));
        };
        let faster = faster_value.number()?;
        if faster == 0 {
            return Err(faster_value.refuse("must be at least 1, which is as fast as it was"));
        }
        let (Some(from), Some(to)) = (from, to) else {
            return Err(faster_value.refuse("needs `from` and `to`: when the list begins and ends"));
        };
        let (from, to_value) = (from.time()?, to);
        let to = to_value.time()?;
        if to <= from {
            return Err(to_value.refuse("must be later than `from`"));
        }
        let skip = skip.map_or(Ok(0), |v| v.time())? / SECOND;
        Ok(Some(Self { from, to, faster, skip }))
    }

    /// When a task is there that came and went so many seconds after the first; none if that is not in this time, or shorter than
    /// a thousandth of a second.
    fn when(&self, came: u64, went: Option<u64>) -> Option<When> {
        let moment = |seconds: u64| {
            let after = u128::from(seconds.saturating_sub(self.skip)) * u128::from(SECOND) / u128::from(self.faster);
            let after = u64::try_from(after).unwrap_or(Nanos::MAX) / MS * MS;
            self.from.saturating_add(after).min(self.to)
        };
        let (from, to) = (moment(came), went.map(moment));
        let is_there = from < self.to && to.is_none_or(|to| to > from);
        // Who was there already comes with the deploy, and not in a crowd at that moment.
        let from = if came <= self.skip { 0 } else { from };
        is_there.then_some(When { from, to: to.filter(|to| *to < self.to) })
    }
}

/// How much of a list is wanted.
fn take(map: &mut Map<'_>) -> Result<Option<u32>, String> {
    map.maybe("take", None, |v| match small(&v)? {
        0 => Err(v.refuse("must be at least 1; leave it out to take all")),
        n => Ok(Some(n)),
    })
}

/// So many, evenly spread over all: lists are sorted by kind or by time, and the first would be all alike.
fn some<T>(all: Vec<T>, take: Option<u32>) -> impl Iterator<Item = T> {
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
    /// Nobody has a name, and zones are called as people call them.
    const PLACED: &str = "cpu_milli,memory_mib,zone,label.disk\n8000,1024,cellar,ssd\n8000,1024,cellar,ssd\n8000,1024,b,\n\
                          8000,1024,attic,ssd\n";
    /// In seconds; the second stays, and the last comes late.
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
    fn nodes_have_their_names_and_alike_tasks_are_one_service() -> Result<(), String> {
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
    fn hosts_stand_in_the_zones_of_the_list_and_have_its_labels() -> Result<(), String> {
        let lose = |zone: &str| {
            read(&format!("nodes: {{file: placed.csv}}\ntimeline: [{{at: 1s, crash-hosts: zone-{zone}}}]\n"))
        };
        let scenario = lose("cellar")?;
        // In the order of names: attic is a, cellar c; the one in the middle is called b already.
        assert_eq!([0, 1, 2, 3].map(|no| scenario.zone_of(no)), [2, 2, 1, 0]);
        assert_eq!(scenario.nodes.iter().map(|line| line.count).collect::<Vec<_>>(), [2, 1, 1]);
        let labels = |no| {
            let line = scenario.node(no).map(|(line, _)| line.labels_in(scenario.zone_of(no))).unwrap_or_default();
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
    fn tasks_come_and_go_as_they_did_so_many_times_faster() -> Result<(), String> {
        let when = |more: &str| {
            let scenario = read(&format!(
                "hosts: 2\nstart: running\ntasks: {{file: timed.csv, faster: 60, from: 1s, to: 8s{more}}}\n"
            ))?;
            assert_eq!(parse("s", &scenario.text())?, scenario, "{}", scenario.text());
            let ms = |line: &ServiceLine| (line.name.clone(), line.when.from / MS, line.when.to.map(|to| to / MS));
            Ok::<_, String>(scenario.services.iter().map(ms).collect::<Vec<_>>())
        };
        let task = |number: u32, from, to| (format!("task-{number}"), from, to);
        // The first was there for longer than this lasts.
        let all = [task(1, 0, None), task(2, 2_000, None), task(3, 3_000, Some(4_000))];
        assert_eq!(when("")?, all);
        let later = [task(1, 0, None), task(2, 0, None), task(3, 0, Some(1_500))];
        assert_eq!(when(", skip: 150s")?, later);
        assert_eq!(when(", take: 1")?.len(), 1);
        assert_eq!(when(", skip: 8000s")?, [task(1, 0, None), task(2, 0, Some(2_000))]);
        Ok(())
    }

    #[test]
    fn some_of_a_list_are_spread_over_it() -> Result<(), String> {
        let scenario = read("nodes: {file: nodes.csv, take: 2}\ntasks: {file: tasks.csv, take: 1}\n")?;
        assert_eq!((scenario.hosts, scenario.services.len()), (2, 1));
        let taken = |take| some((0..10).collect(), take).collect::<Vec<u32>>();
        assert_eq!(taken(Some(3)), [3, 6, 9]);
        assert_eq!((taken(None).len(), taken(Some(99)).len(), taken(Some(10)).len()), (10, 10, 10));
        Ok(())
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_its_place() {
        for (lines, says) in [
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
            let refusal = read(lines).expect_err(lines);
            assert!(refusal.starts_with(says), "{refusal}");
        }
        let none = parse("s", "name: x\nabout: y\nsettle: 1s\nend: 9s\nnodes: {file: nodes.csv}\n");
        assert!(none.is_err_and(|e| e.starts_with("s:5: nodes.file: ")));
    }
}
