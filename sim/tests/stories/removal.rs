//! Nodes that are removed for good, and what they may do after that: stop what they run, and end.

use dunlin_sim::search::story::{Crash, Cut, DiskFate, Order, Spoil, Story, ms};

stories! {
    /// A node is removed, and somebody starts its agent again: both boots end, and nobody speaks with the second one.
    who_was_removed_gets_nowhere {
        Story::flock(5)
            .service("{name: web, replicas: 5}")
            .at("5s").deploy([0])
            .at("15s").order(Order::Remove, [4])
            .at("30s").restart(DiskFate::Kept, [4])
            .settle("10s", [])
    }

    /// Two hosts are cut off while one of them is removed: to the other it is a member like any. When they are back, nobody takes
    /// his word for it.
    who_has_not_heard_of_a_removal_does_not_undo_it {
        Story::flock(6)
            .service("{name: web, replicas: 6}")
            .at("5s").deploy([0])
            .at("15s").cut(Cut::Apart, [4, 5])
            .at("35s").order(Order::Remove, [5])
            .at("45s").heal([])
            .at("100s").restart(DiskFate::Kept, [5])
            .settle("10s", [])
    }

    /// Whoever is asked to remove a node dies before that is on his disk. Somebody else is asked.
    a_removal_outlives_who_was_asked_for_it {
        Story::flock(5)
            .at("15s").order(Order::Remove, [3]).crash(Crash::Agents, [4])
            .settle("30s", [])
    }

    /// Whoever is asked to remove a node has a slow disk, and answers that he does not know. Somebody else is asked, and what the first
    /// one wrote comes true later without harm.
    a_removal_that_timed_out_still_comes {
        Story::flock(5)
            .at("15s").spoil(Spoil::SlowDisk(ms(15_000)), [4]).order(Order::Remove, [3])
            .at("16s").spoil(Spoil::SlowDisk(0), [4])
            .settle("30s", [])
    }

    /// Two nodes are removed at once, the first by the word of the second. Everybody has turned that one away before the word is on its
    /// disk, and its drivers hang, so that it is there long enough to say that it has written it: nobody else ever hears of it.
    the_word_of_who_is_removed_himself_is_not_enough {
        Story::flock(5)
            .service("{name: web, replicas: 10}")
            .at("5s").deploy([0])
            .at("15s").spoil(Spoil::SlowDisk(ms(1_000)), [4]).spoil(Spoil::HangDrivers(ms(20_000)), [4])
            .at("15s").order(Order::Remove, [3, 4])
            .settle("30s", [])
    }
}
