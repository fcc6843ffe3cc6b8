//! The routes that one node serves, and the choice among those of a host name.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{AddressRange, Origin, Route, Scheme};

/// All routes of one node's proxy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Table {
    /// The routes.
    pub entries: Vec<Entry>,
    /// The proxies in front of the cluster, whose `X-Forwarded-*` headers count.
    pub trusted: Vec<AddressRange>,
}

/// A route with its replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The route.
    pub route: Arc<Route>,
    /// `stack/service`.
    pub service: String,
    /// True if its requests get an error.
    pub is_refused: bool,
    /// The replicas that this node reaches.
    pub backends: Vec<Backend>,
    /// The replicas of each authentication server that is a service of the cluster.
    pub auth_servers: Vec<(Origin, Vec<Backend>)>,
}

/// The port of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Backend {
    /// Its address.
    pub address: SocketAddr,
    /// True if it gets new requests. Otherwise it only finishes its open ones.
    pub is_serving: bool,
}

impl Entry {
    fn is_guarded(&self) -> bool {
        self.is_refused || self.route.has_guard()
    }

    fn is_closer_than(&self, other: &Self) -> bool {
        self.route.priority > other.route.priority && self.route.path != other.route.path
    }

    /// False if either is refused, because its guards are then unknown.
    fn has_guards_of(&self, other: &Self) -> bool {
        let mut guards = other.route.middlewares.iter().filter(|step| step.is_guard());
        !self.is_refused && !other.is_refused && guards.all(|guard| self.route.middlewares.contains(guard))
    }
}

impl AsRef<Self> for Entry {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// The way of one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Choice<T> {
    /// This route gets it.
    Serve(T),
    /// This route would get it over HTTPS.
    RedirectToHttps(T),
    /// A replica could read its path as one that the client may not reach this way.
    Ambiguous,
    /// No route matches.
    NotFound,
}

/// Chooses among the routes of one host name.
///
/// Replicas get the path as the client wrote it, and each server cleans it in its own way. So where paths decide
/// the route, `/x/../admin` is refused, and so is `/%61dmin` or `//Admin` if `/admin` has a guard.
pub fn choose<'a, T: AsRef<Entry>>(entries: &'a [T], path: &str, is_secure: bool) -> Choice<&'a T> {
    let choice = find(entries, path, is_secure);
    let Choice::Serve(chosen) = choice else { return choice };
    if entries.iter().all(|entry| entry.as_ref().route.path.as_str().is_empty()) {
        return choice;
    }
    let Some(cleaned) = clean_path(path) else { return Choice::Ambiguous };
    let is_bypassed = |other: &T| {
        let entry = other.as_ref();
        entry.is_guarded()
            && entry.route.priority > chosen.as_ref().route.priority
            && !entry.route.path.matches(path)
            && entry.route.path.resembles(&cleaned)
    };
    if entries.iter().any(is_bypassed) { Choice::Ambiguous } else { choice }
}

/// Many files for Traefik rely on a global redirect, and guard only their secure router. So a plain request goes to
/// HTTPS if a guard waits there that the plain route lacks, and a plain route never takes a secure request.
fn find<'a, T: AsRef<Entry>>(entries: &'a [T], path: &str, is_secure: bool) -> Choice<&'a T> {
    let best_without = |scheme| {
        let matching =
            entries.iter().filter(|it| it.as_ref().route.scheme != scheme && it.as_ref().route.path.matches(path));
        matching.max_by_key(|it| (it.as_ref().route.priority, it.as_ref().is_guarded()))
    };
    let secure = best_without(Scheme::Http);
    let plain = best_without(Scheme::Https);
    let pair = secure.zip(plain).map(|(secure, plain)| (secure.as_ref(), plain.as_ref()));
    let is_only_plain = pair.is_some_and(|(secure, plain)| plain.is_closer_than(secure) && plain.is_guarded());
    if is_secure {
        return secure.filter(|_| !is_only_plain).map_or(Choice::NotFound, Choice::Serve);
    }
    let needs_https = pair.is_some_and(|(secure, plain)| secure.is_closer_than(plain) || !plain.has_guards_of(secure));
    let served = plain.filter(|_| is_only_plain || !needs_https).map(Choice::Serve);
    served.or_else(|| secure.map(Choice::RedirectToHttps)).unwrap_or(Choice::NotFound)
}

/// The path as the most lenient server reads it. Returns `None` if it has `..`: browsers remove that before they send a
/// request, and servers disagree about its meaning next to `%2f` or `//`.
#[must_use]
pub fn clean_path(path: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let mut cleaned = String::with_capacity(path.len());
    for segment in decoded.split(['/', '\\']) {
        if !cleaned.ends_with('/') {
            cleaned.push('/');
        }
        match segment.split(';').next().unwrap_or_default() {
            ".." => return None,
            "." => {}
            name => cleaned.push_str(name),
        }
    }
    Some(cleaned)
}
