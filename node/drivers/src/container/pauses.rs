//! Keeps the agent from carrying a paused container's answers around its fence.
//!
//! A fenced container runs on, so a command in it could acknowledge a write that a takeover lacks. Its output waits for
//! the end of the pause, and is dropped if the container is killed instead.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
use tokio::sync::{mpsc, watch};

use crate::ExecOutput;
use crate::session::exit_frame;

/// The exit code after SIGKILL.
const KILLED: i64 = 137;
/// The time in which the engine gives a container a new device, before a fence lists the devices.
const CHANGE_TIME: Duration = Duration::from_secs(5);

/// What the lease of a container allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Permit {
    /// The container needs no lease, or has exited while it had one.
    Unlimited,
    /// The container is paused from this time on. The clock decides, because news of the guard may come late.
    Until(Instant),
    /// The container was killed in its pause.
    Revoked,
}

impl Permit {
    fn is_paused(self) -> bool {
        matches!(self, Self::Until(end) if end <= clock::now())
    }
}

/// The permit of each allocation whose permit is not unlimited.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pauses(watch::Sender<BTreeMap<AllocId, Permit>>);

impl Pauses {
    pub(crate) fn set(&self, alloc: AllocId, permit: Permit) {
        self.0.send_modify(|permits| {
            if permit == Permit::Unlimited {
                permits.remove(&alloc);
            } else {
                permits.insert(alloc, permit);
            }
        });
    }

    /// Forgets an allocation that has ended. A command may still hold output of a killed container, so a revoked permit
    /// stays while any command waits.
    pub(crate) fn forget(&self, alloc: AllocId) {
        let is_awaited = self.0.receiver_count() > 0;
        self.0.send_modify(|permits| {
            permits.retain(|id, permit| if *permit == Permit::Revoked { is_awaited } else { *id != alloc });
        });
    }

    pub(crate) fn is_paused(&self, alloc: AllocId) -> bool {
        self.0.borrow().get(&alloc).is_some_and(|permit| permit.is_paused())
    }

    /// Ends the permit of a run. It is revoked if the run has ended in its pause.
    pub(crate) fn end_run(&self, alloc: AllocId) {
        self.set(alloc, if self.is_paused(alloc) { Permit::Revoked } else { Permit::Unlimited });
    }

    /// Waits until a container has no lease, or one that leaves time for a change of its network.
    pub(crate) async fn wait_until_far_from_pause(&self, alloc: AllocId) {
        let is_far = |permits: &BTreeMap<AllocId, Permit>| match permits.get(&alloc) {
            Some(Permit::Until(end)) => *end > clock::now() + CHANGE_TIME,
            _ => true,
        };
        let _has_a_sender = self.0.subscribe().wait_for(is_far).await.is_ok();
    }

    /// Passes the output of a command in a container on, except while that is paused.
    pub(crate) fn relay(&self, alloc: AllocId, mut from: mpsc::Receiver<ExecOutput>) -> mpsc::Receiver<ExecOutput> {
        let (to, output) = mpsc::channel(1);
        let mut permits = self.0.subscribe();
        tokio::spawn(async move {
            let pass_on = async {
                while let Some(frame) = from.recv().await {
                    if !wait_for_end(&mut permits, alloc).await {
                        return to.send(exit_frame(Some(KILLED), true)).await;
                    }
                    to.send(frame).await?;
                }
                Ok(())
            };
            // The command ends with its client, which it learns from its closed channel.
            tokio::select! {
                _ended = pass_on => {}
                () = to.closed() => {}
            }
        });
        output
    }
}

/// Waits while a container is paused. False if it was killed in its pause.
async fn wait_for_end(permits: &mut watch::Receiver<BTreeMap<AllocId, Permit>>, alloc: AllocId) -> bool {
    let ended = permits.wait_for(|permits| !permits.get(&alloc).is_some_and(|permit| permit.is_paused())).await;
    ended.is_ok_and(|permits| permits.get(&alloc) != Some(&Permit::Revoked))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ALLOC: AllocId = AllocId(7);

    /// Returns the client's end of a command that has written to its output in a pause.
    async fn write_in_pause(pauses: &Pauses) -> mpsc::Receiver<ExecOutput> {
        let (command, from) = mpsc::channel(1);
        let output = pauses.relay(ALLOC, from);
        pauses.set(ALLOC, Permit::Until(Instant::ZERO));
        command.send(ExecOutput::Stdout(b"INSERT 1".to_vec())).await.unwrap();
        // The channel has room again once the relay has taken the frame.
        drop(command.reserve().await.unwrap());
        assert!(output.is_empty());
        output
    }

    #[tokio::test]
    async fn output_of_a_paused_container_arrives_after_the_pause() {
        let pauses = Pauses::default();
        let mut output = write_in_pause(&pauses).await;
        pauses.set(ALLOC, Permit::Unlimited);
        assert_matches!(output.recv().await, Some(ExecOutput::Stdout(_)));
    }

    #[tokio::test]
    async fn output_of_a_container_that_is_killed_in_its_pause_never_arrives() {
        let pauses = Pauses::default();
        let mut output = write_in_pause(&pauses).await;
        pauses.end_run(ALLOC);
        pauses.forget(ALLOC);
        assert_matches!(output.recv().await, Some(ExecOutput::Ended { code: 137, .. }));
    }
}
