//! Removes nodes permanently and rotates the certificate authority (CA).
//!
//! For a compromised node the order matters: the node is removed before any new secret is created.
//!
//! An operation runs to completion even if the client disconnects. Stopping halfway would leave credentials valid that
//! may have been stolen.

use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{Admitted, Aftermath, RemoveNodeBody, RemovedNode, Rotation, WrittenBody};
use dunlin_core::contract::{AgentProblem, NodeProblem, Problem, ProblemKind, Request};
use dunlin_core::query::trust::AdmittedRow;
use dunlin_core::text::token_text;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Requester, TokenId};
use futures_util::future::join_all;
use hyper::StatusCode;
use tokio::time::{Instant, sleep};

use super::routes::{Answer, json, submit, write_timeout};
use super::{Context, relay};
use crate::run::call::{ResolvedNode, StartedRotation};

/// How long a rate-limited write is retried, because half of the work is already done. Even after the largest deploy,
/// the next write is accepted within a minute.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two retries.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How many peers a leaving node asks to remove it. One is enough, but it may run an older version.
const LEAVE_PEERS: usize = 8;

/// Runs `work` on its own task, so that it completes even if the client disconnects.
async fn run_detached(work: impl Future<Output = Result<Answer, Problem>> + Send + 'static) -> Result<Answer, Problem> {
    tokio::spawn(work).await.unwrap_or_else(|ended| Err(AgentProblem::Interrupted { error: ended.to_string() }.into()))
}

/// Removes a node.
pub(super) async fn remove_node(
    context: &Arc<Context>,
    by: &Requester,
    body: RemoveNodeBody,
) -> Result<Answer, Problem> {
    let context = Arc::clone(context);
    let by = by.clone();
    run_detached(async move { remove(&context, &by, body).await }).await
}

async fn remove(context: &Context, by: &Requester, body: RemoveNodeBody) -> Result<Answer, Problem> {
    let RemoveNodeBody { node, compromised, ack, timeout_ms } = body;
    let target = context.handle.node_to_remove(node).await?;
    let id = target.known.node;
    let name = target.known.name.clone();
    if id == context.me {
        return Err(NodeProblem::IsTheAskedNode { name }.into());
    }
    if target.known.removed && !compromised {
        return Err(NodeProblem::AlreadyRemoved { name, node: id }.into());
    }
    let request = Request::RemoveNode { node: id, ack, timeout: write_timeout(timeout_ms) };
    let mut written = submit(context, by, request).await?;
    let compromised = if compromised {
        let (aftermath, revoked) = contain_compromise(context, by, target).await?;
        written = revoked.into_iter().fold(written, WrittenBody::and);
        Some(aftermath)
    } else {
        None
    };
    json(StatusCode::OK, &RemovedNode { id: id.to_string(), name, written, compromised })
}

/// Asks peers to remove this node, which cannot write its own removal.
///
/// A peer that removes the node drops its connection instead of replying. So the response only names the peers that
/// were asked, and the event `self-removed` or the agent's exit confirms the removal.
pub(super) async fn leave(context: &Context) -> Result<Answer, Problem> {
    let peers: Vec<NodeId> = context.net.quic_stats().rtt.into_keys().take(LEAVE_PEERS).collect();
    let names = context.handle.names(peers.clone()).await?;
    join_all(peers.into_iter().map(|peer| relay::request_removal(&context.net, peer))).await;
    json(StatusCode::OK, &names)
}

async fn contain_compromise(
    context: &Context,
    by: &Requester,
    target: ResolvedNode,
) -> Result<(Aftermath, Option<WrittenBody>), Problem> {
    // Revoke the node's own tokens first: an attacker could join with them during the rotation.
    let (mut tokens_revoked, written) = revoke(context, by, target.tokens).await?;
    let authority = new_authority(context, by).await?;
    tokens_revoked.extend(authority.tokens_revoked.iter().cloned());
    let written = written.into_iter().chain(authority.written.clone()).reduce(WrittenBody::and);
    let admitted = target.admitted.into_iter().map(admitted).collect();
    Ok((Aftermath { admitted, tokens_revoked, authority }, written))
}

/// Rotates the CA.
pub(super) async fn rotate(context: &Arc<Context>, by: &Requester) -> Result<Answer, Problem> {
    let context = Arc::clone(context);
    let by = by.clone();
    run_detached(async move { json(StatusCode::OK, &new_authority(&context, &by).await?) }).await
}

/// Creates a new CA and revokes all join tokens. A token names the CA that a joining node trusts, so tokens of the old
/// CA are useless.
async fn new_authority(context: &Context, by: &Requester) -> Result<Rotation, Problem> {
    let StartedRotation { from, to, tokens } = context.handle.rotate().await?;
    let (tokens_revoked, written) = revoke(context, by, tokens).await?;
    Ok(Rotation { from, to, tokens_revoked, written })
}

/// Revokes tokens. Returns their ids and the result of the write.
async fn revoke(
    context: &Context,
    by: &Requester,
    tokens: Vec<TokenId>,
) -> Result<(Vec<String>, Option<WrittenBody>), Problem> {
    let end = Instant::now() + RETRY_TIMEOUT;
    loop {
        match submit(context, by, Request::RemoveTokens(tokens.clone())).await {
            Ok(written) => return Ok((tokens.into_iter().map(token_text).collect(), Some(written))),
            // There were no tokens, or another request has already revoked them.
            Err(problem) if problem.kind() == ProblemKind::NotFound => return Ok((Vec::new(), None)),
            Err(problem) if problem.kind() == ProblemKind::TooMany && Instant::now() < end => sleep(RETRY_PAUSE).await,
            Err(problem) => return Err(problem),
        }
    }
}

fn admitted(row: AdmittedRow) -> Admitted {
    let AdmittedRow { id, name, token, at_ms, state } = row;
    Admitted { id, name, token, at_ms, state: state.map(|state| state.to_string()) }
}
