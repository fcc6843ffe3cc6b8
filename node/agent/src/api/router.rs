//! Dispatches each request to the handler of its route.

use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{Audience, Endpoint, Param, Params, Route, WrittenBody};
use dunlin_core::Node;
use dunlin_core::contract::{AgentRejection, Rejection, Request, RequestRejection};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::Requester;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::answer::{self, Answer};
use super::audit::Subject;
use super::caller::Caller;
use super::context::Context;
use super::filter::RowFilter;
use crate::run::call::Listing;

/// Maximum size of a request body.
pub(super) const MAX_BODY: usize = 8 << 20;
/// Timeout for receiving a request body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request with `at_least` waits for this node to catch up.
const CATCH_UP: Duration = Duration::from_secs(10);

/// A request to the route `E`.
pub(super) struct ApiCall<E> {
    pub(super) context: Arc<Context>,
    pub(super) by: Caller,
    pub(super) params: E,
    /// The request's headers, and its unread body.
    pub(super) http: hyper::Request<Incoming>,
}

impl<E: Endpoint> ApiCall<E> {
    /// Receives and parses the JSON body.
    pub(super) async fn read_body(&mut self) -> Result<E::Body, Rejection>
    where
        E::Body: DeserializeOwned,
    {
        let text = collect(self.http.body_mut()).await?;
        let body = parse(&text)?;
        if let Some(subject) = self.http.extensions().get::<Subject>() {
            let fields: serde_json::Value = parse(&text)?;
            // A list is a valid form of a struct, but has no names for the audit log.
            if !fields.is_object() && self.by.token().is_some() {
                return Err(RequestRejection::InvalidJson { error: "expected an object".to_owned() }.into());
            }
            subject.add_body(&fields);
        }
        Ok(body)
    }

    /// Submits a write to the core in the caller's name.
    pub(super) async fn submit(&self, request: Request) -> Result<WrittenBody, Rejection> {
        self.context.submit(&self.by, request).await
    }
}

type Handler = Box<dyn Fn(ApiCall<Params>) -> BoxFuture<'static, Result<Answer, Rejection>> + Send + Sync>;

/// The routes with their handlers.
#[derive(Default)]
pub(super) struct Router {
    handlers: Vec<(Route, Handler)>,
}

impl Router {
    /// Adds a handler that returns its route's JSON response.
    pub(super) fn add<E, F>(&mut self, handler: fn(ApiCall<E>) -> F)
    where
        E: Endpoint<Response: Serialize> + Send + 'static,
        F: Future<Output = Result<E::Response, Rejection>> + Send + 'static,
    {
        self.add_raw(move |call| async move { answer::json(E::ROUTE.status, &handler(call).await?) });
    }

    /// Adds a handler whose JSON response can be huge. Another thread serializes and drops it.
    pub(super) fn add_large<E, F>(&mut self, handler: fn(ApiCall<E>) -> F)
    where
        E: Endpoint<Response: Serialize + Send + 'static> + Send + 'static,
        F: Future<Output = Result<E::Response, Rejection>> + Send + 'static,
    {
        self.add_raw(move |call| async move {
            let response = handler(call).await?;
            let serialized = tokio::task::spawn_blocking(move || answer::json(E::ROUTE.status, &response));
            serialized.await.map_err(|_| AgentRejection::Stopping)?
        });
    }

    /// Adds a listing of the core. Clients that wait for it share one result, which another thread serializes.
    pub(super) fn add_listing<E>(&mut self, query: fn(&Node) -> E::Response)
    where
        E: Endpoint<Response: Serialize + Send + 'static> + Send + 'static,
    {
        self.add_raw(move |call: ApiCall<E>| list(call.context, Listing::of::<E>(query)));
    }

