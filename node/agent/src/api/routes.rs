//! Dispatches each request to its handler. Also has the small handlers, and helpers for queries and responses.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{
    CheckRow, NewToken, RemoveBody, ResolveBody, RolloutBody, RolloutWord, RoundTripsRow, ScaleBody, TokenBody,
    WhatIfBody, WrittenBody,
};
use dunlin_core::contract::{
    AgentProblem, Problem, Reply, Request, RequestProblem, RolloutOrder, TokenProblem, Written,
};
use dunlin_core::requests::contradictions::stack_name_error;
use dunlin_drivers::resolv_conf::RESOLV_CONF;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Requester, StackName, Token, TokenId};
use dunlin_host::clock;
use dunlin_transport::JoinToken;
use futures_util::StreamExt as _;
use futures_util::stream::{self, Stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Body, Frame};
use hyper::{Response, StatusCode, Uri, header};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::broadcast::error::RecvError;

use super::deploy;
use super::exec;
use super::one_service;
use super::openapi;
use super::orders;
use super::refusal::{refuse, refuse_unknown};
use super::registries;
use super::restart;
use super::table::Route;
use super::trust;
use super::{Context, MAX_READERS};
use super::{changes, network, unnamed, upgrade, usage, volumes};
use crate::addresses;
use crate::api::relay::{self, OutputRange, Trips};
use crate::dns::probe::host_knows;
use crate::identity::setup;
use crate::run::call::{Listing, OutputOf, Question};
use crate::run::read;
use crate::status::doctor::{self, LoopChecks};

/// Maximum size of a request body.
const MAX_BODY: usize = 8 << 20;
/// Timeout for receiving a request body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request with `at_least` waits for this node to catch up.
const CATCH_UP: Duration = Duration::from_secs(10);
/// Upper limit for a write's `timeout_ms`.
const MAX_WAIT: Duration = Duration::from_secs(3_600);
/// A followed event stream sends a heartbeat after this much silence.
const HEARTBEAT: Duration = Duration::from_secs(15);

pub(super) type Answer = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// Answers one request; every problem becomes an error document.
pub(super) async fn answer<B>(
    context: Arc<Context>,
    by: Requester,
    request: hyper::Request<B>,
) -> Result<Answer, Infallible>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let Some((route, id)) = Route::of(&head.method, path) else { return Ok(refuse_unknown(&head.method, path)) };
    let result = async {
        let query = Query::of(&head.uri)?;
        if let Some(hlc) = query.number("at_least")? {
            let request = Request::AtLeast { hlc: Hlc(hlc), timeout: CATCH_UP };
            context.handle.request(Requester::default(), request).await?;
        }
        match route {
            Route::List(listing) => list(&context, listing, &query).await,
            Route::Image(route) => super::images::answer(&context, route, id, body).await,
            Route::Upgrade(route) => upgrade::answer(&context, &by, route, (id, query.text("node")), body).await,
            Route::Doctor => json(StatusCode::OK, &doctor(&context).await?),
            Route::ResolveName => resolve_name(&context, &query).await,
            Route::Zone => zone(&context).await,
            Route::OpenApi => json(StatusCode::OK, &openapi::document()),
            Route::Events => events(&context, query.flag("follow")?).await,
            Route::Changes => {
                // A browser that reconnects sends `Last-Event-ID` but repeats its stale query, so the header wins.
                let last = head.headers.get("last-event-id").and_then(|id| id.to_str().ok());
                changes::follow(&context, query.text("topics"), last.or_else(|| query.text("since"))).await
            }
            Route::Usage => usage::collect(&context, query.text("nodes")).await,
            Route::Logs => logs(&context, &query).await,
            Route::Exec => exec::exec(&context, &by, body).await,
            Route::RoundTrips => round_trips(&context).await,
            Route::Explain => explain(&context, &query).await,
            Route::Plan => deploy::plan(&context, parse(&collect(body).await?)?).await,
            Route::WhatIf => what_if(&context, &collect(body).await?).await,
            Route::Deploy => deploy::deploy(&context, &by, parse(&collect(body).await?)?).await,
            Route::Add => one_service::add(&context, &by, parse(&collect(body).await?)?).await,
            Route::Drop => one_service::drop(&context, &by, parse(&collect(body).await?)?).await,
            Route::Scale => scale(&context, &by, &collect(body).await?).await,
            Route::Restart => restart::restart(&context, &by, parse(&collect(body).await?)?).await,
            Route::Rollout => rollout(&context, &by, &collect(body).await?).await,
            Route::Remove => remove(&context, &by, &collect(body).await?).await,
            Route::Resolve => resolve(&context, &by, &collect(body).await?).await,
            Route::OrderNode => orders::order(&context, &by, parse(&collect(body).await?)?).await,
            Route::RemoveNode => trust::remove_node(&context, &by, parse(&collect(body).await?)?).await,
            Route::Leave => trust::leave(&context).await,
            Route::NewVoters => {
                let lost_are_off = query.flag("lost_are_off")?;
                answer_write(&context, &by, Request::NewVoters { lost_are_off }).await
            }
            Route::SetNetworkPool => network::set_pool(&context, &by, query.text("range")).await,
            Route::RotateAuthority => trust::rotate(&context, &by).await,
            Route::NewToken => new_token(&context, &by, parse(&collect(body).await?)?).await,
            Route::Registries => json(StatusCode::OK, &context.handle.registries().await?),
            Route::RegistryLogin => registries::login(&context, &by, parse(&collect(body).await?)?).await,
            Route::RegistryLogout => registries::logout(&context, &by, id).await,
            Route::RegistryDigest => registries::digest(&context, query.text("image")).await,
            Route::RemoveToken => remove_token(&context, &by, id).await,
            Route::RemoveVolume => volumes::remove(&context, &by, id, query.flag("forget")?).await,
            Route::UnnamedVolumes => unnamed::list(&context, query.text("stack")).await,
            Route::HouseVolume => volumes::moved(&context, &by, id, query.text("node"), query.flag("now")?).await,
        }
    };
    Ok(result.await.unwrap_or_else(|problem| refuse(&problem)))
}

