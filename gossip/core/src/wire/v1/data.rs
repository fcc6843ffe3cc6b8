//! The layout of old data.

use super::record::record;
use crate::model::OldData;

record!(OldData {
    fields { node, group, members, fate, point, is_released, error }
    extensions {
        1 => base,
        2 => changes,
        3 => is_overruled,
    }
});
