//! Checks and rewrites the headers that concern the proxy: the host, those of one hop, and `X-Forwarded-*`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use hyper::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, Entry, HOST, HeaderMap, HeaderName, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, Version};

use crate::clients::Client;
use crate::router::Router;

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The original sender of a request, as far as trusted proxies tell.
pub(crate) struct Visitor {
    pub(crate) address: IpAddr,
    pub(crate) address_text: HeaderValue,
    pub(crate) is_secure: bool,
    is_behind_proxy: bool,
}

impl Visitor {
    pub(crate) fn identify(client: &Client, headers: &HeaderMap, router: &Router) -> Self {
        let mut visitor = Self {
            address: client.address,
            address_text: client.address_text.clone(),
            is_secure: client.is_tls,
            is_behind_proxy: router.is_trusted(client.address),
        };
        if !visitor.is_behind_proxy {
            return visitor;
        }
        if let Some(scheme) = headers.get(PROTO) {
            visitor.is_secure = scheme == "https" || scheme == "wss";
        }
        // Each proxy appends its own client. The entries before the last untrusted one may be forged.
        let lines = headers.get_all(FOR).into_iter().rev();
        for hop in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            let hop = str::from_utf8(hop).unwrap_or_default().trim();
            let address = hop.parse().or_else(|_| hop.parse::<SocketAddr>().map(|it| it.ip()));
            // An unreadable entry must not leave the client with the rights of the proxy.
            visitor.address = address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)).to_canonical();
            if !router.is_trusted(visitor.address) {
                break;
            }
        }
        if let Ok(text) = visitor.address.to_string().try_into() {
            visitor.address_text = text;
        }
        visitor
    }

    pub(crate) const fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }
}

/// Moves the host of the request's target into the `Host` header. Returns that header, if there is exactly one.
pub(crate) fn settle_host<B>(request: &mut Request<B>) -> Option<HeaderValue> {
    if let Some(authority) = request.uri().authority() {
        let host = HeaderValue::from_str(authority.as_str()).ok()?;
        let target = request.uri().path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        *request.uri_mut() = target.into();
        request.headers_mut().insert(HOST, host);
    }
    let mut hosts = request.headers().get_all(HOST).into_iter();
    let host = hosts.next().filter(|_| hosts.next().is_none())?;
    let (name, port) = split_host(host)?;
    if !name.ends_with('.') && !name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Some(host.clone());
    }
    // The rules of a login server may know only the usual spelling.
    let usual = format!("{}:{port}", name.trim_end_matches('.').to_ascii_lowercase());
    let usual = HeaderValue::from_str(usual.trim_end_matches(':')).ok()?;
    request.headers_mut().insert(HOST, usual.clone());
    Some(usual)
}

/// Splits a `Host` header into the name and the port. The port may be empty.
pub(crate) fn split_host(host: &HeaderValue) -> Option<(&str, &str)> {
    let host = host.to_str().ok()?;
    let (name, port) = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).unwrap_or((host, ""));
    port.bytes().all(|byte| byte.is_ascii_digit()).then_some((name, port))
}

/// True if two servers could disagree about where the request ends. hyper has refused different `Content-Length`s.
pub(crate) fn has_ambiguous_length(headers: &HeaderMap, client: &Client) -> bool {
    let mut encodings = headers.get_all(TRANSFER_ENCODING).into_iter();
    encodings.next().is_some_and(|first| {
        !first.as_bytes().eq_ignore_ascii_case(b"chunked") || encodings.next().is_some() || client.has_two_lengths.get()
    })
}

/// True if two names mean the same to CGI, PHP and Python, which turn `-` and `.` into `_`.
fn is_alias(one: &str, other: &str) -> bool {
    let plain = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'-' };
    one.len() == other.len() && one.bytes().map(plain).eq(other.bytes().map(plain))
}

