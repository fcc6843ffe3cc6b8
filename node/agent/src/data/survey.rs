//! Asks the nodes which volumes and folders they have, and answers that question for this node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::data::deploy::{Inquiry, Report, Survey};
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_peer::{Endpoint, Incoming};
use dunlin_transport::Net;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, timeout, timeout_at};

/// Timeout for the reports of all nodes together. A client waits 15 s longer than its write timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many nodes are asked concurrently.
const CONCURRENCY: usize = 64;
/// Maximum size of an inquiry or a report.
const MAX_MESSAGE: u64 = 4 << 20;

/// Once the peer accepts, the [`Inquiry`] follows as one line of JSON. The [`Report`] is JSON up to the end of the
/// stream. An older agent refuses the request, and counts as not answering.
pub(crate) const SURVEY: Endpoint<()> = Endpoint::new("survey");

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
    let mut stream = SURVEY.open(net, node, &()).await.ok()?;
    stream.write_line(inquiry).await.ok()?;
    stream.read_json(MAX_MESSAGE).await.ok()
}

/// Answers another agent's inquiry.
pub(crate) async fn serve(drivers: Arc<Drivers>, incoming: Incoming) -> io::Result<()> {
    let mut stream = incoming.accept().await?;
    let answered = async {
        let report = drivers.report(&stream.read_line(MAX_MESSAGE).await?).await;
        stream.write_json(&report).await
    };
    timeout(TIMEOUT, answered).await?
}
