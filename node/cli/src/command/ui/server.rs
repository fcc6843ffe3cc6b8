//! Answers the browser: the page's files for anybody, and a few routes of the agent for a browser that has logged in.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_api::{Endpoint as _, FollowChanges, StartRestore, default_timeout_ms};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::access::{Access, generate_secret, is_same_origin};
use super::http::{self, Request, send_error, send_json};
use super::log_views::{LogViews, read_last_lines};
use crate::client::Client;
use crate::failure::{Failure, Kind};

/// The maximum number of open connections. Further ones are closed immediately.
const MAX_CONNECTIONS: usize = 64;
/// The time in which a browser must send its whole request. A slow sender would otherwise hold a connection for long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for each write to the browser.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failed `accept`, which would fail again at once while descriptors are short.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A request that a browser may send once it has logged in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    /// A route of the agent whose declaration opens it to the page.
    Agent(&'static dunlin_api::Route),
    OpenLogs,
    SelectLogs,
    LastLines,
}

impl Route {
    fn of(method: &str, path: &str) -> Option<Self> {
        match (method, path) {
            ("GET", "/logs") => Some(Self::OpenLogs),
            ("POST", "/logs") => Some(Self::SelectLogs),
            ("GET", "/logs/last") => Some(Self::LastLines),
            _ => dunlin_api::all_routes()
                .find(|route| route.is_open_to_ui && route.method == method && route.match_path(path).is_some())
                .map(Self::Agent),
        }
    }
}

/// The state that all connections share.
pub(super) struct Server {
    client: Client,
    port: u16,
    access: Mutex<Access>,
    log_views: LogViews,
}

impl Server {
    pub(super) fn new(client: &Client, port: u16) -> Result<Self, Failure> {
        let access = Mutex::new(Access::new(generate_secret()?));
        Ok(Self { client: client.clone(), port, access, log_views: LogViews::default() })
    }

    /// Creates a one-time link, which replaces an unused one. The token is in the fragment, so a program that only
    /// fetches the link, such as a preview in a chat, does not use it up.
    pub(super) fn create_link(&self) -> Result<String, Failure> {
        let token = generate_secret()?;
        let link = format!("http://127.0.0.1:{}/#login={token}", self.port);
        self.access.lock().set_link(token, Instant::now());
        Ok(link)
    }

    /// Serves each connection on its own thread, until the process ends.
    pub(super) fn serve(self: &Arc<Self>, listener: &TcpListener) {
        for connection in listener.incoming() {
            match connection {
                // Each connection holds one reference.
                Ok(_) if Arc::strong_count(self) > MAX_CONNECTIONS => {}
                Ok(mut connection) => {
                    let server = Arc::clone(self);
                    // An error means that the browser has left, so there is nobody to tell.
                    std::thread::spawn(move || server.answer(&mut connection));
                }
                Err(_) => std::thread::sleep(ACCEPT_PAUSE),
            }
        }
    }

