//! `dunlin sim from-cluster`: generates a scenario that starts from the state of the running cluster.
//!
//! It only reads from the agent's API.

mod sites;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;

use dunlin_api::{ExportCluster, ListNodes, ListRoundTrips, NodeRow, RoundTripsRow};
use dunlin_core::query::{ClusterExport, ExportedNode, ExportedService};
use dunlin_gossip::model::{Mode, ServiceName, StackName};
use dunlin_sim::scenario::{number_zones, parse, quoted, service_text};
use serde::Serialize;

use self::sites::Sites;
use super::init::write;
use crate::args::SimFromCluster;
use crate::client::Client;
use crate::command::{CommandResult, sim};
use crate::failure::Failure;
use crate::render;

#[derive(Serialize)]
struct Row {
    file: PathBuf,
    nodes: usize,
    zones: BTreeMap<char, String>,
    services: Vec<String>,
    left_out: Vec<String>,
}

pub(in crate::command) fn run(client: &Client, args: &SimFromCluster) -> CommandResult {
    let cluster = client.get(ExportCluster)?;
    let draft = Draft::new(cluster, &client.get(ListNodes)?, client.get(ListRoundTrips))?;
    let text = draft.text(args)?;
    let file = args.out.clone();
    let name = file.display().to_string();
    parse(&name, &text).map_err(|e| Failure::failed(format!("the generated scenario is invalid: {e}")))?;
    write(&file, &text, args.force)?;
    draft.left_out.iter().for_each(|what| eprintln!("left out: {what}"));
    if !args.run {
        let row = draft.row(file);
        if args.json {
            render::json(&row)?;
        } else {
            let nodes = row.nodes;
            let services = row.services.len();
            render::print_line(&format!(
                "{name}: {nodes} nodes, {services} services; review it, then run\n  dunlin sim run {name} --report out"
            ))?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    sim::run_file(&name, args.seeds.as_deref(), args.report.as_deref(), args.json)
}

/// The cluster state from which the scenario is generated.
struct Draft {
    nodes: Vec<ExportedNode>,
    services: Vec<(ServiceName, ExportedService)>,
    /// Zone numbers by zone name.
    zones: BTreeMap<String, u32>,
    sites: Sites,
    times: Times,
    left_out: Vec<String>,
}

/// Measured one-way latencies in microseconds, sorted ascending, for each pair of zones. The lower zone number comes
/// first, and equal numbers mean inside one zone.
type Times = BTreeMap<(u32, u32), Vec<u64>>;

impl Draft {
    fn new(
        cluster: ClusterExport,
        rows: &[NodeRow],
        trips: Result<Vec<RoundTripsRow>, Failure>,
    ) -> Result<Self, Failure> {
        let mut left_out = Vec::new();
        // Without round trips, all latencies are guessed.
        let mut trips = trips.unwrap_or_else(|failure| {
            left_out.push(format!("round trips: {}", failure.message()));
            Vec::new()
        });
        let (up, down): (Vec<_>, Vec<_>) = cluster.nodes.into_iter().partition(|node| node.up);
        left_out.extend(down.iter().map(|node| format!("node {}: it is down", node.name)));
        let silent = trips.iter().filter_map(|row| Some((&row.node, row.error.as_ref()?)));
        left_out.extend(silent.map(|(node, why)| format!("round trips of node {node}: {why}")));
        if up.is_empty() {
            return Err(Failure::failed("the agent reports no live node, not even itself"));
        }
        let names: BTreeSet<String> = up.iter().map(|node| zone_name(node).to_owned()).collect();
        let zones = number_zones(&names).ok_or_else(|| {
            Failure::failed(format!("the cluster has {} zones; a simulation supports at most 26", names.len()))
        })?;
        let over = cluster.services.iter().filter(|service| service.over);
        left_out.extend(over.map(|service| format!("job {}/{}: it has finished", service.stack, service.name)));
        let stacks: BTreeSet<&StackName> = cluster.services.iter().map(|service| &service.stack).collect();
        let is_one = stacks.len() == 1;
        let mut services = Vec::new();
        for service in cluster.services.into_iter().filter(|service| !service.over) {
            match blocking_data_node(&service, &up) {
                Some(node) => left_out.push(format!(
                    "service {}/{}: its data is on node {node}, where it does not run",
                    service.stack, service.name
                )),
                None => services.push(rename_service(service, is_one)?),
            }
        }
        // Drop dependencies on services that are left out, treating them as satisfied.
        let named: BTreeSet<ServiceName> = services.iter().map(|(name, _)| name.clone()).collect();
        for (_, service) in &mut services {
            service.service.spec.depends_on.retain(|first| named.contains(&first.service));
        }
        let mut sites = Sites::new(&up, rows);
        if sites.lacks_relay() {
            left_out.push("sites: the internet reaches no live node, so none could relay".to_owned());
            sites = Sites::default();
        }
        sites.take_trips(&mut trips);
        let times = group_latencies(&trips, &up, &zones);
        Ok(Self { nodes: up, services, zones, sites, times, left_out })
    }

    fn text(&self, args: &SimFromCluster) -> Result<String, Failure> {
        let kills = self.kills(args)?;
        let letters = self.letters();
        let zones = letters.iter().map(|(letter, name)| format!("zone-{letter} is {}", display_name(name)));
        let mut text = format!(
            "# Generated by `dunlin sim from-cluster` from the running cluster. All keys: `Scenario files` in the book.\n# {}.\n\
             name: flock\nabout: \"the current cluster with a simulated failure\"\nstart: running\n{}{}nodes:\n",
            zones.collect::<Vec<_>>().join(", "),
            self.distances(),
            self.sites.text(),
        );
        for node in &self.nodes {
            text.push_str(&format!("  - {}\n", self.node(node)));
        }
        text.push_str(
            "# The services' programs are not simulated. A process starts in 20 ms and is ready 50 ms later, unless its line\n\
             # says otherwise: `start: 2s, ready: 5s, stop: 1s`. Measure yours. `on` is where replicas run now.\n",
        );
        text.push_str(if self.services.is_empty() { "services: []\n" } else { "services:\n" });
        for (name, service) in &self.services {
            let line = service_text(name, service.service.clone(), service.rollout, self.on(service));
            text.push_str(&format!("  - {line}\n"));
        }
        let end = 150;
        text.push_str(&format!("timeline:\n{kills}  - {{at: 80s, restart: kept-disk}}\nsettle: 60s\nend: {end}s\n"));
        Ok(text)
    }

    /// Generates the timeline entry that crashes hosts.
    fn kills(&self, args: &SimFromCluster) -> Result<String, Failure> {
        let zone = args.kill_zone.as_ref().map(|name| {
            let known: Vec<&str> = self.zones.keys().map(|zone| display_name(zone)).collect();
            self.zones.get(name).ok_or_else(|| {
                Failure::usage(format!("there is no zone {name}"), format!("the zones are {}", known.join(", ")))
            })
        });
        if let Some(number) = zone.transpose()? {
            return Ok(format!("  - {{at: 20s, crash-hosts: zone-{}}}\n", letter(*number)));
        }
        let number = |name: &String| {
            let found = self.nodes.iter().position(|node| node.name == *name);
            found.ok_or_else(|| Failure::usage(format!("there is no node {name} that is up"), "dunlin nodes"))
        };
        let numbers = args.kill.iter().map(number).collect::<Result<Vec<_>, _>>()?;
        let what = if numbers.is_empty() { "1".to_owned() } else { format!("{numbers:?}") };
        Ok(format!("  - {{at: 20s, crash-hosts: {what}}}\n"))
    }

    /// Generates the latency settings: measured values for each pair of zones, and defaults for the other pairs.
    fn distances(&self) -> String {
        let all = |is_far: bool| {
            let those = self.times.iter().filter(|((a, b), _)| (a != b) == is_far);
            let mut all: Vec<u64> = those.flat_map(|(_, times)| times).copied().collect();
            all.sort_unstable();
            all
        };
        let far = all(true);
        let near = all(false);
        let last = self.zones.values().max().copied().unwrap_or(0);
        let mut text = format!(
            "zones:\n  count: {}\n  latency: {}   # between zones: {}\n",
            last + 1,
            table(&far, "metro"),
            source(&far)
        );
        // With one zone, the `network` setting covers everything.
        if self.zones.len() > 1 && !self.times.is_empty() {
            text.push_str("  between:\n");
            for ((a, b), times) in &self.times {
                let a = letter(*a);
                let b = letter(*b);
                text.push_str(&format!("    {a}-{b}: {}   # {}\n", table(times, "lan"), source(times)));
            }
        }
        text + &format!("network: {{latency: {}}}   # inside a zone: {}\n", table(&near, "lan"), source(&near))
    }

    /// Maps each zone's letter to its name.
    fn letters(&self) -> BTreeMap<char, String> {
        self.zones.iter().map(|(name, number)| (letter(*number), name.clone())).collect()
    }

    fn node(&self, node: &ExportedNode) -> String {
        let zone = self.zones.get(zone_name(node)).copied().unwrap_or(0);
        let mut parts = vec![
            format!("name: {}, zone: {}", quoted(&node.name), letter(zone)),
            format!("cpu-milli: {}, memory: {}MiB", node.cpu_milli, node.memory_bytes >> 20),
        ];
        parts.extend((node.pids > 0).then(|| format!("pids: {}", node.pids)));
        parts.extend((node.disk_bytes > 0).then(|| format!("disk: {}MiB", node.disk_bytes >> 20)));
        if !node.devices.is_empty() {
            parts.push(format!("devices: {}", quoted(&node.devices)));
        }
        if !node.labels.is_empty() {
            parts.push(format!("labels: {}", quoted(&node.labels)));
        }
        parts.extend(node.cordoned.then(|| "cordoned: true".to_owned()));
        parts.extend(node.drained.then(|| "drained: true".to_owned()));
        parts.extend((!node.taints.is_empty()).then(|| format!("taints: {}", quoted(&node.taints))));
        format!("{{{}}}", parts.join(", "))
    }

    /// The hosts on which a service starts: those of its slots, up to the first slot that is not running; those of a
    /// global service; or the home of the data of a service that is not running now.
    fn on(&self, service: &ExportedService) -> Vec<u32> {
        let number = |name: &String| self.nodes.iter().position(|node| node.name == *name);
        let numbered = (1..).map_while(|slot| service.on.get(&slot)).map_while(number);
        let data = service.data.iter().filter(|_| !service.on.contains_key(&1));
        let places = numbered.chain(service.nodes.iter().chain(data).filter_map(number));
        places.filter_map(|number| u32::try_from(number).ok()).collect()
    }

    fn row(&self, file: PathBuf) -> Row {
        Row {
            file,
            nodes: self.nodes.len(),
            zones: self.letters(),
            services: self.services.iter().map(|(name, _)| name.to_string()).collect(),
            left_out: self.left_out.clone(),
        }
    }
}

/// Finds a home node that the service is waiting for. A simulation would start such a service elsewhere, with other
/// data.
fn blocking_data_node<'a>(service: &'a ExportedService, up: &[ExportedNode]) -> Option<&'a String> {
    let is_up = |name: &String| up.iter().any(|node| node.name == *name);
    // Only a long-running service must be running on its home. A job may be idle.
    let is_long_running = matches!(service.service.mode, Mode::Replicated(1..));
    service.data.iter().find(|node| !is_up(node) || (is_long_running && service.on.get(&1) != Some(*node)))
}

