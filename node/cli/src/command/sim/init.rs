//! `dunlin sim init`: generates a scenario from a Compose file, for the user to review and edit.
//!
//! Every guessed value is marked as a guess in the generated file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use dunlin_compose::Project;
use dunlin_core::amount::{Dialect, parse_cpus, parse_size};
use dunlin_gossip::model::{ConstraintOp, Service};
use dunlin_sim::scenario::{number_zones, quoted, service_text};
use serde::Serialize;

use crate::args::SimInit;
use crate::command::CommandResult;
use crate::command::project::Input;
use crate::failure::{Failure, Kind};
use crate::render;

/// The label that holds a node's zone.
const ZONE: &str = "zone";

#[derive(Serialize)]
struct Row {
    file: Option<PathBuf>,
    name: String,
    nodes: u32,
    zones: u32,
    services: Vec<String>,
    variables: BTreeMap<String, String>,
}

pub(in crate::command) fn run(args: &SimInit) -> CommandResult {
    let input = Input::load(&args.from, &args.project)?;
    let (stack, project, variables) = read(&input)?;
    for warning in &project.warnings {
        eprintln!("warning: {warning}");
    }
    let to_stdout = args.out.as_deref() == Some(Path::new("-"));
    let out = args.out.clone().unwrap_or_else(|| PathBuf::from(format!("{stack}.sim.yaml")));
    let (cpu_milli, memory_mib) = size(args)?;
    let draft = Draft {
        args,
        zones: zones(&project, args.zones)?,
        project: &project,
        variables: &variables,
        stack: &stack,
        input: &input,
        out: &out,
        cpu_milli,
        memory_mib,
    };
    let scenario = draft.text();
    // Parse the scenario first, so that only a valid one is written.
    dunlin_sim::cli::parse_file(&out.display().to_string(), &scenario)
        .map_err(|e| Failure::usage(e, "try other options; see dunlin sim init --help"))?;
    if to_stdout {
        render::print_line(scenario.trim_end())?;
        return Ok(ExitCode::SUCCESS);
    }
    write(&out, &scenario, args.force)?;
    let services: Vec<String> = project.services.keys().map(ToString::to_string).collect();
    if args.json {
        let nodes = args.nodes;
        let zones = args.zones;
        render::json(&Row { file: Some(out), name: stack, nodes, zones, services, variables })?;
        return Ok(ExitCode::SUCCESS);
    }
    let file = out.display();
    render::print_line(&format!(
        "{file}: {} on {} nodes in {} zones; review it, then run\n  dunlin sim run {file}\n  dunlin sim run {file} --report out",
        services.join(", "),
        args.nodes,
        args.zones
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Parses the capacity of each node: thousandths of a CPU, and MiB of memory.
fn size(args: &SimInit) -> Result<(u64, u64), Failure> {
    let bad = |option: &str, text: &str, example| {
        Failure::usage(format!("{option} {text}: expected an amount"), format!("{option} {example}"))
    };
    let cpus = parse_cpus(&args.cpus, Dialect::Dunlin).filter(|milli| *milli > 0);
    let memory = parse_size(&args.memory, Dialect::Dunlin).map(|bytes| bytes >> 20).filter(|mib| *mib > 0);
    Ok((
        cpus.ok_or_else(|| bad("--cpus", &args.cpus, "4"))?,
        memory.ok_or_else(|| bad("--memory", &args.memory, "8G"))?,
    ))
}

/// Writes a file. An existing file is overwritten only with `force`.
pub(in crate::command) fn write(file: &Path, text: &str, force: bool) -> Result<(), Failure> {
    if file.exists() && !force {
        let what = format!("{} already exists", file.display());
        return Err(Failure::usage(what, "write it elsewhere with --out FILE, or overwrite it with --force"));
    }
    std::fs::write(file, text).map_err(|e| {
        let what = format!("cannot write {}: {e}", file.display());
        Failure::new(Kind::Failed, what, "write it elsewhere with --out FILE")
    })
}

/// Parses the project. Returns the stack name, the project, and the environment variables that affect the simulation.
fn read(input: &Input) -> Result<(String, Project, BTreeMap<String, String>), Failure> {
    let used = std::cell::RefCell::new(BTreeMap::new());
    let recorded = |key: &str| {
        let value = input.variable(key)?;
        used.borrow_mut().insert(key.to_owned(), value.clone());
        Some(value)
    };
    let project = input.parse(&recorded, None)?;
    let stack = input.stack_name(None, &project)?;
    let mut kept = used.into_inner();
    // The stack name may come from the directory, which the scenario does not know.
    kept.insert("COMPOSE_PROJECT_NAME".to_owned(), stack.clone());
    let whole = simulated_parts(&project);
    let is_enough = |kept: &BTreeMap<String, String>| {
        let again = input.parse(&|key| kept.get(key).cloned(), None);
        again.is_ok_and(|project| simulated_parts(&project) == whole)
    };
    // Keep passwords out of the scenario: drop each variable that has no effect, or use a dummy value if it is
    // required.
    for key in kept.keys().cloned().collect::<Vec<_>>() {
        let mut without = kept.clone();
        without.remove(&key);
        let mut with_any = without.clone();
        with_any.insert(key, "x".to_owned());
        if let Some(enough) = [without, with_any].into_iter().find(is_enough) {
            kept = enough;
        }
    }
    Ok((stack, project, kept))
}

/// Serializes the parts of a project that the simulator uses.
fn simulated_parts(project: &Project) -> Vec<String> {
    let policy = |name| project.policies.get(name).copied().unwrap_or_default();
    let line = |(name, service): (_, &Service)| service_text(name, service.clone(), policy(name), Vec::new());
    project.services.iter().map(line).chain([format!("{:?}", project.waves)]).collect()
}

/// The inputs for generating a scenario's text.
struct Draft<'a> {
    args: &'a SimInit,
    /// The names of the zones that have one, by zone number.
    zones: BTreeMap<u32, String>,
    project: &'a Project,
    variables: &'a BTreeMap<String, String>,
    stack: &'a str,
    input: &'a Input,
    out: &'a Path,
    cpu_milli: u64,
    memory_mib: u64,
}

impl Draft<'_> {
    fn text(&self) -> String {
        let Self { args, stack, .. } = self;
        let names: Vec<&str> = self.input.files.iter().map(|file| file.name.as_str()).collect();
        let command = format!("dunlin sim init --from {}", names.join(" --from "));
        let mut text = format!(
            "# Generated by `{command}`. Run it with `dunlin sim run FILE`; all keys: `Scenario files` in the book.\n\
             name: {}\nabout: {}\nstart: joined             # all nodes have already joined\n",
            quoted(stack),
            quoted(&format!("{} on {} nodes in {} zones", names.join(", "), args.nodes, args.zones)),
        );
        text.push_str(&format!(
            "zones: {{count: {}, latency: {}}}\nnetwork: {{latency: {}}}\n",
            args.zones,
            args.zone_latency.as_str(),
            args.latency.as_str()
        ));
        text.push_str(&self.nodes());
        text.push_str(&self.compose());
        text.push_str(&self.timeline());
        text
    }

    /// Generates the node templates, with the labels that services require. Hosts use the templates round-robin, so a
    /// cluster of another size still has every zone and label.
    fn nodes(&self) -> String {
        let mut wanted = labels(self.project);
        // The zone label is set per zone below.
        wanted.remove(ZONE);
        let turns = wanted.values().map(BTreeSet::len).max().unwrap_or(1).max(1);
        // Identical hosts need only one template: the simulator spreads them over the zones.
        let is_one_kind = turns == 1 && self.zones.is_empty();
        let zones = if is_one_kind { 1 } else { self.args.zones };
        let mut text = format!("hosts: {}\n# Guesses: the size of the nodes", self.args.nodes);
        let zone = (!self.zones.is_empty()).then_some(ZONE);
        let names: Vec<&str> = wanted.keys().map(String::as_str).chain(zone).collect();
        if !names.is_empty() {
            text.push_str(&format!(", and which nodes have the labels that services require ({})", names.join(", ")));
        }
        text.push_str(if turns == 1 && zones == 1 { "." } else { ". Hosts use these lines round-robin." });
        text.push_str("\nnodes:\n");
        let besides = extra_resources(self.project);
        for turn in 0..turns {
            for zone in 0..zones {
                let label = |(key, values): (&String, &BTreeSet<&str>)| {
                    let value = values.iter().nth(turn % values.len())?;
                    Some((key.clone(), (*value).to_owned()))
                };
                let zone_label = self.zones.get(&zone).map(|name| (ZONE.to_owned(), name.clone()));
                let labels: BTreeMap<String, String> = wanted.iter().filter_map(label).chain(zone_label).collect();
                let labels = if labels.is_empty() { String::new() } else { format!(", labels: {}", quoted(&labels)) };
                let letter = char::from(b'a' + u8::try_from(zone).unwrap_or(25));
                let place = if is_one_kind { String::new() } else { format!("zone: {letter}, ") };
                text.push_str(&format!(
                    "  - {{{place}cpu-milli: {}, memory: {}MiB{labels}{besides}}}\n",
                    self.cpu_milli, self.memory_mib
                ));
            }
        }
        text
    }

    /// Generates the `compose` section: the file, and the timing of its processes.
    fn compose(&self) -> String {
        let mut text = "compose:\n".to_owned();
        if self.args.inline {
            text.push_str("  text: |\n");
            // Several YAML documents in one file are merged like several files.
            let texts: Vec<&str> = self.input.files.iter().map(|file| file.text.as_str()).collect();
            let documents = texts.join("\n---\n");
            let lines = documents.lines();
            lines.for_each(|line| {
                text.push_str(&if line.is_empty() { "\n".to_owned() } else { format!("    {line}\n") })
            });
        } else {
            let paths: Vec<PathBuf> =
                self.input.files.iter().map(|file| path_from_scenario(Path::new(&file.name), self.out)).collect();
            let file = if let [only] = paths.as_slice() { quoted(only) } else { quoted(&paths) };
            text.push_str(&format!("  file: {file}\n"));
        }
        if let Some(folder) = &self.args.project.project_directory {
            let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.clone());
            text.push_str(&format!("  directory: {}\n", quoted(&folder)));
        }
        if !self.variables.is_empty() {
            text.push_str(&format!("  variables: {}\n", quoted(self.variables)));
        }
        text.push_str("  # Guesses: how long a process takes to start, to pass its health check, to stop. Measure yours.\n  processes:\n");
        for (name, service) in &self.project.services {
            let ready = if service.spec.health.is_some() { ", ready: 2s" } else { "" };
            let ends = if service.mode.job().is_some() { ", finish-after: 10s" } else { "" };
            text.push_str(&format!("    {name}: {{start: 500ms{ready}, stop: 1s{ends}}}\n"));
        }
        text
    }

    fn timeline(&self) -> String {
        let (what, fault) = match self.args.zones {
            1 => ("a node dies", "1"),
            _ => ("a zone goes dark", "zone-a"),
        };
        format!(
            "timeline:\n  - {{at: 3s, deploy: }}\n  - {{at: 30s, crash-hosts: {fault}}}     # {what} ...\n  \
             - {{at: 80s, restart: kept-disk}}     # ... and comes back\n\
             # The cluster must recover within this time after the last event.\nsettle: 45s\nend: 130s\n\
             # Optional limits that also fail the run, for example:\n# limits: {{failover: 20s, outages: 0}}\n"
        )
    }
}

