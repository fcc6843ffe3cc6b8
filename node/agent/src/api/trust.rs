//! What operators do about trust: removing a node for good, changing the authority.
//!
//! The order matters where a node is compromised: it is out before anything new is made that it must not see.
//!
//! What has begun is done to its end, also if whoever asked hangs up: half of it leaves in force what may be stolen.

use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{AgentProblem, NodeProblem, Problem, ProblemKind, Request};
use dunlin_core::query::trust::AdmittedRow;
use dunlin_core::text::token_text;
use dunlin_gossip::model::{Asker, TokenId};
use hyper::StatusCode;
use tokio::time::{Instant, sleep};

use super::Context;
use super::call::{MeantNode, Rotated};
use super::routes::{Answer, json, keep, within};
use super::types::{Admitted, Aftermath, RemoveNodeBody, RemovedNode, Rotation, WrittenBody};

/// For so long a write that came too fast is tried again, since half of the work is done by then: after the largest
/// deploy the next write is taken within a minute.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two tries.
const AGAIN: Duration = Duration::from_secs(1);

/// Does it whether or not anybody waits for the answer.
async fn to_its_end(work: impl Future<Output = Result<Answer, Problem>> + Send + 'static) -> Result<Answer, Problem> {
    tokio::spawn(work).await.unwrap_or_else(|ended| Err(AgentProblem::Interrupted { error: ended.to_string() }.into()))
}

/// Removes a node.
pub(super) async fn remove_node(context: &Arc<Context>, by: &Asker, body: RemoveNodeBody) -> Result<Answer, Problem> {
    let (context, by) = (Arc::clone(context), by.clone());
    to_its_end(async move { remove(&context, &by, body).await }).await
}

async fn remove(context: &Context, by: &Asker, body: RemoveNodeBody) -> Result<Answer, Problem> {
    let RemoveNodeBody { node, compromised, ack, timeout_ms } = body;
    let meant = context.door.node_to_remove(node).await?;
    let (id, name) = (meant.known.node, meant.known.name.clone());
    if id == context.me {
        return Err(NodeProblem::IsTheAskedNode { name }.into());
    }
    if meant.known.removed && !compromised {
        return Err(NodeProblem::AlreadyRemoved { name, node: id }.into());
    }
    let request = Request::RemoveNode { node: id, ack, timeout: within(timeout_ms) };
    let mut written = keep(context, by, request).await?;
    let compromised = if compromised {
        let (aftermath, revoked) = aftermath(context, by, meant).await?;
        written = revoked.into_iter().fold(written, WrittenBody::and);
        Some(aftermath)
    } else {
        None
    };
    json(StatusCode::OK, &RemovedNode { id: id.to_string(), name, written, compromised })
}

async fn aftermath(
    context: &Context,
    by: &Asker,
    meant: MeantNode,
) -> Result<(Aftermath, Option<WrittenBody>), Problem> {
    // Its own first: with them somebody else could come in while the authority changes.
    let (mut tokens_revoked, written) = revoke(context, by, meant.tokens).await?;
    let authority = new_authority(context, by).await?;
    tokens_revoked.extend(authority.tokens_revoked.iter().cloned());
    let written = written.into_iter().chain(authority.written.clone()).reduce(WrittenBody::and);
    let admitted = meant.admitted.into_iter().map(admitted).collect();
    Ok((Aftermath { admitted, tokens_revoked, authority }, written))
}

/// Makes a new authority.
pub(super) async fn rotate(context: &Arc<Context>, by: &Asker) -> Result<Answer, Problem> {
    let (context, by) = (Arc::clone(context), by.clone());
    to_its_end(async move { json(StatusCode::OK, &new_authority(&context, &by).await?) }).await
}

/// Tokens name the authority by which a newcomer knows the cluster, so that those of the old one are good for nothing.
async fn new_authority(context: &Context, by: &Asker) -> Result<Rotation, Problem> {
    let Rotated { from, to, tokens } = context.door.rotate().await?;
    let (tokens_revoked, written) = revoke(context, by, tokens).await?;
    Ok(Rotation { from, to, tokens_revoked, written })
}

/// Makes tokens worthless: which they were, and what is known of the write.
async fn revoke(
    context: &Context,
    by: &Asker,
    tokens: Vec<TokenId>,
) -> Result<(Vec<String>, Option<WrittenBody>), Problem> {
    let end = Instant::now() + PATIENCE;
    loop {
        match keep(context, by, Request::RemoveTokens(tokens.clone())).await {
            Ok(written) => return Ok((tokens.into_iter().map(token_text).collect(), Some(written))),
            // There was none, or somebody else was faster.
            Err(problem) if problem.kind() == ProblemKind::NotFound => return Ok((Vec::new(), None)),
            Err(problem) if problem.kind() == ProblemKind::TooMany && Instant::now() < end => sleep(AGAIN).await,
            Err(problem) => return Err(problem),
        }
    }
}

fn admitted(row: AdmittedRow) -> Admitted {
    let AdmittedRow { id, name, token, at_ms, state } = row;
    Admitted { id, name, token, at_ms, state: state.map(|state| state.to_string()) }
}
