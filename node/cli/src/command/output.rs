//! Reads API responses and replica output across restarts of the agent and replacements of allocations.

use std::io::{Read as _, copy, sink};
use std::thread::sleep;
use std::time::{Duration, Instant};

use dunlin_api::{AllocationRow, Endpoint, NoBody, ReadLogs, ResponseBody};
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::failure::{Failure, Kind};

/// How long to wait for the local agent to restart, for example during an upgrade.
pub(super) const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two attempts to reach the agent.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Sends a GET request, and retries while the agent is unavailable.
///
/// # Errors
/// The agent rejects the request as invalid, or still fails after [`RESTART_TIMEOUT`].
pub(super) fn get_with_retry<E>(client: &Client, endpoint: E) -> Result<E::Response, Failure>
where
    E: Endpoint<Body = NoBody, Response: DeserializeOwned> + Clone,
{
    let since = Instant::now();
    loop {
        match client.get(endpoint.clone()) {
            Err(failure) if failure.kind != Kind::Usage && since.elapsed() < RESTART_TIMEOUT => sleep(RETRY_INTERVAL),
            answer => return answer,
        }
    }
}

/// Picks the allocation that represents a replica: a finished one, else the newest one that is not lost.
pub(super) fn newest<'a>(rows: &'a [AllocationRow], replica: &str) -> Option<&'a AllocationRow> {
    let own = rows.iter().filter(|row| row.replica == replica);
    own.max_by_key(|row| (row.ended_ms.is_some(), !row.is_lost(), row.epoch))
}

/// The request for a replica's output, or for its last `tail` lines.
pub(super) fn logs_of(replica: &str, follow: bool, tail: Option<usize>) -> ReadLogs {
    ReadLogs { replica: Some(replica.to_owned()), allocation: None, follow, tail: tail.map(|lines| lines as u64) }
}

/// Follows a replica's output, skipping the `read` bytes that were read before.
///
/// # Errors
/// The agent is unreachable, or cannot reach the replica's node.
pub(super) fn follow_from(client: &Client, replica: &str, read: u64) -> Result<ResponseBody, Failure> {
    let mut stream = client.stream(logs_of(replica, true, None))?;
    if read > 0 {
        let cut = |e: std::io::Error| Failure::failed(format!("the output of {replica} was interrupted: {e}"));
        // The start of a long output is discarded. If less is kept than was read, skip all that is kept.
        let kept = copy(&mut client.stream(logs_of(replica, false, None))?, &mut sink()).map_err(cut)?;
        copy(&mut stream.by_ref().take(read.min(kept)), &mut sink()).map_err(cut)?;
    }
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::agent;

    #[test]
    fn following_resumes_after_bytes_already_read() {
        let dir = std::env::temp_dir().join(format!("dunlin-output-{}", std::process::id()));
        let _requests = agent(&dir, |_| Some("one\ntwo\n".to_owned()));
        for (read, rest) in [(0, "one\ntwo\n"), (4, "two\n"), (1 << 40, "")] {
            let mut found = String::new();
            let mut stream = follow_from(&crate::client::local(&dir), "shop/web.1", read).expect("an output");
            stream.read_to_string(&mut found).expect("a text");
            assert_eq!(found, rest, "after {read}");
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }
}
