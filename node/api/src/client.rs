//! A blocking client. Each request has its own connection: to the agent's socket, or through another [`Transport`].

mod http;

use std::io::{self, Read, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_core::lenient;
pub use http::{Closer, RequestBody, ResponseBody};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{Effect, Endpoint, Error, ErrorBody, Loss, NoBody, Param, Route};

/// The name of the agent's socket in its data directory.
pub const SOCKET_NAME: &str = "dunlin.sock";
/// Extra time to wait for the first byte of a response, on top of the request's own timeout.
const RESPONSE_MARGIN: Duration = Duration::from_secs(15);
/// The largest response body that is read into memory.
const MAX_BODY: u64 = 64 << 20;
/// The size of an upload's chunks.
const UPLOAD_CHUNK_SIZE: u64 = 256 << 10;
/// The header of a body whose length is unknown.
const CHUNKED: &str = "transfer-encoding: chunked";

/// A way to reach an agent.
pub trait Transport: Clone {
    /// The error type of the client's methods.
    type Error: From<Error>;

    /// Opens a connection for one request.
    ///
    /// # Errors
    /// The agent is unreachable.
    fn connect(&self) -> Result<UnixStream, Self::Error>;

    /// The agent's address, for messages.
    fn address(&self) -> String;

    /// The token that each request carries. The unix socket needs none.
    fn token(&self) -> Option<&str> {
        None
    }
}

/// The socket of an agent on this host.
#[derive(Clone, Debug)]
pub struct Socket(PathBuf);

impl Socket {
    /// The socket of the agent with this data directory.
    #[must_use]
    pub fn in_dir(data_dir: &Path) -> Self {
        Self(data_dir.join(SOCKET_NAME))
    }
}

impl Transport for Socket {
    type Error = Error;

    fn connect(&self) -> Result<UnixStream, Error> {
        UnixStream::connect(&self.0).map_err(|source| Error::Connect { socket: self.0.clone(), source })
    }

    fn address(&self) -> String {
        self.0.display().to_string()
    }
}

/// A client of one agent. Every request fails with an [`Error`] if the agent is unreachable or refuses it.
///
/// A `timeout` is the time that the request itself allows the agent. The client waits 15 s longer.
#[derive(Clone, Debug)]
pub struct Client<T = Socket> {
    transport: T,
    at_least: Option<u64>,
}

/// A request without its body.
struct Head {
    route: Route,
    /// The path and the query.
    target: String,
    /// How long the agent may be silent.
    timeout: Option<Duration>,
}

impl Head {
    fn new(route: Route, target: String, timeout: Option<Duration>) -> Self {
        Self { route, target, timeout: timeout.map(|timeout| timeout + RESPONSE_MARGIN) }
    }
}

impl Client {
    /// Creates a client for the agent with this data directory.
    #[must_use]
    pub fn local(data_dir: &Path) -> Self {
        Self::new(Socket::in_dir(data_dir))
    }
}

impl<T: Transport> Client<T> {
    /// Creates a client. It connects only for a request.
    pub const fn new(transport: T) -> Self {
        Self { transport, at_least: None }
    }

    /// The client's transport.
    pub const fn transport(&self) -> &T {
        &self.transport
    }

    /// Returns a client whose reads wait until the agent has the write with this timestamp.
    #[must_use]
    pub fn at_least(&self, hlc: Option<u64>) -> Self {
        Self { transport: self.transport.clone(), at_least: hlc }
    }

    /// Sends a request that has no body and needs no time of its own.
    pub fn get<E>(&self, endpoint: E) -> Result<E::Response, T::Error>
    where
        E: Endpoint<Body = NoBody, Response: DeserializeOwned>,
    {
        self.call(endpoint, Duration::ZERO)
    }

    /// Sends a request that has no body.
    pub fn call<E>(&self, endpoint: E, timeout: Duration) -> Result<E::Response, T::Error>
    where
        E: Endpoint<Body = NoBody, Response: DeserializeOwned>,
    {
        let head = self.head(&endpoint, Some(timeout));
        self.read_document(self.open(&head, &[])?, &head, parse_response::<E>)
    }

    /// Sends a request with a JSON body.
    pub fn send<E>(&self, endpoint: E, body: &E::Body, timeout: Duration) -> Result<E::Response, T::Error>
    where
        E: Endpoint<Body: Serialize, Response: DeserializeOwned>,
    {
        let head = self.head(&endpoint, Some(timeout));
        self.read_document(self.open(&head, &to_json(body)?)?, &head, parse_response::<E>)
    }

    /// Uploads a stream of any length. The timeout starts when the upload ends.
    pub fn upload<E>(&self, endpoint: E, mut body: impl Read, timeout: Duration) -> Result<E::Response, T::Error>
    where
        E: Endpoint<Response: DeserializeOwned>,
    {
        let head = self.head(&endpoint, Some(timeout));
        let mut upload = RequestBody(self.connect(&head, CHUNKED)?);
        loop {
            let mut piece = Vec::new();
            body.by_ref().take(UPLOAD_CHUNK_SIZE).read_to_end(&mut piece).map_err(Error::Body)?;
            // An empty chunk ends the body. An agent that rejects the upload stops reading, and its response says why.
            if upload.send_chunk(&piece).is_err() || piece.is_empty() {
                return self.read_document(self.read_response(upload.0, &head)?, &head, parse_response::<E>);
            }
        }
    }

    /// Sends a request whose response streams until either side closes it.
    pub fn stream(&self, endpoint: impl Endpoint<Body = NoBody>) -> Result<ResponseBody, T::Error> {
        self.open(&self.head(&endpoint, None), &[])
    }

    /// Opens a two-way stream that lasts until either side closes it. The body starts with `first` as one line of JSON.
    pub fn open_session<E>(&self, endpoint: E, first: &E::Body) -> Result<(ResponseBody, RequestBody), T::Error>
    where
        E: Endpoint<Body: Serialize>,
    {
        let head = self.head(&endpoint, None);
        let mut line = to_json(first)?;
        line.push(b'\n');
        let socket = self.connect(&head, CHUNKED)?;
        let mut writer = RequestBody(socket.try_clone().map_err(|error| self.lost(error, &head))?);
        // The write fails if the agent has already rejected the request. The response then says why.
        let _refused = writer.send_chunk(&line);
        Ok((self.read_response(socket, &head)?, writer))
    }

    /// Passes on another program's request. `target` is the route's path with an encoded query.
    pub fn forward(&self, route: &Route, target: &str, body: &[u8], timeout: Duration) -> Result<Value, T::Error> {
        let head = Head::new(*route, target.to_owned(), Some(timeout));
        self.read_document(self.open(&head, body)?, &head, |text| serde_json::from_slice(text))
    }

    /// Passes on another program's request for a stream. `target` is the route's path with an encoded query.
    pub fn forward_stream(&self, route: &Route, target: &str) -> Result<ResponseBody, T::Error> {
        self.open(&Head::new(*route, target.to_owned(), None), &[])
    }

    fn head<E: Endpoint>(&self, endpoint: &E, timeout: Option<Duration>) -> Head {
        let at_least = self.at_least.filter(|_| E::ROUTE.effect == Effect::Read);
        let target = endpoint.to_params().with(Param::AT_LEAST.name, &at_least).to_target(&E::ROUTE);
        Head::new(E::ROUTE, target, timeout)
    }

    fn open(&self, head: &Head, body: &[u8]) -> Result<ResponseBody, T::Error> {
        let mut socket = self.connect(head, &format!("content-length: {}", body.len()))?;
        // The write fails if the agent has already rejected the request or expects no body. Read the response anyway.
        let _ignored = socket.write_all(body);
        Ok(self.read_response(socket, head)?)
    }

    /// Connects and sends the head. `length` is the header that says how the body ends.
    fn connect(&self, head: &Head, length: &str) -> Result<UnixStream, T::Error> {
        let mut socket = self.transport.connect()?;
        let login =
            self.transport.token().map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default();
        let text = format!(
            "{} {} HTTP/1.1\r\nhost: dunlin\r\nconnection: close\r\ncontent-type: application/json\r\n\
            {login}{length}\r\n\r\n",
            head.route.method, head.target
        );
        let begun = socket.set_read_timeout(head.timeout).and_then(|()| socket.write_all(text.as_bytes()));
        begun.map_err(|error| self.lost(error, head))?;
        Ok(socket)
    }

    fn read_response(&self, socket: UnixStream, head: &Head) -> Result<ResponseBody, Error> {
        let mut response = ResponseBody::new(socket);
        let status = response.read_head().map_err(|error| self.lost(error, head))?;
        if (200..300).contains(&status) {
            return Ok(response);
        }
        let text = self.read_body(response, head)?;
        Err(Error::Refused(serde_json::from_slice(&text).unwrap_or_else(|_| ErrorBody {
            error: format!("the agent returned status {status}: {}", String::from_utf8_lossy(&text)),
            kind: String::new(),
            reason: None,
            remedy: String::new(),
        })))
    }

    fn read_body(&self, response: ResponseBody, head: &Head) -> Result<Vec<u8>, Error> {
        let mut text = Vec::new();
        response.take(MAX_BODY).read_to_end(&mut text).map_err(|error| self.lost(error, head))?;
        Ok(text)
    }

    fn read_document<D>(
        &self,
        response: ResponseBody,
        head: &Head,
        parse: fn(&[u8]) -> serde_json::Result<D>,
    ) -> Result<D, T::Error> {
        let document = parse(&self.read_body(response, head)?);
        let request = format!("{} {}", head.route.method, head.target.trim_start_matches("/v1/"));
        Ok(document.map_err(|source| Error::Unreadable { request, source })?)
    }

    fn lost(&self, error: io::Error, head: &Head) -> Error {
        Error::Lost { agent: self.transport.address(), loss: Loss::new(error, head.timeout), effect: head.route.effect }
    }
}

fn parse_response<E: Endpoint<Response: DeserializeOwned>>(text: &[u8]) -> serde_json::Result<E::Response> {
    // With a constant condition, the compiler makes only one of the two parsers for each route.
    if const { E::ROUTE.is_lenient } {
        lenient::try_read(&serde_json::from_slice(text)?)
    } else {
        serde_json::from_slice(text)
    }
}

fn to_json(body: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(body).map_err(|error| Error::Body(error.into()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::{ListServices, RemoveImage, RemoveImageBody, RevokeToken};

    #[test]
    fn response_is_read_if_agent_does_not_read_whole_request() {
        let data = tempfile::tempdir().expect("a folder");
        let listener = UnixListener::bind(data.path().join(SOCKET_NAME)).expect("a socket");
        let agent = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("a connection");
            socket.read_exact(&mut [0; 4]).expect("the head is written at once");
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nnull").expect("room");
        });
        // The body is larger than the socket buffer.
        let body = RemoveImageBody { name: "x".repeat(4 << 20) };
        let response = Client::local(data.path()).send(RemoveImage.untyped(), &body, Duration::ZERO);
        assert_eq!(response.expect("a response"), Value::Null);
        agent.join().expect("it has answered");
    }

    #[test]
    fn hung_agent_is_reported_as_timeout() {
        let client = Client::local(Path::new("/srv/dunlin"));
        let head = client.head(&ListServices, Some(Duration::ZERO));
        let hangs = client.lost(io::ErrorKind::WouldBlock.into(), &head);
        assert_eq!(hangs.to_string(), "the agent at /srv/dunlin/dunlin.sock did not answer within 15 s");
        let reset = client.lost(io::ErrorKind::ConnectionReset.into(), &head);
        assert_matches!(reset, Error::Lost { loss: Loss::Disconnected, .. });
    }

    #[test]
    fn only_reads_wait_for_a_write() {
        let client = Client::local(Path::new("/srv/dunlin")).at_least(Some(7));
        assert_eq!(client.head(&ListServices, None).target, "/v1/services?at_least=7");
        assert_eq!(client.head(&RevokeToken { id: "1f".to_owned() }, None).target, "/v1/tokens/1f");
    }
}
