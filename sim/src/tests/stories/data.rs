//! Data with a standby: the cases that random runs seldom reach.

use dunlin_gossip::model::CopyState;
use dunlin_gossip::wire::WireVersion;

use crate::cli::{RunOptions, run};
use crate::scenario::DataOrder;
use crate::search::story::{Crash, Cut, DiskState, HostFault, Order, Start, Story, ms};

const DB: &str = r#"{name: db, on: [0],
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}}"#;
const SLOW_DB: &str = r#"{name: db, on: [0], stop: 1s,
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}}"#;
const APP: &str = r#"{name: app, on: [0],
    spec: {"constraints": [{"attribute": "volume._files", "op": "Equal", "value": "here"}]}}"#;

/// Host 0 is the home of armed data, and host 1 its standby.
fn start_armed(seed: u64) -> Story {
    let story = Story::cluster(3).seed(seed).start(Start::Running).service(DB);
    let story = story.at("5s").order(Order::Data(DataOrder::FailOver), [0]);
    story.at("6s").order(Order::Data(DataOrder::NameStandby), [1])
}

/// Runs a story for each of 30 moments after the first minute. Together they cover all steps of a move.
fn at_each_step(tell: impl Fn(Story, &str) -> Result<(), String>) -> Result<(), String> {
    (0..30).try_for_each(|step| {
        let moment = format!("{}ms", 60_100 + 200 * step);
        tell(start_armed(step).at("60s"), &moment).map_err(|why| format!("at {moment}: {why}"))
    })
}

/// Host 0 has returned to a snapshot, and loses power while it restores a point of host 1, whose disk is lost. The copy
/// of that point is then all that is left of the later writes.
fn lose_point_during_restore(seed: u64) -> Story {
    let story = Story::cluster(3).seed(seed).start(Start::Running).service(DB).faults_may_miss();
    let story = story.at("5s").order(Order::Data(DataOrder::NameStandby), [1]);
    let story = story.at("10s").inject(HostFault::SaveDisk, [0]);
    let story = story.at("40s").crash(Crash::Hosts, [0]).at("41s").restart(DiskState::Old, [0]);
    let story = story.at("60s").order(Order::Data(DataOrder::Restore), [2]);
    story.at("60030ms").crash(Crash::Hosts, [0, 1]).at("61s").restart(DiskState::Lost, [1])
}

#[test]
fn copies_calm_down_although_no_agent_answers() {
    let story = start_armed(1).at("20s").order(Order::Data(DataOrder::ShakeCopies), [1]);
    let story = story.at("21s").crash(Crash::Hosts, [0, 1, 2]).at("22s").order(Order::Data(DataOrder::CalmCopies), [1]);
    assert!(story.at("23s").run_so_far().data.shaky.is_empty());
}

#[test]
fn standby_that_the_home_cannot_reach_gives_way_to_the_third_host() {
    let story = Story::cluster(3).seed(1).start(Start::Running).service(DB);
    let story = story.at("5s").order(Order::Data(DataOrder::NameStandby), [1]);
    let story = story.at("30s").order(Order::Data(DataOrder::FailOver), [0]);
    let world = story.at("60s").cut(Cut::Pairs, [0, 1]).at("760s").run_so_far();
    let view = world.ready_node(0).expect("it runs").view();
    let group = view.data_groups().values().next().expect("a group");
    assert_eq!(group.standby, Some(world.hosts[2].id));
    assert_eq!(group.state, CopyState::Current);
}

/// A former home stalls, and then begins to save its old data before it hears that it is the home again.
#[test]
fn services_do_not_start_with_old_data_while_that_is_saved() -> Result<(), Box<dyn std::error::Error>> {
    let seed = 270_105_000_215;
    let options =
        RunOptions { scenario: "data-backups".to_owned(), nodes: Some(4), seeds: seed..=seed, jobs: 1, json: true };
    assert_eq!(run(&options)?[0].violations, []);
    Ok(())
}

