//! The command's end of a link to a relay. One thread serves all streams, and blocking code opens them.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::os::unix::net::UnixStream;

use tokio::io::BufReader;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};

use super::mux::{HEARTBEAT_INTERVAL, Mux, REQUEST_WINDOW, RESPONSE_WINDOW};
use super::spawn_without_signals;
use super::wire::{Frame, MAX_PAYLOAD, Refusal, StreamId, violation};

/// The session is lost after this many heartbeat intervals without a frame. TCP alone would take many minutes.
const MAX_SILENT_INTERVALS: u32 = 4;

/// A link to a relay. Dropping it closes the link and all its streams.
#[derive(Debug)]
pub(super) struct Session {
    requests: mpsc::Sender<OpenRequest>,
}

/// Why a stream was not opened. The agent has received nothing.
#[derive(Debug)]
pub(super) enum OpenError {
    /// The link has closed or is silent.
    Lost,
    Refused(Refusal),
    /// This process cannot create a socket.
    Local(io::Error),
}

struct OpenRequest {
    /// The peer of the socket that the caller gets.
    socket: UnixStream,
    reply: oneshot::Sender<Result<(), OpenError>>,
}

impl Session {
    /// Starts to serve a link whose greeting has been read. `process` is dropped when the session ends.
    pub(super) fn start(link: UnixStream, process: impl Send + 'static) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        let (requests, incoming) = mpsc::channel(1);
        spawn_without_signals(move || {
            // Callers learn of the end from their sockets, which close with the runtime.
            let _ended = runtime.block_on(serve(link, incoming));
            drop(runtime);
            drop(process);
        })?;
        Ok(Self { requests })
    }

    /// Returns a socket that is connected to the agent. It takes one round trip.
    pub(super) fn open(&self) -> Result<UnixStream, OpenError> {
        let (own, socket) = UnixStream::pair().map_err(OpenError::Local)?;
        let (reply, answer) = oneshot::channel();
        self.requests.blocking_send(OpenRequest { socket, reply }).map_err(|_| OpenError::Lost)?;
        answer.blocking_recv().map_err(|_| OpenError::Lost)?.map(|()| own)
    }
}

fn into_async(socket: UnixStream) -> io::Result<tokio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(socket)
}

async fn serve(link: UnixStream, mut requests: mpsc::Receiver<OpenRequest>) -> io::Result<()> {
    let (input, output) = into_async(link)?.into_split();
    let mut input = BufReader::with_capacity(2 * MAX_PAYLOAD, input);
    let (mux, writer) = Mux::new(output, REQUEST_WINDOW, RESPONSE_WINDOW);
    // Each entry has a thread that waits for it.
    let pending: RefCell<HashMap<StreamId, OpenRequest>> = RefCell::default();
    let take_pending = |id| pending.borrow_mut().remove(&id).ok_or_else(|| violation("a stream was not requested"));
    let silent_intervals = Cell::new(0);
    let opener = async {
        let mut id: StreamId = 0;
        while let Some(request) = requests.recv().await {
            id = id.wrapping_add(1);
            pending.borrow_mut().insert(id, request);
            mux.send(Frame::Open(id)).await;
        }
    };
    let reader = async {
        loop {
            match Frame::read(&mut input).await? {
                Frame::Opened(id) => {
                    let OpenRequest { socket, reply } = take_pending(id)?;
                    mux.attach(id, into_async(socket)?);
                    let _gone = reply.send(Ok(()));
                }
                Frame::Refused(id, refusal) => {
                    let _gone = take_pending(id)?.reply.send(Err(OpenError::Refused(refusal)));
                }
                frame => mux.dispatch(frame)?,
            }
            silent_intervals.set(0);
        }
    };
    tokio::select! {
        () = opener => Ok(()),
        ended = reader => ended,
        ended = writer => ended,
        () = wait_for_silence(&silent_intervals) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Counts intervals rather than time, so that a command that was suspended with Ctrl-Z keeps its session.
async fn wait_for_silence(silent_intervals: &Cell<u32>) {
    let mut ticks = interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while silent_intervals.get() < MAX_SILENT_INTERVALS {
        ticks.tick().await;
        silent_intervals.set(silent_intervals.get() + 1);
    }
}
