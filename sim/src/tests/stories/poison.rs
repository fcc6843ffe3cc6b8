//! Poison records, which make handlers panic. These stories need a build with debug assertions.

use crate::search::story::{Crash, PoisonStage, Start, Story};

stories! {
    /// Every node panics when it reads the record. The nodes ignore its content, keep running, and run another stack
    /// normally.
    poison_record_is_ignored_and_other_stacks_run fails_with LeftOutForgotten {
        Story::cluster(6)
            .service("{name: web, replicas: 6}")
            .at("5s").poison(PoisonStage::Read, [0])
            .at("10s").deploy([1])
            .at("30s").crash(Crash::Hosts, [2])
            .settle("60s", [0, 1, 3, 4, 5])
    }

    /// A record that panics when acted on reaches a first wave of two nodes. They report it, and no other node follows.
    poison_deploy_stops_after_first_wave fails_with WavesIgnored, WaveTroubleIgnored {
        Story::cluster(12)
            .start(Start::Joined)
            .service("{name: web, replicas: 12}")
            .limits("{left-out: 2}")
            .at("1s").deploy([1])
            .at("20s").poison_in_waves(PoisonStage::Act, 2, [0])
            .at("60s")
            .settle("60s", [])
    }
}
