//! Data with a standby: the cases that random runs seldom reach.

use crate::scenario::DataOrder;
use crate::search::story::{Crash, DiskState, HostFault, Order, Start, Story};

const DB: &str = r#"{name: db, on: [0],
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}}"#;

stories! {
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
}
