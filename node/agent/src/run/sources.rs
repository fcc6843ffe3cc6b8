//! Everything that can wake the loop.

use std::io;
use std::time::Duration;

use dunlin_core::contract::DriverEvent;
use dunlin_net::{Handed, NetEvent};
use futures_util::FutureExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::api::call::Call;
use crate::api::queue::CallQueue;
use crate::disk::Progress;
use crate::host::clock;
use crate::network::Report;

/// Its thread always says why it ends; if it does not, what is new would be kept nowhere without anybody noticing.
const DISK_GONE: &str =
    "the thread that writes to the disk has ended; start the agent again, and report this with the log";

/// What woke the loop.
pub(super) enum Wake {
    Net(NetEvent),
    Driver(DriverEvent),
    Network(Report),
    Api(Call),
    Disk(Progress),
    Deadline,
    Custody,
    Handed(Handed),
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
            Self::Custody | Self::Handed(_) => "certificates",
            Self::Signal(_) => "a signal",
        }
    }
}

/// What the loop listens to.
pub(crate) struct Sources {
    pub(crate) net: mpsc::Receiver<NetEvent>,
    pub(crate) drivers: mpsc::Receiver<DriverEvent>,
    pub(crate) network: mpsc::Receiver<Report>,
    pub(crate) calls: CallQueue,
    pub(crate) disk: watch::Receiver<Progress>,
    pub(crate) handed: mpsc::Receiver<Handed>,
    /// When certificates are looked at next.
    pub(crate) custody_at: Instant,
}

/// The signals by which somebody asks the agent to stop.
pub(crate) struct Asked {
    terminate: Signal,
    interrupt: Signal,
}

impl Asked {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Comes back when one has come, with its name.
    pub(crate) async fn heard(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// The same of one that has come while nobody listened.
    pub(crate) fn heard_meanwhile(&mut self) -> Option<&'static str> {
        self.heard().now_or_never()
    }
}

impl Sources {
    pub(super) async fn next(
        &mut self,
        asked: &mut Asked,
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
            Some(call) = self.calls.next() => Wake::Api(call),
            changed = self.disk.changed() => {
                let mut progress = self.disk.borrow_and_update().clone();
                if changed.is_err() {
                    progress.failed.get_or_insert_with(|| DISK_GONE.into());
                }
                Wake::Disk(progress)
            }
            name = asked.heard() => Wake::Signal(name),
            () = deadline => Wake::Deadline,
            Some(handed) = self.handed.recv() => Wake::Handed(handed),
            () = tokio::time::sleep_until(self.custody_at) => {
                self.custody_at = Instant::now() + pause;
                Wake::Custody
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_disk_that_is_silent_for_good_has_failed() {
        let ((_net, net), (_drivers, drivers)) = (mpsc::channel(1), mpsc::channel(1));
        let ((_door, calls), (_handed, handed)) = (crate::api::call::Door::new(), mpsc::channel(1));
        let (report, disk) = watch::channel(Progress::default());
        drop(report);
        let hour = Duration::from_secs(3_600);
        let (_network, network) = mpsc::channel(1);
        let mut sources = Sources { net, drivers, network, calls, disk, handed, custody_at: Instant::now() + hour };
        // Others than the agent's own: who ends the tests does so by those.
        let other = || signal(SignalKind::user_defined1()).unwrap();
        let mut asked = Asked { terminate: other(), interrupt: other() };
        let wake = tokio::time::timeout(Duration::from_secs(20), sources.next(&mut asked, None, hour)).await;
        assert!(matches!(wake, Ok(Wake::Disk(Progress { failed: Some(_), .. }))));
    }

    #[tokio::test]
    async fn who_asked_while_nobody_listened_is_heard_afterwards() {
        let other = || signal(SignalKind::user_defined2()).unwrap();
        let mut asked = Asked { terminate: other(), interrupt: other() };
        assert_eq!(asked.heard_meanwhile(), None);
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGUSR2).unwrap();
        let heard = async {
            while asked.heard_meanwhile().is_none() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), heard).await.expect("it has come");
    }
}
