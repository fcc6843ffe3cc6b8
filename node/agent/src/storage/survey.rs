//! Asks the nodes which volumes and folders they have, and answers that question for this node.
//!
//! After the other agent's consent ([`crate::api::relay`]) the inquiry goes out as one line of JSON, and the report comes back
//! as JSON up to the end of the stream. An agent of an older version refuses, and counts as silent.

use std::io;
use std::time::Duration;

use dunlin_core::storage::{Inquiry, Report, Survey};
use dunlin_gossip::id::NodeId;
use dunlin_net::{Net, RecvHalf, SendHalf};
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, timeout, timeout_at};

use crate::api::relay;
use crate::driver::Drivers;

/// For the reports of all nodes together. A client gives the agent 15 s beyond the time of its write.
const PATIENCE: Duration = Duration::from_secs(10);
/// Nodes that are asked at a time.
const AT_A_TIME: usize = 64;
/// The longest inquiry or report that is read.
const MAX_MESSAGE: u64 = 4 << 20;

/// The reports of those of `nodes` that answer in time.
pub(crate) async fn ask(me: NodeId, net: &Net, drivers: &Drivers, nodes: Vec<NodeId>, inquiry: &Inquiry) -> Survey {
    let until = Instant::now() + PATIENCE;
    let report_of = |node: NodeId| async move {
        let asked =
            async { if node == me { Some(drivers.report(inquiry).await) } else { remote(net, node, inquiry).await } };
        Some((node, timeout_at(until, asked).await.ok()??))
    };
    stream::iter(nodes).map(report_of).buffer_unordered(AT_A_TIME).filter_map(std::future::ready).collect().await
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
    timeout(PATIENCE, answered).await?
}
