//! Answers one request: checks it, finds its route, runs the middlewares, and passes it to a replica.

use std::rc::Rc;

use bytes::Bytes;
use dunlin_routes::{AddressRange, Choice, Scheme, TOKEN_PATH, choose};
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, SET_COOKIE, UPGRADE,
    WWW_AUTHENTICATE,
};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, Version};

use crate::body::{Content, Exchange, RequestBody, ResponseBody};
use crate::clients::{Client, Stage};
use crate::headers::{self, Visitor};
use crate::health::Health;
use crate::pool::SendError;
use crate::process::Proxy;
use crate::router::{Router, Site, SiteRef};
use crate::steps::Passage;
use crate::{access_log, escape, forward_auth};

/// The path below which a CA asks for the answers to its challenges (RFC 8555, section 8.3).
const CHALLENGES: &str = "/.well-known/acme-challenge/";

/// A response without its record.
pub(crate) type Answer = Response<Content>;

/// A plain page of the proxy's own.
pub(crate) fn page(status: StatusCode, text: &str) -> Box<Answer> {
    let mut answer = Response::new(Content::Own(format!("{status}\n\n{text}\n").into()));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
    }
    Box::new(answer)
}

pub(crate) fn bad_request(text: &str) -> Box<Answer> {
    page(StatusCode::BAD_REQUEST, text)
}

/// A redirect that keeps the request's method.
pub(crate) fn redirect(url: &str, method: &Method, is_permanent: bool) -> Box<Answer> {
    let Ok(location) = HeaderValue::from_str(url) else { return bad_request("The URL is invalid.") };
    let mut answer = Response::new(Content::Own(Bytes::new()));
    *answer.status_mut() = match (matches!(*method, Method::GET | Method::HEAD), is_permanent) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::FOUND,
        (false, true) => StatusCode::PERMANENT_REDIRECT,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    };
    answer.headers_mut().insert(LOCATION, location);
    Box::new(answer)
}

/// The page for a failure of [`Pool::send`](crate::pool::Pool::send).
pub(crate) fn explain_failure(status: StatusCode) -> Box<Answer> {
    let text = match status {
        StatusCode::SERVICE_UNAVAILABLE => "This site has no server that is ready. Try again in a moment.",
        StatusCode::BAD_GATEWAY => "This site's server does not answer. Try again in a moment.",
        StatusCode::PAYLOAD_TOO_LARGE => "The upload is larger than this site allows.",
        _ => "The request is incomplete.",
    };
    page(status, text)
}

/// Chooses the route at once, while [`Client::has_two_lengths`] still describes this request.
pub(crate) fn handle(
    proxy: &'static Proxy,
    client: Rc<Client>,
    request: Request<Incoming>,
) -> std::pin::Pin<Box<impl Future<Output = Result<Response<ResponseBody>, !>>>> {
    let version = request.version();
    let has_password = request.headers().contains_key(AUTHORIZATION);
    let mut request = request.map(|body| RequestBody::new(body, version == Version::HTTP_2));
    let begun = Exchange::begin(proxy, client, request.method()).map(|mut exchange| {
        let routed = route(&mut exchange, &mut request);
        (exchange, routed)
    });
    Box::pin(async move {
        let Some((mut exchange, routed)) = begun else {
            let answer = page(StatusCode::TOO_MANY_REQUESTS, "There are too many open requests.");
            return Ok(answer.map(|content| ResponseBody { content, exchange: None }));
        };
        let answer = match routed {
            Ok((site, visitor)) => serve(&mut exchange, &site, &visitor, request).await,
            Err(answer) => *answer,
        };
        exchange.is_challenge = !has_password
            && answer.status() == StatusCode::UNAUTHORIZED
            && answer.headers().contains_key(WWW_AUTHENTICATE);
        Ok(finish(answer, exchange, version))
    })
}

