//! The words for the state of a replica, which all views share.

use dunlin_api::AllocationRow;
use dunlin_core::text::{RESTART_SHOWN, RESTARTING, RUN_ONCE_HINT, restarts};
use dunlin_gossip::model::Phase;
use dunlin_gossip::time::Wall;

/// A row whose phase is the result of its image's health check, as Docker shows it. In JSON, the phase stays `running`.
pub(crate) fn with_image_health(row: AllocationRow) -> AllocationRow {
    if row.phase() != Some(Phase::Running) {
        return row;
    }
    let phase = match row.image_check.as_ref().and_then(|check| check.healthy) {
        Some(true) => Phase::Healthy,
        Some(false) => Phase::Unhealthy,
        None => return row,
    };
    AllocationRow { phase: phase.to_string(), ..row }
}

/// True if a replica is between two runs.
pub(crate) fn is_restarting(row: &AllocationRow) -> bool {
    row.restarts > 0 && row.is_starting()
}

/// A replica's phase, or `restarting` between two runs.
pub(crate) fn state(row: &AllocationRow) -> &str {
    if is_restarting(row) { RESTARTING } else { &row.phase }
}

/// A replica's detail. For a day after a restart, it has the time and the cause unless there is more urgent news.
pub(crate) fn detail(row: &AllocationRow, now_ms: u64) -> String {
    let is_live = !row.has_ended() && !row.is_lost();
    let exit = row.last_exit.as_ref().filter(|exit| is_live && Wall(now_ms) < Wall(exit.at_ms).plus(RESTART_SHOWN));
    let Some(exit) = exit.filter(|exit| row.detail.is_empty() || row.detail == exit.detail) else {
        return row.detail.clone();
    };
    let text = restarts(row.restarts, Wall(exit.at_ms), &exit.detail);
    if exit.repeated_success { format!("{text}; {RUN_ONCE_HINT}") } else { text }
}

#[cfg(test)]
mod tests {
    use dunlin_api::ExitRow;

    use super::*;

    #[test]
    fn restart_is_shown_for_a_day_unless_there_is_other_news() {
        let last_exit = Some(ExitRow { at_ms: 1_500, detail: "out of memory".to_owned(), ..ExitRow::default() });
        let row = AllocationRow { restarts: 2, last_exit, ..AllocationRow::default() };
        assert_eq!(detail(&row, 86_400_000), "restarted 2 times, last at 1970-01-01T00:00:01Z: out of memory");
        assert_eq!(detail(&row, 86_402_000), "");
        assert_eq!(detail(&AllocationRow { detail: "unhealthy".to_owned(), ..row }, 2_000), "unhealthy");
    }
}