    /// Adds a handler that builds the HTTP response itself, such as a stream.
    pub(super) fn add_raw<E, F>(&mut self, handler: impl Fn(ApiCall<E>) -> F + Send + Sync + 'static)
    where
        E: Endpoint,
        F: Future<Output = Result<Answer, Rejection>> + Send + 'static,
    {
        let typed: Handler = Box::new(move |ApiCall { context, by, params, http }| match E::from_params(&params) {
            Ok(params) => Box::pin(handler(ApiCall { context, by, params, http })),
            Err(rejection) => Box::pin(std::future::ready(Err(rejection))),
        });
        self.handlers.push((E::ROUTE, typed));
    }

    /// Returns the route and the handler of a request, and the value of `{id}` in its path.
    pub(super) fn find<'a>(&self, method: &str, path: &'a str) -> Option<(&Route, &Handler, &'a str)> {
        let mut of_method = self.handlers.iter().filter(|(route, _)| route.method == method);
        of_method.find_map(|(route, handler)| Some((route, handler, route.match_path(path)?)))
    }

    /// Answers one request. Every rejection becomes an error document.
    pub(super) async fn answer(&self, context: Arc<Context>, by: Caller, mut http: hyper::Request<Incoming>) -> Answer {
        let uri = http.uri().clone();
        let Some((route, handler, id)) = self.find(http.method().as_str(), uri.path()) else {
            return answer::refuse_unknown(http.method(), uri.path());
        };
        let result = async {
            let params = Params::parse(uri.query().unwrap_or_default(), id)?;
            if !route.is_audited {
                return dispatch(route, handler, ApiCall { context, by, params, http }).await;
            }
            let entry = context.audit.begin(&by, route, &params).await;
            http.extensions_mut().insert(entry.subject.clone());
            let result = dispatch(route, handler, ApiCall { context, by, params, http }).await;
            let error = result.as_ref().err().cloned();
            entry.finish(error.as_ref()).await;
            result
        };
        result.await.unwrap_or_else(|rejection| answer::refuse(&rejection))
    }
}

/// Runs a handler if the caller is in its route's audience.
async fn dispatch(route: &Route, handler: &Handler, call: ApiCall<Params>) -> Result<Answer, Rejection> {
    let handle = call.context.handle.clone();
    let by = call.by.clone();
    let grant = Arc::clone(&by.grant);
    let mut admission = by.check_route(route);
    if admission.is_ok() && by.needs_token_check(route) {
        admission = handle.read(move |node| by.check_token(node)).await?;
    }
    if let Err(refusal) = admission {
        note_subject(call.http).await;
        return Err(refusal.into());
    }
    if let Some(hlc) = call.params.get::<Option<u64>>(Param::AT_LEAST.name)? {
        handle.request(Requester::default(), Request::AtLeast { hlc: Hlc(hlc), timeout: CATCH_UP }).await?;
    }
    let answer = handler(call).await?;
    if route.audience != Audience::ReadersByRow || grant.is_admin() {
        return Ok(answer);
    }
    let text = answer.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let filter = RowFilter::read(&handle, &grant).await?;
    let filtered = tokio::task::spawn_blocking(move || answer::json(200, &filter.filter_list(&text)));
    filtered.await.map_err(|_| AgentRejection::Stopping)?
}

/// Tells the audit log what a refused request was about, if its body is small and arrives at once.
async fn note_subject(http: hyper::Request<Incoming>) -> Option<()> {
    let subject = http.extensions().get::<Subject>()?.clone();
    let body = tokio::time::timeout(Duration::from_millis(500), Limited::new(http.into_body(), 64 << 10).collect());
    subject.add_body(&parse(&body.await.ok()?.ok()?.to_bytes()).ok()?);
    Some(())
}

/// Answers with a listing as JSON.
pub(super) async fn list(context: Arc<Context>, listing: Listing) -> Result<Answer, Rejection> {
    Ok(answer::document(200, context.handle.list(listing).await?))
}

async fn collect(body: &mut Incoming) -> Result<bytes::Bytes, Rejection> {
    let read = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY).collect()).await;
    let read = read.map_err(|_| RequestRejection::BodyTimedOut)?;
    let collected = read.map_err(|e| RequestRejection::UnreadableBody { error: e.to_string(), limit: MAX_BODY })?;
    Ok(collected.to_bytes())
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Rejection> {
    serde_json::from_slice(body).map_err(|e| RequestRejection::InvalidJson { error: e.to_string() }.into())
}
