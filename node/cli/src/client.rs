//! The client for an agent's API: HTTP/1.1 over a unix socket, which is the agent's own or a stream of an SSH session.
//! It is written by hand because each connection carries only one request.

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::ErrorBody;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::command::{ROOT_DATA_DIR, default_data_dir};
use crate::failure::{Failure, Kind};
use crate::remote::{Address, Remote};

/// The name of the agent's socket in its data directory.
pub(crate) const SOCKET_NAME: &str = "dunlin.sock";
/// Extra time to wait for the first byte of a response, on top of the request's own timeout.
const RESPONSE_MARGIN: Duration = Duration::from_secs(15);
/// The largest response body that is read into memory.
const MAX_BODY: u64 = 64 << 20;

/// The size of an upload's chunks.
const UPLOAD_CHUNK_SIZE: u64 = 256 << 10;

/// A client of one agent. Its clones share one SSH session.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    endpoint: Endpoint,
}

#[derive(Clone, Debug)]
enum Endpoint {
    Socket(PathBuf),
    Remote(Arc<Remote>),
}

/// The facts about a request that its timeout and its error messages need.
#[derive(Clone, Copy, Debug)]
struct RequestInfo {
    /// How long the agent may take to respond.
    timeout: Option<Duration>,
    /// For a write, the command that shows whether it took effect. A write applies as soon as the agent accepts it,
    /// even if the response is lost.
    check_command: Option<&'static str>,
}

impl RequestInfo {
    fn new(method: &str, path: &str, timeout: Option<Duration>) -> Self {
        let route = path.split('?').next().unwrap_or_default();
        // Queries use POST only to send a body. A command started by `exec` stops with its connection.
        let is_query = matches!(route, "plan" | "whatif" | "images/check" | "images/prepare" | "images/endpoint");
        let is_read = method == "GET" || is_query || route == "exec";
        let check_command = match route.split('/').next().unwrap_or_default() {
            "ca" => "dunlin status --json",
            "conflicts" => "dunlin conflicts",
            "images" => "dunlin image ls",
            "network" => "dunlin network hosts",
            "nodes" | "upgrade" => "dunlin nodes",
            "registries" => "dunlin registry ls",
            "restart" | "rollouts" => "dunlin rollout status",
            "tokens" => "dunlin token ls",
            "volumes" => "dunlin volume ls",
            _ => "dunlin services",
        };
        Self { timeout, check_command: (!is_read).then_some(check_command) }
    }
}

/// A response whose body has not been read yet.
pub(crate) struct ResponseBody {
    reader: BufReader<UnixStream>,
    chunked: bool,
    left: Option<u64>,
}

/// Writes the chunked body of a request, possibly while the response is being read.
pub(crate) struct RequestBody(UnixStream);

impl RequestBody {
    /// Sends one chunk of the body.
    pub(crate) fn send_chunk(&mut self, text: &[u8]) -> std::io::Result<()> {
        // An empty chunk ends the body (RFC 9112 section 7.1).
        self.0.write_all(&[format!("{:x}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat())
    }
}

/// Closes a response that another thread is reading.
pub(crate) struct Closer(UnixStream);

impl Closer {
    /// Ends the response, and wakes a read that waits for it.
    pub(crate) fn close(&self) {
        let _already_closed = self.0.shutdown(std::net::Shutdown::Both);
    }
}

/// Percent-encodes text for a query string (RFC 3986 section 2.1).
pub(crate) fn percent_encode(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'/');
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

/// The hint for a missing agent. It suggests `sudo` if the socket is in this user's default data directory and root's
/// data directory exists.
fn missing_agent_hint(socket: &Path, own: &Path, root_dir: &Path) -> &'static str {
    if own != root_dir && socket.starts_with(own) && root_dir.exists() {
        return "sudo dunlin ..., because the agent on this host runs as root";
    }
    "start one with `dunlin agent`, or set its directory with --data-dir"
}

impl Client {
    /// Creates a client for the agent with this data directory.
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { endpoint: Endpoint::Socket(data_dir.join(SOCKET_NAME)) }
    }

    /// Creates a client for an agent on another host.
    pub(crate) fn remote(remote: Remote) -> Self {
        Self { endpoint: Endpoint::Remote(Arc::new(remote)) }
    }

    /// The address that is in use, if the agent is on another host.
    pub(crate) fn remote_address(&self) -> Option<Address> {
        match &self.endpoint {
            Endpoint::Socket(_) => None,
            Endpoint::Remote(remote) => Some(remote.address()),
        }
    }

    /// Sends a GET request and parses the JSON response.
    ///
    /// # Errors
    /// The agent is unreachable or returns an error.
    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call("GET", path, None, RESPONSE_MARGIN)
    }

