//! Tests of a session with a relay in the same process, and a listener in place of the agent.

use std::assert_matches;
use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use super::mux::{Mux, REQUEST_WINDOW, RESPONSE_WINDOW};
use super::session::{OpenError, Session};
use super::wire::{Frame, MAX_PAYLOAD};
use super::{relay, ssh};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    session: Session,
    agent: UnixListener,
    /// The relay's end of the link.
    link: UnixStream,
    _dir: TempDir,
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

impl Fixture {
    fn start() -> Self {
        let dir = TempDir::new().expect("a folder");
        let socket = dir.path().join("dunlin.sock");
        let agent = UnixListener::bind(&socket).expect("a socket");
        let (near, mut far) = UnixStream::pair().expect("sockets");
        far.write_all(b"a profile prints this\nand this").expect("room");
        far.set_nonblocking(true).expect("a mode");
        let link = far.try_clone().expect("a copy");
        thread::spawn(move || {
            runtime().block_on(async {
                let (input, output) = tokio::net::UnixStream::from_std(far)?.into_split();
                relay::serve(input, output, &socket).await
            })
        });
        ssh::read_greeting(&near, TIMEOUT).expect("a greeting");
        Self { session: Session::start(near, ()).expect("a session"), agent, link, _dir: dir }
    }

    /// Opens a stream, and returns the command's socket and the agent's.
    fn open(&self) -> (UnixStream, UnixStream) {
        let sockets = (self.session.open().expect("a stream"), self.agent.accept().expect("a connection").0);
        for socket in [&sockets.0, &sockets.1] {
            socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        }
        sockets
    }
}

/// Sends more than any window from one socket to the other, closes the first, and checks the bytes.
fn transfer(mut from: UnixStream, mut to: UnixStream) {
    let sent: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(3 * REQUEST_WINDOW / 251);
    let mut received = Vec::new();
    thread::scope(|scope| {
        let sent = &sent;
        scope.spawn(move || from.write_all(sent).expect("it is read"));
        to.read_to_end(&mut received).expect("all bytes");
    });
    assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
}

/// Writes until the socket accepts no more, and returns the number of bytes.
fn fill(mut socket: &UnixStream) -> usize {
    socket.set_write_timeout(Some(Duration::from_millis(200))).expect("a timeout");
    std::iter::from_fn(|| socket.write(&[0; MAX_PAYLOAD]).ok()).take(4_096).sum()
}

#[test]
fn stalled_streams_are_bounded_and_block_no_other() {
    let fixture = Fixture::start();
    let (command, agent) = fixture.open();
    let response = fill(&agent);
    let request = fill(&command);
    // The kernel buffers some bytes at each socket.
    assert!(response < RESPONSE_WINDOW + (4 << 20) && request < REQUEST_WINDOW + (4 << 20), "{response} {request}");

    let (other_command, other_agent) = fixture.open();
    transfer(other_agent, other_command);
    let (other_command, other_agent) = fixture.open();
    transfer(other_command, other_agent);

    (&command).read_exact(&mut vec![0; response]).expect("the stalled stream continues");
}

#[test]
fn dropping_a_stalled_stream_closes_the_agents_connection() {
    let fixture = Fixture::start();
    let (command, mut agent) = fixture.open();
    fill(&agent);
    drop(command);
    let ended = agent.read(&mut [0]).map_err(|error| error.kind());
    assert_matches!(ended, Ok(0) | Err(std::io::ErrorKind::ConnectionReset));
}

#[test]
fn response_arrives_if_agent_rejects_an_upload() {
    let fixture = Fixture::start();
    let (mut command, mut agent) = fixture.open();
    fill(&command);
    agent.write_all(b"no").expect("room");
    drop(agent);
    let mut response = [0; 2];
    command.read_exact(&mut response).expect("a response");
    assert_eq!(&response, b"no");
}

#[test]
fn refused_stream_leaves_the_session_open() {
    let Fixture { session, agent, _dir: dir, .. } = Fixture::start();
    drop(agent);
    std::fs::remove_file(dir.path().join("dunlin.sock")).expect("the socket");
    assert_matches!(session.open(), Err(OpenError::Refused(refusal)) if !refusal.is_denied);
    let _restarted = UnixListener::bind(dir.path().join("dunlin.sock")).expect("a socket");
    assert!(session.open().is_ok());
}

#[test]
fn lost_link_ends_streams_and_session() {
    let fixture = Fixture::start();
    let (mut command, _agent) = fixture.open();
    fixture.link.shutdown(std::net::Shutdown::Both).expect("it is open");
    assert_eq!(command.read(&mut [0]).expect("the end"), 0);
    assert_matches!(fixture.session.open(), Err(OpenError::Lost));
}

#[test]
fn peer_that_exceeds_a_limit_is_an_error() {
    runtime().block_on(async {
        let (mux, _writer) = Mux::new(tokio::io::sink(), 8, 8);
        let (socket, _peer) = tokio::net::UnixStream::pair().expect("sockets");
        mux.attach(1, socket);
        assert!(mux.dispatch(Frame::Data(1, vec![0; 8])).is_ok());
        assert!(mux.dispatch(Frame::Data(1, vec![0])).is_err());
        assert!(mux.dispatch(Frame::Credit(1, 1)).is_err());
        let long = Frame::Data(1, vec![0; MAX_PAYLOAD + 1]).encode().expect("bytes");
        assert!(Frame::read(&mut long.as_slice()).await.is_err());
    });
}

#[test]
fn frames_have_golden_bytes() {
    let refusal = super::wire::Refusal { is_denied: true, error: "e".to_owned() };
    for (frame, bytes) in [
        (Frame::Open(9), &b"\x01\0\0\0\x09\0\0\0\0"[..]),
        (Frame::Opened(9), b"\x02\0\0\0\x09\0\0\0\0"),
        (Frame::Refused(9, refusal), b"\x03\0\0\0\x09\0\0\0\x1e{\"is_denied\":true,\"error\":\"e\"}"),
        (Frame::Data(9, b"hi".to_vec()), b"\x04\0\0\0\x09\0\0\0\x02hi"),
        (Frame::Credit(9, 258), b"\x05\0\0\0\x09\0\0\0\x04\0\0\x01\x02"),
        (Frame::Close(9), b"\x06\0\0\0\x09\0\0\0\0"),
        (Frame::Heartbeat, b"\x07\0\0\0\0\0\0\0\0"),
    ] {
        assert_eq!(runtime().block_on(Frame::read(&mut &*bytes)).expect("a frame"), frame);
        assert_eq!(frame.encode().expect("bytes"), bytes);
    }
}