/// Generates the node resources other than CPU and memory that the services need: enough devices for one replica, and
/// process ids and disk for 16 of the largest replicas.
fn extra_resources(project: &Project) -> String {
    let mut devices: BTreeMap<&str, (&str, u32)> = BTreeMap::new();
    let mut pids = 0;
    let mut disk = 0;
    for placing in project.services.values().map(|service| &service.spec.placing) {
        for request in &placing.devices {
            let model = request.models.first().map_or("", String::as_str);
            let (of, count) = devices.entry(&request.kind).or_default();
            *count = request.count.max(*count);
            if of.is_empty() {
                *of = model;
            }
        }
        pids = placing.further.pids.max(pids);
        disk = placing.further.disk_bytes.max(disk);
    }
    let group = |(kind, (model, count)): (&&str, &(&str, u32))| {
        format!("{{kind: {}, model: {}, count: {count}}}", quoted(*kind), quoted(*model))
    };
    let mut text = String::new();
    if !devices.is_empty() {
        text.push_str(&format!(", devices: [{}]", devices.iter().map(group).collect::<Vec<_>>().join(", ")));
    }
    if pids > 0 {
        text.push_str(&format!(", pids: {}", pids.saturating_mul(16)));
    }
    if disk > 0 {
        text.push_str(&format!(", disk: {}MiB", disk.div_ceil(1 << 20).saturating_mul(16)));
    }
    text
}