/// True for a header by which proxies describe the original request.
pub(crate) fn is_forwarding(name: &str) -> bool {
    const START: &str = "x-forwarded-";
    name == "forwarded" || is_alias(name, "x-real-ip") || name.get(..START.len()).is_some_and(|it| is_alias(it, START))
}

pub(crate) fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted: Vec<HeaderName> = headers.keys().filter(|name| is_unwanted(name.as_str())).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

/// Removes a header in all its spellings.
pub(crate) fn remove_aliases(headers: &mut HeaderMap, name: &str) {
    remove_where(headers, |other| is_alias(other, name));
}

/// Removes `Connection`, and the headers that it names.
fn remove_connection(headers: &mut HeaderMap) {
    let Entry::Occupied(entry) = headers.entry(CONNECTION) else { return };
    let lines = entry.remove_entry_mult().1;
    let lines: Vec<HeaderValue> = lines.filter(|line| !line.as_bytes().eq_ignore_ascii_case(b"keep-alive")).collect();
    for name in lines.iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(',')).map(str::trim) {
        if ![HOST, CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|kept| kept == name) {
            headers.remove(name);
        }
    }
}

/// Turns the headers of a client into those for a replica.
pub(crate) fn prepare_request<B>(request: &mut Request<B>, host: &HeaderValue, client: &Client, visitor: &Visitor) {
    let version = request.version();
    let headers = request.headers_mut();
    // After a switch to HTTP/2, further requests would pass no route.
    let is_http2 = |upgrade: &HeaderValue| upgrade.as_bytes().to_ascii_lowercase().windows(2).any(|it| it == b"h2");
    let upgrade = headers.get(UPGRADE).filter(|it| version == Version::HTTP_11 && !is_http2(it)).cloned();
    let wants_trailers = headers.get(TE).is_some_and(|value| value == "trailers");
    remove_connection(headers);
    remove_where(headers, |name| match name {
        "keep-alive" | "proxy-connection" | "upgrade" | "te" | "trailer" | "expect" | "http2-settings" => true,
        // CGI programs would take it for `HTTP_PROXY`.
        "proxy" => true,
        _ => is_forwarding(name) && (!visitor.is_behind_proxy || name.contains(['_', '.'])),
    });
    if let Some(upgrade) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, upgrade);
    }
    if wants_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if version == Version::HTTP_2 {
        // HTTP/2 sends each cookie as a header of its own, and most servers of HTTP/1.1 would read only one.
        join_lines(headers, COOKIE, "; ");
    }
    if headers.append(FOR, client.address_text.clone()) {
        join_lines(headers, FOR, ", ");
    }
    headers.insert(REAL_IP, visitor.address_text.clone());
    headers.insert(PROTO, HeaderValue::from_static(visitor.scheme()));
    // An authentication server judges by this host, so it must be the one that chose the route.
    headers.insert(FORWARDED_HOST, host.clone());
    headers.entry(PORT).or_insert_with(|| {
        let stated = split_host(host).and_then(|(_, port)| port.parse::<u16>().ok());
        stated.map_or_else(|| HeaderValue::from_static(if visitor.is_secure { "443" } else { "80" }), Into::into)
    });
}

fn join_lines(headers: &mut HeaderMap, name: HeaderName, separator: &str) {
    let lines: Vec<&[u8]> = headers.get_all(&name).into_iter().map(HeaderValue::as_bytes).collect();
    if lines.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&lines.join(separator.as_bytes()))
    {
        headers.insert(name, joined);
    }
}

/// Removes the headers of a response that concern only the hop from the replica.
pub(crate) fn prepare_response(headers: &mut HeaderMap) {
    remove_connection(headers);
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    remove_where(headers, |name| matches!(name, "keep-alive" | "proxy-connection" | "upgrade" | "transfer-encoding"));
}

pub(crate) fn find_cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(COOKIE).into_iter().filter_map(|line| str::from_utf8(line.as_bytes()).ok());
    lines.flat_map(|line| line.split(';')).find_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
}
