//! Everything that can wake the loop.

use std::io;
use std::time::Duration;

use dunlin_core::contract::DriverEvent;
use dunlin_host::clock;
use dunlin_transport::{HandoverReply, NetEvent};
use futures_util::FutureExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::queue::{CallQueue, Work};
use crate::disk::Progress;
use crate::network::Report;

/// The error for a disk thread that exits without reporting why. Otherwise writes would be lost unnoticed.
const DISK_GONE: &str = "the disk thread has exited; restart the agent, and report this with the log";

/// The input that woke the loop.
pub(super) enum Wake {
    Net(NetEvent),
    Driver(DriverEvent),
    Network(Report),
    Api(Work),
    Disk(Progress),
    Deadline,
    CertificateCheck,
    HandoverReply(HandoverReply),
    Signal(&'static str),
}

impl Wake {
    pub(super) const fn what(&self) -> &'static str {
        match self {
            Self::Net(_) => "the network",
            Self::Driver(_) => "a driver",
            Self::Network(_) => "the service network",
            Self::Api(_) => "the API",
            Self::Disk(_) => "the disk",
            Self::Deadline => "a deadline",
            Self::CertificateCheck | Self::HandoverReply(_) => "certificates",
            Self::Signal(_) => "a signal",
        }
    }
}

/// The channels that the loop listens to.
pub(crate) struct Sources {
    pub(crate) net: mpsc::Receiver<NetEvent>,
    pub(crate) drivers: mpsc::Receiver<DriverEvent>,
    pub(crate) network: mpsc::Receiver<Report>,
    pub(crate) calls: CallQueue,
    pub(crate) disk: watch::Receiver<Progress>,
    pub(crate) handed: mpsc::Receiver<HandoverReply>,
    /// The time of the next certificate check.
    pub(crate) certs_at: Instant,
}

/// The signals that stop the agent.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for a stop signal and returns its name.
    pub(crate) async fn wait(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Returns the name of a pending stop signal, without waiting.
    pub(crate) fn pending(&mut self) -> Option<&'static str> {
        self.wait().now_or_never()
    }
}

impl Sources {
    pub(super) async fn next(
        &mut self,
        signals: &mut StopSignals,
        deadline: Option<dunlin_gossip::time::Instant>,
        pause: Duration,
    ) -> Wake {
        let deadline = async {
            match deadline {
                Some(at) => tokio::time::sleep(at.since(clock::now())).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Some(event) = self.net.recv() => Wake::Net(event),
            Some(event) = self.drivers.recv() => Wake::Driver(event),
            Some(report) = self.network.recv() => Wake::Network(report),
            Some(work) = self.calls.next() => Wake::Api(work),
            changed = self.disk.changed() => {
                let mut progress = self.disk.borrow_and_update().clone();
                if changed.is_err() {
                    progress.failed.get_or_insert_with(|| DISK_GONE.into());
                }
                Wake::Disk(progress)
            }
            name = signals.wait() => Wake::Signal(name),
            () = deadline => Wake::Deadline,
            Some(handed) = self.handed.recv() => Wake::HandoverReply(handed),
            () = tokio::time::sleep_until(self.certs_at) => {
                self.certs_at = Instant::now() + pause;
                Wake::CertificateCheck
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test]
    async fn closed_progress_channel_is_a_disk_failure() {
        let (_net, net) = mpsc::channel(1);
        let (_drivers, drivers) = mpsc::channel(1);
        let (_handle, _agent, calls) = CallQueue::new();
        let (_handed, handed) = mpsc::channel(1);
        let (report, disk) = watch::channel(Progress::default());
        drop(report);
        let hour = Duration::from_secs(3_600);
        let (_network, network) = mpsc::channel(1);
        let mut sources = Sources { net, drivers, network, calls, disk, handed, certs_at: Instant::now() + hour };
        // Avoid SIGTERM and SIGINT, which must still stop the test run.
        let other = || signal(SignalKind::user_defined1()).unwrap();
        let mut signals = StopSignals { terminate: other(), interrupt: other() };
        let wake = tokio::time::timeout(Duration::from_secs(20), sources.next(&mut signals, None, hour)).await;
        assert!(matches!(wake, Ok(Wake::Disk(Progress { failed: Some(_), .. }))));
    }

    #[tokio::test]
    async fn signal_that_arrives_between_waits_stays_pending() {
        let other = || signal(SignalKind::user_defined2()).unwrap();
        let mut signals = StopSignals { terminate: other(), interrupt: other() };
        assert_eq!(signals.pending(), None);
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGUSR2).unwrap();
        let heard = async {
            while signals.pending().is_none() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), heard).await.expect("it has come");
    }
}
