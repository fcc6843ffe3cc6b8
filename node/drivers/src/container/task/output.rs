//! Reads the output of an allocation's containers from the engine, and saves its tail before they are removed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_gossip::model::AllocId;
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::blocking::blocking;
use crate::container::engine::{Engine, State};

/// How often a follower polls for the next attempt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of lines of each run that are saved when its container is removed.
const SAVED_LINES: usize = 1_000;
/// The maximum number of bytes that are saved per allocation.
const SAVED_BYTES: usize = 1 << 20;
/// How long saving the output may delay the removal.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the output of an allocation's containers in attempt order, and follows it while `is_following` is true.
pub(crate) async fn send(
    engine: Arc<Engine>,
    alloc: AllocId,
    is_following: impl Fn() -> bool + Send,
    tail: Option<usize>,
    to: mpsc::Sender<Bytes>,
) {
    let mut sent = 0;
    let mut tail = tail;
    loop {
        // Check before listing, so that output written before the allocation ends is not missed.
        let follow = is_following();
        let mut found = match engine.list(Some(alloc)).await {
            Ok(found) => found,
            Err(failure) => {
                tracing::warn!(%alloc, ?failure, "its output cannot be read");
                return;
            }
        };
        let known = !found.is_empty();
        // A container that has not started has no output, and its stream would end at once.
        found.retain(|found| found.state != State::Created);
        let newest = found.last().map_or(0, |found| found.attempt);
        // `tail` applies to the last attempt only.
        found.retain(|found| found.attempt > sent && (tail.is_none() || found.attempt == newest));
        for container in found {
            let last = container.attempt == newest;
            let Some(output) = engine.output(&container.id, follow && last, tail.take()) else { return };
            if !forward(output, &to).await {
                return;
            }
            sent = container.attempt;
        }
        if !follow || !known {
            return;
        }
        tokio::select! {
            () = to.closed() => return,
            () = sleep(POLL_INTERVAL) => {}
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
    let _partial = timeout(SAVE_TIMEOUT, read).await;
    if saved.is_empty() {
        return;
    }
    let path = engine.dirs.log(alloc);
    if let Err(error) = blocking(move || std::fs::write(path, saved)).await {
        tracing::warn!(%alloc, %error, "the output of a removed container could not be saved");
    }
}

/// Forwards all output. Returns false if the receiver was dropped.
async fn forward(output: impl Stream<Item = Bytes>, to: &mpsc::Sender<Bytes>) -> bool {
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
