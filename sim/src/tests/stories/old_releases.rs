//! Hosts of a release that is too old to run beside this one. They run today's core, but refuse no peer.

use dunlin_core::contract::ProblemReason;
use dunlin_core::{Node, query};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::time::Wall;

use crate::scenario::DataOrder;
use crate::search::story::{Crash, Cut, DiskState, HostFault, Order, Start, Story};
use crate::world::World;
use crate::world::net::HostNo;

const DB: &str = r#"{name: db, on: [0],
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}}"#;

/// Restarts the agents of some hosts together, with another release.
fn restart_with(story: Story, release: HostFault, hosts: &[HostNo]) -> Story {
    let story = story.inject(release, hosts).crash(Crash::Agents, crate::scenario::Target::Hosts(hosts.to_vec()));
    story.restart(DiskState::Kept, hosts)
}

/// Three old hosts. Host 0 is the home of data with this protection, and host 1 its standby.
fn start_old(protection: DataOrder) -> Story {
    let story = Story::cluster(3).start(Start::Running).service(DB).at("1s");
    let story = restart_with(story, HostFault::InstallOldRelease, &[0, 1, 2]);
    story.at("15s").order(Order::Data(protection), [0]).at("16s").order(Order::Data(DataOrder::NameStandby), [1])
}

/// Host 0 is off from 60 s on, and its standby takes its data over.
fn lose_home_to_takeover() -> Story {
    start_old(DataOrder::FailOver).at("60s").crash(Crash::Hosts, [0])
}

/// Host 0 is off from 60 s on, and an operator promotes the copy of its standby.
fn lose_home_to_promotion() -> Story {
    let story = start_old(DataOrder::Protect).at("60s").crash(Crash::Hosts, [0]);
    story.at("80s").order(Order::Data(DataOrder::Promote), [1])
}

fn node(world: &World, no: HostNo) -> &Node {
    world.hosts[no as usize].node.get().expect("its agent runs")
}

fn require(holds: bool, what: &str) -> Result<(), String> {
    holds.ok_or_else(|| format!("expected that {what}"))
}

/// Checks that host 0 and the other two count each other as down.
fn check_apart(world: &World) -> Result<(), String> {
    let state = |at, of: HostNo| node(world, at).gossip().member_state(world.hosts[of as usize].id);
    let pairs = [(0, 1), (0, 2), (1, 0), (2, 0)];
    require(pairs.iter().all(|(at, of)| state(*at, *of) == Some(MemberState::Down)), "the releases are apart")?;
    require(state(1, 2) == Some(MemberState::Alive), "hosts of one release stay together")
}

/// Upgrades some hosts, and brings the former home back. It must learn of the new home without a single write.
fn bring_home_back(lost: Story, upgraded: &[HostNo]) -> Result<(), String> {
    let newest_write = |world: &World| world.store(0).versions().max();
    let before = newest_write(&lost.clone().at("99s").run_so_far());
    let story = lost.at("100s").inject(HostFault::InstallNewRelease, upgraded);
    let story =
        if upgraded.contains(&1) { story.crash(Crash::Agents, [1, 2]).restart(DiskState::Kept, [1, 2]) } else { story };
    // The host writes its header before it reaches a peer, so that no peer accepts it for long.
    let story = story.at("130s").cut(Cut::Clog, [0]).restart(DiskState::Kept, [0]).at("133s").heal([0]).at("200s");

    let world = story.clone().run_so_far();
    check_apart(&world)?;
    require(newest_write(&world) <= before, "the former home writes nothing")?;
    let new_home = world.hosts[1].id;
    require(node(&world, 0).view().volumes().values().all(|home| home.node == new_home), "it knows the new home")?;
    require(world.hosts[1].processes.all.values().any(|process| process.can_acknowledge()), "the new home writes")?;

    let old: Vec<HostNo> = (0..3).filter(|no| !upgraded.contains(no)).collect();
    restart_with(story, HostFault::InstallNewRelease, &old).settle("100s", [])
}