async fn list(context: &Arc<Context>, listing: Listing, query: &Query) -> Result<Answer, Problem> {
    let body = match (listing, query.text("service")) {
        (Listing::Allocations, Some(service)) => {
            context.handle.allocations_of(read::service_key(service)?).await?.into()
        }
        _ => context.handle.list(listing).await?,
    };
    if listing == Listing::Metrics {
        return Ok(full_answer("text/plain; version=0.0.4", body));
    }
    Ok(document(StatusCode::OK, body))
}

async fn doctor(context: &Arc<Context>) -> Result<Vec<CheckRow>, Problem> {
    let LoopChecks { mut checks, dns, zone, cluster, network } = context.handle.examine().await?;
    let settings = &context.settings;
    let bound = context.net.local_addr();
    checks.extend(doctor::check_network(network).await);
    doctor::add_free_space(&mut checks, &settings.data_dir).await;
    checks.extend(crate::engines::check_limits(&context.drivers).await);
    let at = context.at.ip();
    let now = setup::still_reached_at(settings, bound, setup::resolve(&settings.join), Some(at)).await;
    checks.push(addresses::check_address(settings, at, now.ip()));
    checks.push(addresses::check_publishing(settings, at));
    checks.push(doctor::dns(&dns, &zone).await);
    let text = tokio::fs::read_to_string(RESOLV_CONF).await.unwrap_or_default();
    let knows_us = host_knows(&text, &zone, &cluster).await;
    checks.push(doctor::resolver(&dns, at, &zone, &text, &doctor::resolved_conf(), knows_us));
    Ok(checks)
}

async fn explain(context: &Arc<Context>, query: &Query) -> Result<Answer, Problem> {
    let replica = query.text("replica").ok_or(RequestProblem::MissingReplica { route: "explain" })?;
    answer_question(context, Question::Explain(replica.to_owned())).await
}

async fn resolve_name(context: &Arc<Context>, query: &Query) -> Result<Answer, Problem> {
    let name = query.text("name").ok_or(RequestProblem::MissingName)?;
    Ok(document(StatusCode::OK, context.handle.resolve(name.to_owned()).await?.into()))
}

async fn zone(context: &Arc<Context>) -> Result<Answer, Problem> {
    let zone = context.handle.zone().await?;
    let lines: String = zone.export().iter().map(|record| format!("{record}\n")).collect();
    Ok(full_answer("text/dns", lines.into()))
}

async fn what_if(context: &Arc<Context>, body: &[u8]) -> Result<Answer, Problem> {
    let WhatIfBody { changes } = parse(body)?;
    answer_question(context, Question::WhatIf(changes)).await
}

