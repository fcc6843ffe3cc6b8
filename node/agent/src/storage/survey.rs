//! Asks the nodes which volumes and folders they have, and answers that question for this node.
//!
//! Once the other agent accepts the request ([`crate::api::relay`]), the inquiry is sent as one line of JSON. The
//! report is JSON up to the end of the stream. An older agent refuses the request, and counts as not answering.

use std::io;
use std::time::Duration;

use dunlin_core::storage::{Inquiry, Report, Survey};
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_transport::{Net, RecvHalf, SendHalf};
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, timeout, timeout_at};

use crate::api::relay;

/// Timeout for the reports of all nodes together. A client waits 15 s longer than its write timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many nodes are asked concurrently.
const CONCURRENCY: usize = 64;
/// Maximum size of an inquiry or a report.
const MAX_MESSAGE: u64 = 4 << 20;

/// Sends the inquiry to `nodes`, and returns the reports that arrive in time.
pub(crate) async fn ask(me: NodeId, net: &Net, drivers: &Drivers, nodes: Vec<NodeId>, inquiry: &Inquiry) -> Survey {
    ask_until(me, net, drivers, nodes, inquiry, Instant::now() + TIMEOUT).await
}

/// Sends the inquiry to `nodes`, and returns the reports that arrive before `until`.
pub(crate) async fn ask_until(
    me: NodeId,
    net: &Net,
    drivers: &Drivers,
    nodes: Vec<NodeId>,
    inquiry: &Inquiry,
    until: Instant,
) -> Survey {
    let report_of = |node: NodeId| async move {
        let asked =
            async { if node == me { Some(drivers.report(inquiry).await) } else { remote(net, node, inquiry).await } };
        Some((node, timeout_at(until, asked).await.ok()??))
    };
    stream::iter(nodes).map(report_of).buffer_unordered(CONCURRENCY).filter_map(std::future::ready).collect().await
}

async fn remote(net: &Net, node: NodeId, inquiry: &Inquiry) -> Option<Report> {
    let (mut send, recv) = relay::open_survey(net, node).await.ok()?;
    let mut line = serde_json::to_vec(inquiry).ok()?;
    line.push(b'\n');
    send.write_all(&line).await.ok()?;
    let mut answer = Vec::new();
    recv.take(MAX_MESSAGE).read_to_end(&mut answer).await.ok()?;
    serde_json::from_slice(&answer).ok()
}

/// Answers another agent's inquiry.
pub(crate) async fn answer(drivers: &Drivers, recv: &mut RecvHalf, send: &mut SendHalf) -> io::Result<()> {
    let answered = async {
        let mut line = Vec::new();
        BufReader::new(recv.take(MAX_MESSAGE)).read_until(b'\n', &mut line).await?;
        let report = drivers.report(&serde_json::from_slice(&line)?).await;
        send.write_all(&serde_json::to_vec(&report)?).await
    };
    timeout(TIMEOUT, answered).await?
}
