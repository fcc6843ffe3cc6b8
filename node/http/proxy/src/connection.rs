//! Serves one connection of a client: TLS, then HTTP/1.1 or HTTP/2, and perhaps a WebSocket.
//!
//! Each phase has its own allocation, so an idle connection holds the state of only one.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;

use crate::body::ResponseBody;
use crate::clients::{Client, Stage};
use crate::escape::Escaper;
use crate::framing::LengthWatch;
use crate::limits::{LINGER, MAX_BUFFER, MAX_HEAD, MAX_STREAMS, UPLOAD_WINDOW};
use crate::process::Proxy;
use crate::request;

/// A TCP connection, with or without TLS.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Runs hyper's tasks on this thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        tokio::task::spawn_local(future);
    }
}

/// Releases a connection, also after a panic.
struct Registration(&'static Proxy, Rc<Client>);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.clients.release(&self.1);
    }
}

pub(crate) async fn serve(proxy: &'static Proxy, client: Rc<Client>, stream: TcpStream) {
    let _registration = Registration(proxy, Rc::clone(&client));
    let mut serving = std::pin::pin!(negotiate(proxy, &client, stream));
    let _client_has_left = poll_fn(|context| {
        client.waker.borrow_mut().get_or_insert_with(|| context.waker().clone());
        if client.stage() == Stage::Aborted { Poll::Ready(Ok(())) } else { serving.as_mut().poll(context) }
    })
    .await;
}

async fn negotiate(proxy: &'static Proxy, client: &Rc<Client>, stream: TcpStream) -> io::Result<()> {
    let (transport, is_http2): (Box<dyn Transport>, bool) = if client.is_tls {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first == *b"G" {
            return Box::pin(serve_without_tls(proxy, stream)).await;
        }
        let handshake = Box::pin(proxy.acceptor.accept(stream));
        let stream = Box::new(handshake.await?);
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        (stream, is_http2)
    } else {
        (Box::new(stream), false)
    };
    let stream = Watched {
        transport,
        client: Rc::clone(client),
        lengths: (!is_http2).then(LengthWatch::default),
        escaper: Escaper::new(is_http2),
        escaped: Bytes::new(),
    };
    if is_http2 { Box::pin(serve_http2(proxy, stream)).await } else { Box::pin(serve_http1(proxy, stream)).await }
}

/// Answers one plain `GET` at the port for TLS. Other nodes fetch the token so, because a certificate may be missing.
async fn serve_without_tls(proxy: &'static Proxy, stream: TcpStream) -> io::Result<()> {
    let service = service_fn(|request: hyper::Request<hyper::body::Incoming>| {
        let answer = request::answer_visit(proxy, request.uri().path());
        let answer = answer.unwrap_or_else(|| request::bad_request("This port needs https://."));
        std::future::ready(Ok::<_, !>(answer.map(|content| ResponseBody { content, exchange: None })))
    });
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).max_header_size(MAX_HEAD as usize).max_buf_size(MAX_BUFFER);
    builder.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

async fn serve_http1(proxy: &'static Proxy, stream: Watched) -> io::Result<()> {
    let client = Rc::clone(&stream.client);
    let service = service_fn(|request| request::handle(proxy, Rc::clone(&client), request));
    let mut connection = http1::Builder::new()
        .max_header_size(MAX_HEAD as usize)
        .max_buf_size(MAX_BUFFER)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    let mut is_closing = false;
    let outcome = poll_fn(|context| {
        if client.stage() >= Stage::Closing && !std::mem::replace(&mut is_closing, true) {
            Pin::new(&mut connection).graceful_shutdown();
        }
        Pin::new(&mut connection).poll(context)
    });
    match outcome.await {
        Ok(()) => {}
        Err(error) if error.is_parse() => request::log_unreadable(proxy, &client, &error),
        Err(error) => return Err(io::Error::other(error)),
    }
    let http1::Parts { io, read_buf, .. } = connection.into_parts();
    let mut stream = Watched { lengths: None, ..io.into_inner() };
    stream.escaper.stop();
    match client.upgrade.take() {
        Some((upgrade, _in_flight)) => Box::pin(join(stream, read_buf, upgrade)).await,
        None if is_closing => Ok(()),
        None => tokio::time::timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await?.map(drop),
    }
}

/// Copies bytes between a client and a replica that have switched to WebSocket.
async fn join(mut stream: Watched, read_ahead: Bytes, upgrade: OnUpgrade) -> io::Result<()> {
    stream.client.is_upgraded.set(true);
    let mut replica = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
    replica.write_all(&read_ahead).await?;
    drop(read_ahead);
    tokio::io::copy_bidirectional(&mut stream, &mut replica).await.map(drop)
}

async fn serve_http2(proxy: &'static Proxy, stream: Watched) -> io::Result<()> {
    let client = Rc::clone(&stream.client);
    let service = service_fn(|request| request::handle(proxy, Rc::clone(&client), request));
    let mut connection = http2::Builder::new(LocalExecutor)
        .max_header_list_size(MAX_HEAD)
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(UPLOAD_WINDOW / 4)
        .initial_connection_window_size(UPLOAD_WINDOW)
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_send_buf_size(MAX_BUFFER)
        .serve_connection(TokioIo::new(stream), service);
    let mut is_closing = false;
    let outcome = poll_fn(|context| {
        // A `GOAWAY` loses no request, so it needs no idle moment. Before the first request, hyper would just close.
        let is_due = client.stage() >= Stage::Closing || client.stage() == Stage::Dismissed && client.has_requested();
        if is_due && !std::mem::replace(&mut is_closing, true) {
            Pin::new(&mut connection).graceful_shutdown();
        }
        Pin::new(&mut connection).poll(context)
    });
    outcome.await.map_err(io::Error::other)
}

/// A client's stream that reports its traffic.
struct Watched {
    transport: Box<dyn Transport>,
    client: Rc<Client>,
    /// Set while the stream carries HTTP/1.1.
    lengths: Option<LengthWatch>,
    escaper: Escaper,
    /// The bytes that the escaper has replaced, and that hyper has not read yet.
    escaped: Bytes,
}

impl AsyncRead for Watched {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { transport, client, lengths, escaper, escaped } = self.get_mut();
        let before = buffer.filled().len();
        while escaped.is_empty() {
            ready!(Pin::new(&mut *transport).poll_read(context, buffer))?;
            client.note_traffic();
            let Some(replacement) = escaper.feed(&buffer.filled()[before..]) else { break };
            buffer.set_filled(before);
            *escaped = replacement.into();
        }
        let count = escaped.len().min(buffer.remaining());
        buffer.put_slice(&escaped.split_to(count));
        if let Some(lengths) = lengths {
            // hyper reads no further while it has a whole head, so the head of each request ends in the last read.
            client.has_two_lengths.set(lengths.feed(&buffer.filled()[before..]));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.client.note_traffic();
        Pin::new(&mut self.transport).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.client.note_traffic();
        Pin::new(&mut self.transport).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}
