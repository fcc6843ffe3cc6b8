//! Creates and revokes join tokens, removes nodes permanently, and rotates the certificate authority (CA).
//!
//! For a compromised node the order matters: the node is removed before any new secret is created.
//!
//! A removal or a rotation runs to completion even if the client disconnects. Stopping halfway would leave credentials
//! valid that may have been stolen.

use std::time::Duration;

use dunlin_api::{
    Admitted, Aftermath, CreateToken, Endpoint as _, LeaveCluster, ListTokens, NewToken, RemoveNode, RemoveNodeBody,
    RemovedNode, RevokeToken, RotateAuthority, Rotation, TokenBody, WrittenBody,
};
use dunlin_core::Node;
use dunlin_core::contract::{
    AgentRejection, NodeRejection, Rejection, RejectionKind, Request, RequestRejection, TokenRejection,
};
use dunlin_core::query;
use dunlin_core::query::trust::{AdmittedNode, AdmittedRow};
use dunlin_core::requests::copies::list_endangered_by_removal;
use dunlin_core::text::{listed, token_text};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Token, TokenId};
use dunlin_host::clock;
use dunlin_peer::PeerError;
use dunlin_transport::JoinToken;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::caller::Caller;
use super::context::{Context, write_timeout};
use super::lookup::{self, SharedName};
use super::router::{ApiCall, Router};
use crate::identity::certificates::StartedRotation;
use crate::identity::join_line;
use crate::relay;
use crate::relay::ROUND_TRIPS;

/// How long a rate-limited write is retried, because half of the work is already done. Even after the largest deploy,
/// the next write is accepted within a minute.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two retries.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How many peers a leaving node asks to remove it. One is enough, but it may be out of reach.
const LEAVE_PEERS: usize = 8;

/// A node that is to be removed.
struct Target {
    known: AdmittedNode,
    /// The nodes that it admitted.
    admitted: Vec<AdmittedRow>,
    /// The tokens that it issued.
    tokens: Vec<TokenId>,
}

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListTokens>(query::tokens);
    router.add(create_token);
    router.add(revoke_token);
    router.add(remove_node);
    router.add(leave);
    router.add(rotate);
}

async fn create_token(mut call: ApiCall<CreateToken>) -> Result<NewToken, Rejection> {
    let TokenBody { label, ttl_s, uses } = call.read_body().await?;
    let context = &call.context;
    let credentials = context.net.credentials();
    let me = context.me;
    let created = clock::wall();
    let expires = created.plus(Duration::from_secs(ttl_s));
    if ttl_s == 0 || label.len() > 200 {
        return Err(TokenRejection::InvalidLifetimeOrLabel.into());
    }
    let token = JoinToken::generate(credentials.cluster, credentials.authority.fingerprint(), me, expires)
        .map_err(|e| AgentRejection::Internal { error: e.to_string() })?;
    let secret_hash = token.secret_hash();
    let kept = Token { id: token.id, secret_hash, issuer: me, label, created, expires, uses };
    let at = context.at;
    let mut seeds = context.handle.read(move |node| join_line::list_seeds(node.view(), at)).await?;
    seeds.extend(context.settings.find_other_family(at));
    let written = call.submit(Request::CreateToken(kept)).await?;
    let text = token.to_text();
    let join = format!("DUNLIN_TOKEN={} dunlin agent --join {}", *text, join_line::format_seeds(seeds));
    let id = format!("{:016x}", token.id.0);
    Ok(NewToken { id, token: text.to_string(), expires_ms: expires.0, join, written })
}

async fn revoke_token(call: ApiCall<RevokeToken>) -> Result<WrittenBody, Rejection> {
    let text = &call.params.id;
    let id = u64::from_str_radix(text, 16).map_err(|_| RequestRejection::NotAToken { text: text.clone() })?;
    call.submit(Request::RemoveTokens(vec![TokenId(id)])).await
}

/// Runs `work` on its own task, so that it completes even if the client disconnects.
async fn run_detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, Rejection>> + Send + 'static,
) -> Result<T, Rejection> {
    tokio::spawn(work)
        .await
        .unwrap_or_else(|ended| Err(AgentRejection::Interrupted { error: ended.to_string() }.into()))
}

async fn remove_node(mut call: ApiCall<RemoveNode>) -> Result<RemovedNode, Rejection> {
    let body = call.read_body().await?;
    run_detached(async move { remove(&call.context, &call.by, body).await }).await
}

fn find_target(node: &Node, text: &str) -> Result<Target, Rejection> {
    let known = lookup::find_node(node, text, SharedName::Refuse)?;
    let admitted = query::trust::admitted_by(node, known.node);
    let tokens = query::trust::tokens_of(node, known.node);
    Ok(Target { known, admitted, tokens })
}

async fn is_answering(context: &Context, node: NodeId) -> bool {
    !matches!(ROUND_TRIPS.ask(&context.net, node, &()).await, Err(PeerError::Net(_) | PeerError::Silent { .. }))
}

