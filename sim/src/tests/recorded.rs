//! Replays recordings of real machines, networks and tasks. Tests that need a recording are skipped unless
//! `DUNLIN_DATA` names the folder that holds them.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use dunlin_gossip::model::Strategy;

use crate::bench::placing::{PlaceOptions, PlacementResult, Ranking, place};
use crate::cli::{Outcome, RunOptions, run_scenario};
use crate::scenario::{Scenario, Source, parse_with};

const REST: &str = "name: recorded\nabout: a cluster replays a recording\nhosts: 6\nstart: running\n\
                    services: [{name: web, replicas: 2/host}]\nsettle: 60s\nend: 150s\n";

fn data(test: &str) -> Option<PathBuf> {
    let folder = std::env::var_os("DUNLIN_DATA").map(PathBuf::from);
    if folder.is_none() {
        dunlin_test_host::skip_test(test, "DUNLIN_DATA names no folder with recordings");
    }
    folder
}

fn scenario(folder: &Path, text: &str) -> Result<Scenario, String> {
    let read = |file: &str| {
        let text = std::fs::read_to_string(folder.join(file)).map_err(|e| format!("{file}: {e}"))?;
        Ok((file.to_owned(), text))
    };
    let scenario = parse_with("recorded", &format!("{REST}{text}\n"), &read)?;
    assert_eq!(parse_with("written", &scenario.text(), &read)?, scenario);
    Ok(scenario)
}

fn outcome(scenario: Scenario) -> Result<Outcome, String> {
    let options = RunOptions { scenario: String::new(), nodes: None, seeds: 1..=1, jobs: 1, json: true };
    let outcome = run_scenario(scenario, &options)?.pop().ok_or("there was one run")?;
    assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
    Ok(outcome)
}

#[test]
fn recorded_outages_happen() -> Result<(), String> {
    let Some(folder) = data("recorded_outages_happen") else { return Ok(()) };
    for (file, faster) in [
        ("lanl_systems_18_19.csv", 1_000_000),
        ("microsoft_pcs_sample_a.csv", 20_000),
        ("spot/preemption__4-node__aws-08-03-2023__us-east-2a_v100_1.json", 20_000),
        ("spot/availability__16-node__aws-08-27-2023__us-east-2b_v100_1.json", 5_000),
    ] {
        let text = format!("churn: {{from: 10s, to: 90s, file: churn/{file}, faster: {faster}}}");
        let scenario = scenario(&folder, &text)?;
        let is_recorded = scenario.churn.as_ref().is_some_and(|churn| matches!(churn.source, Source::Recorded { .. }));
        assert!(is_recorded, "{file}");
        let outcome = outcome(scenario).map_err(|e| format!("{file}: {e}"))?;
        assert!(outcome.faults.get("crash-hosts").is_some_and(|deaths| *deaths >= 3), "{file}: {:?}", outcome.faults);
    }
    Ok(())
}

#[test]
fn recorded_latencies_hold_between_hosts() -> Result<(), String> {
    let Some(folder) = data("recorded_latencies_hold_between_hosts") else { return Ok(()) };
    let seattle = (1..=24).map(|slice| (format!("seattle/SeattleData_{slice}"), "s", 99, 0..1));
    let named = [
        // The round trip between the first two machines takes 0.175 ms.
        ("planetlab_490x490_slice01.txt", "ms", 490, 87_500..87_501),
        ("planetlab_490x490_slice09.txt", "ms", 490, 1..1_000_000_000),
        ("ibm_cloud_regions_2024-08-25.csv", "ms", 10, 17_000_000..17_000_001),
        ("ibm_cloud_zones_2024-08-25.csv", "ms", 3, 1_015_000..1_015_001),
    ];
    let named = named.into_iter().map(|(file, unit, size, first)| (file.to_owned(), unit, size, first));
    for (file, unit, size, first) in named.chain(seattle) {
        let text = format!("network: {{latency: {{file: latency/{file}, unit: {unit}}}}}");
        let scenario = scenario(&folder, &text)?;
        let pairs = scenario.network.pairs.clone().ok_or("there is a matrix")?;
        assert_eq!(pairs.size(), size, "{file}");
        let all = (0..200).flat_map(|a| (0..200).map(move |b| (a, b)));
        let apart = all.filter(|(a, b)| a % size != b % size && *a < size && *b < size);
        for (a, b) in apart {
            let a = u32::try_from(a).unwrap_or(0);
            let b = u32::try_from(b).unwrap_or(0);
            assert!(pairs.one_way(a, b).is_some(), "{file}: {a} {b}");
        }
        if unit == "ms" {
            assert!(pairs.one_way(0, 1).is_some_and(|time| first.contains(&time)), "{file}: {:?}", pairs.one_way(0, 1));
            outcome(scenario).map_err(|e| format!("{file}: {e}"))?;
        }
    }
    Ok(())
}

