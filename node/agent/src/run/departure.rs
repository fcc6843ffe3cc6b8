//! Lets the core prepare its armed data for the end of the agent.

use std::time::Duration;

use dunlin_core::contract::Input;
use dunlin_host::clock;
use tokio::process::Command;

use super::{Agent, End, Sources, StopSignals};
use crate::systemd;

/// The time that systemd gets to answer. It is slow while it stops all units, and kills the agent after 90 s.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that the agent has left after each extension. It is the unit's `TimeoutStopSec`.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between two extensions.
const EXTENSION_PAUSE: Duration = Duration::from_secs(10);

/// True if systemd is shutting the host down, or is too busy to say. A needless move loses nothing.
async fn is_host_stopping() -> bool {
    let output = Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output();
    match tokio::time::timeout(SYSTEMD_TIMEOUT, output).await {
        Ok(output) => output.is_ok_and(|output| output.stdout.trim_ascii() == b"stopping"),
        Err(_) => true,
    }
}

/// Keeps systemd from killing an agent that waits for a long `stop_grace_period`, on this host or on another. This
/// shares a task with the agent's loop, so systemd still kills an agent that hangs.
async fn extend_stop_timeout() -> ! {
    let message = format!("EXTEND_TIMEOUT_USEC={}", STOP_TIMEOUT.as_micros());
    loop {
        if let Err(error) = systemd::notify(&message, &[]) {
            tracing::warn!(%error, "cannot ask systemd for more time; it may kill the agent before the data has moved");
        }
        tokio::time::sleep(EXTENSION_PAUSE).await;
    }
}

impl Agent {
    /// Runs the loop until no container depends on this agent's leases or votes. A further signal ends that at once.
    pub(crate) async fn depart(&mut self, sources: &mut Sources, signals: &mut StopSignals) -> End {
        if !self.node.has_armed_data() && !self.node.supports_armed_data(clock::now()) {
            return End::Stopped;
        }
        // The loop renews the leases while systemd answers.
        let is_shutdown = self.is_signalled
            && tokio::select! {
                is_stopping = is_host_stopping() => is_stopping,
                end = self.run(sources, signals) => return end,
            };
        if is_shutdown && self.node.has_armed_data() {
            tracing::info!("the host shuts down: its data with failover moves to the standby first");
        } else if is_shutdown {
            tracing::info!("the host shuts down: the agent stays while other hosts need it for their data");
        }
        self.is_departing = true;
        self.handle(Input::Stopping { is_shutdown });
        let end = tokio::select! {
            end = self.run(sources, signals) => end,
            never = extend_stop_timeout() => never,
        };
        if self.node.has_armed_data() && is_shutdown {
            tracing::warn!("some data has not moved: its standby takes over, unless that shuts down too");
        } else if self.node.has_armed_data() {
            tracing::warn!("failover is still armed: its containers pause unless an agent returns within 9 s");
        }
        end
    }
}
