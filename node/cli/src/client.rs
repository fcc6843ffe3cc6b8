//! The way to the local agent: HTTP/1.1 over its unix socket, written by hand because one request a connection is all there is.

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_agent::api::types::ErrorBody;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::command::{OF_ROOT, default_data_dir};
use crate::failure::{Failure, Kind};

/// Longest wait for an answer's first byte beyond the time that the request itself allows.
const SLACK: Duration = Duration::from_secs(15);
/// Largest answer that is read whole.
const MAX_BODY: u64 = 64 << 20;

/// The size of an upload's chunks.
const UPLOAD_PIECE: u64 = 256 << 10;

/// A client of one agent.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    socket: PathBuf,
}

/// What matters of a request while its answer is awaited.
#[derive(Clone, Copy, Debug)]
struct Asked {
    /// How long the agent has for it.
    within: Option<Duration>,
    /// Of a write, what shows whether it is in force: it is as soon as the agent has taken it, also if no answer comes.
    shown_by: Option<&'static str>,
}

impl Asked {
    fn new(method: &str, path: &str, within: Option<Duration>) -> Self {
        let what = path.split(['/', '?']).next().unwrap_or_default();
        // The first two only ask; they take a file along. What the last one begins ends with it.
        let is_question = method == "GET" || matches!(what, "plan" | "whatif" | "exec");
        let shown_by = match what {
            "ca" => "dunlin status --json",
            "conflicts" => "dunlin conflicts",
            "images" => "dunlin image ls",
            "nodes" => "dunlin nodes",
            "registries" => "dunlin registry ls",
            "tokens" => "dunlin token ls",
            "volumes" => "dunlin volume ls",
            _ => "dunlin services",
        };
        Self { within, shown_by: (!is_question).then_some(shown_by) }
    }
}

/// An answer whose body is still to be read.
pub(crate) struct Streaming {
    reader: BufReader<UnixStream>,
    chunked: bool,
    left: Option<u64>,
}

/// A request whose body goes on while its answer is read.
pub(crate) struct Speaking(UnixStream);

impl Speaking {
    /// Goes on with this, which is not empty.
    pub(crate) fn say(&mut self, text: &[u8]) -> std::io::Result<()> {
        // A chunk (RFC 9112 section 7.1); an empty one would be the last.
        self.0.write_all(&[format!("{:x}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat())
    }
}

/// A text as part of a query (RFC 3986 section 2.1).
pub(crate) fn percent(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'/');
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

/// What to do where no agent answers, by this user's own data directory and root's.
fn whom_else(socket: &Path, own: &Path, of_root: &Path) -> &'static str {
    if own != of_root && socket.starts_with(own) && of_root.exists() {
        return "sudo dunlin ..., as the agent of this host runs as root";
    }
    "start one with `dunlin agent`, or name its directory with --data-dir"
}

impl Client {
    /// Of the agent whose data directory this is.
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { socket: data_dir.join("dunlin.sock") }
    }

    /// Reads a document.
    ///
    /// # Errors
    /// If the agent is not there, or says no.
    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call("GET", path, None, SLACK)
    }

