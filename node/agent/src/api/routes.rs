//! From a request to its answer.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_core::contract::{
    AgentProblem, Problem, Reply, Request, RequestProblem, RolloutOrder, TokenProblem, Written,
};
use dunlin_core::requests::contradictions::unanswered_stack;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Asker, StackName, Token, TokenId};
use dunlin_net::JoinToken;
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

use super::call::{Listing, OutputOf, Question};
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
use super::types::{
    CheckRow, NewToken, RemoveBody, ResolveBody, RolloutBody, RolloutWord, RoundTripsRow, ScaleBody, TokenBody,
    WhatIfBody, WrittenBody,
};
use super::{Context, MAX_READERS};
use super::{network, volumes};
use crate::api::read;
use crate::api::relay::{self, Part, Trips};
use crate::dns::RESOLV_CONF;
use crate::dns::resolvers;
use crate::host::addresses;
use crate::host::clock;
use crate::identity::setup;
use crate::status::doctor::{self, Examined};

/// Largest body of a request.
const MAX_BODY: usize = 8 << 20;
/// For a body to arrive.
pub(super) const BODY: Duration = Duration::from_secs(30);
/// For `at_least`.
const CATCH_UP: Duration = Duration::from_secs(10);
/// The longest time that a write may be waited for.
const MAX_WAIT: Duration = Duration::from_secs(3_600);
/// A followed stream says that it lives after this silence.
const HEARTBEAT: Duration = Duration::from_secs(15);

pub(super) type Answer = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// Answers one request; every problem becomes an error document.
pub(super) async fn answer<B>(
    context: Arc<Context>,
    by: Asker,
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
            context.door.request(Asker::default(), request).await?;
        }
        match route {
            Route::List(listing) => list(&context, listing, &query).await,
            Route::Image(route) => super::images::answer(&context, route, id, body).await,
            Route::Doctor => json(StatusCode::OK, &doctor(&context).await?),
            Route::ResolveName => resolve_name(&context, &query).await,
            Route::Zone => zone(&context).await,
            Route::OpenApi => json(StatusCode::OK, &openapi::document()),
            Route::Events => events(&context, query.flag("follow")?).await,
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
            Route::NewVoters => {
                let lost_are_off = query.flag("lost_are_off")?;
                written(&context, &by, Request::NewVoters { lost_are_off }).await
            }
            Route::SetNetworkPool => network::set_pool(&context, &by, query.text("range")).await,
            Route::RotateAuthority => trust::rotate(&context, &by).await,
            Route::NewToken => new_token(&context, &by, parse(&collect(body).await?)?).await,
            Route::Registries => json(StatusCode::OK, &context.door.registries().await?),
            Route::RegistryLogin => registries::login(&context, &by, parse(&collect(body).await?)?).await,
            Route::RegistryLogout => registries::logout(&context, &by, id).await,
            Route::RegistryDigest => registries::digest(&context, query.text("image")).await,
            Route::RemoveToken => remove_token(&context, &by, id).await,
            Route::RemoveVolume => volumes::remove(&context, &by, id, query.flag("forget")?).await,
            Route::HouseVolume => volumes::moved(&context, &by, id, query.text("node"), query.flag("now")?).await,
        }
    };
    Ok(result.await.unwrap_or_else(|problem| refuse(&problem)))
}

async fn list(context: &Arc<Context>, listing: Listing, query: &Query) -> Result<Answer, Problem> {
    let body = match (listing, query.text("service")) {
        (Listing::Allocations, Some(service)) => context.door.allocations_of(read::service_key(service)?).await?.into(),
        _ => context.door.list(listing).await?,
    };
    if listing == Listing::Metrics {
        return Ok(whole("text/plain; version=0.0.4", body));
    }
    Ok(document(StatusCode::OK, body))
}