pub(super) async fn answer_question(context: &Arc<Context>, question: Question) -> Result<Answer, Problem> {
    Ok(document(StatusCode::OK, context.handle.question(question).await?.into()))
}

async fn scale(context: &Arc<Context>, by: &Requester, body: &[u8]) -> Result<Answer, Problem> {
    let ScaleBody { service, replicas, ack, timeout_ms } = parse(body)?;
    let service = context.handle.service(service).await?;
    answer_write(context, by, Request::Scale { service, replicas, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn rollout(context: &Arc<Context>, by: &Requester, body: &[u8]) -> Result<Answer, Problem> {
    let RolloutBody { service, order, ack, timeout_ms } = parse(body)?;
    let service = context.handle.service(service).await?;
    let order = match order {
        RolloutWord::Pause => RolloutOrder::Pause,
        RolloutWord::Resume => RolloutOrder::Resume,
        RolloutWord::Promote => RolloutOrder::Promote,
        RolloutWord::Undo { to: None } => RolloutOrder::Undo { to: None },
        RolloutWord::Undo { to: Some(text) } => {
            RolloutOrder::Undo { to: Some(context.handle.revision(service.clone(), text).await?) }
        }
    };
    answer_write(context, by, Request::Rollout { service, order, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn remove(context: &Arc<Context>, by: &Requester, body: &[u8]) -> Result<Answer, Problem> {
    let RemoveBody { stack, ack, timeout_ms } = parse(body)?;
    answer_write(context, by, Request::Remove { stack: stack_name(&stack)?, ack, timeout: write_timeout(timeout_ms) })
        .await
}

async fn resolve(context: &Arc<Context>, by: &Requester, body: &[u8]) -> Result<Answer, Problem> {
    let ResolveBody { what, keep, ack, timeout_ms } = parse(body)?;
    let register = context.handle.conflict(what).await?;
    let keep = u64::from_str_radix(&keep, 16).map_err(|_| RequestProblem::NotAVersion { text: keep.clone() })?;
    answer_write(context, by, Request::Resolve { register, keep, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn remove_token(context: &Arc<Context>, by: &Requester, id: &str) -> Result<Answer, Problem> {
    let id = u64::from_str_radix(id, 16).map_err(|_| RequestProblem::NotAToken { text: id.into() })?;
    answer_write(context, by, Request::RemoveTokens(vec![TokenId(id)])).await
}

pub(super) async fn answer_write(context: &Arc<Context>, by: &Requester, request: Request) -> Result<Answer, Problem> {
    json(StatusCode::OK, &submit(context, by, request).await?)
}

/// Submits a write to the core, and returns its result with the nodes that have stored it.
pub(super) async fn submit(context: &Context, by: &Requester, request: Request) -> Result<WrittenBody, Problem> {
    match context.handle.request(by.clone(), request).await? {
        Reply::Written(Written { hlc, durable_on, wanted, warnings, revisions }) => {
            let revisions = revisions.iter().map(|(key, id)| (key.to_string(), id.to_string())).collect();
            let durable_on = context.handle.names(durable_on).await?;
            Ok(WrittenBody { hlc, durable_on, wanted, warnings, revisions, ..WrittenBody::default() })
        }
        other => Err(unexpected_reply(&other)),
    }
}

async fn new_token(context: &Arc<Context>, by: &Requester, body: TokenBody) -> Result<Answer, Problem> {
    let credentials = context.net.credentials();
    let me = context.me;
    let created = clock::wall();
    let expires = created.plus(Duration::from_secs(body.ttl_s));
    if body.ttl_s == 0 || body.label.len() > 200 {
        return Err(TokenProblem::InvalidLifetimeOrLabel.into());
    }
    let token = JoinToken::generate(credentials.cluster, credentials.authority.fingerprint(), me, expires)
        .map_err(|e| AgentProblem::Internal { error: e.to_string() })?;
    let secret_hash = token.secret_hash();
    let kept = Token { id: token.id, secret_hash, issuer: me, label: body.label, created, expires, uses: body.uses };
    let written = submit(context, by, Request::CreateToken(kept)).await?;
    let text = token.to_text();
    let join = format!("DUNLIN_TOKEN={} dunlin agent --join {}", *text, context.at);
    let id = format!("{:016x}", token.id.0);
    json(StatusCode::CREATED, &NewToken { id, token: text.to_string(), expires_ms: expires.0, join, written })
}

async fn events(context: &Arc<Context>, follow: bool) -> Result<Answer, Problem> {
    let (stored, receiver) = context.handle.events().await?;
    if !follow {
        return Ok(document(StatusCode::OK, format!("[{}]", stored.join(",")).into()));
    }
    let permit = stream_permit(context)?;
    let before = stream::iter(stored).map(|line| format!("data: {line}\n\n"));
    let after = stream::unfold(receiver, |mut receiver| async {
        let text = match tokio::time::timeout(HEARTBEAT, receiver.recv()).await {
            Ok(Ok(line)) => format!("data: {line}\n\n"),
            Ok(Err(RecvError::Lagged(missed))) => format!(": {missed} events missed\n\n"),
            Ok(Err(RecvError::Closed)) => return None,
            Err(_) => ": still here\n\n".to_owned(),
        };
        Some((text, receiver))
    });
    Ok(stream_answer("text/event-stream", permit, before.chain(after).map(|text| Ok(text.into()))))
}

async fn logs(context: &Arc<Context>, query: &Query) -> Result<Answer, Problem> {
    let tail = query.number("tail")?.map(|n| usize::try_from(n).unwrap_or(usize::MAX));
    let part = OutputRange { follow: query.flag("follow")?, tail };
    let of = match (query.text("allocation").map(AllocId::parse), query.text("replica")) {
        (Some(Some(id)), _) => OutputOf::Allocation(id),
        (Some(None), _) => return Err(RequestProblem::NotAnAllocation.into()),
        (None, Some(name)) => OutputOf::Replica { name: name.to_owned(), follow: part.follow },
        (None, None) => {
            return Err(RequestProblem::MissingReplica { route: "logs" }.into());
        }
    };
    let permit = stream_permit(context)?;
    let at = context.handle.locate(of).await?;
    match relay::logs(context.me, &context.net, &context.drivers, at, part).await {
        Ok(output) => Ok(stream_answer("application/octet-stream", permit, output)),
        Err(problem) => Err(with_node_name(context, at.node, problem).await),
    }
}

/// Replaces a node's id by its name in a relay error. The network layer knows nodes only by id.
pub(super) async fn with_node_name(context: &Context, node: NodeId, problem: Problem) -> Problem {
    let name = context.handle.names(vec![node]).await.map_or_else(|_| node.to_string(), |names| names.concat());
    AgentProblem::RelayFailed { error: problem.to_string().replace(&node.to_string(), &name) }.into()
}

async fn round_trips(context: &Arc<Context>) -> Result<Answer, Problem> {
    let found = relay::round_trips(context.me, &context.net).await;
    // Every peer in a result was also queried itself, so these ids are all the nodes that need a name.
    let ids: Vec<NodeId> = found.iter().map(|(node, _)| *node).collect();
    let names: BTreeMap<NodeId, String> = ids.iter().copied().zip(context.handle.names(ids.clone()).await?).collect();
    let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.to_string());
    let row = |(node, trips): &(NodeId, Result<Trips, Problem>)| RoundTripsRow {
        node: name(node),
        rtt_us: trips.iter().flatten().map(|(peer, us)| (name(peer), *us)).collect(),
        error: trips.as_ref().err().map(|problem| problem.to_string().replace(&node.to_string(), &name(node))),
    };
    json(StatusCode::OK, &found.iter().map(row).collect::<Vec<_>>())
}

/// Acquires a permit for a streaming response.
pub(super) fn stream_permit(context: &Context) -> Result<OwnedSemaphorePermit, Problem> {
    Arc::clone(&context.readers)
        .try_acquire_owned()
        .map_err(|_| AgentProblem::TooManyStreams { limit: MAX_READERS }.into())
}

/// Builds a response that streams until either side closes it. The connection then closes, because it has given up its
/// client permit.
pub(super) fn stream_answer(
    kind: &'static str,
    permit: OwnedSemaphorePermit,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Answer {
    let frames = pieces.map(move |piece| {
        let _held = &permit;
        piece.map(Frame::data)
    });
    let mut answer = streaming(kind, StreamBody::new(frames));
    answer.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
    answer
}

/// The query of a URI.
struct Query(BTreeMap<String, String>);

impl Query {
    fn of(uri: &Uri) -> Result<Self, Problem> {
        let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let decoded = pairs.map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, "true"));
            Some((decode(key)?, decode(value)?))
        });
        decoded
            .collect::<Option<_>>()
            .map(Self)
            .ok_or_else(|| RequestProblem::NotPercentEncoded { what: "the query".into() }.into())
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    fn number(&self, key: &str) -> Result<Option<u64>, Problem> {
        let parse = |text: &str| {
            text.parse().map_err(|_| RequestProblem::NotANumber { key: key.into(), text: text.into() }.into())
        };
        self.text(key).map(parse).transpose()
    }

    fn flag(&self, key: &str) -> Result<bool, Problem> {
        match self.text(key) {
            None | Some("false" | "0") => Ok(false),
            Some("true" | "1") => Ok(true),
            Some(other) => Err(RequestProblem::NotABoolean { key: key.into(), text: other.into() }.into()),
        }
    }
}

/// Percent-decoding (RFC 3986 section 2.1).
pub(super) fn decode(text: &str) -> Option<String> {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        if byte == b'%' {
            let high = char::from(bytes.next()?).to_digit(16)?;
            let low = char::from(bytes.next()?).to_digit(16)?;
            out.push(u8::try_from(high * 16 + low).ok()?);
        } else {
            out.push(byte);
        }
    }
    String::from_utf8(out).ok()
}

pub(super) async fn collect<B>(body: B) -> Result<Vec<u8>, Problem>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let read = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY).collect()).await;
    let read = read.map_err(|_| RequestProblem::BodyTimedOut)?;
    let collected = read.map_err(|e| RequestProblem::UnreadableBody { error: e.to_string(), limit: MAX_BODY })?;
    Ok(collected.to_bytes().to_vec())
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|e| RequestProblem::InvalidJson { error: e.to_string() }.into())
}

fn stack_name(text: &str) -> Result<StackName, Problem> {
    StackName::new(text)
        .map_err(|e| RequestProblem::InvalidStackName { name: text.into(), error: e.to_string() }.into())
}

/// Parses the name of a stack that is being deployed, and refuses names that DNS cannot serve. A stack that is being
/// removed may have such a name.
pub(super) fn deployable_stack(text: &str) -> Result<StackName, Problem> {
    let name = stack_name(text)?;
    let refused = |why| RequestProblem::ReservedStackName { name: text.into(), why }.into();
    stack_name_error(text).map_or(Ok(name), |why| Err(refused(why)))
}

pub(super) fn write_timeout(timeout_ms: u64) -> Duration {
    Duration::from_millis(timeout_ms).min(MAX_WAIT)
}

fn unexpected_reply(reply: &Reply) -> Problem {
    tracing::error!(?reply, "the core sent an unexpected reply");
    AgentProblem::UnexpectedReply.into()
}

pub(super) fn json<T: Serialize>(status: StatusCode, value: &T) -> Result<Answer, Problem> {
    let text = serde_json::to_vec(value).map_err(|e| AgentProblem::Internal { error: e.to_string() })?;
    Ok(document(status, text.into()))
}

pub(super) fn document(status: StatusCode, body: Bytes) -> Answer {
    let mut answer = full_answer("application/json", body);
    *answer.status_mut() = status;
    answer
}

fn full_answer(kind: &'static str, body: Bytes) -> Answer {
    streaming(kind, Full::new(body).map_err(|never| match never {}))
}

fn streaming(kind: &'static str, body: impl Body<Data = Bytes, Error = io::Error> + Send + 'static) -> Answer {
    let mut answer = Response::new(UnsyncBoxBody::new(body));
    answer.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_decoded_and_checked() {
        let uri: Uri = "/v1/logs?replica=shop%2Fweb.1&follow&tail=5".parse().unwrap();
        let query = Query::of(&uri).unwrap();
        assert_eq!(query.text("replica"), Some("shop/web.1"));
        assert!(query.flag("follow").unwrap());
        assert_eq!(query.number("tail").unwrap(), Some(5));
        assert!(Query::of(&"/v1/logs?tail=%zz".parse().unwrap()).is_err());
        let uri: Uri = "/v1/logs?tail=many&follow=perhaps".parse().unwrap();
        let query = Query::of(&uri).unwrap();
        assert!(query.number("tail").is_err() && query.flag("follow").is_err());
    }

    #[test]
    fn stack_name_that_dns_cannot_serve_can_be_removed_but_not_deployed() {
        for text in ["example.com", "Node", "17", "Shop"] {
            assert!(stack_name(text).is_ok() && deployable_stack(text).is_err(), "{text}");
        }
        assert!(deployable_stack("my_shop-2").is_ok() && deployable_stack("a b").is_err());
    }
}
