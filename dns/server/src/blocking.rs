//! A blocking DNS client, for callers without a runtime. [`look_up`](crate::look_up) is the asynchronous one.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

/// Sends questions to one server, each from a socket of its own.
#[derive(Clone, Copy, Debug)]
pub struct BlockingClient {
    /// The server's address.
    pub server: SocketAddr,
    /// The longest wait for a connection or an answer.
    pub timeout: Duration,
}

impl BlockingClient {
    /// Asks over UDP, and again over TCP if that brings no whole answer.
    ///
    /// # Errors
    /// The name is invalid, or the server sends no answer.
    pub fn ask(self, name: &str, kind: RecordType) -> io::Result<Message> {
        match self.ask_over_udp(name, kind) {
            Ok(answer) if !answer.truncation => Ok(answer),
            Ok(_) | Err(_) => self.exchange_over_tcp(&make_question(name, kind)?.to_vec().map_err(io::Error::other)?),
        }
    }

    /// Sends one datagram. The answer may be truncated.
    ///
    /// # Errors
    /// The name is invalid, or the server sends no answer to this question.
    pub fn ask_over_udp(self, name: &str, kind: RecordType) -> io::Result<Message> {
        let question = make_question(name, kind)?;
        let any: IpAddr =
            if self.server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        socket.set_read_timeout(Some(self.timeout))?;
        // A connected socket reports a refusal at once.
        socket.connect(self.server)?;
        socket.send(&question.to_vec().map_err(io::Error::other)?)?;

        let mut bytes = [0; 4_096];
        let length = socket.recv(&mut bytes)?;
        let answer = Message::from_vec(&bytes[..length]).map_err(io::Error::other)?;
        if answer.id == question.id { Ok(answer) } else { Err(io::Error::other("the answer has another id")) }
    }

    /// Sends an encoded message of any kind, such as a signed update.
    ///
    /// # Errors
    /// The message exceeds 64 KiB, or the server sends no answer.
    pub fn exchange_over_tcp(self, message: &[u8]) -> io::Result<Message> {
        let mut length = u16::try_from(message.len()).map_err(io::Error::other)?.to_be_bytes();
        let mut stream = TcpStream::connect_timeout(&self.server, self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.write_all(&[&length, message].concat())?;

        stream.read_exact(&mut length)?;
        let mut answer = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut answer)?;
        Message::from_vec(&answer).map_err(io::Error::other)
    }
}

/// Parses a name that has no dot at its end.
///
/// # Errors
/// DNS does not allow the name.
pub fn parse_name(name: &str) -> io::Result<Name> {
    Name::from_ascii(format!("{name}.")).map_err(io::Error::other)
}

fn make_question(name: &str, kind: RecordType) -> io::Result<Message> {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(parse_name(name)?, kind));
    Ok(question)
}
