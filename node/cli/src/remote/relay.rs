//! `dunlin relay`: the remote end of a session. It joins each stream on its standard input and output to a connection
//! to the agent's socket, with the permissions of the user who logged in.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use nix::unistd::{User, geteuid};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::mux::{HEARTBEAT_INTERVAL, Mux, REQUEST_WINDOW, RESPONSE_WINDOW};
use super::wire::{Frame, GREETING_WORD, Greeting, MAX_PAYLOAD, Refusal, VERSION};

/// The most streams of one session. The agent serves no more clients at once.
const MAX_STREAMS: usize = 640;

/// Serves one session until its input ends.
///
/// # Errors
/// The link fails, or the command breaks the protocol.
pub(crate) fn run(socket: &Path) -> io::Result<()> {
    let as_file = |fd: BorrowedFd<'_>| fd.try_clone_to_owned().map(|fd| tokio::fs::File::from_std(fd.into()));
    let input = as_file(io::stdin().as_fd())?;
    let output = as_file(io::stdout().as_fd())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
    let ended = runtime.block_on(serve(input, output, socket));
    // Dropping the runtime would wait for a read of standard input.
    runtime.shutdown_background();
    match ended {
        Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) => Ok(()),
        ended => ended,
    }
}

pub(super) async fn serve(
    input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    socket: &Path,
) -> io::Result<()> {
    let user = User::from_uid(geteuid()).ok().flatten().map_or_else(|| geteuid().to_string(), |user| user.name);
    let greeting = serde_json::to_string(&Greeting { user, socket: socket.display().to_string() })?;
    // The first newline ends any unfinished line of the shell's profile.
    output.write_all(format!("\n{GREETING_WORD} {VERSION} {greeting}\n").as_bytes()).await?;
    output.flush().await?;
    let mut input = BufReader::with_capacity(2 * MAX_PAYLOAD, input);
    let (mux, writer) = Mux::new(output, RESPONSE_WINDOW, REQUEST_WINDOW);
    let reader = async {
        loop {
            match Frame::read(&mut input).await? {
                Frame::Open(id) => match connect(socket, mux.stream_count()).await {
                    Ok(agent) => {
                        mux.send(Frame::Opened(id)).await;
                        mux.attach(id, agent);
                    }
                    Err(error) => {
                        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
                        mux.send(Frame::Refused(id, Refusal { is_denied, error: error.to_string() })).await;
                    }
                },
                frame => mux.dispatch(frame)?,
            }
        }
    };
    let heartbeats = async {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            mux.send(Frame::Heartbeat).await;
        }
    };
    tokio::select! {
        ended = reader => ended,
        ended = writer => ended,
        ended = heartbeats => ended,
    }
}

async fn connect(socket: &Path, open_streams: usize) -> io::Result<UnixStream> {
    if open_streams >= MAX_STREAMS {
        return Err(io::Error::other(format!("the session has {MAX_STREAMS} requests open")));
    }
    UnixStream::connect(socket).await
}