stories! {
    /// The disk returns to a snapshot under a running process. The agent stops that process, which it does not know.
    home_stops_a_process_that_is_newer_than_its_snapshot {
        Story::cluster(2)
            .seed(3)
            .start(Start::Running)
            .service(DB)
            .at("1s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("29s").inject(HostFault::SaveDisk, [0])
            .at("54s").order(Order::Data(DataOrder::Restore), [1])
            .at("59s").crash(Crash::Agents, [0])
            .at("59100ms").restart(DiskState::Old, [0])
            .at("80s").order(Order::Data(DataOrder::Restore), [1])
            .settle("150s", [])
    }

    /// The unit of a VPN stops before the agent.
    standby_takes_over_when_a_shutdown_loses_its_link {
        at_each_step(|story, moment| {
            let story = story.order(Order::Data(DataOrder::Reboot), [0]).at(moment).cut(Cut::Clog, [0]);
            story.at("70s").crash(Crash::Hosts, [0]).settle("25s", [])
        })
    }

    /// The home may have written a handover that no other node has seen.
    home_that_returns_after_a_failed_shutdown_leaves_no_conflict {
        at_each_step(|story, moment| {
            let story = story.order(Order::Data(DataOrder::Reboot), [0]).at(moment).cut(Cut::Clog, [0]);
            story.at("130s").heal([0]).settle("160s", [])
        })
    }

    /// The operator does not wait for the move.
    standby_takes_over_when_power_fails_during_a_move_to_it {
        at_each_step(|story, moment| {
            story.order(Order::Data(DataOrder::Move), [1]).at(moment).crash(Crash::Hosts, [0]).settle("25s", [])
        })
    }

    /// The home cannot disarm the group then, so it must not finish the restore.
    home_that_is_cut_off_during_a_restore_leaves_no_conflict {
        at_each_step(|story, moment| {
            let story = story.order(Order::Data(DataOrder::Restore), [2]).at(moment).cut(Cut::Clog, [0]);
            story.at("130s").heal([0]).settle("160s", [])
        })
    }

    /// The restore may have sealed its point, which must not replace the writes that the standby lacks.
    home_that_loses_power_during_a_restore_leaves_no_conflict {
        at_each_step(|story, moment| {
            let story = story.order(Order::Data(DataOrder::Restore), [2]).at(moment).crash(Crash::Hosts, [0]);
            story.at("100s").restart(DiskState::Kept, [0]).settle("130s", [])
        })
    }

    /// The shutdown keeps the group armed, and the restore wants it disarmed.
    home_that_reboots_during_a_restore_leaves_no_conflict {
        at_each_step(|story, moment| {
            let story = story.order(Order::Data(DataOrder::Restore), [2]);
            story.at(moment).order(Order::Data(DataOrder::Reboot), [0]).settle("130s", [])
        })
    }

    /// A shutdown that cancels the restore fails the rollback, and leaves the stack stopped.
    rollback_goes_on_at_the_standby_when_its_home_shuts_down {
        start_armed(1)
            .at("50s").deploy([2])
            .at("85s").order(Order::Data(DataOrder::StallRestores), [0])
            .at("90s").order(Order::Data(DataOrder::RollBack), [2])
            .at("110s").order(Order::Data(DataOrder::Reboot), [0])
            .at("150s").crash(Crash::Hosts, [0])
            .settle("150s", [])
    }

    /// The old home learns only after its boot that the standby has created the new volume too.
    data_is_armed_again_after_a_power_cut_during_a_deploy_that_adds_a_volume {
        at_each_step(|story, moment| {
            let story = story.order(Order::Data(DataOrder::AddVolume), [2]).at(moment).crash(Crash::Hosts, [0]);
            story.at("100s").restart(DiskState::Kept, [0]).settle("130s", [])
        })
    }

    /// The restore gives both volumes the same stamp.
    old_home_gives_up_an_added_volume_that_has_been_restored_elsewhere {
        Story::cluster(3)
            .start(Start::Running)
            .service(&DB.replace("on:", "stop: 1s, on:"))
            .at("5s").order(Order::Data(DataOrder::FailOver), [0])
            .at("6s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("60s").order(Order::Data(DataOrder::AddVolume), [2])
            .at("60500ms").cut(Cut::Clog, [0])
            .at("75s").order(Order::Data(DataOrder::NameStandby), [2])
            .at("145s").order(Order::Data(DataOrder::Restore), [1])
            .at("160s").heal([0])
            .settle("200s", [])
    }

    /// A home returns with an old disk while its standby is down. Its cuts for another node then raise its mark above
    /// the number of that standby's last cut.
    former_standby_saves_later_data_when_chosen_again {
        Story::cluster(5)
            .start(Start::Running)
            .service(DB)
            .at("5s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("15s").inject(HostFault::SaveDisk, [0])
            .at("20s").order(Order::Data(DataOrder::Protect), [0])
            .at("25s").crash(Crash::Hosts, [0, 1])
            .at("27s").restart(DiskState::Old, [0])
            .at("60s").order(Order::Data(DataOrder::NameStandby), [2])
            .at("150s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("160s").restart(DiskState::Kept, [1])
            .at("180s")
            .settle("60s", [])
    }

    /// The snapshot is from before the old home has saved its writes as a point.
    fork_stays_listed_when_its_host_returns_to_a_snapshot {
        Story::cluster(4)
            .start(Start::Running)
            .service(DB)
            .at("5s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("15s").cut(Cut::Clog, [0])
            .at("70s").order(Order::Data(DataOrder::Promote), [2])
            .at("71s").inject(HostFault::SaveDisk, [0])
            .at("110s").heal([0])
            .at("200s").crash(Crash::Hosts, [0])
            .at("215s").restart(DiskState::Old, [0])
            .settle("150s", [])
    }

    /// The snapshot is from a time at which the data had another home, so the node learns of its group from others.
    home_that_has_forgotten_its_group_waits_for_the_standby {
        Story::cluster(3)
            .start(Start::Running)
            .service(DB)
            .at("5s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("35s").order(Order::Data(DataOrder::Move), [1])
            .at("45s").inject(HostFault::SaveDisk, [0])
            .at("100s").order(Order::Data(DataOrder::Move), [0])
            .at("150s").cut(Cut::Clog, [0])
            .at("151s").crash(Crash::Hosts, [0])
            .at("155s").restart(DiskState::Old, [0])
            .at("500s").heal([0])
            .at("530s").order(Order::Data(DataOrder::Repair), [2])
            .settle("150s", [])
    }

    /// Each `volume home` rewrites the record of the move's old data, and the second undoes the first.
    data_that_an_operator_has_returned_to_is_no_ancestor_of_its_next_home {
        Story::cluster(4)
            .start(Start::Running)
            .service(DB)
            .service(&DB.replace("db", "app").replace("_data", "_files"))
            .at("5s").order(Order::Data(DataOrder::NameStandby), [2])
            .at("20s").order(Order::Data(DataOrder::Move), [1])
            .at("29s").crash(Crash::Hosts, [1])
            .at("40s").order(Order::Data(DataOrder::SetHome), [0])
            .at("47s").cut(Cut::Clog, [0])
            .at("50s").crash(Crash::Hosts, [0])
            .at("75s").order(Order::Data(DataOrder::Promote), [3])
            .at("90s").heal([0])
            .at("91s").restart(DiskState::Kept, [0, 1])
            .settle("150s", [])
    }

    /// A move gives a former standby new cuts, and is cancelled.
    target_of_a_cancelled_move_sets_no_writes_aside {
        Story::cluster(4)
            .seed(25)
            .start(Start::Running)
            .service(DB)
            .at("100ms").order(Order::Data(DataOrder::FailOver), [0])
            .at("200ms").order(Order::Data(DataOrder::NameStandby), [1])
            .at("300ms").order(Order::Data(DataOrder::Move), [3])
            .at("400ms").order(Order::Drain(None), [3])
            .at("5400ms").order(Order::Data(DataOrder::Repair), [3])
            .at("10s").order(Order::Undrain, [3])
            .at("10s")
            .settle("160s", [])
    }

    /// The home's disk is full, so its record cannot say that a move has fed the former standby.
    target_of_a_move_from_a_full_disk_sets_no_writes_aside {
        Story::cluster(4)
            .start(Start::Running)
            .service(DB)
            .at("4s").order(Order::Data(DataOrder::FailOver), [0])
            .at("5s").order(Order::Data(DataOrder::NameStandby), [3])
            .at("15s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("50s").inject(HostFault::FillDisk, [0])
            .at("52s").order(Order::Data(DataOrder::NameStandby), [2])
            .at("55s").order(Order::Data(DataOrder::Move), [3])
            .at("70s").order(Order::Data(DataOrder::Cancel), [3])
            .at("80s").inject(HostFault::FreeDisk, [0])
            .settle("130s", [])
    }

    /// No two hosts reach each other for 9 s, which is too short for the standby to suspect the home.
    standby_that_missed_the_silence_of_its_home_waits_for_it {
        Story::cluster(3)
            .seed(8)
            .start(Start::Running)
            .service(DB)
            .at("1s").order(Order::Data(DataOrder::Move), [1])
            .at("1s").order(Order::Data(DataOrder::FailOver), [0])
            .at("105s").cut(Cut::Mute, [1, 2])
            .at("114s").heal([2])
            .at("128s").heal([1])
            .at("130s")
            .settle("160s", [])
    }

    /// The standby boots alone, and the home feeds it again before it loses power.
    standby_that_has_been_fed_since_its_boot_takes_over_without_delay {
        Story::cluster(3)
            .start(Start::Running)
            .service(DB)
            .at("5s").order(Order::Data(DataOrder::FailOver), [0])
            .at("6s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("60s").crash(Crash::Hosts, [1])
            .at("61s").restart(DiskState::Kept, [1])
            .at("72s").crash(Crash::Hosts, [0])
            .settle("18s", [])
    }

    /// A former standby is chosen again and takes cuts. The home's disk is full, so its record still lists that node as
    /// a former standby when the next one is named.
    standby_that_was_fed_again_sets_no_writes_aside {
        Story::cluster(4)
            .seed(707)
            .start(Start::Running)
            .service(DB)
            .at("5s").order(Order::Data(DataOrder::FailOver), [0])
            .at("6s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("40s").crash(Crash::Agents, [2])
            .at("41403ms").inject(HostFault::Pause(ms(74_798)), [3])
            .at("55668ms").order(Order::Data(DataOrder::NameStandby), [2])
            .at("71559ms").order(Order::Data(DataOrder::RestartAgent), [0])
            .at("76934ms").restart(DiskState::Kept, [2])
            .at("81687ms").inject(HostFault::FillDisk, [0])
            .at("122043ms").order(Order::Data(DataOrder::NameStandby), [3])
            .at("340s")
            .settle("160s", [0, 1, 2, 3])
    }

    /// The reports of the pause wait for the agent. If the report of its end overtook them, the home would arm the
    /// group without a guard.
    home_whose_agent_hangs_during_a_pause_has_a_guard_afterwards {
        Story::cluster(3).seed(4).start(Start::Running).service(DB)
            .at("1s").order(Order::Data(DataOrder::NameStandby), [0])
            .at("1100ms").order(Order::Drain(None), [0])
            .at("1200ms").inject(HostFault::Pause(ms(9621)), [0])
            .at("32500ms").order(Order::Data(DataOrder::Protect), [1])
            .at("32600ms").order(Order::Data(DataOrder::FailOver), [1])
            .at("32700ms").inject(HostFault::Pause(ms(57326)), [1])
            .at("67800ms").crash(Crash::Agents, [1])
            .at("67900ms").restart_as(WireVersion::NEXT, [1])
            .at("109900ms").inject(HostFault::Pause(ms(28004)), [1])
            .at("150s").order(Order::Undrain, [0])
            .settle("160s", [])
    }

    /// Host 2 is the home for a few seconds, and makes no cut. So the data in its snapshot has no mark.
    unmarked_old_data_that_returns_with_a_snapshot_is_listed {
        Story::cluster(3).start(Start::Running).service(DB)
            .at("5s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("15s").cut(Cut::Clog, [2])
            .at("20s").order(Order::Data(DataOrder::Move), [1])
            .at("28s").crash(Crash::Hosts, [1])
            .at("29s").heal([2])
            .at("34s").order(Order::Data(DataOrder::NameStandby), [0])
            .at("35s").order(Order::Data(DataOrder::SetHome), [2])
            .at("36s").restart(DiskState::Kept, [1])
            .at("39s").inject(HostFault::SaveDisk, [2])
            .at("40s").crash(Crash::Hosts, [2])
            .at("47s").order(Order::Data(DataOrder::SetHome), [0])
            .at("50s").restart(DiskState::Kept, [2])
            .at("51s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("150s").crash(Crash::Hosts, [2])
            .at("155s").restart(DiskState::Old, [2])
            .settle("200s", [])
    }

    /// The standby is the former home, which had no room to put its data away, and so has no copy to promote.
    operator_returns_to_the_former_home_once_the_new_one_is_lost {
        Story::cluster(3).start(Start::Running).service(DB)
            .at("5s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("15s").cut(Cut::Clog, [2])
            .at("20s").order(Order::Data(DataOrder::Move), [1])
            .at("26s").order(Order::Data(DataOrder::NameStandby), [0])
            .at("28s").inject(HostFault::FillDisk, [0])
            .at("29s").heal([2])
            .at("110s").crash(Crash::Hosts, [1])
            .at("115s").restart(DiskState::Lost, [1])
            .at("116s").inject(HostFault::FreeDisk, [0])
            .at("130s").order(Order::Data(DataOrder::Repair), [2])
            .at("160s").order(Order::Data(DataOrder::Repair), [2])
            .settle("200s", [])
    }

    restore_can_be_cancelled_before_the_loss_of_its_point_is_known {
        (0..10).try_for_each(|seed| {
            lose_point_during_restore(seed)
                .at("62s").order(Order::Data(DataOrder::Cancel), [2])
                .at("63s").restart(DiskState::Kept, [0])
                .at("90s").order(Order::Data(DataOrder::Repair), [2])
                .at("120s").order(Order::Data(DataOrder::Repair), [2])
                .settle("200s", [])
        })
    }

    cancelled_restore_keeps_its_copy_if_the_host_of_its_point_is_down {
        (0..10).try_for_each(|seed| {
            lose_point_during_restore(seed)
                .at("63s").restart(DiskState::Kept, [0])
                .at("90s").order(Order::Data(DataOrder::Cancel), [2])
                .at("100s").order(Order::Data(DataOrder::Repair), [2])
                .at("130s").order(Order::Data(DataOrder::Repair), [2])
                .settle("200s", [])
        })
    }

    /// The home has lost its data and its standby, and runs on. The next standby has a copy that lacks a volume.
    operator_stops_the_services_if_a_diverged_copy_cannot_be_promoted {
        Story::cluster(4).start(Start::Running).service(DB)
            .at("5s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("20s").inject(HostFault::SaveDisk, [1])
            .at("21s").order(Order::Data(DataOrder::NameStandby), [2])
            .at("30s").order(Order::Data(DataOrder::AddVolume), [0])
            .at("53s").order(Order::Data(DataOrder::Protect), [3])
            .at("54s").crash(Crash::Hosts, [0, 1, 2])
            .at("55s").restart(DiskState::EmptyMount, [0]).restart(DiskState::Old, [1]).restart(DiskState::Lost, [2])
            .at("75s").order(Order::Data(DataOrder::NameStandby), [1])
            .at("90s").order(Order::Data(DataOrder::Repair), [3])
            .at("120s").order(Order::Data(DataOrder::Repair), [3])
            .settle("200s", [])
    }

    /// Protection joins two volumes into one group, just as the service of the first stops for its move.
    move_seals_no_data_of_a_service_that_still_runs {
        Story::cluster(2).seed(4).start(Start::Running).service(SLOW_DB).service(APP)
            .at("1s").order(Order::Data(DataOrder::Move), [1])
            .at("3s").order(Order::Data(DataOrder::Protect), [0])
            .settle("200s", [])
    }
}