/// Returns scenario keys that run a list of tasks on a list of nodes, one of which crashes and restarts.
fn workload(nodes: &str, tasks: &str) -> String {
    format!(
        "nodes: {{{nodes}}}\ntasks: {{{tasks}}}\ntimeline: [{{at: 10s, crash-hosts: 1}}, {{at: 50s, restart: kept-disk}}]"
    )
}

#[test]
fn recorded_tasks_run_on_recorded_nodes() -> Result<(), String> {
    let Some(folder) = data("recorded_tasks_run_on_recorded_nodes") else { return Ok(()) };
    for (nodes, tasks) in [
        ("openb_node_list_gpu_node.csv", "openb_pod_list_default.csv"),
        ("openb_node_list_all_node.csv", "openb_pod_list_gpuspec10.csv"),
        ("openb_node_list_gpu_node.csv", "openb_pod_list_multigpu30.csv"),
    ] {
        let text =
            workload(&format!("file: placement/{nodes}, take: 6"), &format!("file: placement/{tasks}, take: 30"));
        let outcome = outcome(scenario(&folder, &text)?).map_err(|e| format!("{tasks}: {e}"))?;
        // There are 30 tasks, and two `web` replicas for each of six hosts.
        assert_eq!((outcome.nodes, outcome.replicas), (6, 42), "{tasks}");
        assert!(outcome.failover_s.max.is_some() && outcome.unready < 15, "{tasks}: {outcome:?}");
    }
    Ok(())
}

#[test]
fn recorded_tasks_come_and_go() -> Result<(), String> {
    let Some(folder) = data("recorded_tasks_come_and_go") else { return Ok(()) };
    // Replay the busiest eighty minutes of five months, with half of their 119 tasks.
    let text = "nodes: {file: placement/openb_node_list_gpu_node.csv, take: 6}\n\
                tasks: {file: placement/openb_pod_list_default.csv, take: 60, from: 10s, to: 90s, faster: 60, skip: 12844800s}";
    let scenario = scenario(&folder, text)?;
    let tasks = scenario.services.iter().filter(|line| line.name.starts_with("task-"));
    let moments =
        tasks.map(|line| usize::from(line.when.from > 0) + usize::from(line.when.to.is_some())).sum::<usize>();
    assert_eq!((scenario.services.len(), moments > 50), (61, true), "{moments} comings and goings");
    let outcome = outcome(scenario)?;
    let told = outcome.faults.get("scale").copied().unwrap_or(0);
    assert!(told >= moments as u64, "{told} of {moments}");
    Ok(())
}

#[test]
fn listed_tasks_run_on_nodes_with_their_devices() -> Result<(), String> {
    let scratch = tempfile::tempdir().expect("a folder");
    let folder = scratch.path();
    let files = [
        (
            "nodes.csv",
            "cpu_milli,memory_mib,gpu,model\n8000,16384,2,T4\n8000,16384,2,T4\n8000,16384,2,T4\n8000,16384,0,\n",
        ),
        (
            "tasks.csv",
            "cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n500,512,1,500,\n500,512,1,500,\n500,512,2,1000,T4\n500,512,1,1000,A10\n",
        ),
    ];
    for (name, text) in files {
        std::fs::write(folder.join(name), text).map_err(|e| e.to_string())?;
    }
    let outcome = outcome(scenario(folder, &workload("file: nodes.csv", "file: tasks.csv"))?)?;
    // No node has an A10.
    assert_eq!((outcome.nodes, outcome.replicas, outcome.unready), (6, 12 + 4, 1));
    Ok(())
}

