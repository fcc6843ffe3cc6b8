//! A home loses the lease of its data, and its processes run on behind a fence.

use dunlin_core::contract::Exit;
use dunlin_gossip::model::{PointKind, VolumeName};

use crate::check::node_view;
use crate::scenario::DataOrder;
use crate::search::story::{Crash, Cut, DiskState, HostFault, Order, Start, Story, ms};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::store::Version;
use crate::world::workload::{Process, Stage, WriteKind};

const DB: &str = r#"{name: db, on: [0],
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}}"#;
/// Its first run ends ten seconds after its host has lost the lease.
const JOB: &str = r#"{name: import, replicas: 1, on: [0], finish-after: 80s,
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}],
        "mode": {"Job": {"completions": 1, "parallelism": 0, "backoff_limit": 3, "timeout": null}},
        "restart": {"condition": "OnFailure"}}}"#;

/// Host 0 is the home of armed data, and host 1 its standby. The seed decides whether a process can be fenced.
fn start_armed(services: &[&str], can_be_fenced: bool) -> Story {
    let cluster = services.iter().fold(Story::cluster(3).start(Start::Running), |story, line| story.service(line));
    let story = (1..=50).map(|seed| cluster.clone().seed(seed)).find(|story| {
        run_until(story, "1s").hosts[0].processes.all.values().all(|process| process.can_be_fenced == can_be_fenced)
    });
    let story = story.expect("a seed").at("5s").order(Order::Data(DataOrder::FailOver), [0]);
    story.at("6s").order(Order::Data(DataOrder::NameStandby), [1]).at("60s")
}

fn run_until(story: &Story, moment: &str) -> World {
    story.clone().at(moment).run_so_far()
}

fn find_on_home<'a>(world: &'a World, service: &str) -> &'a Process {
    let mut processes = world.hosts[0].processes.all.values();
    processes.find(|process| process.replica.service.service.as_str() == service).expect("a process on host 0")
}

fn find_volume(world: &World) -> &VolumeName {
    world.data.mounts.values().flatten().next().expect("a volume")
}

fn read_last_write(world: &World, no: HostNo) -> Version {
    world.store(no).places[find_volume(world)].version
}

fn read_last_fenced_write(world: &World) -> Version {
    *world.data.failover.fenced.last().expect("a write behind the fence")
}

/// True if host 0 has a set-aside point with this write.
fn is_set_aside(world: &World, write: Version) -> bool {
    let mut points = world.store(0).points.values().filter(|saved| saved.point.kind == PointKind::SetAside);
    points.any(|saved| world.data.includes(saved.content[find_volume(world)], write))
}

#[test]
fn fenced_process_writes_on_and_keeps_its_writes_when_a_switch_reboots() -> Result<(), String> {
    let story = start_armed(&[DB], true).cut(Cut::Clog, [0, 1, 2]);
    let before = run_until(&story, "75s");
    let during = run_until(&story, "155s");
    assert!(read_last_write(&during, 0) > read_last_write(&before, 0));
    assert_eq!(during.data.failover.latest, before.data.failover.latest);

    let story = story.at("160s").heal([]);
    let after = run_until(&story, "220s");
    assert!(find_on_home(&after, "db").can_acknowledge());
    assert_eq!(after.truth.last_run, before.truth.last_run);
    assert_eq!(find_on_home(&after, "db").attempt, find_on_home(&before, "db").attempt);
    assert!(after.data.includes(read_last_write(&after, 0), read_last_fenced_write(&after)));
    assert!(!is_set_aside(&after, read_last_fenced_write(&after)));
    story.settle("90s", [])
}

#[test]
fn frozen_process_writes_nothing_until_a_switch_has_rebooted() -> Result<(), String> {
    let story = start_armed(&[DB], false).cut(Cut::Clog, [0, 1, 2]);
    assert_eq!(read_last_write(&run_until(&story, "95s"), 0), read_last_write(&run_until(&story, "75s"), 0));

    let story = story.at("100s").heal([]);
    assert!(find_on_home(&run_until(&story, "130s"), "db").can_acknowledge());
    story.settle("90s", [])
}