async fn doctor(context: &Arc<Context>) -> Result<Vec<CheckRow>, Problem> {
    let Examined { mut checks, dns, zone, cluster, network } = context.door.examine().await?;
    let (settings, bound) = (&context.settings, context.net.local_addr());
    checks.extend(doctor::check_network(network).await);
    doctor::add_free_space(&mut checks, &settings.data_dir).await;
    let at = context.at.ip();
    let now = setup::still_reached_at(settings, bound, setup::resolve(&settings.join), Some(at)).await;
    checks.push(addresses::check_address(settings, at, now.ip()));
    checks.push(addresses::check_publishing(settings, at));
    checks.push(doctor::dns(&dns, &zone).await);
    let text = tokio::fs::read_to_string(RESOLV_CONF).await.unwrap_or_default();
    let knows_us = resolvers::host_knows(&text, &zone, &cluster).await;
    checks.push(doctor::resolver(&dns, at, &zone, &text, &doctor::resolved_conf(), knows_us));
    Ok(checks)
}

async fn explain(context: &Arc<Context>, query: &Query) -> Result<Answer, Problem> {
    let replica = query.text("replica").ok_or(RequestProblem::MissingReplica { route: "explain" })?;
    asked(context, Question::Explain(replica.to_owned())).await
}

async fn resolve_name(context: &Arc<Context>, query: &Query) -> Result<Answer, Problem> {
    let name = query.text("name").ok_or(RequestProblem::MissingName)?;
    Ok(document(StatusCode::OK, context.door.resolve(name.to_owned()).await?.into()))
}

async fn zone(context: &Arc<Context>) -> Result<Answer, Problem> {
    let zone = context.door.zone().await?;
    let lines: String = zone.export().iter().map(|record| format!("{record}\n")).collect();
    Ok(whole("text/dns", lines.into()))
}

async fn what_if(context: &Arc<Context>, body: &[u8]) -> Result<Answer, Problem> {
    let WhatIfBody { changes } = parse(body)?;
    asked(context, Question::WhatIf(changes)).await
}

pub(super) async fn asked(context: &Arc<Context>, question: Question) -> Result<Answer, Problem> {
    Ok(document(StatusCode::OK, context.door.question(question).await?.into()))
}

async fn scale(context: &Arc<Context>, by: &Asker, body: &[u8]) -> Result<Answer, Problem> {
    let ScaleBody { service, replicas, ack, timeout_ms } = parse(body)?;
    let service = context.door.service(service).await?;
    written(context, by, Request::Scale { service, replicas, ack, timeout: within(timeout_ms) }).await
}

async fn rollout(context: &Arc<Context>, by: &Asker, body: &[u8]) -> Result<Answer, Problem> {
    let RolloutBody { service, order, ack, timeout_ms } = parse(body)?;
    let service = context.door.service(service).await?;
    let order = match order {
        RolloutWord::Pause => RolloutOrder::Pause,
        RolloutWord::Resume => RolloutOrder::Resume,
        RolloutWord::Promote => RolloutOrder::Promote,
        RolloutWord::Undo { to: None } => RolloutOrder::Undo { to: None },
        RolloutWord::Undo { to: Some(text) } => {
            RolloutOrder::Undo { to: Some(context.door.revision(service.clone(), text).await?) }
        }
    };
    written(context, by, Request::Rollout { service, order, ack, timeout: within(timeout_ms) }).await
}

async fn remove(context: &Arc<Context>, by: &Asker, body: &[u8]) -> Result<Answer, Problem> {
    let RemoveBody { stack, ack, timeout_ms } = parse(body)?;
    written(context, by, Request::Remove { stack: stack_name(&stack)?, ack, timeout: within(timeout_ms) }).await
}

async fn resolve(context: &Arc<Context>, by: &Asker, body: &[u8]) -> Result<Answer, Problem> {
    let ResolveBody { what, keep, ack, timeout_ms } = parse(body)?;
    let register = context.door.conflict(what).await?;
    let keep = u64::from_str_radix(&keep, 16).map_err(|_| RequestProblem::NotAVersion { text: keep.clone() })?;
    written(context, by, Request::Resolve { register, keep, ack, timeout: within(timeout_ms) }).await
}