/// Collects the node labels that the services' constraints require, with their values.
fn labels(project: &Project) -> BTreeMap<String, BTreeSet<&str>> {
    let mut labels: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for constraint in project.services.values().flat_map(|service| &service.spec.constraints) {
        let Some(label) = constraint.attribute.strip_prefix("node.labels.") else { continue };
        let values = match constraint.op {
            ConstraintOp::Equal => vec![constraint.value.as_str()],
            ConstraintOp::In => constraint.value.split(',').map(str::trim).collect(),
            _ => continue,
        };
        labels.entry(label.to_owned()).or_default().extend(values);
    }
    labels
}

/// Assigns a zone number to each zone name that the services require. Too few zones are an error, because a service
/// would not be placed and the run would not report that.
fn zones(project: &Project, count: u32) -> Result<BTreeMap<u32, String>, Failure> {
    let required = labels(project).remove(ZONE).unwrap_or_default();
    let names: BTreeSet<String> = required.into_iter().map(str::to_owned).collect();
    let what = || format!("services require nodes in the zones {}", Vec::from_iter(names.clone()).join(", "));
    let zones = number_zones(&names).ok_or_else(|| Failure::usage(what(), "use at most 26 zones"))?;
    let needed = zones.values().max().map_or(0, |last| last + 1);
    if needed > count {
        return Err(Failure::usage(what(), format!("--zones {needed}")));
    }
    Ok(zones.into_iter().map(|(name, number)| (number, name)).collect())
}

