//! Workloads and their DNS answers.

use crate::search::story::{Crash, DiskState, Start, Story};

stories! {
    /// All agents restart while the old version of a replica is stopping. The new version must still wait for its port.
    restarted_agent_waits_for_replaced_process_to_exit fails_with ReplacedForgotten {
        Story::cluster(3)
            .start(Start::Joined)
            .service("{name: web, replicas: 3, stop: 7s}")
            .at("1s").deploy([0])
            .at("20s").deploy([0])
            .at("21500ms").crash(Crash::Agents, [0, 1, 2])
            .at("22s").restart(DiskState::Kept, [0, 1, 2])
            .at("24s")
            .settle("120s", [0, 1, 2])
    }

    /// The only replica is replaced, and later its stack is removed. No other instance can serve its clients, but the
    /// replica must still keep running until their cached DNS answers expire.
    last_instance_stops_only_after_dns_answers_expire fails_with SignalAtOnce {
        Story::cluster(3)
            .start(Start::Running)
            .limits("{early-signals: 0}")
            .service("{name: web, replicas: 1}")
            .at("5s").deploy([0])
            .at("15s").remove([1])
            .settle("20s", [])
    }

    /// A process is killed. Its owner must act on the driver's report and restart it after a delay.
    a_killed_process_is_started_again fails_with RestartTimerLost, ExitIgnored {
        Story::cluster(1)
            .service("{name: web, replicas: 1}")
            .at("1s").deploy([0])
            .at("1100ms").crash(Crash::Processes, [0])
            .at("1200ms")
            .settle("120s", [0])
    }

    /// A host fails. A node that has marked it down must not send clients there.
    dns_omits_instances_on_down_host fails_with DownAnswered {
        Story::cluster(2)
            .seed(3002)
            .service("{name: web, replicas: 2}")
            .at("100ms").deploy([1])
            .at("15200ms")
            .settle("120s", [0])
    }

    /// A host fails after its instances were published in DNS. Those answers must be withdrawn.
    dns_withdraws_instances_when_host_goes_down fails_with StaleEndpointKept {
        Story::cluster(2)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("1s").deploy([0])
            .at("1200ms")
            .settle("120s", [1])
    }
}
