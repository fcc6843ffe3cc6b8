//! Reads the output of an allocation's containers from the engine, and saves its end before they are removed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_gossip::model::AllocId;
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::driver::container::engine::{Engine, State};
use crate::driver::process::runner::blocking;

/// How often a follower of output looks for the next attempt.
const LOOK: Duration = Duration::from_millis(200);
/// The lines of each run that outlive its container.
const SAVED_LINES: usize = 1_000;
/// The bytes of an allocation that outlive its containers.
const SAVED_BYTES: usize = 1 << 20;
/// How long saving them may delay the removal.
const SAVE_PATIENCE: Duration = Duration::from_secs(5);

/// Sends the output of an allocation's containers, in the order of their attempts; while it `goes_on`, also what comes.
pub(in crate::driver) async fn send(
    engine: Arc<Engine>,
    alloc: AllocId,
    goes_on: impl Fn() -> bool + Send,
    tail: Option<usize>,
    to: mpsc::Sender<Bytes>,
) {
    let mut sent = 0;
    let mut tail = tail;
    loop {
        // Asked before looking: what is written before an allocation has ended is read.
        let follow = goes_on();
        let mut found = match engine.list(Some(alloc)).await {
            Ok(found) => found,
            Err(failure) => {
                tracing::warn!(%alloc, ?failure, "its output cannot be read");
                return;
            }
        };
        let known = !found.is_empty();
        // What has not begun has said nothing, and its output would end at once.
        found.retain(|found| found.state != State::Made);
        let newest = found.last().map_or(0, |found| found.attempt);
        // The last lines are the last attempt's.
        found.retain(|found| found.attempt > sent && (tail.is_none() || found.attempt == newest));
        for container in found {
            let last = container.attempt == newest;
            let Some(output) = engine.output(&container.id, follow && last, tail.take()) else { return };
            if !pass_on(output, &to).await {
                return;
            }
            sent = container.attempt;
        }
        if !follow || !known {
            return;
        }
        tokio::select! {
            () = to.closed() => return,
            () = sleep(LOOK) => {}
        }
    }
}

/// Copies the last output of an allocation's containers to the file in which a process has its log.
pub(super) async fn save(engine: &Engine, alloc: AllocId) {
    let mut saved = Vec::new();
    let read = async {
        for container in engine.list(Some(alloc)).await.unwrap_or_default() {
            let Some(output) = engine.output(&container.id, false, Some(SAVED_LINES)) else { return };
            let mut output = std::pin::pin!(output);
            while let Some(piece) = output.next().await {
                saved.extend_from_slice(&piece);
                saved.drain(..saved.len().saturating_sub(SAVED_BYTES));
            }
        }
    };
    let _partial = timeout(SAVE_PATIENCE, read).await;
    if saved.is_empty() {
        return;
    }
    let path = engine.place.log(alloc);
    if let Err(error) = blocking(move || std::fs::write(path, saved)).await {
        tracing::warn!(%alloc, %error, "the output of a removed container could not be saved");
    }
}

/// True once all is sent, false if nobody listens any more.
async fn pass_on(output: impl Stream<Item = Bytes>, to: &mpsc::Sender<Bytes>) -> bool {
    let mut output = std::pin::pin!(output);
    loop {
        tokio::select! {
            piece = output.next() => match piece {
                Some(piece) => {
                    if to.send(piece).await.is_err() {
                        return false;
                    }
                }
                None => return true,
            },
            () = to.closed() => return false,
        }
    }
}
