//! What runs, and where names say that it runs.

use dunlin_sim::search::story::{Crash, DiskFate, Start, Story};

stories! {
    /// All agents die while the old version of a replica ends, and come back before it has: the new one waits for its port.
    what_is_replaced_is_waited_for_by_the_next_agent fails_with ReplacedForgotten {
        Story::flock(3)
            .start(Start::Joined)
            .service("{name: web, replicas: 3, stop: 7s}")
            .at("1s").deploy([0])
            .at("20s").deploy([0])
            .at("21500ms").crash(Crash::Agents, [0, 1, 2])
            .at("22s").restart(DiskFate::Kept, [0, 1, 2])
            .at("24s")
            .settle("120s", [0, 1, 2])
    }

    /// The only replica is replaced, and later its stack is removed. Nobody takes its clients over, but some have its address.
    the_last_one_waits_for_who_has_its_address fails_with SignalAtOnce {
        Story::flock(3)
            .start(Start::Running)
            .limits("{early-signals: 0}")
            .service("{name: web, replicas: 1}")
            .at("5s").deploy([0])
            .at("15s").remove([1])
            .settle("20s", [])
    }

    /// A process is killed. Its owner must believe the driver, wait a while and start it again.
    a_killed_process_is_started_again fails_with RestartTimerLost, ExitIgnored {
        Story::flock(1)
            .service("{name: web, replicas: 1}")
            .at("1s").deploy([0])
            .at("1100ms").crash(Crash::Processes, [0])
            .at("1200ms")
            .settle("120s", [0])
    }

    /// A host is gone. Whoever holds it down must not send clients there.
    the_dead_are_not_answered_with fails_with DownAnswered {
        Story::flock(2)
            .seed(3002)
            .service("{name: web, replicas: 2}")
            .at("100ms").deploy([1])
            .at("15200ms")
            .settle("120s", [0])
    }

    /// The same, where the answers had been told already: they have to be taken back.
    answers_are_taken_back fails_with StaleEndpointKept {
        Story::flock(2)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("1s").deploy([0])
            .at("1200ms")
            .settle("120s", [1])
    }
}
