//! Asks the nodes which volumes and folders they have, and answers that question for this node.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::data::deploy::{Cluster, Deploy, Inquiry, Report, Survey};
use dunlin_drivers::{Drivers, on_thread, paths};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::FileTree;
use dunlin_peer::{Endpoint, Incoming, Query};
use dunlin_transport::Net;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, timeout, timeout_at};

/// Timeout for the reports of all nodes together. A client waits 15 s longer than its write timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many nodes are asked concurrently.
const CONCURRENCY: usize = 64;
/// Maximum size of an inquiry or a report.
const MAX_MESSAGE: u64 = 4 << 20;

/// Once the peer accepts, the [`Inquiry`] follows as one line of JSON. The [`Report`] is JSON up to the end of the
/// stream.
pub(crate) const SURVEY: Endpoint<()> = Endpoint::new("survey");
/// Asks for the content of a path. Its timeout fits into the time that a client waits beyond [`TIMEOUT`].
pub(crate) const PATH_CONTENT: Query<String, Option<FileTree>> =
    Query::new("path-content", MAX_MESSAGE, Duration::from_secs(3));
/// Asks which of these paths are SQLite databases whose journals get no copy.
pub(crate) const DATABASES: Query<BTreeSet<String>, BTreeSet<String>> = Query::new("databases", MAX_MESSAGE, TIMEOUT);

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

/// Gives a deploy the content of the absolute paths that go along with its services.
pub(crate) async fn fetch_contents(me: NodeId, net: &Net, deploy: &mut Deploy, cluster: &Cluster, survey: &Survey) {
    let fetch = |(path, node): (String, NodeId)| async move {
        let answer =
            if node == me { Ok(read_content(path.clone()).await) } else { PATH_CONTENT.ask(net, node, &path).await };
        (path, answer)
    };
    let sources = deploy.list_sources(cluster, survey);
    for (path, answer) in join_all(sources.into_iter().map(fetch)).await {
        match answer {
            Ok(tree) => deploy.record_content(path, tree),
            Err(error) => tracing::warn!("cannot fetch {path} from its host: {error}"),
        }
    }
}

/// Answers [`PATH_CONTENT`]. An unreadable path counts as withheld, and the deploy warns of it.
pub(crate) async fn read_content(path: String) -> Option<FileTree> {
    on_thread(move || paths::read_public(Path::new(&path))).await.ok()?.ok()?
}
