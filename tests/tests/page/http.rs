//! A minimal HTTP client for servers on loopback that send `content-length`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};

use dunlin_tests::cluster::{TIMEOUT, text};

pub(crate) struct Response {
    pub(crate) status: u16,
    /// The status line and the headers, in lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

/// Sends a request such as `GET /`. The `host` header names the server unless `headers` has one.
pub(crate) fn request(port: u16, line: &str, headers: &[&str], body: &str) -> std::io::Result<Response> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(2 * TIMEOUT))?;
    let mut lines = vec![format!("{line} HTTP/1.1"), format!("content-length: {}", body.len())];
    if !headers.iter().any(|header| header.starts_with("host:")) {
        lines.push(format!("host: 127.0.0.1:{port}"));
    }
    lines.extend(headers.iter().map(ToString::to_string));
    stream.write_all(format!("{}\r\n\r\n{body}", lines.join("\r\n")).as_bytes())?;

    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let head = head.to_lowercase();
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = vec![0; length.expect("a length")];
    reader.read_exact(&mut body)?;
    Ok(Response { status, head, body: text(&body) })
}