async fn remove_token(context: &Arc<Context>, by: &Asker, id: &str) -> Result<Answer, Problem> {
    let id = u64::from_str_radix(id, 16).map_err(|_| RequestProblem::NotAToken { text: id.into() })?;
    written(context, by, Request::RemoveTokens(vec![TokenId(id)])).await
}

pub(super) async fn written(context: &Arc<Context>, by: &Asker, request: Request) -> Result<Answer, Problem> {
    json(StatusCode::OK, &keep(context, by, request).await?)
}

/// Makes a write, and tells what is known of it.
pub(super) async fn keep(context: &Context, by: &Asker, request: Request) -> Result<WrittenBody, Problem> {
    match context.door.request(by.clone(), request).await? {
        Reply::Written(Written { hlc, durable_on, wanted, warnings, revisions }) => {
            let revisions = revisions.iter().map(|(key, id)| (key.to_string(), id.to_string())).collect();
            let durable_on = context.door.names(durable_on).await?;
            Ok(WrittenBody { hlc, durable_on, wanted, warnings, revisions })
        }
        other => Err(fault(&other)),
    }
}

async fn new_token(context: &Arc<Context>, by: &Asker, body: TokenBody) -> Result<Answer, Problem> {
    let (credentials, me) = (context.net.credentials(), context.me);
    let created = clock::wall();
    let expires = created.plus(Duration::from_secs(body.ttl_s));
    if body.ttl_s == 0 || body.label.len() > 200 {
        return Err(TokenProblem::InvalidLifetimeOrLabel.into());
    }
    let token = JoinToken::generate(credentials.cluster, credentials.authority.fingerprint(), me, expires)
        .map_err(|e| AgentProblem::Internal { error: e.to_string() })?;
    let secret_hash = token.secret_hash();
    let kept = Token { id: token.id, secret_hash, issuer: me, label: body.label, created, expires, uses: body.uses };
    let written = keep(context, by, Request::CreateToken(kept)).await?;
    let text = token.to_text();
    let join = format!("DUNLIN_TOKEN={} dunlin agent --join {}", *text, context.at);
    let id = format!("{:016x}", token.id.0);
    json(StatusCode::CREATED, &NewToken { id, token: text.to_string(), expires_ms: expires.0, join, written })
}

async fn events(context: &Arc<Context>, follow: bool) -> Result<Answer, Problem> {
    let (kept, coming) = context.door.events().await?;
    if !follow {
        return Ok(document(StatusCode::OK, format!("[{}]", kept.join(",")).into()));
    }
    let place = reader(context)?;
    let before = stream::iter(kept).map(|line| format!("data: {line}\n\n"));
    let after = stream::unfold(coming, |mut coming| async {
        let text = match tokio::time::timeout(HEARTBEAT, coming.recv()).await {
            Ok(Ok(line)) => format!("data: {line}\n\n"),
            Ok(Err(RecvError::Lagged(missed))) => format!(": {missed} events missed\n\n"),
            Ok(Err(RecvError::Closed)) => return None,
            Err(_) => ": still here\n\n".to_owned(),
        };
        Some((text, coming))
    });
    Ok(endless("text/event-stream", place, before.chain(after).map(|text| Ok(text.into()))))
}

async fn logs(context: &Arc<Context>, query: &Query) -> Result<Answer, Problem> {
    let tail = query.number("tail")?.map(|n| usize::try_from(n).unwrap_or(usize::MAX));
    let part = Part { follow: query.flag("follow")?, tail };
    let of = match (query.text("allocation").map(AllocId::parse), query.text("replica")) {
        (Some(Some(id)), _) => OutputOf::Allocation(id),
        (Some(None), _) => return Err(RequestProblem::NotAnAllocation.into()),
        (None, Some(name)) => OutputOf::Replica { name: name.to_owned(), follow: part.follow },
        (None, None) => {
            return Err(RequestProblem::MissingReplica { route: "logs" }.into());
        }
    };
    let place = reader(context)?;
    let at = context.door.locate(of).await?;
    match relay::logs(context.me, &context.net, &context.drivers, at, part).await {
        Ok(output) => Ok(endless("application/octet-stream", place, output)),
        Err(problem) => Err(by_name(context, at.node, problem).await),
    }
}

