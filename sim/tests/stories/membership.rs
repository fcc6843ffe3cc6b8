//! Who is alive, and who finds whom again.

use dunlin_sim::search::story::{Crash, Cut, DiskFate, Spoil, Start, Story, ms, percent};

stories! {
    /// A node is silent for good. Suspicion must end by itself, or its replica is never taken over.
    suspicion_ends_in_down fails_with SuspicionTimerLost {
        Story::flock(2)
            .seed(2)
            .service("{name: web, replicas: 1}")
            .at("5s").deploy([0])
            .at("13s")
            .settle("120s", [0])
    }

    /// What went missing on the way is missing until roots are compared.
    what_a_push_missed_is_fetched fails_with SyncSkipped {
        Story::flock(2)
            .seed(3003)
            .at("100ms")
            .settle("120s", [1, 0])
    }

    /// One host hears nobody and is heard by all. It must doubt itself, not the others, who would have to renew themselves.
    who_hears_nobody_accuses_nobody fails_with SelfNeverSuspected {
        Story::flock(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0, renewals: 1}")
            .at("5s").cut(Cut::Deaf, [1])
            .at("35s").heal([1])
            .settle("60s", [])
    }

    /// A fifth of all packets is lost, and of one host's four of five. Whoever is suspected for that says that he lives.
    who_is_suspected_for_lost_packets_contradicts fails_with RefutationDropped {
        Story::flock(8)
            .start(Start::Running)
            .network("{loss: 20%}")
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0}")
            .at("5s").cut(Cut::Lossy(percent(80)), [1])
            .at("65s").heal([1])
            .settle("60s", [])
    }

    /// Two hosts stand still for 30 s, just when they suspect others who are well again at once. The answers lie unread before
    /// them.
    who_stood_still_reads_first fails_with StallUnnoticed {
        Story::flock(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0}")
            .at("10s").cut(Cut::Mute, [2, 3, 4])
            .at("11600ms").spoil(Spoil::Pause(ms(30_000)), [0, 1])
            .at("11700ms").heal([])
            .settle("60s", [])
    }

    /// An agent is replaced within half a second. Its host refuses meanwhile, and what it runs must stay there.
    a_refusal_leaves_time_for_a_restart fails_with RestartWindowSkipped {
        Story::flock(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 0, abandoned: 0, false-positives: 0}")
            .at("10s").crash(Crash::Agents, [1])
            .at("10500ms").restart(DiskFate::Kept, [1])
            .settle("60s", [])
    }

    /// All agents die and are back together. None was up before, and each holds what the others hold: nobody waits for a peer that
    /// could tell more, and what is new then starts at once.
    who_boots_with_all_others_need_not_wait {
        Story::flock(5)
            .start(Start::Running)
            .service("{name: web, replicas: 5}")
            .at("20s").crash(Crash::Agents, [0, 1, 2, 3, 4])
            .at("21s").restart(DiskFate::Kept, [0, 1, 2, 3, 4])
            .at("24s").scale("web", 8, [0])
            .settle("5s", [])
    }

    /// A host comes back with a disk and a clock from before its last boot. It has to begin above that one.
    an_old_disk_is_noticed fails_with OldDiskUnnoticed {
        Story::flock(4)
            .service("{name: web, replicas: 8}")
            .at("12s").deploy([0])
            .at("18s").spoil(Spoil::SaveDisk, [1])
            .at("20s").crash(Crash::Hosts, [1])
            .at("25s").restart(DiskFate::Kept, [1])
            .at("40s").crash(Crash::Hosts, [1])
            .at("45s").restart(DiskFate::OldAndSlow, [1])
            .settle("60s", [])
    }

    /// A host stands still again and again, and loses its two replicas by that, once. What others lose must not go there.
    a_flapping_host_gets_no_new_work fails_with FlapsForgotten {
        Story::flock(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 2}")
            .at("15s").spoil(Spoil::Pause(ms(20_000)), [1])
            .at("55s").spoil(Spoil::Pause(ms(20_000)), [1])
            .at("80s").crash(Crash::Hosts, [2])
            .at("95s").spoil(Spoil::Pause(ms(20_000)), [1])
            .at("130s").restart(DiskFate::Kept, [2])
            .settle("60s", [])
    }

    /// Once is enough: right after its first standstill it gets nothing either.
    who_stood_still_once_gets_no_new_work fails_with FlapsForgotten {
        Story::flock(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 2}")
            .at("15s").spoil(Spoil::Pause(ms(20_000)), [1])
            .at("45s").crash(Crash::Hosts, [2])
            .at("60s").spoil(Spoil::Pause(ms(20_000)), [1])
            .settle("60s", [])
    }

    /// Its agent crashes instead, and the next one has to know of it.
    who_crashed_gets_no_new_work fails_with FlapsForgotten {
        Story::flock(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 2}")
            .at("15s").crash(Crash::Agents, [1])
            .at("25s").restart(DiskFate::Kept, [1])
            .at("40s").crash(Crash::Hosts, [2])
            .at("55s").crash(Crash::Agents, [1])
            .at("65s").restart(DiskFate::Kept, [1])
            .settle("60s", [])
    }

    /// A host dies. Others find the same as the first that missed it, and its work is ready elsewhere within seconds.
    a_death_is_made_good_at_once fails_with ConfirmationsIgnored, NackForgotten {
        Story::flock(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{failover: 7s, surplus-moves: 0, false-positives: 0}")
            .at("15s").crash(Crash::Hosts, [1])
            .settle("30s", [])
    }

    /// Two hosts lose each other for a minute, while all others reach both: nobody is given up, and nothing moves.
    a_hole_between_two_hurts_nobody {
        Story::flock(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12}")
            .limits("{false-positives: 0, renewals: 0, surplus-moves: 0}")
            .at("20s").cut(Cut::Pairs, [0, 1])
            .at("80s").heal([])
            .settle("30s", [])
    }

    /// One of two hosts does not hear the other for a minute, which hears it well: that is no death either.
    who_is_not_heard_by_one_lives {
        Story::flock(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12}")
            .limits("{false-positives: 0, renewals: 0, surplus-moves: 0}")
            .at("20s").cut(Cut::HalfPairs, [0, 1])
            .at("80s").heal([])
            .settle("30s", [])
    }

    /// Two pairs lose each other for 20 s out of 40.
    links_that_come_and_go_hurt_nobody {
        Story::flock(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12}")
            .limits("{false-positives: 0, renewals: 0, surplus-moves: 0}")
            .at("20s").cut(Cut::Pairs, [0, 1, 2, 3])
            .at("40s").heal([])
            .at("60s").cut(Cut::Pairs, [0, 1, 2, 3])
            .at("80s").heal([])
            .at("100s").cut(Cut::Pairs, [0, 1, 2, 3])
            .at("120s").heal([])
            .settle("30s", [])
    }

    /// One host is out of everybody's reach for 20 s out of 40. It has two replicas, each of which moves twice at most.
    a_flipping_host_costs_little {
        Story::flock(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12, cpu-milli: 100, memory: 64MiB}")
            .limits("{surplus-moves: 4}")
            .at("15s").cut(Cut::FlipFlop { on: ms(20_000), off: ms(20_000), times: 4 }, [1])
            .settle("45s", [])
    }

    /// Each side of a cut has long given up the other, and asks none of them any more. They find each other all the same.
    sides_that_gave_each_other_up_meet_again fails_with HealingTimerLost {
        Story::flock(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .at("10s").cut(Cut::Apart, [0, 1, 2])
            // Now and then who is lost is dialled as well: none of these moments lies in the half minute after the heal.
            .at("75s").heal([])
            .settle("30s", [])
    }

    /// Each side of a cut has given up the other. When they meet again nobody takes that for the truth.
    what_others_tell_of_the_dead_is_hearsay fails_with HearsayBelieved {
        Story::flock(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0}")
            .at("10s").cut(Cut::Apart, [0, 1, 2])
            .at("40s").heal([])
            .settle("60s", [])
    }
}