/// Renames a service for the simulator's single stack, and updates its references to other services.
fn rename_service(mut service: ExportedService, is_one: bool) -> Result<(ServiceName, ExportedService), Failure> {
    let name = |stack: &StackName, name: &ServiceName| {
        let text = if is_one { name.to_string() } else { format!("{stack}-{name}") };
        ServiceName::new(&text)
            .map_err(|e| Failure::failed(format!("{stack}/{name} cannot be named in a simulation: {e}")))
    };
    for affinity in &mut service.service.spec.placing.affinities {
        affinity.service = name(affinity.stack.as_ref().unwrap_or(&service.stack), &affinity.service)?;
        affinity.stack = None;
    }
    for first in &mut service.service.spec.depends_on {
        first.service = name(&service.stack, &first.service)?;
    }
    Ok((name(&service.stack, &service.name)?, service))
}

fn zone_name(node: &ExportedNode) -> &str {
    node.labels.get("zone").map(String::as_str).unwrap_or_default()
}

/// Groups the measured latencies by the zones of both ends.
fn group_latencies(trips: &[RoundTripsRow], nodes: &[ExportedNode], zones: &BTreeMap<String, u32>) -> Times {
    let zone_of: BTreeMap<&str, u32> =
        nodes.iter().filter_map(|node| Some((node.name.as_str(), *zones.get(zone_name(node))?))).collect();
    let mut times = Times::new();
    for row in trips {
        for (peer, rtt) in &row.rtt_us {
            let Some((a, b)) = zone_of.get(row.node.as_str()).zip(zone_of.get(peer.as_str())) else { continue };
            times.entry((*a.min(b), *a.max(b))).or_default().push((rtt / 2).max(1));
        }
    }
    times.values_mut().for_each(|times| times.sort_unstable());
    times
}