/// A problem with another node, under that one's name: the network knows nodes by their ids alone.
pub(super) async fn by_name(context: &Context, node: NodeId, problem: Problem) -> Problem {
    let name = context.door.names(vec![node]).await.map_or_else(|_| node.to_string(), |names| names.concat());
    AgentProblem::RelayFailed { error: problem.to_string().replace(&node.to_string(), &name) }.into()
}

async fn round_trips(context: &Arc<Context>) -> Result<Answer, Problem> {
    let found = relay::round_trips(context.me, &context.net).await;
    // Whoever was measured was asked as well.
    let ids: Vec<NodeId> = found.iter().map(|(node, _)| *node).collect();
    let names: BTreeMap<NodeId, String> = ids.iter().copied().zip(context.door.names(ids.clone()).await?).collect();
    let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.to_string());
    let row = |(node, trips): &(NodeId, Result<Trips, Problem>)| RoundTripsRow {
        node: name(node),
        rtt_us: trips.iter().flatten().map(|(peer, us)| (name(peer), *us)).collect(),
        error: trips.as_ref().err().map(|problem| problem.to_string().replace(&node.to_string(), &name(node))),
    };
    json(StatusCode::OK, &found.iter().map(row).collect::<Vec<_>>())
}

/// A place for an answer without a known end.
pub(super) fn reader(context: &Context) -> Result<OwnedSemaphorePermit, Problem> {
    Arc::clone(&context.readers)
        .try_acquire_owned()
        .map_err(|_| AgentProblem::TooManyStreams { limit: MAX_READERS }.into())
}

/// An answer that goes on until either side ends it. It is the last one on its connection, which has no other place any more.
pub(super) fn endless(
    kind: &'static str,
    place: OwnedSemaphorePermit,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Answer {
    let frames = pieces.map(move |piece| {
        let _held = &place;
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
            let (high, low) = (char::from(bytes.next()?).to_digit(16)?, char::from(bytes.next()?).to_digit(16)?);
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
    let read = tokio::time::timeout(BODY, Limited::new(body, MAX_BODY).collect()).await;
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

/// The name of a stack that gets something to run. One that has to go may be called what DNS cannot answer for.
pub(super) fn new_stack(text: &str) -> Result<StackName, Problem> {
    let name = stack_name(text)?;
    let refused = |why| RequestProblem::ReservedStackName { name: text.into(), why }.into();
    unanswered_stack(text).map_or(Ok(name), |why| Err(refused(why)))
}

pub(super) fn within(timeout_ms: u64) -> Duration {
    Duration::from_millis(timeout_ms).min(MAX_WAIT)
}

fn fault(reply: &Reply) -> Problem {
    tracing::error!(?reply, "the core answered something else than what was asked");
    AgentProblem::UnexpectedReply.into()
}

pub(super) fn json<T: Serialize>(status: StatusCode, value: &T) -> Result<Answer, Problem> {
    let text = serde_json::to_vec(value).map_err(|e| AgentProblem::Internal { error: e.to_string() })?;
    Ok(document(status, text.into()))
}

pub(super) fn document(status: StatusCode, body: Bytes) -> Answer {
    let mut answer = whole("application/json", body);
    *answer.status_mut() = status;
    answer
}

fn whole(kind: &'static str, body: Bytes) -> Answer {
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
    fn a_stack_without_names_goes_and_does_not_come() {
        for text in ["example.com", "Node", "17", "Shop"] {
            assert!(stack_name(text).is_ok() && new_stack(text).is_err(), "{text}");
        }
        assert!(new_stack("my_shop-2").is_ok() && new_stack("a b").is_err());
    }
}