/// The old home writes for longer than a takeover may lose. That is no loss, because it acknowledges nothing.
#[test]
fn fenced_writes_are_set_aside_after_a_takeover() -> Result<(), String> {
    let story = start_armed(&[DB], true).cut(Cut::Clog, [0]);
    let before = run_until(&story, "90s");
    let during = run_until(&story, "175s");
    assert!(read_last_write(&during, 0) > read_last_write(&before, 0));
    assert_eq!(during.data.failover.latest[find_volume(&during)], read_last_write(&during, 1));

    let story = story.at("180s").heal([]);
    let after = run_until(&story, "260s");
    assert!(is_set_aside(&after, read_last_fenced_write(&after)));
    assert!(!after.data.includes(read_last_write(&after, 1), read_last_fenced_write(&after)));
    story.settle("130s", [])
}

/// The old home hears of the takeover, but its driver loses the commands to kill the process.
#[test]
fn old_data_stays_in_its_place_until_its_fenced_process_is_killed() -> Result<(), String> {
    let story = start_armed(&[DB], true).cut(Cut::Clog, [0]);
    let story = story.at("99s").inject(HostFault::LoseCommands(ms(40_000)), [0]).at("100s").heal([]);
    let during = run_until(&story, "135s");
    assert_eq!(find_on_home(&during, "db").write_kind(), Some(WriteKind::Fenced));
    assert_eq!(read_last_write(&during, 0), read_last_fenced_write(&during));

    let after = run_until(&story, "220s");
    assert!(is_set_aside(&after, read_last_fenced_write(&after)));
    story.settle("130s", [])
}

/// The home has no agent that could clear the process away.
#[test]
fn crash_behind_the_fence_counts_as_a_kill_at_once() {
    let db = DB.replace("on: [0],", "on: [0], crash-after: 80s,");
    let story = start_armed(&[&db], true).crash(Crash::Agents, [0]);
    assert!(find_on_home(&run_until(&story, "79s"), "db").is_paused);
    assert_eq!(find_on_home(&run_until(&story, "81s"), "db").stage, Stage::Ended(Exit::Signal(9)));
}

#[test]
fn job_that_ends_behind_the_fence_is_done_once_its_home_resumes() -> Result<(), String> {
    let story = start_armed(&[DB, JOB], true).cut(Cut::Clog, [0, 1, 2]);
    let during = run_until(&story, "95s");
    let job = find_on_home(&during, "import");
    assert!(job.is_success_held);
    assert!(!node_view::is_finished(during.ready_node(0).expect("it runs"), &job.replica));

    // A second run could not have ended by then.
    let story = story.at("100s").heal([]);
    let after = run_until(&story, "140s");
    assert!(node_view::is_finished(after.ready_node(2).expect("it runs"), &job.replica));
    assert!(after.data.includes(read_last_write(&after, 0), read_last_fenced_write(&after)));
    story.settle("90s", [])
}

/// The old home returns while the second run is under way. In one story its agent has missed the end of the first.
#[test]
fn job_that_ends_behind_the_fence_runs_again_after_a_takeover() -> Result<(), String> {
    let cut_off = start_armed(&[DB, JOB], true).cut(Cut::Clog, [0]);
    let without_agent = cut_off.clone().crash(Crash::Agents, [0]).at("90s").restart(DiskState::Kept, [0]);
    for story in [cut_off, without_agent] {
        let during = run_until(&story, "95s");
        let job = find_on_home(&during, "import");
        assert!(job.is_success_held);

        let story = story.at("100s").heal([]);
        assert!(!node_view::is_finished(run_until(&story, "130s").ready_node(2).expect("it runs"), &job.replica));

        let after = run_until(&story, "220s");
        assert_eq!(after.truth.finish(&job.replica, job.behaviour.version).map(|(host, _)| host), Some(1));
        assert!(is_set_aside(&after, read_last_fenced_write(&after)));
        story.settle("130s", [])?;
    }
    Ok(())
}
