//! Framing, streams, WebSocket, HTTP/2 and gRPC, and the limits on them.

use bytes::Bytes;
use dunlin_test_host::wait;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::connection::Transport;

#[test]
fn ambiguous_length_is_refused_and_ends_the_connection() {
    let proxy = Fixture::with_options(json!({}));
    for headers in [
        "Content-Length: 4\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\ncontent-length: 4",
        "Content-Length: 4\nContent-Length: 5",
        "Content-Length: +5",
        "Transfer-Encoding: gzip, chunked",
        "Transfer-Encoding: identity\nTransfer-Encoding: chunked",
        "Transfer-Encoding : chunked",
        "Transfer-Encoding:\n chunked",
    ] {
        let mut client = proxy.connect();
        client.write(&format!("POST / HTTP/1.1\nHost: a.io\n{headers}\n\n0\n\nGET / HTTP/1.1\nHost: a.io\n\n"));
        assert_has(&client.read().unwrap(), &["400 bad request"]);
        assert_eq!(client.read(), None, "{headers}");
    }
}

#[test]
fn request_needs_one_known_host_and_a_small_head() {
    let proxy = Fixture::with_options(json!({"host": "*.io"}));
    assert_has(&proxy.ask("GET http://a.io HTTP/1.0\nHost: b.io\n\n"), &["200 ok", "get / http/1.1", "\nhost: a.io"]);
    assert_has(&proxy.ask("GET / HTTP/1.1\nHost: a.b.io\n\n"), &["404"]);
    assert_has(&proxy.ask("GET / HTTP/1.1\nHost: a.io:@b.io\n\n"), &["400"]);
    assert_has(&proxy.ask("CONNECT a.io:22 HTTP/1.1\n\n"), &["400"]);
    assert_has(&proxy.get("/", "Host: b.io\n"), &["400"]);
    assert_has(&proxy.get("/", &format!("Cookie: {}\n", "a".repeat(60_000))), &["200 ok"]);
    assert_has(&proxy.get("/", &format!("Cookie: {}\n", "a".repeat(70_000))), &["431"]);
    assert_has(&proxy.get("/", &"A: b\n".repeat(100)), &["431"]);
}

#[test]
fn pieces_of_both_bodies_arrive_before_their_end_and_a_cut_shows() {
    let (address, mut accept) = listen();
    let proxy = Fixture::start(vec![entry(json!({}), &[address])]);
    let mut client = proxy.connect();
    client.write("POST / HTTP/1.1\nHost: a.io\nTransfer-Encoding: chunked\n\n2\nup\n");
    let mut replica = accept();
    replica.read_until("\nup\n").unwrap();
    replica.write("HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n4\ndown\n");
    client.read_until("\ndown\n").unwrap();
    drop(replica);
    assert_eq!(client.read_until("0\n\n"), None);
}

#[test]
fn websocket_carries_bytes_both_ways_as_an_open_request_and_h2c_is_not_offered() {
    let (address, mut accept) = listen();
    let proxy = Fixture::start(vec![entry(json!({}), &[address])]);
    let mut client = proxy.connect();
    client.write("GET / HTTP/1.1\nHost: a.io\nConnection: keep-alive, Upgrade\nUpgrade: websocket\n\n");
    let mut replica = accept();
    assert_has(&replica.read().unwrap(), &["upgrade: websocket", "connection: upgrade"]);
    replica.write("HTTP/1.1 101 Switching Protocols\nConnection: Upgrade\nUpgrade: websocket\n\nhello\n");
    assert_has(&client.read_until("hello\n").unwrap(), &["101", "upgrade: websocket"]);
    client.write("back\n");
    assert_eq!(replica.read_until("\n").unwrap(), "back\n");
    let count_open = || crate::read_statistics(proxy.folder.path()).unwrap().routes[0].2.open;
    assert_eq!(count_open(), 1);
    drop((client, replica));
    wait::until("its end to be counted", PATIENCE, || (count_open() == 0).ok_or_else(String::new));
    assert!(!Fixture::with_options(json!({})).get("/", "Connection: Upgrade\nUpgrade: h2c\n").contains("upgrade"));
}

async fn connect_for_http2(proxy: &Fixture) -> impl Transport + use<> {
    let stream = tokio::net::TcpStream::connect(("127.0.0.1", proxy.supervisor.ports().unwrap().https)).await.unwrap();
    crate::tls::connect_to_replica(true).unwrap().connect("a.io".try_into().unwrap(), stream).await.unwrap()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

async fn ask_by_http2(proxy: &Fixture, request: Request<Full<Bytes>>) -> Response<Incoming> {
    let stream = TokioIo::new(connect_for_http2(proxy).await);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    sender.send_request(request).await.unwrap()
}

#[tokio::test]
async fn cookies_of_http2_reach_the_replica_in_one_line() {
    let proxy = Fixture::with_options(json!({}));
    let request = Request::get("https://a.io/x").header("cookie", "a=1").header("cookie", "b=2");
    let body = ask_by_http2(&proxy, request.body(Full::default()).unwrap()).await.collect().await.unwrap().to_bytes();
    assert_has(
        str::from_utf8(&body).unwrap(),
        &["get /x http/1.1", "cookie: a=1; b=2", "-proto: https", "\nhost: a.io"],
    );
}

#[tokio::test]
async fn grpc_reaches_the_replica_by_http2_and_keeps_its_trailers() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Fixture::start(vec![entry(json!({}), &[listener.local_addr().unwrap()])]);
    tokio::spawn(async move {
        let service = hyper::service::service_fn(async |request: Request<Incoming>| {
            assert_eq!(request.headers()["te"], "trailers");
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
            Ok::<_, !>(Response::new(request.into_body().with_trailers(async { Some(Ok(trailers)) })))
        });
        let stream = TokioIo::new(listener.accept().await.unwrap().0);
        hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
    });
    let request =
        Request::post("https://a.io/a.B/C").header("content-type", "application/grpc").header("te", "trailers");
    let message = Bytes::from(vec![7; 3 << 20]);
    let body = ask_by_http2(&proxy, request.body(message.clone().into()).unwrap()).await.collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    assert!(body.to_bytes() == message);
}

