//! Who was away for long, and what must not come back with him.

use dunlin_sim::search::story::{Crash, Cut, DiskFate, Spoil, Story};

stories! {
    /// A host is cut off while a stack is removed and the hour of the removal ends. The others must not forget it before they have
    /// told him.
    a_removal_waits_for_who_has_not_heard_of_it fails_with HourSettledEarly {
        Story::flock(3)
            .forget("1800s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("1600s").cut(Cut::Apart, [2])
            .at("1650s").remove([0])
            .at("2600s").heal([])
            .settle("60s", [])
    }

    /// A host is away for so long that it is forgotten, and so is the removal of a stack that lies on its disk. It comes back with
    /// nothing.
    who_was_forgotten_brings_nothing_back {
        Story::flock(3)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("60s").crash(Crash::Hosts, [2])
            .at("120s").remove([0])
            .at("3000s").restart(DiskFate::Kept, [2])
            .settle("60s", [])
    }

    /// Two hosts are cut off together for so long that they are forgotten, and so is the removal of a stack that both hold. The
    /// first to come back must not fetch it from the other.
    who_was_forgotten_takes_nothing_from_his_like {
        Story::flock(5)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("60s").cut(Cut::Pairs, [0, 3, 1, 3, 2, 3, 0, 4, 1, 4, 2, 4])
            .at("120s").remove([0])
            .at("3000s").heal([3])
            .at("3090s").heal([])
            .settle("60s", [])
    }

    /// The same of one host at which the stack was deployed: what it wrote itself is gone as well.
    who_was_forgotten_does_not_insist {
        Story::flock(5)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([3])
            .at("60s").cut(Cut::Apart, [3])
            .at("120s").remove([0])
            .at("3000s").heal([])
            .settle("60s", [])
    }

    /// All hosts are switched off for a year. The first to boot has a disk from before a removal that all others have forgotten.
    a_year_off_brings_nothing_back {
        Story::flock(3)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("60s").spoil(Spoil::SaveDisk, [0])
            .at("90s").remove([1])
            .at("3000s").crash(Crash::Hosts, [0, 1, 2])
            .at("31539000s").restart(DiskFate::Old, [0])
            .at("31539060s").restart(DiskFate::Kept, [1, 2])
            .settle("60s", [])
    }
}
