//! Jobs: every slot completes, and no completed slot runs again.

use crate::search::story::{Crash, Cut, DiskState, HostFault, Start, Story, ms};

stories! {
    /// The hosts that ran a job fail permanently and are forgotten. Their slots must stay completed.
    completed_slots_stay_completed_after_their_hosts_are_forgotten fails_with EndUntold {
        Story::cluster(6)
            .start(Start::Joined)
            .forget("600s")
            .service("{name: sum, replicas: 8, finish-after: 2s}")
            .limits("{reruns: 0}")
            .at("5s").deploy([0])
            .at("30s").crash(Crash::Hosts, [4, 5])
            .at("1000s")
            .settle("120s", [0, 1, 2, 3])
    }

    /// One side of a partition finishes the first version, while the second fails on the other side.
    success_of_an_earlier_deploy_hides_no_failure {
        Story::cluster(3)
            .start(Start::Joined)
            .service(r#"{name: migrate, replicas: 1, finish-after: 5s, bad-version: 2,
                spec: {"mode": {"Job": {"completions": 1, "parallelism": 0, "backoff_limit": 0, "timeout": null}},
                    "restart": {"condition": "OnFailure"}}}"#)
            .at("5s").deploy([0])
            .at("6s").cut(Cut::Partition, [0])
            .at("7s").deploy([1])
            .at("90s").heal([0])
            .settle("120s", [])
    }

    /// The job's host is lost before the job has failed, and the other host runs a service that it must avoid.
    job_that_lost_its_only_suitable_host_need_not_fail {
        Story::cluster(2)
            .seed(2)
            .start(Start::Joined)
            .service(r#"{name: web, replicas: 1, finish-after: 5s, stop: 1s, bad-version: 2,
                spec: {"mode": {"Job": {"completions": 1, "parallelism": 1, "backoff_limit": 2, "timeout": null}},
                    "restart": {"condition": "OnFailure"}}}"#)
            .service(r#"{name: db, replicas: 1, spec: {"placing": {"affinities":
                [{"anti": true, "label": null, "service": "web", "stack": null, "weight": null}]}}}"#)
            .at("1s").deploy([0])
            .at("6400ms").deploy([0])
            .at("8400ms")
            .settle("187360ms", [0])
    }

    /// A service with an anti-affinity to the job has taken the only host, so the job never starts.
    job_without_a_suitable_host_need_not_fail {
        Story::cluster(1)
            .start(Start::Joined)
            .service(r#"{name: migrate, replicas: 1, finish-after: 5s, bad-version: 2,
                spec: {"mode": {"Job": {"completions": 1, "parallelism": 0, "backoff_limit": 2, "timeout": null}},
                    "restart": {"condition": "OnFailure"}}}"#)
            .service(r#"{name: db, replicas: 1, spec: {"placing": {"affinities":
                [{"anti": true, "label": null, "service": "migrate", "stack": null, "weight": null}]}}}"#)
            .at("5s").deploy([0])
            .at("30s").deploy([0])
            .settle("120s", [])
    }

    /// The agent's timer fires before it has read the driver's report.
    job_that_ends_in_time_during_a_pause_of_its_agent_succeeds {
        (1..=8).try_for_each(|seed| {
            Story::cluster(1)
                .seed(seed)
                .start(Start::Joined)
                .service(r#"{name: migrate, replicas: 1, finish-after: 3s, spec: {"mode": {"Job":
                    {"completions": 1, "parallelism": 0, "backoff_limit": 0, "timeout": {"secs": 4, "nanos": 0}}},
                    "restart": {"condition": "OnFailure"}}}"#)
                .at("15s").deploy([0])
                .at("15900ms").crash(Crash::Agents, [0])
                .at("16s").restart(DiskState::Kept, [0])
                .at("16100ms").inject(HostFault::Pause(ms(10_000)), [0])
                .at("40s")
                .settle("30s", [])
        })
    }

    /// At most two slots run at a time, even when a host crashes during a slot and an agent restarts.
    job_parallelism_holds_through_crashes fails_with JobAllAtOnce {
        Story::cluster(5)
            .start(Start::Joined)
            .service("{name: sum, replicas: 9, finish-after: 3s, parallelism: 2}")
            .limits("{crowded: 0}")
            .at("5s").deploy([0])
            .at("9s").crash(Crash::Hosts, [4])
            .at("12s").crash(Crash::Agents, [1])
            .at("13s").restart(DiskState::Kept, [1])
            .at("60s")
            .settle("120s", [0, 1, 2, 3])
    }

    /// A node with a full disk shows that its slot has ended, but cannot write the result. Then it is lost.
    slot_runs_again_if_its_node_is_lost_before_it_writes_the_result {
        Story::cluster(3)
            .seed(1)
            .start(Start::Joined)
            .service("{name: sum, replicas: 3, finish-after: 3s, parallelism: 1}")
            .at("5s").deploy([0])
            .at("6s").inject(HostFault::FillDisk, [1, 2])
            .at("12s").crash(Crash::Hosts, [1, 2])
            .at("13s")
            .settle("90s", [0])
    }
}