    /// Sends a POST request with a JSON body. `timeout` is the request's own timeout.
    ///
    /// # Errors
    /// The agent is unreachable or returns an error.
    pub(crate) fn post<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
        timeout: Duration,
    ) -> Result<T, Failure> {
        let body = serde_json::to_vec(body).map_err(|e| Failure::failed(e.to_string()))?;
        self.call("POST", path, Some(body), timeout + RESPONSE_MARGIN)
    }

    /// Sends a DELETE request. `timeout` is the request's own timeout.
    ///
    /// # Errors
    /// The agent is unreachable or returns an error.
    pub(crate) fn delete<T: DeserializeOwned>(&self, path: &str, timeout: Duration) -> Result<T, Failure> {
        self.call("DELETE", path, None, timeout + RESPONSE_MARGIN)
    }

    fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
        timeout: Duration,
    ) -> Result<T, Failure> {
        let request = RequestInfo::new(method, path, Some(timeout));
        self.read_document(self.open(method, path, body, request)?, method, path, request)
    }

    /// Uploads a stream of any length. The agent must respond within `timeout` after the upload ends.
    ///
    /// # Errors
    /// Reading the stream fails, or the agent is unreachable or returns an error.
    pub(crate) fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        mut body: impl Read,
        timeout: Duration,
    ) -> Result<T, Failure> {
        let request = RequestInfo::new("PUT", path, Some(timeout + RESPONSE_MARGIN));
        let mut upload = RequestBody(self.connect("PUT", path, "transfer-encoding: chunked", request)?);
        loop {
            let mut piece = Vec::new();
            body.by_ref()
                .take(UPLOAD_CHUNK_SIZE)
                .read_to_end(&mut piece)
                .map_err(|e| Failure::failed(e.to_string()))?;
            // An empty chunk ends the body. An agent that rejects the upload stops reading, and its response says why.
            if upload.send_chunk(&piece).is_err() || piece.is_empty() {
                return self.read_document(self.read_response(upload.0, request)?, "PUT", path, request);
            }
        }
    }

    fn read_document<T: DeserializeOwned>(
        &self,
        mut response: ResponseBody,
        method: &str,
        path: &str,
        request: RequestInfo,
    ) -> Result<T, Failure> {
        let mut text = Vec::new();
        response.by_ref().take(MAX_BODY).read_to_end(&mut text).map_err(|e| self.io_failure(&e, request))?;
        serde_json::from_slice(&text).map_err(|e| {
            Failure::failed(format!(
                "cannot parse the agent's response to {method} {path}: {e}; is the agent another version?"
            ))
        })
    }

    /// Sends a GET request whose response streams until either side closes it.
    ///
    /// # Errors
    /// The agent is unreachable or returns an error.
    pub(crate) fn stream(&self, path: &str) -> Result<ResponseBody, Failure> {
        self.open("GET", path, None, RequestInfo::new("GET", path, None))
    }

    /// Opens a two-way stream that lasts until either side closes it. The body starts with `first` as one line of JSON.
    ///
    /// # Errors
    /// The agent is unreachable or returns an error.
    pub(crate) fn open_session<B: Serialize>(
        &self,
        path: &str,
        first: &B,
    ) -> Result<(ResponseBody, RequestBody), Failure> {
        let request = RequestInfo::new("POST", path, None);
        let broken = |e: std::io::Error| self.io_failure(&e, request);
        let mut line = serde_json::to_vec(first).map_err(|e| Failure::failed(e.to_string()))?;
        line.push(b'\n');
        let socket = self.connect("POST", path, "transfer-encoding: chunked", request)?;
        let mut writer = RequestBody(socket.try_clone().map_err(broken)?);
        // The write fails if the agent has already rejected the request. The response then says why.
        let _refused = writer.send_chunk(&line);
        Ok((self.read_response(socket, request)?, writer))
    }

    fn open(
        &self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
        request: RequestInfo,
    ) -> Result<ResponseBody, Failure> {
        let body = body.unwrap_or_default();
        let mut socket = self.connect(method, path, &format!("content-length: {}", body.len()), request)?;
        // The write fails if the agent has already rejected the request or expects no body. Read the response anyway.
        let _ignored = socket.write_all(&body);
        self.read_response(socket, request)
    }

    /// Connects and sends the request head. `length` is the header that says how the body ends.
    fn connect(&self, method: &str, path: &str, length: &str, request: RequestInfo) -> Result<UnixStream, Failure> {
        let mut socket = match &self.endpoint {
            Endpoint::Socket(path) => UnixStream::connect(path).map_err(|e| Self::connect_failure(path, &e))?,
            Endpoint::Remote(remote) => remote.open()?,
        };
        let head = format!(
            "{method} /v1/{path} HTTP/1.1\r\nhost: dunlin\r\nconnection: close\r\ncontent-type: application/json\r\n\
             {length}\r\n\r\n"
        );
        let begun = socket.set_read_timeout(request.timeout).and_then(|()| socket.write_all(head.as_bytes()));
        begun.map_err(|e| self.io_failure(&e, request))?;
        Ok(socket)
    }

    fn read_response(&self, socket: UnixStream, request: RequestInfo) -> Result<ResponseBody, Failure> {
        let broken = |e: std::io::Error| self.io_failure(&e, request);
        let mut response = ResponseBody { reader: BufReader::new(socket), chunked: false, left: None };
        let status = response.read_head().map_err(broken)?;
        if (200..300).contains(&status) {
            return Ok(response);
        }
        let mut text = Vec::new();
        response.by_ref().take(MAX_BODY).read_to_end(&mut text).map_err(broken)?;
        let unreadable = || ErrorBody {
            error: format!("the agent returned status {status}: {}", String::from_utf8_lossy(&text)),
            kind: String::new(),
            reason: None,
            remedy: String::new(),
        };
        Err(Failure::from_api(serde_json::from_slice(&text).unwrap_or_else(|_| unreadable())))
    }

    fn connect_failure(socket: &Path, error: &std::io::Error) -> Failure {
        let at = socket.display();
        match error.kind() {
            std::io::ErrorKind::PermissionDenied => Failure::new(
                Kind::Failed,
                format!("permission denied for {at}"),
                "run this as root, or as a member of the group that owns the socket",
            ),
            _ => Failure::new(
                Kind::Failed,
                format!("no agent answers at {at}: {error}"),
                missing_agent_hint(socket, &default_data_dir(), Path::new(ROOT_DATA_DIR)),
            ),
        }
    }

    /// Describes an I/O error that left the response missing or incomplete.
    fn io_failure(&self, error: &std::io::Error, RequestInfo { timeout, check_command }: RequestInfo) -> Failure {
        use std::io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
        let at = match &self.endpoint {
            Endpoint::Socket(path) => path.display().to_string(),
            Endpoint::Remote(remote) => remote.address().to_string(),
        };
        let (kind, what, remedy) = match (error.kind(), timeout) {
            (WouldBlock | TimedOut, Some(timeout)) => (
                Kind::TimedOut,
                format!("the agent at {at} did not answer within {} s", timeout.as_secs()),
                "check its process and its log (`journalctl -u dunlin` under systemd)",
            ),
            (UnexpectedEof | ConnectionReset | BrokenPipe, _) => {
                (Kind::Failed, format!("the agent at {at} disconnected before it answered"), "dunlin status")
            }
            _ => (Kind::Failed, format!("cannot talk to the agent at {at}: {error}"), "dunlin status"),
        };
        if let Some(check_command) = check_command {
            let remedy = format!("check `{check_command}` on this or another node before you retry");
            return Failure::new(kind, format!("{what}; the change may have been applied anyway"), remedy);
        }
        Failure::new(kind, what, remedy)
    }
}