    /// Writes a document, within the time that the request itself allows.
    ///
    /// # Errors
    /// If the agent is not there, or says no.
    pub(crate) fn post<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
        within: Duration,
    ) -> Result<T, Failure> {
        let body = serde_json::to_vec(body).map_err(|e| Failure::failed(e.to_string()))?;
        self.call("POST", path, Some(body), within + SLACK)
    }

    /// Deletes something, within this time.
    ///
    /// # Errors
    /// If the agent is not there, or says no.
    pub(crate) fn delete<T: DeserializeOwned>(&self, path: &str, within: Duration) -> Result<T, Failure> {
        self.call("DELETE", path, None, within + SLACK)
    }

    fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
        within: Duration,
    ) -> Result<T, Failure> {
        let asked = Asked::new(method, path, Some(within));
        self.read_document(self.open(method, path, body, asked)?, method, path, asked)
    }

    /// Uploads a stream of any length. The agent has `within` to answer after its end.
    ///
    /// # Errors
    /// If the stream fails, or the agent is not there, or says no.
    pub(crate) fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        mut body: impl Read,
        within: Duration,
    ) -> Result<T, Failure> {
        let asked = Asked::new("PUT", path, Some(within + SLACK));
        let mut upload = Speaking(self.connect("PUT", path, "transfer-encoding: chunked", asked)?);
        loop {
            let mut piece = Vec::new();
            body.by_ref().take(UPLOAD_PIECE).read_to_end(&mut piece).map_err(|e| Failure::failed(e.to_string()))?;
            // An empty chunk ends the body. An agent that refuses stops reading, and its answer says why.
            if upload.say(&piece).is_err() || piece.is_empty() {
                return self.read_document(self.answer(upload.0, asked)?, "PUT", path, asked);
            }
        }
    }

    fn read_document<T: DeserializeOwned>(
        &self,
        mut answer: Streaming,
        method: &str,
        path: &str,
        asked: Asked,
    ) -> Result<T, Failure> {
        let mut text = Vec::new();
        answer.by_ref().take(MAX_BODY).read_to_end(&mut text).map_err(|e| self.broken(&e, asked))?;
        serde_json::from_slice(&text).map_err(|e| {
            Failure::failed(format!(
                "the agent's answer to {method} {path} cannot be read: {e}; is it another version?"
            ))
        })
    }

    /// Opens a stream that lasts until either side ends it.
    ///
    /// # Errors
    /// If the agent is not there, or says no.
    pub(crate) fn stream(&self, path: &str) -> Result<Streaming, Failure> {
        self.open("GET", path, None, Asked::new("GET", path, None))
    }

    /// Begins a talk that lasts until either side ends it: a document on a line, then whatever is said.
    ///
    /// # Errors
    /// If the agent is not there, or says no.
    pub(crate) fn converse<B: Serialize>(&self, path: &str, first: &B) -> Result<(Streaming, Speaking), Failure> {
        let asked = Asked::new("POST", path, None);
        let broken = |e: std::io::Error| self.broken(&e, asked);
        let mut line = serde_json::to_vec(first).map_err(|e| Failure::failed(e.to_string()))?;
        line.push(b'\n');
        let socket = self.connect("POST", path, "transfer-encoding: chunked", asked)?;
        let mut speaking = Speaking(socket.try_clone().map_err(broken)?);
        // Who has said no by now does not listen any more: the answer tells.
        let _refused = speaking.say(&line);
        Ok((self.answer(socket, asked)?, speaking))
    }

    fn open(&self, method: &str, path: &str, body: Option<Vec<u8>>, asked: Asked) -> Result<Streaming, Failure> {
        let body = body.unwrap_or_default();
        let mut socket = self.connect(method, path, &format!("content-length: {}", body.len()), asked)?;
        // Who has said no by now, or wants no body, does not listen any more: the answer tells.
        let _unheard = socket.write_all(&body);
        self.answer(socket, asked)
    }

    /// Begins a request; `length` says where its body ends.
    fn connect(&self, method: &str, path: &str, length: &str, asked: Asked) -> Result<UnixStream, Failure> {
        let mut socket = UnixStream::connect(&self.socket).map_err(|e| self.absent(&e))?;
        let head = format!(
            "{method} /v1/{path} HTTP/1.1\r\nhost: dunlin\r\nconnection: close\r\ncontent-type: application/json\r\n\
             {length}\r\n\r\n"
        );
        let begun = socket.set_read_timeout(asked.within).and_then(|()| socket.write_all(head.as_bytes()));
        begun.map_err(|e| self.broken(&e, asked))?;
        Ok(socket)
    }

    fn answer(&self, socket: UnixStream, asked: Asked) -> Result<Streaming, Failure> {
        let broken = |e: std::io::Error| self.broken(&e, asked);
        let mut answer = Streaming { reader: BufReader::new(socket), chunked: false, left: None };
        let status = answer.read_head().map_err(broken)?;
        if (200..300).contains(&status) {
            return Ok(answer);
        }
        let mut text = Vec::new();
        answer.by_ref().take(MAX_BODY).read_to_end(&mut text).map_err(broken)?;
        let unreadable = || ErrorBody {
            error: format!("the agent answered {status}: {}", String::from_utf8_lossy(&text)),
            kind: String::new(),
            reason: None,
            remedy: String::new(),
        };
        Err(Failure::from_api(serde_json::from_slice(&text).unwrap_or_else(|_| unreadable())))
    }

    fn absent(&self, error: &std::io::Error) -> Failure {
        let at = self.socket.display();
        match error.kind() {
            std::io::ErrorKind::PermissionDenied => Failure::new(
                Kind::Failed,
                format!("no permission for {at}"),
                "run this as root, or as a member of the group that owns the socket",
            ),
            _ => Failure::new(
                Kind::Failed,
                format!("no agent answers at {at}: {error}"),
                whom_else(&self.socket, &default_data_dir(), Path::new(OF_ROOT)),
            ),
        }
    }

    /// The answer did not come, or not all of it.
    fn broken(&self, error: &std::io::Error, Asked { within, shown_by }: Asked) -> Failure {
        use std::io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
        let at = self.socket.display();
        let (kind, what, remedy) = match (error.kind(), within) {
            (WouldBlock | TimedOut, Some(within)) => (
                Kind::TimedOut,
                format!("the agent at {at} did not answer within {} s", within.as_secs()),
                "look at its process and its log (`journalctl -u dunlin` where systemd runs it)",
            ),
            (UnexpectedEof | ConnectionReset | BrokenPipe, _) => {
                (Kind::Failed, format!("the agent at {at} ended before it had answered"), "dunlin status")
            }
            _ => (Kind::Failed, format!("talking to the agent at {at}: {error}"), "dunlin status"),
        };
        if let Some(shown_by) = shown_by {
            let remedy = format!("`{shown_by}`, here or at another node, before you say it again");
            return Failure::new(kind, format!("{what}; what you asked for may be in force all the same"), remedy);
        }
        Failure::new(kind, what, remedy)
    }
}

