//! The bodies of HTTP/1.1 on a connection that carries one request.
//!
//! They are written by hand, because callers block: they read a response on one thread while they write the request or
//! close the connection on another. hyper would need a runtime and a bridge to it for each request.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct ResponseBody {
    reader: BufReader<UnixStream>,
    chunked: bool,
    left: Option<u64>,
}

/// Writes the chunked body of a request, possibly while the response is being read.
#[derive(Debug)]
pub struct RequestBody(pub(super) UnixStream);

impl RequestBody {
    /// Sends one chunk of the body.
    ///
    /// # Errors
    /// The agent has closed the connection.
    pub fn send_chunk(&mut self, text: &[u8]) -> io::Result<()> {
        // An empty chunk ends the body (RFC 9112 section 7.1).
        self.0.write_all(&[format!("{:x}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat())
    }
}

/// Closes a response that another thread is reading.
#[derive(Debug)]
pub struct Closer(UnixStream);

impl Closer {
    /// Ends the response, and wakes a read that waits for it.
    pub fn close(&self) {
        let _already_closed = self.0.shutdown(std::net::Shutdown::Both);
    }
}

impl ResponseBody {
    pub(super) fn new(socket: UnixStream) -> Self {
        Self { reader: BufReader::new(socket), chunked: false, left: None }
    }

    /// Returns a handle with which another thread can close this response.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn closer(&self) -> io::Result<Closer> {
        self.reader.get_ref().try_clone().map(Closer)
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.reader.by_ref().take(16 * 1024).read_line(&mut line)?;
        // A line without a newline means that the agent closed the connection.
        if !line.ends_with('\n') {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }

    /// Reads the head, and returns the status.
    pub(super) fn read_head(&mut self) -> io::Result<u16> {
        let status = self.line()?;
        let code = status.split_whitespace().nth(1).and_then(|c| c.parse().ok());
        let bad = || io::Error::new(io::ErrorKind::InvalidData, format!("not an HTTP response: {status:?}"));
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
    fn next_chunk(&mut self) -> io::Result<bool> {
        let mut line = self.line()?;
        if line.is_empty() {
            line = self.line()?;
        }
        let size = line.split(';').next().unwrap_or_default();
        let size = u64::from_str_radix(size.trim(), 16)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, format!("bad chunk size {line:?}")))?;
        self.left = Some(size);
        Ok(size > 0)
    }
}

impl Read for ResponseBody {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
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
                return Err(io::ErrorKind::UnexpectedEof.into());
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
        let mut response = ResponseBody::new(ours);
        assert_eq!(response.read_head().expect("a head"), 200);
        let ended = response.read_to_end(&mut Vec::new());
        assert_eq!(ended.expect_err("it is cut").kind(), io::ErrorKind::UnexpectedEof);
    }
}