/// Formats latencies for a scenario as nine evenly spaced quantiles, or returns `fallback` if there are none.
fn table(times: &[u64], fallback: &str) -> String {
    let Some(last) = times.len().checked_sub(1) else { return fallback.to_owned() };
    let all: Vec<String> = (0..=8).filter_map(|n| times.get(last * n / 8)).map(|us| format!("{us}us")).collect();
    format!("[{}]", all.join(", "))
}

fn source(times: &[u64]) -> String {
    match times.len() {
        0 => "a guess".to_owned(),
        1 => "half of one round trip, as its agent measured it".to_owned(),
        n => format!("half of {n} round trips, as agents measured them"),
    }
}

fn letter(zone: u32) -> char {
    char::from(b'a' + u8::try_from(zone).unwrap_or(25).min(25))
}

/// A zone's name for display.
fn display_name(zone: &str) -> &str {
    if zone.is_empty() { "(none)" } else { zone }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use dunlin_gossip::model::{Dependency, StartCondition};

    use super::*;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        args: SimFromCluster,
    }

    fn parse_args(words: &[&str]) -> SimFromCluster {
        Cli::try_parse_from(["from-cluster"].iter().chain(words)).map(|cli| cli.args).expect("known options")
    }

    fn node(name: &str, zone: Option<&str>) -> ExportedNode {
        ExportedNode {
            name: name.to_owned(),
            up: true,
            labels: zone.map(|zone| ("zone".to_owned(), zone.to_owned())).into_iter().collect(),
            cpu_milli: 4_000,
            memory_bytes: 8 << 30,
            pids: 0,
            disk_bytes: 0,
            devices: Vec::new(),
            cordoned: false,
            drained: false,
            taints: Vec::new(),
        }
    }

    /// Builds a service from Compose keys, as the agent would report it.
    fn service(stack: &str, more: &str) -> ExportedService {
        let text = format!("services: {{web: {{image: x, {more}}}}}");
        let project = crate::command::project::parse("c", &text, &|_| None).expect("it can be read");
        let (name, service) = project.services.into_iter().next().expect("one");
        let stack = StackName::new(stack).expect("a name");
        let on = BTreeMap::new();
        let nodes = Vec::new();
        let data = BTreeSet::new();
        ExportedService { stack, name, service, rollout: Default::default(), over: false, on, nodes, data }
    }

    fn trips(node: &str, rtt_us: &[(&str, u64)]) -> RoundTripsRow {
        let rtt_us = rtt_us.iter().map(|(peer, us)| ((*peer).to_owned(), *us)).collect();
        RoundTripsRow { node: node.to_owned(), rtt_us, error: None }
    }

    #[test]
    fn cluster_becomes_scenario_and_omissions_are_listed() {
        let mut nodes =
            vec![node("a1", Some("attic")), node("c1", Some("cellar")), node("c2", Some("cellar")), node("x", None)];
        nodes[0].cordoned = true;
        nodes[1].drained = true;
        nodes[2].taints = vec!["old:no-schedule".to_owned(), "gpu=yes:no-execute".to_owned()];
        nodes[3].up = false;
        let mut shop = service("shop", "deploy: {replicas: 2}");
        shop.on = [(1, "c2".to_owned()), (2, "x".to_owned())].into();
        let blog = service("blog", "x-dunlin: {affinity: [{service: shop/web, anti: true}]}");
        let done = ExportedService { over: true, ..service("done", "deploy: {mode: replicated-job}") };
        let logs = ExportedService { nodes: vec!["a1".to_owned()], ..service("logs", "deploy: {mode: global}") };
        let with_data = |service, node: &str| ExportedService { data: [node.to_owned()].into(), ..service };
        // `lost` waits for a node that is down, `full` for room on its home node, and `report` is an idle job.
        let lost = with_data(service("lost", "init: true"), "x");
        let full = with_data(service("full", "init: true"), "c1");
        let report = with_data(service("report", "deploy: {mode: replicated-job}"), "c1");
        let cluster = ClusterExport { nodes, services: vec![blog, done, full, logs, lost, report, shop] };
        let silent = RoundTripsRow { error: Some("no answer in time".to_owned()), ..trips("c2", &[]) };
        let all = [trips("c1", &[("a1", 9_000), ("c2", 400), ("x", 7)]), trips("a1", &[("c1", 11_000)]), silent];
        let draft = Draft::new(cluster, &[], Ok(all.into())).expect("a cluster");
        let text = draft.text(&parse_args(&["--kill-zone", "attic"])).expect("there is such a zone");
        let scenario = parse("flock", &text).expect(&text);
        assert_eq!((scenario.hosts, scenario.zones.count), (3, 2), "{text}");
        for part in [
            "zone-a is attic, zone-b is cellar",
            "a-b: [4500us, 4500us",
            "5500us]   # half of 2 round trips",
            "b-b: [200us",
            "cordoned: true",
            "drained: true",
            "taints: [\"old:no-schedule\",\"gpu=yes:no-execute\"]",
            "crash-hosts: zone-a",
            "name: shop-web, replicas: 2, on: [2],",
            "name: logs-web, replicas: 0, on: [0],",
            "name: report-web, replicas: 1, on: [1],",
            "name: blog-web",
            "\"service\":\"shop-web\",\"stack\":null",
        ] {
            assert!(text.contains(part), "no {part}: {text}");
        }
        assert_eq!(scenario.zones.between.len(), 2, "nobody has measured inside the attic");
        let ordered: Vec<_> = scenario.nodes.iter().map(|line| line.ordered.taints.len()).collect();
        assert_eq!(ordered, [0, 0, 2]);
        let listed = draft.left_out.join("; ");
        let left_out = [
            "node x: it is down",
            "round trips of node c2: no answer",
            "job done/web",
            "service full/web: its data is on node c1",
            "service lost/web: its data is on node x",
        ];
        assert!(!text.contains("lost-web") && !text.contains("full-web"), "{text}");
        assert!(left_out.iter().all(|part| listed.contains(part)) && !listed.contains("taint"), "{listed}");
        let unknown = draft.text(&parse_args(&["--kill", "x"])).expect_err("it is not up");
        assert!(format!("{unknown:?}").contains("no node x"), "{unknown:?}");
    }

    #[test]
    fn dependencies_are_renamed_or_dropped_with_their_services() {
        let named = |text: &str| ServiceName::new(text).expect("a name");
        let first = |name: &str| Dependency { service: named(name), until: StartCondition::Started, revision: None };
        let mut web = service("shop", "init: true");
        web.service.spec.depends_on = vec![first("db"), first("migrate")];
        let db = ExportedService { name: named("db"), ..service("shop", "init: true") };
        let migrate = ExportedService { over: true, name: named("migrate"), ..service("shop", "init: true") };
        let services = vec![web, db, migrate, service("blog", "init: true")];
        let cluster = ClusterExport { nodes: vec![node("n1", None)], services };
        let draft = Draft::new(cluster, &[], Ok(Vec::new())).expect("a cluster");
        let text = draft.text(&parse_args(&[])).expect("a scenario");
        let after = "\"after\":[{\"revision\":null,\"service\":\"shop-db\",\"until\":\"Started\"}]";
        assert!(text.contains(after), "{text}");
        parse("flock", &text).expect(&text);
    }

    #[test]
    fn cluster_without_zones_or_latencies_gets_one_zone_and_guesses() {
        let cluster = ClusterExport { nodes: vec![node("n1", None)], services: Vec::new() };
        let draft = Draft::new(cluster.clone(), &[], Ok(vec![trips("n1", &[])])).expect("a cluster");
        let text = draft.text(&parse_args(&[])).expect("a scenario");
        assert!(
            text.contains("zone-a is (none)") && text.contains("a guess") && text.contains("services: []"),
            "{text}"
        );
        parse("flock", &text).expect(&text);
        let unasked = Draft::new(cluster, &[], Err(Failure::failed("there is no such path"))).expect("a cluster");
        assert_eq!(unasked.left_out, ["round trips: there is no such path"]);
        assert_eq!(unasked.text(&parse_args(&[])).expect("a scenario"), text);
        assert!(Draft::new(ClusterExport { nodes: Vec::new(), services: Vec::new() }, &[], Ok(Vec::new())).is_err());
    }

    fn row(name: &str, address: &str, site: &str, is_entry: bool) -> NodeRow {
        NodeRow {
            name: name.to_owned(),
            state: Some("alive".to_owned()),
            address: format!("{address}:7400"),
            site: site.to_owned(),
            entry: is_entry,
            ..NodeRow::default()
        }
    }

    fn draft_of(rows: &[NodeRow], trips: Vec<RoundTripsRow>) -> Draft {
        let nodes = rows.iter().map(|row| node(&row.name, None)).collect();
        Draft::new(ClusterExport { nodes, services: Vec::new() }, rows, Ok(trips)).expect("a cluster")
    }

    #[test]
    fn sites_and_their_latencies_are_carried_over() {
        let rows = [
            row("cloud", "10.0.0.11", "198.51.100.2", true),
            row("home1", "192.168.1.11", "192.0.2.2", false),
            row("home2", "192.168.1.12", "192.0.2.2", false),
            row("server", "198.51.100.3", "198.51.100.3", true),
        ];
        let draft = draft_of(&rows, vec![trips("home1", &[("home2", 400), ("server", 30_000)])]);
        let text = draft.text(&parse_args(&[])).expect("a scenario");
        let scenario = parse("flock", &text).expect(&text);
        let sites = scenario.sites.expect("it has sites");
        let listed: Vec<_> = sites.list.iter().map(|site| (site.kind.word(), site.hosts.clone())).collect();
        assert_eq!(listed, [("nat", vec![1, 2]), ("cloud", vec![0]), ("public", vec![3])]);
        assert_eq!(sites.latency, [15_000_000; 9]);
        assert_eq!(scenario.network.latency, [200_000; 9]);
    }

    #[test]
    fn sites_without_an_entry_are_left_out() {
        let rows = [row("a", "192.168.1.11", "192.0.2.2", false), row("b", "192.168.1.11", "192.0.2.3", false)];
        let draft = draft_of(&rows, Vec::new());
        assert!(!draft.text(&parse_args(&[])).expect("a scenario").contains("sites:"));
        assert!(draft.left_out[0].starts_with("sites: "), "{:?}", draft.left_out);
    }

    #[test]
    fn zones_named_by_letters_keep_their_letters() {
        let cluster = ClusterExport { nodes: vec![node("n1", Some("b")), node("n2", Some("c"))], services: Vec::new() };
        let draft = Draft::new(cluster, &[], Ok(Vec::new())).expect("a cluster");
        let text = draft.text(&parse_args(&["--kill-zone", "b"])).expect("there is such a zone");
        assert!(text.contains("crash-hosts: zone-b") && text.contains("\"n1\", zone: b"), "{text}");
        parse("flock", &text).expect(&text);
    }
}