    fn answer(&self, browser: &mut TcpStream) -> io::Result<()> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        browser.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        browser.set_write_timeout(Some(WRITE_TIMEOUT))?;
        browser.set_nodelay(true)?;
        // Browsers open spare connections. One that stays silent gets no response, which a later request would read.
        browser.peek(&mut [0])?;
        let Some(request) = Request::read(DeadlineReader { browser, deadline }) else {
            return send_error(browser, 400, "the request is malformed, too large or too slow");
        };
        if !is_same_origin(request.header("host"), request.header("origin")) {
            return send_error(browser, 403, "only the page itself, at 127.0.0.1 or localhost, may send requests");
        }
        if let Some((content_type, text)) = dunlin_agent::page::find(request.path()).filter(|_| request.method == "GET")
        {
            return http::send(browser, 200, content_type, text);
        }
        if (request.method.as_str(), request.path()) == ("POST", "/login") {
            let session = self.access.lock().redeem_link(&String::from_utf8_lossy(&request.body), Instant::now());
            return match session {
                Some(session) => send_json(browser, 200, &json!({ "session": session })),
                None => send_error(browser, 401, "this link has been used or has expired"),
            };
        }
        if !self.access.lock().is_logged_in(request.header("authorization")) {
            return send_error(browser, 401, "this browser is not logged in");
        }
        match Route::of(&request.method, request.path()) {
            Some(route) => self.answer_route(route, &request, browser),
            None => send_error(browser, 404, "the page has no such route"),
        }
    }

    fn answer_route(&self, route: Route, request: &Request, browser: &mut TcpStream) -> io::Result<()> {
        let target = &request.target;
        let invalid = |error| Failure::usage(format!("the request's body is invalid: {error}"), "");
        let answer = match route {
            Route::OpenLogs => return self.log_views.stream(&self.client, browser),
            Route::Agent(route) if *route == FollowChanges::ROUTE => match self.client.forward_stream(route, target) {
                Ok(changes) => return copy_changes(changes, browser),
                Err(failure) => Err(failure),
            },
            Route::LastLines => {
                let allocation = target.strip_prefix("/logs/last?allocation=").unwrap_or_default();
                read_last_lines(&self.client, allocation).map(Value::from)
            }
            Route::Agent(route) if route.method == "GET" => self.client.forward(route, target, &[], Duration::ZERO),
            Route::Agent(route) => serde_json::from_slice::<Value>(&request.body).map_err(invalid).and_then(|body| {
                if *route == StartRestore::ROUTE && !(body.is_object() && body["to"].is_null()) {
                    return Err(Failure::usage("the page cannot write to a folder of a host", ""));
                }
                let timeout = Duration::from_millis(default_timeout_ms());
                self.client.forward(route, target, body.to_string().as_bytes(), timeout)
            }),
            Route::SelectLogs => serde_json::from_slice(&request.body)
                .map_err(invalid)
                .map(|selection| json!({ "is_open": self.log_views.select(selection) })),
        };
        match answer {
            Ok(document) => send_json(browser, 200, &document),
            Err(failure) => send_error(browser, if failure.kind == Kind::Usage { 400 } else { 502 }, failure.message()),
        }
    }
}

/// Reads from a browser, and fails once the deadline has passed.
struct DeadlineReader<'a> {
    browser: &'a mut TcpStream,
    deadline: Instant,
}

impl io::Read for DeadlineReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.browser.set_read_timeout(Some(left))?;
        io::Read::read(self.browser, buffer)
    }
}

/// Copies the stream until one side closes it. The stream's heartbeat reveals a browser that has left.
fn copy_changes(mut changes: impl io::Read, browser: &mut TcpStream) -> io::Result<()> {
    http::start_stream(browser, "text/event-stream")?;
    io::copy(&mut changes, browser).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_these_routes_of_the_agent_are_forwarded() {
        let open = dunlin_api::all_routes().filter(|route| Route::of(route.method, route.path).is_some());
        let mut open: Vec<&str> = open.map(|route| route.name).collect();
        open.sort_unstable();
        let expected = "ExplainReplica FollowChanges GetIdentity GetStatus ListBackupTargets ListCopies ListHistory \
            ListLocations ListMoves ListPastAllocations ListRevisionHistory ListRisks ListUpdates ListUsage \
            ListUsageHistory OrderNode OrderRollout OutlineService PreviewRollback RestartServices RunNow ScaleService \
            StartMove StartRestore StartRollback StartServices StopServices WhatIf";
        assert_eq!(open.join(" "), expected);
    }

    #[test]
    fn routes_outside_the_list_are_not_forwarded() {
        for (method, path) in [
            ("POST", "/v1/exec"),
            ("POST", "/v1/deploy"),
            ("POST", "/v1/tokens"),
            ("GET", "/v1/conflicts"),
            ("GET", "/v1/explain/../tokens"),
            ("DELETE", "/v1/rollouts"),
        ] {
            assert_eq!(Route::of(method, path), None, "{method} {path}");
        }
    }
}
