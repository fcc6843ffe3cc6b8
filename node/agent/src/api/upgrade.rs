//! The routes under `/v1/upgrade`. The client drives an upgrade: it takes the lock of a run, uploads the binary, asks
//! for steps, and reads each node's binary until the node is back.

use std::io;
use std::time::Duration;

use dunlin_api::{
    FinishUpgrade, ListBinaries, LockUpgrade, NodeBinary, NodeRow, RunHolder, RunUpgradeStep, UploadBinary,
};
use dunlin_core::contract::{AgentRejection, Rejection};
use dunlin_core::query;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::engine::is_too_old;
use dunlin_gossip::id::NodeId;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncWriteExt as _, duplex};
use tokio::time::{Instant, timeout, timeout_at};

use super::caller::Caller;
use super::context::Context;
use super::router::{ApiCall, Router};
use crate::images::parse_digest;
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

pub(super) fn add_routes(router: &mut Router) {
    router.add(survey);
    router.add(lock);
    router.add(upload);
    router.add(step);
    router.add(finish);
}

fn failed(error: impl ToString) -> Rejection {
    AgentRejection::RelayFailed { error: error.to_string() }.into()
}

async fn survey(call: ApiCall<ListBinaries>) -> Result<Vec<NodeBinary>, Rejection> {
    let context = &call.context;
    let mut members = context.handle.read(query::nodes).await?;
    members.retain(|member| call.params.node.as_ref().is_none_or(|id| member.id == *id));
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    let rows = stream::iter(members).map(|member| describe(context, member, deadline)).buffer_unordered(CONCURRENCY);
    let mut rows: Vec<NodeBinary> = rows.collect().await;
    rows.sort_by(|a, b| (&a.node, &a.id).cmp(&(&b.node, &b.id)));
    Ok(rows)
}

async fn describe(context: &Context, member: NodeRow, deadline: Instant) -> NodeBinary {
    let alive = member.me || member.state() == Some(MemberState::Alive);
    let may_answer = alive || member.state() == Some(MemberState::Suspect);
    let NodeRow { id, name, state, me, version, .. } = member;
    let state = state.unwrap_or_else(|| "not a member yet".to_owned());
    let answer = match NodeId::parse(&id).filter(|_| may_answer) {
        Some(node) => timeout_at(deadline, context.upgrader.status_of(node)).await.unwrap_or_else(|e| Err(e.into())),
        None => Err(io::Error::other(format!("it is {state}"))),
    };
    let too_old = answer.is_err() && is_too_old(&version);
    let error = answer.as_ref().err().map(|error| error.to_string().replace(&id, &name));
    NodeBinary { node: name, id, me, alive, binary: answer.ok(), too_old, error }
}

async fn lock(call: ApiCall<LockUpgrade>) -> Result<RunHolder, Rejection> {
    take_lock(&call.context, &call.by, &call.params.id).await
}

async fn take_lock(context: &Context, by: &Caller, run: &str) -> Result<RunHolder, Rejection> {
    let files = context.upgrader.files.clone();
    blocking(move || files.create_directory()).await.map_err(failed)?;
    context
        .upgrader
        .lock
        .take(run, by.name.as_str())
        .await
        .map_err(|error| failed(format!("cannot write the lock: {error}")))
}

async fn require_lock(context: &Context, by: &Caller, run: &str) -> Result<(), Rejection> {
    let holder = take_lock(context, by, run).await?;
    if holder.id == run { Ok(()) } else { Err(failed(format!("another upgrade is running, started by {}", holder.by))) }
}

/// Stores the body as the file that nodes fetch, and returns its digest.
async fn upload(call: ApiCall<UploadBinary>) -> Result<String, Rejection> {
    let ApiCall { context, by, params, http } = call;
    require_lock(&context, &by, &params.id).await?;
    let path = context.upgrader.files.upload();
    let (mut writer, reader) = duplex(UPLOAD_BUFFER);
    let forward = async move {
        let mut body = http.into_body();
        loop {
            let Some(frame) = body.frame().await else { return Ok(()) };
            let piece = frame.map_err(|_| failed("the upload broke off"))?.into_data().unwrap_or_default();
            if writer.write_all(&piece).await.is_err() {
                // Writing the file has failed, and `files::receive` returns that error.
                return Ok(());
            }
        }
    };
    tokio::try_join!(forward, async { files::receive(reader, &path).await.map_err(failed) })?;
    blocking(move || files::digest(&path)).await.map(|digest| digest.to_string()).map_err(failed)
}

async fn step(mut call: ApiCall<RunUpgradeStep>) -> Result<(), Rejection> {
    let body = call.read_body().await?;
    let ApiCall { context, by, .. } = &call;
    require_lock(context, by, &body.run).await?;
    let node = context.find_node(body.node).await?.node;
    let digest = parse_digest(&body.digest)?;
    let by = by.name.as_str().to_owned();
    let order = Order { step: body.step, digest, timeout_ms: body.timeout_ms, by };
    let done = timeout(STEP_TIMEOUT, context.upgrader.send_order(node, order)).await;
    done.map_err(|_| failed("the node did not finish the step in 10 minutes"))?.map_err(failed)
}

async fn finish(call: ApiCall<FinishUpgrade>) -> Result<(), Rejection> {
    let upgrader = &call.context.upgrader;
    if upgrader.lock.release(&call.params.id).await {
        let _absent = tokio::fs::remove_file(upgrader.files.upload()).await;
    }
    Ok(())
}
