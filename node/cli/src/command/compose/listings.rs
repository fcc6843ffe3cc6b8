//! The verbs that show containers: `ps`, `ls`, `top`, `stats` and `port`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use dunlin_api::session::{Operation, ProcessList};
use dunlin_api::{AllocationRow, ListServices};
use serde_json::{Value, json};

use super::containers::{self, Container};
use super::format::{self, Columns, Json};
use super::operation;
use super::stack::{Stack, origin};
use crate::args::compose::{Ls, Port, Ps, Stats};
use crate::client::Client;
use crate::command::listing::fetch_usage;
use crate::failure::Failure;
use crate::render;
use crate::render::table::size;

/// The pause between two samples of `stats`.
const STATS_INTERVAL: Duration = Duration::from_secs(2);
/// How long `stats` waits for the first sample of a new container. That takes two readings, which are 15 s apart.
const FIRST_SAMPLE: Duration = Duration::from_secs(35);

pub(super) fn ps(stack: &Stack<'_>, args: &Ps) -> Result<(), Failure> {
    const COLUMNS: Columns = &[
        ("NAME", "Name"),
        ("IMAGE", "Image"),
        ("SERVICE", "Service"),
        ("NODE", "Node"),
        ("CREATED", "RunningFor"),
        ("STATUS", "Status"),
        ("PORTS", "Ports"),
    ];
    let mut states: Vec<&str> = args.status.iter().map(String::as_str).collect();
    states.extend(read_filter(args.filter.as_deref(), "status")?);
    let is_shown = |container: &Container| match *states {
        [] => args.all || container.is_listed(),
        _ => states.contains(&container.state()),
    };
    let (shown, hidden): (Vec<_>, Vec<_>) = containers::list(stack)?.into_iter().partition(is_shown);
    if args.form.quiet {
        return format::print_lines(shown.iter().map(Container::id));
    }
    if args.services {
        return format::print_lines(shown.iter().map(|it| origin(&it.service)).collect::<BTreeSet<_>>());
    }
    let rows: Vec<Value> = shown.iter().map(Container::describe).collect();
    format::print(&rows, &args.form.format, COLUMNS, Json::Lines)?;
    let missing = hidden.iter().filter(|container| matches!(container.state(), "created" | "dead")).count();
    if missing > 0 && states.is_empty() {
        eprintln!("warning: {missing} more should run and do not; --all shows why");
    }
    Ok(())
}

/// Reads the value of `--filter KEY=VALUE`.
fn read_filter<'a>(filter: Option<&'a str>, key: &str) -> Result<Option<&'a str>, Failure> {
    let read = |filter: &'a str| match filter.split_once('=') {
        Some((name, value)) if name == key => Ok(value),
        Some(_) | None => {
            Err(Failure::usage(format!("--filter {filter} is not supported"), format!("write {key}=...")))
        }
    };
    filter.map(read).transpose()
}

pub(super) fn ls(client: &Client, args: &Ls) -> Result<(), Failure> {
    let part = read_filter(args.filter.as_deref(), "name")?.unwrap_or_default();
    let all = containers::of_services(client, &client.get(ListServices)?)?;
    let mut projects: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    for container in all.iter().filter(|it| (args.all || it.is_listed()) && it.project().contains(part)) {
        *projects.entry(container.project()).or_default().entry(container.state()).or_default() += 1;
    }
    if args.form.quiet {
        return format::print_lines(projects.keys());
    }
    let describe = |(name, states): (&&str, &BTreeMap<&str, usize>)| {
        let counts: Vec<String> = states.iter().map(|(state, count)| format!("{state}({count})")).collect();
        json!({"Name": name, "Status": counts.join(", ")})
    };
    let rows: Vec<Value> = projects.iter().map(describe).collect();
    format::print(&rows, &args.form.format, &[("NAME", "Name"), ("STATUS", "Status")], Json::Array)
}

pub(super) fn top(stack: &Stack<'_>) -> Result<(), Failure> {
    for container in containers::list(stack)?.iter().filter(|container| container.is_running()) {
        let ProcessList { titles, processes } = operation::ask(stack.client, container, Operation::Processes)?;
        let rows = [&titles].into_iter().chain(&processes).map(|row| row.iter().map(String::as_str).collect());
        render::print_line(&format!("{} on {}", container.name(), container.node()))?;
        // A command line is the workload's text, and may hold escape sequences.
        let lines =
            format::align(&rows.collect::<Vec<_>>()).into_iter().map(|line| line.replace(char::is_control, " "));
        format::print_lines(lines.chain([String::new()]))?;
    }
    Ok(())
}

pub(super) fn stats(stack: &Stack<'_>, args: &Stats) -> Result<(), Failure> {
    const COLUMNS: Columns = &[("NAME", "Name"), ("NODE", "Node"), ("CPU %", "CPUPerc"), ("MEM USAGE", "MemUsage")];
    let started = Instant::now();
    loop {
        let mut running = containers::list(stack)?;
        running.retain(Container::is_running);
        let allocations: Vec<AllocationRow> = running.iter().filter_map(|it| it.allocation.clone()).collect();
        let usage = fetch_usage(stack.client, &allocations);
        let describe = |container: &Container| {
            let sample = usage.get(container.id());
            let cpu = sample.map(|sample| format!("{}.{}0%", sample.cpu_milli / 10, sample.cpu_milli % 10));
            let memory = sample.map(|sample| size(sample.memory_bytes));
            json!({
                "ID": container.id(),
                "Container": container.id(),
                "Name": container.name(),
                "Node": container.node(),
                "CPUPerc": cpu.as_deref().unwrap_or("--"),
                "MemUsage": memory.as_deref().unwrap_or("--"),
            })
        };
        if !args.no_stream || usage.len() == running.len() || started.elapsed() > FIRST_SAMPLE {
            if !args.no_stream && std::io::stdout().is_terminal() {
                render::print(b"\x1b[H\x1b[2J")?;
            }
            format::print(&running.iter().map(describe).collect::<Vec<_>>(), &args.format, COLUMNS, Json::Lines)?;
            if args.no_stream {
                return Ok(());
            }
        }
        std::thread::sleep(STATS_INTERVAL);
    }
}

pub(super) fn port(stack: &Stack<'_>, args: &Port) -> Result<(), Failure> {
    let container = containers::find_running(stack, args.index)?;
    let ports = container.ports();
    match ports.iter().find(|port| port.target == args.port && port.protocol.eq_ignore_ascii_case(&args.protocol)) {
        Some(port) => render::print_line(port.address),
        None => {
            Err(Failure::failed(format!("no port {}/{} for container {}", args.port, args.protocol, container.name())))
        }
    }
}