#[tokio::test]
async fn upload_that_nobody_reads_blocks_no_other_on_its_connection() {
    let (login_server, _never_accepted) = listen();
    let stalled = json!({"path": "/stalled", "forward_auth": format!("http://{login_server}")});
    let proxy = Fixture::start(vec![entry(json!({}), &[echo()]), entry(stalled, &[])]);
    let stream = TokioIo::new(connect_for_http2(&proxy).await);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let mut upload =
        |url| sender.send_request(Request::put(url).body(Full::<Bytes>::from(vec![b'a'; 4 << 20])).unwrap());
    tokio::select! {
        biased;
        _ = upload("https://a.io/stalled") => panic!("the stalled upload has ended first"),
        other = upload("https://a.io/") => assert_eq!(other.unwrap().status(), 200),
    }
}

#[tokio::test]
async fn client_that_keeps_resetting_streams_loses_its_connection() {
    let (silent, _open) = listen();
    let proxy = Fixture::start(vec![entry(json!({}), &[silent])]);
    let mut client = connect_for_http2(&proxy).await;
    client.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, &[])[..]].concat()).await.unwrap();
    // Each round stays below the limit on streams that are reset before the server has seen them.
    for round in 0..100 {
        let streams = (0..50).map(|index| 100 * round + 2 * index + 1);
        let resets =
            streams.flat_map(|id| [frame(1, 5, id, b"\x82\x87\x84\x01\x04a.io"), frame(3, 0, id, &[0, 0, 0, 8])]);
        let bytes: Vec<u8> = resets.chain([frame(6, 0, 0, b"pingping")]).flatten().collect();
        let _may_be_closed = client.write_all(&bytes).await;
        let mut answer = Vec::new();
        while !answer.ends_with(b"pingping") {
            let Ok(byte) = client.read_u8().await else { return assert!(round > 0, "a few resets are normal") };
            answer.push(byte);
        }
    }
    panic!("the connection has survived 5,000 resets");
}

#[tokio::test]
async fn https_replica_gets_each_host_as_the_server_name_of_its_connection() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = json!({"host": "*.io", "protocol": "https"});
    let proxy = Fixture::start(vec![entry(options, &[listener.local_addr().unwrap()])]);
    let own = &proxy.keys.identities[0];
    let names = vec![HostName::parse("*.io").unwrap()];
    let certificates = Arc::<crate::tls::Certificates>::default();
    certificates.replace(&[Arc::new(Identity { names, chain: own.chain.clone(), key: own.key.clone() })]);
    let acceptor = crate::tls::build_acceptor(certificates).unwrap();
    tokio::spawn(async move {
        loop {
            let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            let name = Bytes::from(stream.get_ref().1.server_name().unwrap().to_owned());
            let service = hyper::service::service_fn(move |_: Request<Incoming>| {
                std::future::ready(Ok::<_, !>(Response::new(Full::new(name.clone()))))
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });

    for name in ["a.io", "b.io", "a.io"] {
        let request = Request::get(format!("https://{name}:443/")).body(Full::default()).unwrap();
        assert_eq!(ask_by_http2(&proxy, request).await.collect().await.unwrap().to_bytes(), name);
    }
}

fn wait_for_logged_refusal(proxy: &Fixture) -> crate::access_log::Line {
    wait::until("a refusal in the log", PATIENCE, || {
        crate::access_log::read(proxy.folder.path(), 0, 1, |line| line.status == 400).pop().ok_or_else(String::new)
    })
}

#[test]
fn raw_quote_reaches_the_replica_and_an_unreadable_request_is_logged() {
    let proxy = Fixture::with_options(json!({}));
    assert_has(&proxy.get("/?q=up{job=\"api\"}>1", ""), &["200 ok", "get /?q=up{job=%22api%22}%3e1 "]);
    assert_has(&proxy.get("/a b", ""), &["400 bad request"]);
    assert_eq!(wait_for_logged_refusal(&proxy).method, "-");
}

#[tokio::test]
async fn raw_quote_in_http2_reaches_the_replica_or_is_refused_with_a_reason() {
    let proxy = Fixture::with_options(json!({}));
    let mut client = connect_for_http2(&proxy).await;
    client.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, &[])[..]].concat()).await.unwrap();
    // The second request adds its path to the table of headers.
    for (stream, path, expected) in [(1, b"\x04\x04/a?\"", "get /a?%22 "), (3, b"\x44\x04/b?\"", "has a raw")] {
        let block = [&b"\x82\x87\x01\x04a.io"[..], path].concat();
        client.write_all(&frame(1, 5, stream, &block)).await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(expected.as_bytes()) {
            answer.push(tokio::time::timeout(PATIENCE, client.read_u8()).await.unwrap().unwrap());
        }
    }
    assert_eq!(wait_for_logged_refusal(&proxy).path, "/b");
}
