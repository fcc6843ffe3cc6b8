//! The layouts of protections, of groups and of old data.

use super::record::record;
use crate::model::{DataGroup, OldData, Protection};

record!(Protection {
    fields { level, standby, size_limit, stack }
    extensions {
        1 => may_leave_site,
        2 => more_standbys,
    }
});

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
