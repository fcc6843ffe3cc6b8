//! The layouts of groups and of old data.

use super::record::record;
use crate::model::{DataGroup, OldData};

record!(DataGroup {
    fields { generation, home, members, excluded, standby, state, concerns, former_standbys }
    extensions {
        1 => lineages,
    }
});

record!(OldData {
    fields { node, group, members, fate, point, is_released, error }
    extensions {
        1 => base,
        2 => changes,
        3 => is_overruled,
        4 => is_damage,
        5 => overrun,
        6 => receipt,
    }
});