impl Streaming {
    fn line(&mut self) -> std::io::Result<String> {
        let mut line = String::new();
        self.reader.by_ref().take(16 * 1024).read_line(&mut line)?;
        // An agent ends each of its lines, unless it ends itself.
        if !line.ends_with('\n') {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }

    fn read_head(&mut self) -> std::io::Result<u16> {
        let status = self.line()?;
        let code = status.split_whitespace().nth(1).and_then(|c| c.parse().ok());
        let bad = || std::io::Error::new(std::io::ErrorKind::InvalidData, format!("no HTTP answer: {status:?}"));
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

    /// Begins the next chunk (RFC 9112 section 7.1); false at the last one.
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

impl Read for Streaming {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.chunked && self.left == Some(0) && !self.next_chunk()? {
            self.chunked = false;
        }
        // Asked for nothing, the socket would still be waited for.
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
    fn an_answer_that_breaks_off_does_not_look_complete() {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        theirs.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n8\r\nhalf").expect("room");
        drop(theirs);
        let mut answer = Streaming { reader: BufReader::new(ours), chunked: false, left: None };
        assert_eq!(answer.read_head().expect("a head"), 200);
        let ended = answer.read_to_end(&mut Vec::new());
        assert_eq!(ended.expect_err("it is cut").kind(), std::io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn an_answer_is_read_though_nobody_listened_to_the_end() {
        let data = std::env::temp_dir().join(format!("dunlin-client-{}", std::process::id()));
        std::fs::create_dir_all(&data).expect("a folder");
        let client = Client::new(&data);
        let listener = std::os::unix::net::UnixListener::bind(&client.socket).expect("a socket");
        let agent = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("somebody asks");
            socket.read_exact(&mut [0; 4]).expect("the head is written at once");
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nnull").expect("room");
        });
        // More than a socket holds.
        let body = "x".repeat(4 << 20);
        let answer: Result<Option<u8>, Failure> = client.post("scale", &body, Duration::ZERO);
        assert_eq!(answer.map_err(|failure| failure.what().to_owned()), Ok(None));
        agent.join().expect("it has answered");
        std::fs::remove_dir_all(&data).expect("the folder");
    }

    #[test]
    fn an_agent_that_hangs_is_told_as_one() {
        let client = Client::new(Path::new("/srv/dunlin"));
        let asked = Asked::new("GET", "services", Some(SLACK));
        let hangs = client.broken(&std::io::ErrorKind::WouldBlock.into(), asked);
        assert_eq!(hangs.kind, Kind::TimedOut);
        assert_eq!(hangs.what(), "the agent at /srv/dunlin/dunlin.sock did not answer within 15 s");
        assert_eq!(client.broken(&std::io::ErrorKind::ConnectionReset.into(), asked).kind, Kind::Failed);
    }

    #[test]
    fn a_write_whose_agent_ends_before_it_answers_may_be_in_force() {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        drop(theirs);
        let mut answer = Streaming { reader: BufReader::new(ours), chunked: false, left: None };
        let ended = answer.read_head().expect_err("nobody answers");
        let client = Client::new(Path::new("/srv/dunlin"));
        let told = |method, path| client.broken(&ended, Asked::new(method, path, Some(SLACK))).what().to_owned();
        for (method, path) in [("POST", "scale"), ("DELETE", "tokens/1f")] {
            let what = told(method, path);
            assert!(what.contains("ended before it had answered") && what.contains("may be in force"), "{what}");
        }
        for (method, path) in [("GET", "services"), ("POST", "plan?at-least=7")] {
            assert!(!told(method, path).contains("in force"), "{method} {path}");
        }
    }

    #[test]
    fn whether_a_write_is_in_force_is_looked_up_where_it_shows() {
        for (method, path, shown_by) in [
            ("POST", "scale", "dunlin services"),
            ("POST", "tokens", "dunlin token ls"),
            ("DELETE", "volumes/shop_data?forget=true", "dunlin volume ls"),
            ("POST", "nodes/remove", "dunlin nodes"),
            ("POST", "ca/rotate", "dunlin status --json"),
        ] {
            assert_eq!(Asked::new(method, path, None).shown_by, Some(shown_by), "{method} {path}");
        }
    }

    #[test]
    fn who_is_not_root_is_led_to_the_agent_that_is() {
        // Any folder that is there will do.
        let (own, there, gone) = (Path::new("/home/ann/dunlin"), Path::new("/"), Path::new("/none"));
        let remedy = |data: &str, of_root| whom_else(&Client::new(Path::new(data)).socket, own, of_root);
        assert!(remedy("/home/ann/dunlin", there).starts_with("sudo dunlin"));
        for other in [remedy("/home/ann/dunlin", gone), remedy("/srv/dunlin", there), whom_else(there, there, there)] {
            assert!(other.contains("dunlin agent"), "{other}");
        }
    }
}
