//! Documents, and a replica's output, read on while agents are started anew and allocations are replaced: what runs
//! goes on meanwhile.

use std::io::{Read as _, copy, sink};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::client::{Client, Streaming, percent};
use crate::failure::{Failure, Kind};
use crate::rows::AllocationRow;

/// For the agent of this host to be started anew, as for an upgrade.
const PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two attempts to reach it.
const AGAIN: Duration = Duration::from_millis(100);

/// Reads a document. An agent that does not answer is waited for.
///
/// # Errors
/// It stays away, or says no.
pub(super) fn patiently<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    let since = Instant::now();
    loop {
        match client.get(path) {
            Err(failure) if failure.kind != Kind::Usage && since.elapsed() < PATIENCE => sleep(AGAIN),
            answer => return answer,
        }
    }
}

/// Of a replica's allocations the one that says how it is: its end, else the newest that is not lost.
pub(super) fn newest<'a>(rows: &'a [AllocationRow], replica: &str) -> Option<&'a AllocationRow> {
    let own = rows.iter().filter(|row| row.replica == replica);
    own.max_by_key(|row| (row.ended_ms.is_some(), row.phase != "lost", row.epoch))
}

/// True if nothing more comes of an allocation.
pub(super) fn has_ended(row: &AllocationRow) -> bool {
    matches!(row.phase.as_str(), "exited" | "failed")
}

/// Where a replica's output is: all of it or the last lines.
pub(super) fn path(replica: &str, follow: bool, tail: Option<usize>) -> String {
    let tail = tail.map_or_else(String::new, |n| format!("&tail={n}"));
    format!("logs?replica={}&follow={follow}{tail}", percent(replica))
}

/// Follows a replica's output behind so many bytes, which were read before.
///
/// # Errors
/// The agent is not there, or cannot reach the one that has it.
pub(super) fn follow_from(client: &Client, replica: &str, read: u64) -> Result<Streaming, Failure> {
    let mut stream = client.stream(&path(replica, true, None))?;
    if read > 0 {
        let cut = |e: std::io::Error| Failure::failed(format!("the output of {replica} broke off: {e}"));
        // Of a long one the beginning is not kept: then all that is there now counts as read.
        let kept = copy(&mut client.stream(&path(replica, false, None))?, &mut sink()).map_err(cut)?;
        copy(&mut stream.by_ref().take(read.min(kept)), &mut sink()).map_err(cut)?;
    }
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::agent;

    #[test]
    fn an_output_goes_on_where_it_was_left() {
        let dir = std::env::temp_dir().join(format!("dunlin-output-{}", std::process::id()));
        let _asked = agent(&dir, |_| Some("one\ntwo\n".to_owned()));
        for (read, rest) in [(0, "one\ntwo\n"), (4, "two\n"), (1 << 40, "")] {
            let mut found = String::new();
            let mut stream = follow_from(&Client::new(&dir), "shop/web.1", read).expect("an output");
            stream.read_to_string(&mut found).expect("a text");
            assert_eq!(found, rest, "behind {read}");
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }
}
