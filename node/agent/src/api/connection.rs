//! Serves one HTTP/1 connection of the API, on the socket or over TLS.

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::HEADER_TIMEOUT;
use super::answer::Answer;
use super::router::MAX_BODY;

/// The most input to discard after the last response. The CLI stops a refused upload only when a write fails.
const MAX_DISCARDED: u64 = 2 * MAX_BODY as u64;

/// Answers requests until the connection ends.
pub(super) async fn serve_http1(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    service: impl Service<Request<Incoming>, Response = Answer, Error = !>,
) -> hyper::Result<()> {
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(64 * 1024);
    let served = server.serve_connection(TokioIo::new(&mut stream), service).await;

    // hyper also answers a request that it cannot parse.
    if served.as_ref().err().is_none_or(hyper::Error::is_parse) {
        // The client may keep the connection for as long as an idle one.
        let _client_left = timeout(HEADER_TIMEOUT, linger(stream)).await;
    }
    served
}

/// Discards input until the client closes. A client that is still sending a refused request would otherwise fail to
/// write, and never read the refusal (RFC 9112, section 9.6).
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    io::copy(&mut stream.take(MAX_DISCARDED), &mut io::sink()).await?;
    Ok(())
}