/// Places one task list of the GPU trace with the real placement code. `demand` is in percent of all GPUs.
fn placed(
    folder: &Path,
    tasks: &str,
    demand: u32,
    in_flight: usize,
    departures: u32,
    seeds: RangeInclusive<u64>,
) -> Result<Vec<PlacementResult>, String> {
    let list = |name: &str| {
        let text = std::fs::read_to_string(folder.join("placement").join(name)).map_err(|e| format!("{name}: {e}"))?;
        Ok::<_, String>((name.to_owned(), text))
    };
    let options = PlaceOptions {
        nodes: list("openb_node_list_gpu_node.csv")?,
        tasks: list(&format!("openb_pod_list_{tasks}.csv"))?,
        demand: Some(demand),
        strategy: Strategy::Apart,
        ranking: Ranking::default(),
        in_flight,
        departures,
    };
    let runs = place(&options, seeds)?;
    assert!(runs.iter().all(|run| run.overcommits == 0), "{runs:#?}");
    Ok(runs)
}

/// Returns the allocated percentage of all GPUs, averaged over seeds 1 to 5.
fn allocated(folder: &Path, in_flight: usize) -> Result<f64, String> {
    let runs = placed(folder, "default", 130, in_flight, 0, 1..=5)?;
    Ok(runs.iter().map(|run| run.gpu_allocated_pct).sum::<f64>() / runs.len() as f64)
}

// These tests check the figures in docs/src/design/placement-figures.md against their goals.

#[test]
fn the_gpu_trace_is_packed_nearly_as_by_a_central_scheduler() -> Result<(), String> {
    let Some(folder) = data("the_gpu_trace_is_packed_nearly_as_by_a_central_scheduler") else { return Ok(()) };
    let mean = allocated(&folder, 1)?;
    assert!(mean >= 95.0, "{mean} % of all GPUs are allocated; the best published central policy has 95.4 %");
    Ok(())
}

#[test]
fn the_other_lists_are_packed_no_worse_than_by_the_published_best_fit() -> Result<(), String> {
    let test = "the_other_lists_are_packed_no_worse_than_by_the_published_best_fit";
    let Some(folder) = data(test) else { return Ok(()) };
    for (tasks, best_fit) in [("gpushare40", 91.7), ("gpuspec10", 93.3), ("multigpu30", 94.7)] {
        // One seed is enough: seeds differ by tenths of a percent, and the margin is over one percent.
        for run in placed(&folder, tasks, 130, 1, 0, 1..=1)? {
            assert!(run.gpu_allocated_pct >= best_fit, "{tasks}: {run:#?}");
        }
    }
    Ok(())
}

#[test]
fn the_gpu_trace_is_packed_as_well_by_many_who_decide_at_once() -> Result<(), String> {
    let Some(folder) = data("the_gpu_trace_is_packed_as_well_by_many_who_decide_at_once") else { return Ok(()) };
    let mean = allocated(&folder, 300)?;
    assert!(mean >= 94.7, "{mean} % of all GPUs are allocated with 300 decisions on one view");
    Ok(())
}

#[test]
#[ignore = "a large simulation"]
fn the_gpu_trace_finds_its_places_and_keeps_them_while_nodes_come_and_go() -> Result<(), String> {
    let test = "the_gpu_trace_finds_its_places_and_keeps_them_while_nodes_come_and_go";
    let Some(folder) = data(test) else { return Ok(()) };
    for run in placed(&folder, "default", 90, 1, 0, 1..=2)? {
        assert_eq!(run.tasks_placed, run.tasks_offered, "{run:#?}");
    }
    for run in placed(&folder, "default", 95, 1, 600, 1..=2)? {
        assert!(run.gpu_allocated_pct >= run.allocated_before_departures_pct, "{run:#?}");
        // At this demand, a task that lost its node may find no other.
        let homeless = (run.tasks_offered - run.tasks_placed) as u64;
        assert!(run.moves <= run.moves_minimum && run.moves + homeless >= run.moves_minimum, "{run:#?}");
    }
    Ok(())
}
