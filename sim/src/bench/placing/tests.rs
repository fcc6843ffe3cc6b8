use super::*;

const NODES: &str = "sn,cpu_milli,memory_mib,gpu,model\na,8000,16384,2,T4\nb,8000,16384,2,A10\nc,8000,16384,0,\n";
const TASKS: &str = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n\
                     one,1000,1024,1,600,\ntwo,1000,1024,2,1000,A10\nthree,4000,1024,0,0,\nfour,1000,1024,1,500,T4\n";

fn options() -> PlaceOptions {
    PlaceOptions {
        nodes: ("n.csv".to_owned(), NODES.to_owned()),
        tasks: ("t.csv".to_owned(), TASKS.to_owned()),
        demand: None,
        strategy: Strategy::Apart,
        ranking: Ranking::default(),
        in_flight: 1,
        departures: 0,
    }
}

/// Returns settings with a single candidate, so the first node by rank gets the task.
fn one() -> Ranking {
    Ranking { k: 1, ..Ranking::default() }
}

#[test]
fn gpu_tasks_go_to_matching_nodes_and_other_tasks_avoid_them() {
    let hosts = list::nodes("n", NODES).expect("nodes");
    let tasks = list::tasks("t", TASKS, Strategy::Apart).expect("tasks");
    let mix = WorkloadMix::of(tasks.specs.iter().map(|spec| (spec, 1)));
    let order = [1, 3, 2, 0];
    let offered: Vec<Task<'_>> = order.iter().map(|at| Task::new(&cluster::stack(), *at, &tasks.specs[*at])).collect();
    let mut cluster = Cluster::new(&hosts, &mix, Ranking::default(), &offered);
    cluster.offer_all(1);
    assert_eq!(cluster.hosts(), [Some(1), Some(0), Some(2), Some(0)]);
    assert_eq!(cluster.overcommits(), 0);
}

#[test]
fn placement_is_deterministic_and_never_overcommits() {
    for (in_flight, departures) in [(1, 0), (3, 0), (100, 5)] {
        let options = PlaceOptions { in_flight, departures, demand: Some(150), ..options() };
        let mut twice = [(); 2].map(|()| place(&options, 1..=4).expect("they are lists"));
        twice.iter_mut().flatten().for_each(|run| run.decisions_per_s = 0.0);
        assert_eq!(twice[0], twice[1]);
        for run in &twice[0] {
            assert_eq!(run.overcommits, 0);
            assert!(run.moves <= run.moves_minimum && run.tasks_placed < run.tasks_offered, "{run:?}");
            assert!(run.demand_pct <= 150.0 && run.gpu_allocated_pct > 50.0, "{run:?}");
        }
    }
}

#[test]
fn full_node_refuses_decisions_made_on_a_stale_view() {
    let tasks = format!("cpu_milli,memory_mib\n{}", "7000,1\n".repeat(3));
    let options = PlaceOptions { tasks: ("t".to_owned(), tasks), in_flight: 3, ranking: one(), ..options() };
    let runs = place(&options, 1..=20).expect("lists");
    assert!(runs.iter().all(|run| run.tasks_placed == 3 && run.overcommits == 0), "{runs:?}");
    assert!(runs.iter().any(|run| run.refusals > 0), "three tasks hashed to three nodes twenty times in a row");
}

/// In each case, one task fits only if the others stay off its node, and one ranking criterion ensures that.
#[test]
fn omitting_a_criterion_leaves_tasks_unplaced() {
    let without = |key| Ranking { without: Some(key), ..Ranking::default() };
    let small = "1500,1,1,300\n".repeat(3);
    let large = "100,1,2,1000\n";
    let parts = ("4000,9,2\n100000,9,1\n", format!("{small}{large}"));
    for (ranking, name, (nodes, tasks)) in [
        (
            without(Criterion::IdleDevices),
            "idle-devices",
            ("8000,16384,1\n32000,65536,0\n", "1000,2048,0,\n1000,16384,1,1000\n".to_owned()),
        ),
        (without(Criterion::Fragments), "fragments", parts.clone()),
        (Ranking { device_parts: 1, ..Ranking::default() }, "", parts),
        (
            without(Criterion::Uneven),
            "uneven",
            ("10000,8192,0\n2000,10240,0\n", "1000,1024,0,\n2000,10240,0,\n".to_owned()),
        ),
        (
            without(Criterion::Left),
            "left",
            ("30000,30720,0\n6000,6144,0\n", format!("{}30000,30720,0,\n", "1000,1024,0,\n".repeat(6))),
        ),
    ] {
        let lists = PlaceOptions {
            nodes: ("n".to_owned(), format!("cpu_milli,memory_mib,gpu\n{nodes}")),
            tasks: ("t".to_owned(), format!("cpu_milli,memory_mib,num_gpu,gpu_milli\n{tasks}")),
            ..options()
        };
        let all_placed = |run: &PlacementResult| run.tasks_placed == run.tasks_offered;
        let whole = place(&lists, 1..=50).expect("lists");
        assert!(whole.iter().all(all_placed), "{whole:#?}");
        let runs = place(&PlaceOptions { ranking, ..lists }, 1..=50).expect("lists");
        assert!(!runs.iter().all(all_placed), "{ranking:?}");
        let document = serde_json::to_value(&runs[0]).expect("it has names for fields");
        assert_eq!(document["without"].as_str().unwrap_or_default(), name);
    }
}

/// The second node has little CPU and much memory. The less its memory weighs, the fewer tasks it has to refuse.
#[test]
fn node_weight_follows_size_and_cpu_gib() {
    let refusals = |ranking| {
        let options = PlaceOptions {
            nodes: ("n".to_owned(), "cpu_milli,memory_mib\n100000,1000\n10000,409600\n".to_owned()),
            tasks: ("t".to_owned(), format!("cpu_milli,memory_mib\n{}", "1000,1\n".repeat(60))),
            in_flight: 60,
            ranking,
            ..options()
        };
        place(&options, 1..=1).expect("lists")[0].refusals
    };
    let by_cpu = Ranking { cpu_gib: 4_000, ..one() };
    assert!(refusals(by_cpu) < refusals(one()));
    assert!(refusals(by_cpu) < refusals(Ranking { without: Some(Criterion::Size), ..by_cpu }));
}