async fn remove(context: &Context, by: &Caller, body: RemoveNodeBody) -> Result<RemovedNode, Rejection> {
    let RemoveNodeBody { node: text, compromised, ack, timeout_ms } = body;
    let target = context.handle.read(move |node| find_target(node, &text)).await??;
    let id = target.known.node;
    let name = target.known.name.clone();
    if id == context.me {
        return Err(NodeRejection::IsTheAskedNode { name }.into());
    }
    if target.known.removed && !compromised {
        return Err(NodeRejection::AlreadyRemoved { name, node: id }.into());
    }
    let endangered = context.handle.read(move |node| list_endangered_by_removal(node.view(), id)).await?;
    // A host that has just lost its power still counts as up.
    if !endangered.is_empty() && !compromised && is_answering(context, id).await {
        return Err(NodeRejection::HasLiveData { name, data: listed(endangered) }.into());
    }

    let request = Request::RemoveNode { node: id, ack, timeout: write_timeout(timeout_ms) };
    let mut written = context.submit(by, request).await?;
    if !endangered.is_empty() {
        written.warnings.push(format!(
            "no standby gets further writes to {} on {name}; check `docker ps` there",
            listed(endangered)
        ));
    }
    let compromised = if compromised {
        let (aftermath, revoked) = contain_compromise(context, by, target).await?;
        written = revoked.into_iter().fold(written, WrittenBody::and);
        if context.handle.read(|node| node.view().http().access.is_some()).await? {
            let steps = "run `dunlin access on --new-key`, then `dunlin user add --replace` for each user";
            written.warnings.push(format!("it had the API's key and saw tokens; {steps}"));
        }
        Some(aftermath)
    } else {
        None
    };
    Ok(RemovedNode { id: id.to_string(), name, written, compromised })
}

/// Asks peers to remove this node, which cannot write its own removal.
///
/// A peer that removes the node drops its connection instead of replying. So the response only names the peers that
/// were asked, and the event `self-removed` or the agent's exit confirms the removal.
async fn leave(call: ApiCall<LeaveCluster>) -> Result<Vec<String>, Rejection> {
    let context = &call.context;
    let peers: Vec<NodeId> = context.net.quic_stats().rtt.into_keys().take(LEAVE_PEERS).collect();
    let names = context.handle.names(peers.clone()).await?;
    // No peer takes a record of this node after its removal.
    context.audit.begin(&call.by, &LeaveCluster::ROUTE, &call.params.to_params()).await.finish(None).await;
    join_all(peers.into_iter().map(|peer| relay::request_removal(&context.net, peer))).await;
    Ok(names)
}

async fn contain_compromise(
    context: &Context,
    by: &Caller,
    target: Target,
) -> Result<(Aftermath, Option<WrittenBody>), Rejection> {
    // Revoke the node's own tokens first: an attacker could join with them during the rotation.
    let (mut tokens_revoked, written) = revoke(context, by, target.tokens).await?;
    let authority = new_authority(context, by).await?;
    tokens_revoked.extend(authority.tokens_revoked.iter().cloned());
    let written = written.into_iter().chain(authority.written.clone()).reduce(WrittenBody::and);
    let admitted = target.admitted.into_iter().map(admitted).collect();
    Ok((Aftermath { admitted, tokens_revoked, authority }, written))
}

async fn rotate(call: ApiCall<RotateAuthority>) -> Result<Rotation, Rejection> {
    run_detached(async move { new_authority(&call.context, &call.by).await }).await
}

/// Creates a new CA and revokes all join tokens. A token names the CA that a joining node trusts, so tokens of the old
/// CA are useless.
async fn new_authority(context: &Context, by: &Caller) -> Result<Rotation, Rejection> {
    let StartedRotation { from, to, tokens } = context.agent.run(|agent| agent.rotate_for_operator()).await??;
    let (tokens_revoked, written) = revoke(context, by, tokens).await?;
    Ok(Rotation { from, to, tokens_revoked, written })
}

/// Revokes tokens. Returns their ids and the result of the write.
async fn revoke(
    context: &Context,
    by: &Caller,
    tokens: Vec<TokenId>,
) -> Result<(Vec<String>, Option<WrittenBody>), Rejection> {
    let end = Instant::now() + RETRY_TIMEOUT;
    loop {
        match context.submit(by, Request::RemoveTokens(tokens.clone())).await {
            Ok(written) => return Ok((tokens.into_iter().map(token_text).collect(), Some(written))),
            // There were no tokens, or another request has already revoked them.
            Err(rejection) if rejection.kind() == RejectionKind::NotFound => return Ok((Vec::new(), None)),
            Err(rejection) if rejection.kind() == RejectionKind::TooMany && Instant::now() < end => {
                sleep(RETRY_PAUSE).await
            }
            Err(rejection) => return Err(rejection),
        }
    }
}

fn admitted(row: AdmittedRow) -> Admitted {
    let AdmittedRow { id, name, token, at_ms, state } = row;
    Admitted { id, name, token, at_ms, state: state.map(|state| state.to_string()) }
}
