//! The routes under `/v1/upgrade`. The client drives an upgrade: it takes the lock of a run, uploads the binary, asks
//! for steps, and reads each node's binary until the node is back.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{NodeBinary, RunHolder, StepBody};
use dunlin_core::contract::{AgentProblem, Problem};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Requester;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Body;
use serde::Deserialize;
use tokio::io::{AsyncWriteExt as _, duplex};
use tokio::time::{Instant, timeout, timeout_at};

use super::Context;
use super::routes::{Answer, collect, json, parse};
use super::table::UpgradeRoute;
use crate::images::parse_digest;
use crate::run::call::Listing;
use crate::upgrade::peers::Order;
use crate::upgrade::{blocking, files};

/// Nodes that are asked at a time.
const CONCURRENCY: usize = 64;
/// How long all nodes together get to describe their binaries. The CLI waits 15 s.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a step may take: a binary of 30 MB at 50 kB/s.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// The bytes of an upload between the socket and the file.
const UPLOAD_BUFFER: usize = 256 << 10;

/// The fields of a row of `GET /v1/nodes` that a survey needs.
#[derive(Deserialize)]
struct Member {
    id: String,
    name: String,
    state: Option<String>,
    me: bool,
}

/// Answers a request. `id` is the run in the path, and `node` the query parameter.
pub(super) async fn answer<B>(
    context: &Context,
    by: &Requester,
    route: UpgradeRoute,
    (id, node): (&str, Option<&str>),
    body: B,
) -> Result<Answer, Problem>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let upgrader = &context.upgrader;
    let ok = StatusCode::OK;
    match route {
        UpgradeRoute::Survey => json(ok, &survey(context, node).await?),
        UpgradeRoute::Lock => json(ok, &take_lock(context, by, id).await?),
        UpgradeRoute::Upload => {
            require_lock(context, by, id).await?;
            json(ok, &upload(context, body).await?)
        }
        UpgradeRoute::Step => json(ok, &step(context, by, parse(&collect(body).await?)?).await?),
        UpgradeRoute::Finish => {
            if upgrader.lock.release(id).await {
                let _absent = tokio::fs::remove_file(upgrader.files.upload()).await;
            }
            json(ok, &())
        }
    }
}

fn failed(error: impl ToString) -> Problem {
    AgentProblem::RelayFailed { error: error.to_string() }.into()
}

async fn survey(context: &Context, only: Option<&str>) -> Result<Vec<NodeBinary>, Problem> {
    let mut members: Vec<Member> = context.upgrader.read(Listing::Nodes).await.map_err(failed)?;
    members.retain(|member| only.is_none_or(|id| member.id == id));
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    let rows = stream::iter(members).map(|member| describe(context, member, deadline)).buffer_unordered(CONCURRENCY);
    let mut rows: Vec<NodeBinary> = rows.collect().await;
    rows.sort_by(|a, b| (&a.node, &a.id).cmp(&(&b.node, &b.id)));
    Ok(rows)
}

async fn describe(context: &Context, Member { id, name, state, me }: Member, deadline: Instant) -> NodeBinary {
    let state = state.unwrap_or_else(|| "not a member yet".to_owned());
    let answer = match NodeId::parse(&id).filter(|_| me || matches!(state.as_str(), "alive" | "suspect")) {
        Some(node) => timeout_at(deadline, context.upgrader.status_of(node)).await.unwrap_or_else(|e| Err(e.into())),
        None => Err(io::Error::other(format!("it is {state}"))),
    };
    let too_old = answer.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Unsupported);
    let error = answer.as_ref().err().map(|error| error.to_string().replace(&id, &name));
    NodeBinary { node: name, id, me, alive: me || state == "alive", binary: answer.ok(), too_old, error }
}

async fn take_lock(context: &Context, by: &Requester, run: &str) -> Result<RunHolder, Problem> {
    let files = context.upgrader.files.clone();
    blocking(move || files.create_directory()).await.map_err(failed)?;
    context
        .upgrader
        .lock
        .take(run, by.as_str())
        .await
        .map_err(|error| failed(format!("cannot write the lock: {error}")))
}

async fn require_lock(context: &Context, by: &Requester, run: &str) -> Result<(), Problem> {
    let holder = take_lock(context, by, run).await?;
    if holder.id == run { Ok(()) } else { Err(failed(format!("another upgrade is running, started by {}", holder.by))) }
}

/// Stores the body as the file that nodes fetch, and returns its digest.
async fn upload(context: &Context, body: impl Body<Data = Bytes>) -> Result<String, Problem> {
    let path = context.upgrader.files.upload();
    let (mut writer, reader) = duplex(UPLOAD_BUFFER);
    let forward = async move {
        let mut body = pin!(body);
        loop {
            let Some(frame) = body.frame().await.map(|frame| frame.map_err(drop)) else { return Ok(()) };
            let piece = frame.map_err(|()| failed("the upload broke off"))?.into_data().unwrap_or_default();
            if writer.write_all(&piece).await.is_err() {
                // Writing the file has failed, and `files::receive` returns that error.
                return Ok(());
            }
        }
    };
    tokio::try_join!(forward, async { files::receive(reader, &path).await.map_err(failed) })?;
    blocking(move || files::digest(&path)).await.map(|digest| digest.to_string()).map_err(failed)
}

async fn step(context: &Context, by: &Requester, body: StepBody) -> Result<(), Problem> {
    require_lock(context, by, &body.run).await?;
    let node = context.handle.node(body.node).await?.known.node;
    let digest = parse_digest(&body.digest)?;
    let by = by.as_str().to_owned();
    let order = Order { step: body.step, digest, timeout_ms: body.timeout_ms, by };
    let done = timeout(STEP_TIMEOUT, context.upgrader.send_order(node, order)).await;
    done.map_err(|_| failed("the node did not finish the step in 10 minutes"))?.map_err(failed)
}
