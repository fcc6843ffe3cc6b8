//! Keeps two upgrades from running at once.
//!
//! A run holds a lease on its coordinator, and looks for leases on all other nodes. It waits for a lease of another run
//! to show what it is: an interrupted run lets it expire, and a live run renews it.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use dunlin_api::{FinishUpgrade, ListBinaries, LockUpgrade, NodeBinary, RunHolder};

use super::report::Report;
use crate::client::Client;
use crate::failure::{Failure, Kind};

/// The interval between two renewals. The lease outlasts several that fail while the coordinator restarts.
const RENEWAL: Duration = Duration::from_secs(2);
/// The interval between two looks at the lease of another run.
const POLL: Duration = Duration::from_millis(500);

/// Calls `work` with the run's id and all nodes, while no other upgrade runs.
pub(super) fn hold(
    client: &Client,
    report: &mut Report,
    work: impl FnOnce(&str, Vec<NodeBinary>, &mut Report) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let run = format!("{:016x}", RandomState::new().hash_one(std::process::id()));
    let (working, done) = mpsc::channel::<()>();
    let result = acquire(client, &run, report).and_then(|nodes| {
        thread::scope(|scope| {
            let run = run.as_str();
            scope.spawn(move || {
                while done.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                    let _retried_next_time = take(client, run);
                }
            });
            let _working = working;
            work(run, nodes, report)
        })
    });
    let _expires_anyway = client.call(FinishUpgrade { id: run.to_owned() }, Duration::ZERO);
    result
}

fn take(client: &Client, run: &str) -> Result<RunHolder, Failure> {
    client.call(LockUpgrade { id: run.to_owned() }, Duration::ZERO)
}

/// Takes the lease, and returns all nodes once none has a lease of another run.
fn acquire(client: &Client, run: &str, report: &Report) -> Result<Vec<NodeBinary>, Failure> {
    let mut first_seen: Option<RunHolder> = None;
    loop {
        let is_ours = take(client, run)?.id == run;
        let nodes = client.get(ListBinaries::default())?;
        let mut holders = nodes.iter().filter_map(|node| Some((&node.node, node.binary.as_ref()?.run.as_ref()?)));
        let other = holders.find(|(_, holder)| holder.id != run);
        match (other, &first_seen) {
            (None, _) if is_ours => return Ok(nodes),
            (Some((node, holder)), Some(first)) if holder != first => {
                let message = format!("another upgrade is running, started by {} on {node}", holder.by);
                return Err(Failure::new(Kind::Failed, message, "wait until it has ended"));
            }
            (Some((node, holder)), None) => {
                report.progress(node, "holds the lock of another upgrade; waiting to see whether that was interrupted");
                first_seen = Some(holder.clone());
            }
            (None, _) | (Some(_), Some(_)) => {}
        }
        if is_ours {
            // A waiting run must not look like a live one to a third run.
            client.call(FinishUpgrade { id: run.to_owned() }, Duration::ZERO)?;
        }
        thread::sleep(POLL);
    }
}