fn finish(mut answer: Answer, mut exchange: Exchange, version: Version) -> Response<ResponseBody> {
    exchange.status = Some(answer.status());
    *answer.version_mut() = version;
    let is_last = exchange.client.stage() > Stage::Open && answer.status() != StatusCode::SWITCHING_PROTOCOLS;
    if is_last && version < Version::HTTP_2 {
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    if exchange.is_head() {
        *answer.body_mut() = Content::Own(Bytes::new());
    }
    answer.map(|content| ResponseBody { content, exchange: Some(exchange) })
}

/// Logs a request that hyper has refused. Its method and its URL are unknown.
pub(crate) fn log_unreadable(proxy: &'static Proxy, client: &Rc<Client>, error: &hyper::Error) {
    let Some(mut exchange) = Exchange::begin(proxy, Rc::clone(client), &Method::GET) else { return };
    let visitor = Visitor::identify(client, &HeaderMap::new(), &proxy.router.borrow());
    exchange.summary = access_log::summarize(&visitor, "-", "", "");
    let is_large = error.is_parse_too_large();
    exchange.status =
        Some(if is_large { StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE } else { StatusCode::BAD_REQUEST });
}

/// The path of a request that has the mark [`escape::UNENCODED`].
fn find_unencoded_path(request: &Request<RequestBody>) -> Option<String> {
    let target = request.uri().path_and_query()?.as_str().strip_prefix(char::from(escape::UNENCODED))?;
    let path = target.split('?').next()?;
    (request.version() == Version::HTTP_2).then(|| format!("/{path}"))
}

/// Finds the route of a request and prepares its headers, or returns the proxy's own answer.
fn route(exchange: &mut Exchange, request: &mut Request<RequestBody>) -> Result<(Rc<Site>, Visitor), Box<Answer>> {
    let proxy = exchange.proxy;
    if let Some(answer) = answer_visit(proxy, request.uri().path()) {
        exchange.is_logged = false;
        return Err(answer);
    }

    let router = proxy.router.borrow();
    let visitor = Visitor::identify(&exchange.client, request.headers(), &router);
    let host = headers::settle_host(request);
    let name = host.as_ref().and_then(headers::split_host).map(|(name, _)| name);
    let unencoded = find_unencoded_path(request);
    let path = unencoded.as_deref().unwrap_or_else(|| request.uri().path());
    exchange.summary = access_log::summarize(&visitor, request.method().as_str(), name.unwrap_or_default(), path);
    if unencoded.is_some() {
        return Err(bad_request("The URL has a raw \", <, > or `. Write these as %22, %3C, %3E and %60."));
    }
    if headers::has_ambiguous_length(request.headers(), &exchange.client) {
        exchange.client.advance(Stage::Dismissed);
        return Err(bad_request("The length of the request is ambiguous."));
    }
    let Some((host, name)) = host.as_ref().zip(name) else { return Err(bad_request("The request needs one host.")) };
    if request.method() == Method::CONNECT || !path.starts_with('/') {
        return Err(bad_request("The request needs a path."));
    }
    if let Some(answer) = path.strip_prefix(CHALLENGES).and_then(|token| answer_challenge(proxy, &router, name, token))
    {
        return Err(answer);
    }
    let is_visible = |site: &Site| site.faces_internet || AddressRange::Private.contains(visitor.address);
    let sites = router.find(name);
    // A proxy in front of the cluster may end the TLS of a name that is plain here.
    let is_secure = visitor.is_secure && (exchange.client.is_tls || !are_all_plain(sites));
    match choose(sites, path, is_secure) {
        Choice::Serve(SiteRef(site)) if is_visible(site) => {
            if let Some(answer) = forward_auth::return_question(proxy, request.headers()) {
                return Err(answer);
            }
            exchange.set_site(site);
            headers::prepare_request(request, host, &exchange.client, &visitor);
            Ok((Rc::clone(site), visitor))
        }
        Choice::RedirectToHttps(SiteRef(site)) if is_visible(site) => {
            exchange.set_site(site);
            Err(if site.entry.is_refused {
                explain_refusal()
            } else if proxy.certificates.find(name).is_none() {
                page(StatusCode::SERVICE_UNAVAILABLE, "This site has no certificate yet. See `dunlin cert ls`.")
            } else {
                redirect(&format!("https://{name}{}", request.uri()), request.method(), true)
            })
        }
        Choice::Ambiguous => Err(bad_request("The path is ambiguous.")),
        Choice::Serve(_) | Choice::RedirectToHttps(_) | Choice::NotFound => {
            Err(page(StatusCode::NOT_FOUND, "No site has this name and path."))
        }
    }
}

pub(crate) fn are_all_plain(sites: &[SiteRef]) -> bool {
    sites.iter().all(|site| site.0.entry.route.scheme == Scheme::Http)
}

fn explain_refusal() -> Box<Answer> {
    page(StatusCode::SERVICE_UNAVAILABLE, "This site is not served. See `dunlin route ls`.")
}

/// The answer to another node, which checks that a public address leads to this proxy.
pub(crate) fn answer_visit(proxy: &Proxy, path: &str) -> Option<Box<Answer>> {
    if path != TOKEN_PATH {
        return None;
    }
    let token = proxy.token.borrow().clone()?;
    Some(Box::new(page(StatusCode::OK, "").map(|_| Content::Own(token.into()))))
}

/// The answer follows from the token and the cluster's account, so every node has it before any order begins.
fn answer_challenge(proxy: &Proxy, router: &Router, name: &str, token: &str) -> Option<Box<Answer>> {
    let is_token = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    if !is_token || are_all_plain(router.find(name)) {
        return None;
    }
    let text = format!("{token}.{}", proxy.thumbprint.borrow().as_ref()?);
    Some(Box::new(page(StatusCode::OK, "").map(|_| Content::Own(text.into()))))
}

async fn serve(exchange: &mut Exchange, site: &Site, visitor: &Visitor, mut request: Request<RequestBody>) -> Answer {
    let Some(steps) = &site.steps else { return *explain_refusal() };
    let mut passage = Passage::new(site, visitor);
    let passed =
        if steps.is_empty() { Ok(()) } else { Box::pin(passage.run(steps.iter(), exchange, &mut request)).await };
    let mut answer = match passed {
        Ok(()) => forward(exchange, site, visitor, request).await,
        Err(answer) => *answer,
    };
    passage.edit_response(answer.headers_mut());
    answer
}

async fn forward(exchange: &mut Exchange, site: &Site, visitor: &Visitor, request: Request<RequestBody>) -> Answer {
    let cookie_name = site.entry.route.sticky_cookie.as_deref();
    let cookie = cookie_name.and_then(|name| headers::find_cookie(request.headers(), name)).map(str::to_owned);
    let may_upgrade = request.version() == Version::HTTP_11 && request.headers().contains_key(UPGRADE);
    let (mut response, lease) = match site.pool.send(request, cookie.as_deref(), exchange.began, &site.counters).await {
        Ok(sent) => sent,
        Err(SendError::Other(status)) => return *explain_failure(status),
        Err(SendError::OfReplica(fault)) => {
            exchange.fault = Some(fault);
            return *explain_failure(StatusCode::BAD_GATEWAY);
        }
    };
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        headers::prepare_response(response.headers_mut());
    } else if may_upgrade {
        exchange.switch_protocol(hyper::upgrade::on(&mut response));
    } else {
        return *explain_failure(StatusCode::BAD_GATEWAY);
    }
    if let Some(name) = cookie_name.filter(|_| cookie.as_ref() != Some(&lease.backend.cookie)) {
        let secure = if visitor.is_secure { "; Secure" } else { "" };
        let path = Some(site.entry.route.path.as_str()).filter(|path| !path.is_empty()).unwrap_or("/");
        if let Ok(line) = format!("{name}={}; Path={path}; HttpOnly{secure}", lease.backend.cookie).try_into() {
            response.headers_mut().append(SET_COOKIE, line);
        }
    }
    site.health.set(Health::Working);
    exchange.lease = Some(lease);
    response.map(Content::OfReplica)
}
