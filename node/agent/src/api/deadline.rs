//! Limits the time for writing a response, so that clients that do not read cannot use up the API's connections.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// A connection whose writes fail once the client has left a response unread for too long.
///
/// The time counts from the first write that has to wait until the next flush. hyper flushes when it has written all
/// that it holds, so a client cannot extend the time by reading slowly.
pub(super) struct WriteDeadline<S, F> {
    stream: S,
    limit: Duration,
    /// False while the client may take as long as it likes.
    is_limited: F,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S, F> WriteDeadline<S, F> {
    pub(super) const fn new(stream: S, limit: Duration, is_limited: F) -> Self {
        Self { stream, limit, is_limited, timer: None }
    }
}

impl<S: AsyncRead + Unpin, F: Unpin> AsyncRead for WriteDeadline<S, F> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin, F: Fn() -> bool + Unpin> AsyncWrite for WriteDeadline<S, F> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if written.is_ready() || !(self.is_limited)() {
            return written;
        }
        let limit = self.limit;
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(limit))).as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client did not read its response in time")))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.timer = None;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn unread_write_times_out_only_while_it_is_limited() {
        let (ours, _unread) = duplex(4);
        let mut limited = WriteDeadline::new(ours, Duration::ZERO, || true);
        assert_eq!(limited.write_all(b"too long").await.unwrap_err().kind(), io::ErrorKind::TimedOut);

        let (ours, _unread) = duplex(4);
        let mut follower = WriteDeadline::new(ours, Duration::ZERO, || false);
        assert!(follower.write_all(b"too long").now_or_never().is_none());
        assert!(follower.timer.is_none());
    }
}
