//! Lets blocking code on a thread of its own use the stream of a request.

use std::io::{self, Read, Write};

use bytes::{Buf as _, Bytes, BytesMut};
use dunlin_peer::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot};

/// The most bytes that are read from the stream at once.
const CHUNK: usize = 256 * 1024;
/// The chunks that may wait in each direction.
const QUEUE: usize = 4;

/// The bytes from the peer.
pub(super) struct Reader {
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

/// The bytes to the peer.
pub(super) struct Writer(mpsc::Sender<Vec<u8>>);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `work` on a new thread, and returns once its output is sent. If this future is dropped, its reads and writes
/// fail.
pub(super) async fn run_blocking<T: Send + 'static>(
    Stream { mut send, mut recv }: Stream,
    work: impl FnOnce(Reader, Writer) -> T + Send + 'static,
) -> io::Result<T> {
    let (to_reader, chunks) = mpsc::channel(QUEUE);
    let (writer, mut written) = mpsc::channel::<Vec<u8>>(QUEUE);
    let (done, result) = oneshot::channel();
    let reader = Reader { chunks, current: Bytes::new() };
    std::thread::Builder::new().name("move".into()).spawn(move || done.send(work(reader, Writer(writer))).is_ok())?;
    let read = async move {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK);
            let read = recv.read_buf(&mut chunk).await;
            let is_last = !matches!(read, Ok(1..));
            if to_reader.send(read.map(|_| chunk.freeze())).await.is_err() || is_last {
                break;
            }
        }
    };
    let write = async move {
        while let Some(chunk) = written.recv().await
            && send.write_all(&chunk).await.is_ok()
        {}
    };
    let write_and_wait = async {
        write.await;
        result.await.map_err(|_| io::Error::other("the thread that copies has panicked"))
    };
    tokio::pin!(write_and_wait);
    tokio::select! {
        result = &mut write_and_wait => result,
        () = read => write_and_wait.await,
    }
}