stories! {
    /// Its links end, and its problem names the remedy. After an upgrade of that host alone, it is a member again.
    old_host_counts_as_down_until_it_is_upgraded fails_with OldPeerAccepted {{
        let story = Story::cluster(3).start(Start::Running).service("{name: web, replicas: 3}").at("5s");
        let story = restart_with(story, HostFault::InstallOldRelease, &[0]);

        let worlds = ["40s", "44s", "48s"].map(|moment| story.clone().at(moment).run_so_far());
        worlds.iter().try_for_each(check_apart)?;
        require(worlds.iter().any(|world| node(world, 0).gossip().links().count() == 0), "its links end")?;
        let problems = query::problems(node(&worlds[0], 1), Wall(0));
        let down = problems.iter().find(|row| row.reason == ProblemReason::NodeDown.code());
        let names_the_way = down.is_some_and(|row| row.text.contains("0.4.0") && row.text.contains("replace its binary"));
        require(names_the_way, "its problem names its version and the remedy")?;

        restart_with(story.at("60s"), HostFault::InstallNewRelease, &[0]).settle("60s", [])
    }}

    /// Every stored header is too old then, but none belongs to a boot that runs.
    old_cluster_is_upgraded_with_all_agents_stopped {{
        let story = start_old(DataOrder::FailOver).at("60s").crash(Crash::Agents, [0, 1, 2]);
        let story = story.inject(HostFault::InstallNewRelease, [0, 1, 2]);
        let story = story.at("61s").restart(DiskState::Kept, [1]).at("62s").restart(DiskState::Kept, [0, 2]);

        let world = story.clone().at("65s").run_so_far();
        let sees_all = |no| node(&world, no).gossip().members().all(|(_, state)| state == MemberState::Alive);
        require((0..3).all(sees_all), "all hosts accept each other at once")?;
        story.settle("60s", [])
    }}

    /// It still runs its services, so a promotion would fork their data.
    problem_of_data_on_an_old_home_advises_to_replace_its_binary {{
        let story = restart_with(start_old(DataOrder::Protect).at("60s"), HostFault::InstallNewRelease, &[1, 2]);

        let world = story.at("100s").run_so_far();
        let problems = query::problems(node(&world, 1), Wall(0));
        let down = problems.iter().find(|row| row.reason == ProblemReason::HomeDown.code());
        require(down.is_some_and(|row| row.remedy.contains("replace the binary")), "the remedy is its upgrade")
    }}

    old_home_that_returns_after_a_takeover_writes_nothing fails_with OldPeerAccepted, OldPeerCutOff {
        bring_home_back(lose_home_to_takeover(), &[1, 2])
    }

    old_home_that_returns_after_a_promotion_writes_nothing fails_with OldPeerAccepted, OldPeerCutOff {
        bring_home_back(lose_home_to_promotion(), &[1, 2])
    }

    upgraded_home_among_old_hosts_writes_nothing_after_a_takeover fails_with OldPeerAccepted, OldPeerCutOff {
        bring_home_back(lose_home_to_takeover(), &[0])
    }

    upgraded_home_among_old_hosts_writes_nothing_after_a_promotion fails_with OldPeerAccepted, OldPeerCutOff {
        bring_home_back(lose_home_to_promotion(), &[0])
    }

    /// The host's own data is disarmed or taken over as if the host were off. Other data stays armed.
    old_voter_that_is_down_disarms_nothing {{
        let story = Story::cluster(4).start(Start::Running).service(DB).at("1s");
        let story = restart_with(story, HostFault::InstallOldRelease, &[3]).at("5s").crash(Crash::Hosts, [3]);
        let story = story.at("15s").order(Order::Data(DataOrder::FailOver), [0]);
        let story = story.at("16s").order(Order::Data(DataOrder::NameStandby), [1]);

        let world = story.at("200s").crash(Crash::Hosts, [0]).at("230s").run_so_far();
        require(world.hosts[1].processes.all.values().any(|it| it.can_acknowledge()), "the standby takes over")
    }}
}