impl ResponseBody {
    /// Returns a handle with which another thread can close this response.
    pub(crate) fn closer(&self) -> std::io::Result<Closer> {
        self.reader.get_ref().try_clone().map(Closer)
    }

    fn line(&mut self) -> std::io::Result<String> {
        let mut line = String::new();
        self.reader.by_ref().take(16 * 1024).read_line(&mut line)?;
        // A line without a newline means that the agent closed the connection.
        if !line.ends_with('\n') {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }

    fn read_head(&mut self) -> std::io::Result<u16> {
        let status = self.line()?;
        let code = status.split_whitespace().nth(1).and_then(|c| c.parse().ok());
        let bad = || std::io::Error::new(std::io::ErrorKind::InvalidData, format!("not an HTTP response: {status:?}"));
        let code = code.ok_or_else(bad)?;
        loop {
            let line = self.line()?.to_ascii_lowercase();
            if line.is_empty() {
                return Ok(code);
            }
            let value =
                |name: &str| line.strip_prefix(name).and_then(|v| v.strip_prefix(':')).map(|v| v.trim().to_owned());
            if let Some(length) = value("content-length") {
                self.left = length.parse().ok();
            }
            if value("transfer-encoding").is_some_and(|v| v.contains("chunked")) {
                self.chunked = true;
                self.left = Some(0);
            }
        }
    }

    /// Reads the size of the next chunk (RFC 9112 section 7.1). Returns false for the last chunk.
    fn next_chunk(&mut self) -> std::io::Result<bool> {
        let mut line = self.line()?;
        if line.is_empty() {
            line = self.line()?;
        }
        let size = line.split(';').next().unwrap_or_default();
        let size = u64::from_str_radix(size.trim(), 16)
            .map_err(|_| std::io::Error::new(std::io::ErrorKind::InvalidData, format!("bad chunk size {line:?}")))?;
        self.left = Some(size);
        Ok(size > 0)
    }
}

impl Read for ResponseBody {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.chunked && self.left == Some(0) && !self.next_chunk()? {
            self.chunked = false;
        }
        // Return early: a read of zero bytes would still block on the socket.
        if self.left == Some(0) {
            return Ok(0);
        }
        let most = self.left.map_or(buffer.len(), |left| buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX)));
        let Some(window) = buffer.get_mut(..most) else { return Ok(0) };
        let n = self.reader.read(window)?;
        if let Some(left) = &mut self.left {
            if n == 0 && most > 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            *left -= n as u64;
        }
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_response_is_an_error() {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        theirs.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n8\r\nhalf").expect("room");
        drop(theirs);
        let mut response = ResponseBody { reader: BufReader::new(ours), chunked: false, left: None };
        assert_eq!(response.read_head().expect("a head"), 200);
        let ended = response.read_to_end(&mut Vec::new());
        assert_eq!(ended.expect_err("it is cut").kind(), std::io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn response_is_read_if_agent_does_not_read_whole_request() {
        let data = std::env::temp_dir().join(format!("dunlin-client-{}", std::process::id()));
        std::fs::create_dir_all(&data).expect("a folder");
        let client = Client::new(&data);
        let listener = std::os::unix::net::UnixListener::bind(data.join(SOCKET_NAME)).expect("a socket");
        let agent = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("a connection");
            socket.read_exact(&mut [0; 4]).expect("the head is written at once");
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nnull").expect("room");
        });
        // The body is larger than the socket buffer.
        let body = "x".repeat(4 << 20);
        let response: Result<Option<u8>, Failure> = client.post("scale", &body, Duration::ZERO);
        assert_eq!(response.map_err(|failure| failure.message().to_owned()), Ok(None));
        agent.join().expect("it has answered");
        std::fs::remove_dir_all(&data).expect("the folder");
    }

    #[test]
    fn hung_agent_is_reported_as_timeout() {
        let client = Client::new(Path::new("/srv/dunlin"));
        let request = RequestInfo::new("GET", "services", Some(RESPONSE_MARGIN));
        let hangs = client.io_failure(&std::io::ErrorKind::WouldBlock.into(), request);
        assert_eq!(hangs.kind, Kind::TimedOut);
        assert_eq!(hangs.message(), "the agent at /srv/dunlin/dunlin.sock did not answer within 15 s");
        assert_eq!(client.io_failure(&std::io::ErrorKind::ConnectionReset.into(), request).kind, Kind::Failed);
    }

    #[test]
    fn lost_response_to_write_warns_that_it_may_have_been_applied() {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        drop(theirs);
        let mut response = ResponseBody { reader: BufReader::new(ours), chunked: false, left: None };
        let ended = response.read_head().expect_err("nobody answers");
        let client = Client::new(Path::new("/srv/dunlin"));
        let message = |method, path| {
            client.io_failure(&ended, RequestInfo::new(method, path, Some(RESPONSE_MARGIN))).message().to_owned()
        };
        for (method, path) in [("POST", "scale"), ("DELETE", "tokens/1f")] {
            let what = message(method, path);
            assert!(
                what.contains("disconnected before it answered") && what.contains("may have been applied"),
                "{what}"
            );
        }
        for (method, path) in
            [("GET", "services"), ("POST", "plan?at-least=7"), ("POST", "images/check"), ("POST", "images/prepare")]
        {
            assert!(!message(method, path).contains("applied"), "{method} {path}");
        }
    }

    #[test]
    fn each_write_names_the_command_that_shows_its_effect() {
        for (method, path, check_command) in [
            ("POST", "scale", "dunlin services"),
            ("POST", "tokens", "dunlin token ls"),
            ("DELETE", "volumes/shop_data?forget=true", "dunlin volume ls"),
            ("POST", "nodes/remove", "dunlin nodes"),
            ("POST", "network/pool?range=10.9.0.0/16", "dunlin network hosts"),
            ("POST", "images/remove", "dunlin image ls"),
            ("POST", "ca/rotate", "dunlin status --json"),
        ] {
            assert_eq!(RequestInfo::new(method, path, None).check_command, Some(check_command), "{method} {path}");
        }
    }

    #[test]
    fn non_root_user_gets_sudo_hint_if_root_has_an_agent() {
        // Any existing directory can stand for root's data directory.
        let own = Path::new("/home/ann/dunlin");
        let there = Path::new("/");
        let gone = Path::new("/none");
        let remedy = |data: &str, root_dir| missing_agent_hint(&Path::new(data).join(SOCKET_NAME), own, root_dir);
        assert!(remedy("/home/ann/dunlin", there).starts_with("sudo dunlin"));
        for other in
            [remedy("/home/ann/dunlin", gone), remedy("/srv/dunlin", there), missing_agent_hint(there, there, there)]
        {
            assert!(other.contains("dunlin agent"), "{other}");
        }
    }
}
