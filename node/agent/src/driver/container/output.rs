//! Reads the output of an allocation's containers from the engine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_gossip::model::AllocId;
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::driver::docker::{Engine, State};

/// How often a follower of output looks for the next attempt.
const LOOK: Duration = Duration::from_millis(200);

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