/// The path by which the scenario `other` refers to `file`: relative if both are in one folder, else absolute.
fn path_from_scenario(file: &Path, other: &Path) -> PathBuf {
    let folder = |path: &Path| std::path::absolute(path).ok().and_then(|path| path.parent().map(Path::to_path_buf));
    if other == Path::new("-") || folder(file) != folder(other) {
        return std::path::absolute(file).unwrap_or_else(|_| file.to_path_buf());
    }
    file.file_name().map_or_else(|| file.to_path_buf(), PathBuf::from)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    const COMPOSE: &str = "name: shop\nservices:\n  web:\n    image: web\n    environment: [PATH]\n    deploy:\n      \
                           placement: {constraints: [node.labels.disk == ssd]}\n    healthcheck: {test: [CMD, x]}\n  \
                           db:\n    image: db\n    x-dunlin: {devices: [{kind: gpu, count: 2, models: [T4]}]}\n    \
                           deploy:\n      \
                           placement: {constraints: [node.labels.disk == hdd, node.labels.zone == cellar]}\n";

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        init: SimInit,
    }

    fn parse_args(words: &[&str]) -> SimInit {
        Cli::try_parse_from(["init"].iter().chain(words)).map(|cli| cli.init).expect("known options")
    }

    #[test]
    fn generated_scenario_loads_and_is_not_overwritten() {
        let dir = std::env::temp_dir().join(format!("dunlin-init-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let from = dir.join("compose.yaml");
        let out = dir.join("shop.sim.yaml");
        std::fs::write(&from, COMPOSE).expect("a file");
        let from = from.display().to_string();
        let out = out.display().to_string();
        for inline in [&[][..], &["--inline"][..]] {
            let words = ["--from", &from, "--out", &out, "--nodes", "7", "--zones", "3", "--force", "--json"];
            assert_eq!(run(&parse_args(&[&words[..], inline].concat())).expect("it is written"), ExitCode::SUCCESS);
            let text = std::fs::read_to_string(&out).expect("the file");
            assert_eq!(text.contains("file: \"compose.yaml\""), inline.is_empty(), "{text}");
            assert!(
                text.contains("web: {start: 500ms, ready: 2s, stop: 1s}\n") && !text.contains("variables"),
                "{text}"
            );
            assert!(text.contains("devices: [{kind: \"gpu\", model: \"T4\", count: 2}]"), "{text}");
            let scenario = dunlin_sim::cli::load(&out).expect("it can be read");
            assert_eq!((scenario.hosts, scenario.zones.count, scenario.services.len()), (7, 3, 2));
            let is_cellar = |no: &u32| scenario.zone_of(*no) == 0;
            assert!(text.contains("\"zone\":\"cellar\"") && (0..7).filter(is_cellar).count() == 3, "{text}");
            let disks: Vec<&str> = text.lines().filter_map(|line| Some(line.split_once("\"disk\":\"")?.1)).collect();
            assert!(disks.iter().any(|d| d.starts_with("ssd")) && disks.iter().any(|d| d.starts_with("hdd")), "{text}");
        }
        let again = run(&parse_args(&["--from", &from, "--out", &out])).expect_err("it is there");
        assert!(format!("{again:?}").contains("--force"), "{again:?}");
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn scenario_of_several_files_has_services_of_all() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |name: &str| dir.path().join(name).display().to_string();
        let base = path("a.yaml");
        let over = path("b.yaml");
        let out = path("x.yaml");
        let folder = path("shop");
        std::fs::create_dir(&folder).expect("a folder");
        std::fs::write(&base, "services: {web: {image: web}}").expect("a file");
        std::fs::write(&over, "---\nservices: {db: {image: db, env_file: db.env}}").expect("a file");
        std::fs::write(path("shop/db.env"), "A=1").expect("a file");
        for inline in [&[][..], &["--inline"][..]] {
            let words = ["--from", &base, "--from", &over, "--project-directory", &folder, "--out", &out, "--force"];
            assert_eq!(run(&parse_args(&[&words[..], inline].concat())).expect("it is written"), ExitCode::SUCCESS);
            assert_eq!(dunlin_sim::cli::load(&out).expect("it can be read").services.len(), 2);
        }
    }

    #[test]
    fn zones_stay_balanced_at_other_cluster_sizes() {
        let dir = std::env::temp_dir().join(format!("dunlin-sizes-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let from = dir.join("compose.yaml").display().to_string();
        let out = dir.join("x.yaml").display().to_string();
        for compose in ["name: x\nservices: {web: {image: web}}\n", COMPOSE] {
            std::fs::write(&from, compose).expect("a file");
            let words = ["--from", &from, "--out", &out, "--nodes", "30", "--zones", "3", "--force", "--json"];
            assert_eq!(run(&parse_args(&words)).expect("it is written"), ExitCode::SUCCESS);
            let scenario = dunlin_sim::cli::load(&out).expect("it can be read");
            let in_a = |hosts: u32| (0..hosts).filter(|no| scenario.zone_of(*no) == 0).count();
            assert_eq!((scenario.hosts, in_a(10), in_a(30), in_a(100)), (30, 4, 10, 34), "{compose}");
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn zones_get_required_names_and_too_few_are_rejected() {
        let service =
            |zone| format!("{{image: x, deploy: {{placement: {{constraints: [node.labels.zone == {zone}]}}}}}}");
        let text = format!("name: x\nservices:\n  web: {}\n  db: {}\n", service("cellar"), service("b"));
        let (_, project, _) = read(&Input::from_text("x", &text)).expect("it can be read");
        let named = zones(&project, 3).expect("three are enough");
        assert_eq!(named, BTreeMap::from([(0, "cellar".to_owned()), (1, "b".to_owned())]));
        let refusal = format!("{:?}", zones(&project, 1).expect_err("one zone is not two"));
        assert!(refusal.contains("the zones b, cellar") && refusal.contains("--zones 2"), "{refusal}");
    }

    #[test]
    fn only_variables_that_affect_simulation_are_kept() {
        let text = "name: x\nsecrets: {s: {environment: CARGO_PKG_NAME}}\nservices:\n  \
                    web: {image: 'web:$CARGO_PKG_VERSION', secrets: [s], healthcheck: {test: 'ping $CARGO_PKG_NAME'}, \
                    deploy: {replicas: \"${CARGO_PKG_VERSION_MAJOR:-4}\"}}\n  \
                    db: {image: db, environment: ['PASSWORD=${CARGO_PKG_VERSION:?}'], \
                    depends_on: {web: {condition: service_started, restart: true}}}\n";
        let (_, _, kept) = read(&Input::from_text("x", text)).expect("it can be read");
        let names: Vec<&String> = kept.keys().collect();
        assert_eq!(names, ["CARGO_PKG_VERSION", "CARGO_PKG_VERSION_MAJOR"], "the rest does not matter");
        assert_eq!(kept["CARGO_PKG_VERSION"], "x", "a required variable gets a dummy value");
    }
}
