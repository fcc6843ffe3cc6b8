//! Asks whether a host answers through the tunnel. [`Reachability`](dunlin_network::Reachability) decides when, and
//! what follows from it.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::time::Duration;

use dunlin_network::{PROBE_PORT, PROBE_TIMEOUT};
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

/// The pause between the attempts of one probe, which then has seven packets. TCP alone would send two. A busy tunnel
/// can drop both, and one missed probe resets all connections to a host whose agent has stopped.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// True if the host at the pool address `to` answers this host, whose pool address is `from`. A probe without an answer
/// always takes its whole timeout, so that probes which fail at once do not follow each other in a tight loop.
pub(super) async fn is_answering(from: Ipv4Addr, to: Ipv4Addr) -> bool {
    let retries = async {
        sleep(RETRY_AFTER).await;
        while timeout(RETRY_AFTER, wait_for_answer(from, to)).await.is_err() {}
    };
    tokio::select! {
        // The first attempt stays open, for a path whose round trip is longer than the pause.
        first = timeout(PROBE_TIMEOUT, wait_for_answer(from, to)) => first.is_ok(),
        () = retries => true,
    }
}

async fn wait_for_answer(from: Ipv4Addr, to: Ipv4Addr) {
    if connect(from, to).await.is_err_and(|error| error.kind() != ErrorKind::ConnectionRefused) {
        std::future::pending::<()>().await;
    }
}

async fn connect(from: Ipv4Addr, to: Ipv4Addr) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    // The firewall lets this source leave only through the tunnel, so no router can answer in the host's place.
    socket.bind((from, 0).into())?;
    socket.connect((to, PROBE_PORT).into()).await.map(drop)
}
