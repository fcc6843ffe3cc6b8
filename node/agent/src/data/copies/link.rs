//! Lets blocking code on a thread of its own use a stream to another node, or to this one.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use bytes::{Buf as _, Bytes, BytesMut};
use dunlin_core::contract::MoveFailure;
use dunlin_data::Channel;
use dunlin_drivers::on_thread;
use dunlin_peer::Stream;
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

/// The least and the most bytes that are read from the stream at once. An idle stream holds the least.
const MIN_CHUNK: usize = 4 * 1024;
const MAX_CHUNK: usize = 256 * 1024;
/// The chunks that may wait in each direction.
const QUEUE: usize = 4;
/// The most bytes that are still taken from a stream that this side ends.
const MAX_REST: u64 = 16 << 20;

/// The bytes from the peer.
struct Reader {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    current: Bytes,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            self.current = self.chunks.blocking_recv().transpose()?.unwrap_or_default();
        }
        let count = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Feeds a [`Reader`]. When it is dropped, it hands over the bytes that have arrived: they are a home's last writes.
struct Pump<R: AsyncRead + Unpin> {
    stream: R,
    chunks: mpsc::Sender<io::Result<Bytes>>,
    /// Room for the last chunk.
    last: Option<mpsc::OwnedPermit<io::Result<Bytes>>>,
}

impl<R: AsyncRead + Unpin> Pump<R> {
    fn new(stream: R) -> (Self, Reader) {
        let (sender, chunks) = mpsc::channel(QUEUE + 1);
        let last = sender.clone().try_reserve_owned().ok();
        (Self { stream, chunks: sender, last }, Reader { chunks, current: Bytes::new() })
    }

    async fn run(mut self) {
        let mut capacity = MIN_CHUNK;
        // The room comes first, so that no chunk is dropped with this future.
        while let Ok(room) = self.chunks.reserve().await {
            let mut chunk = BytesMut::with_capacity(capacity);
            let read = self.stream.read_buf(&mut chunk).await;
            capacity = (4 * chunk.len()).clamp(MIN_CHUNK, MAX_CHUNK);
            let is_last = !matches!(read, Ok(1..));
            room.send(read.map(|_| chunk.freeze()));
            if is_last {
                self.last = None;
                break;
            }
        }
    }
}

impl<R: AsyncRead + Unpin> Drop for Pump<R> {
    fn drop(&mut self) {
        let Some(room) = self.last.take().filter(|_| !self.chunks.is_closed()) else { return };
        let mut rest = Vec::new();
        let mut stream = (&mut self.stream).take(MAX_REST);
        while let Some(Ok(1..)) = stream.read_buf(&mut rest).now_or_never() {}
        room.send(Ok(rest.into()));
    }
}

/// The bytes to the peer.
struct Writer(mpsc::Sender<Vec<u8>>);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One end of a stream.
pub(super) enum Link {
    Remote(Stream),
    Local(UnixStream),
}

impl Link {
    pub(super) fn pair() -> io::Result<(Self, Self)> {
        UnixStream::pair().map(|(near, far)| (Self::Local(near), Self::Local(far)))
    }

    /// Runs `work` on a new thread, and returns once its output is sent. If this future is dropped, its writes
    /// fail, and its reads end with the bytes that have arrived.
    pub(super) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(Channel) -> T + Send + 'static,
    ) -> Result<T, MoveFailure> {
        match self {
            Self::Remote(stream) => run_remote(stream, work).await,
            Self::Local(socket) => {
                let clone = || socket.try_clone().map_err(|error| MoveFailure::Transient(error.to_string()));
                let channel = Channel::new(clone()?, clone()?);
                let _hangup = std::mem::DropGuard::new(socket, |socket| {
                    let _is_closed = socket.shutdown(Shutdown::Both);
                });
                on_thread(move || work(channel)).await
            }
        }
    }
}

async fn run_remote<T: Send + 'static>(
    Stream { mut send, recv }: Stream,
    work: impl FnOnce(Channel) -> T + Send + 'static,
) -> Result<T, MoveFailure> {
    let (pump, reader) = Pump::new(recv);
    let (writer, mut written) = mpsc::channel::<Vec<u8>>(QUEUE);
    let channel = Channel::new(reader, Writer(writer));
    let write = async move {
        while let Some(chunk) = written.recv().await
            && send.write_all(&chunk).await.is_ok()
        {}
    };
    let write_and_wait = async { tokio::join!(on_thread(move || work(channel)), write).0 };
    tokio::pin!(write_and_wait);
    tokio::select! {
        result = &mut write_and_wait => result,
        () = pump.run() => write_and_wait.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_reader_gets_all_bytes_that_arrived_before_the_interruption() {
        let arrived: Vec<u8> = (0..=250).cycle().take(2 * QUEUE * MAX_CHUNK).collect();
        let (pump, mut reader) = Pump::new(&arrived[..]);
        assert_eq!(pump.run().now_or_never(), None);
        let mut read = Vec::new();
        reader.read_to_end(&mut read).unwrap();
        assert!(read == arrived);
    }
}
