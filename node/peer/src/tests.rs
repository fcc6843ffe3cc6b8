//! Tests of the bytes on a real stream between two nodes on loopback.

use std::assert_matches;
use std::future::{pending, ready};
use std::time::Duration;

use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{NodeName, RosterEntry};
use dunlin_gossip::time::Wall;
use dunlin_transport::{CERTIFICATE_LIFETIME, Credentials, Net, NetConfig, NetEvent, NodeKeys};
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;

use crate::{Endpoint, Incoming, PeerError, Query, Router};

const LONG: Duration = Duration::from_secs(20);
const SHORT: Duration = Duration::from_millis(50);

const GREETING: Query<(), String> = Query::new("greeting", 16, LONG);
const REPEAT: Query<usize, String> = Query::new("repeat", 16, LONG);
const NEVER_ANSWERS: Query<(), ()> = Query::new("never-answers", 16, SHORT);
const ECHO: Endpoint<()> = Endpoint::new("echo").transfer_if(|()| true);
const REFUSES: Endpoint<()> = Endpoint::new("refuses");
const NEVER_ACCEPTS: Endpoint<()> = Endpoint::new("never-accepts").accept_within(SHORT);

fn router() -> Router<()> {
    let mut router = Router::default();
    router.answer(&GREETING, |(), ()| ready("hello".to_owned()));
    router.answer(&REPEAT, |(), count| ready("a".repeat(count)));
    router.answer(&NEVER_ANSWERS, |(), ()| pending());
    router.serve(&ECHO, |(), (), incoming| async {
        let mut stream = incoming.accept().await?;
        let number: u32 = stream.read_line(16).await?;
        stream.write_line(&number).await
    });
    router.serve(&REFUSES, |(), (), incoming| incoming.refuse("no room"));
    router.serve(&NEVER_ACCEPTS, |(), (), incoming| async {
        let _open = incoming;
        pending().await
    });
    router
}

/// Starts a node that serves the router, and returns it with its admission.
async fn start_node(keys: NodeKeys, credentials: Credentials) -> (Net, PeerChange) {
    let (events, mut queue) = mpsc::channel(64);
    let certificate = credentials.certificate.to_vec();
    let bind = ([127, 0, 0, 1], 0).into();
    let config =
        NetConfig { bind, keys: keys.clone(), credentials, generation: Generation(1), since: Default::default() };
    let net = Net::start(config, events).await.unwrap();
    tokio::spawn(async move {
        let router = router();
        while let Some(event) = queue.recv().await {
            if let NetEvent::Request { peer, header, send, recv } = event {
                router.dispatch(&mut (), &header, Incoming::new(peer, send, recv));
            }
        }
    });
    let addresses = vec![net.local_addr()];
    let entry = RosterEntry {
        node: keys.id(),
        name: NodeName::new("node").unwrap(),
        certificate,
        seal_key: keys.seal_key(),
        addresses: addresses.clone(),
        admitted_by: None,
        token: None,
        at: Wall(0),
    };
    (net, PeerChange::Admitted { entry, addresses })
}

/// Starts two nodes. Returns the client, the server's id, and the server, which must be kept.
async fn start_pair() -> (Net, NodeId, Net) {
    let server_keys = NodeKeys::generate().unwrap();
    let client_keys = NodeKeys::generate().unwrap();
    let node = server_keys.id();
    let credentials = Credentials::create_cluster(&server_keys).unwrap();
    let certificate = credentials.authority.certify(client_keys.public_key(), CERTIFICATE_LIFETIME).unwrap().into();
    let (client, client_admission) = start_node(client_keys, Credentials { certificate, ..credentials.clone() }).await;
    let (server, server_admission) = start_node(server_keys, credentials).await;
    client.update_peer(&server_admission);
    server.update_peer(&client_admission);
    (client, node, server)
}

#[tokio::test]
async fn answers_have_the_released_bytes() {
    let unknown = "\x01that node does not understand the request; it may run an older version";
    let (net, node, _server) = start_pair().await;
    for (header, expected) in [
        (r#""greeting""#, "\0\"hello\""),
        (r#"{"repeat":2}"#, "\0\"aa\""),
        (r#""refuses""#, "\x01no room"),
        (r#""from-the-future""#, unknown),
        (r#"{"from-the-future":{}}"#, unknown),
        (r#"{"repeat":"two"}"#, unknown),
        (r#""repeat""#, unknown),
        ("\"", unknown),
        ("", unknown),
    ] {
        let (_send, mut recv) = net.request(node, header.into()).await.unwrap();
        let mut answer = String::new();
        recv.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, expected, "{header}");
    }
}

#[tokio::test]
async fn accepted_stream_carries_lines_in_both_directions() {
    let (net, node, _server) = start_pair().await;
    let mut stream = ECHO.open(&net, node, &()).await.unwrap();
    stream.write_line(&7).await.unwrap();
    assert_eq!(stream.read_to_end(16).await.unwrap(), b"7\n");
}

#[tokio::test]
async fn answer_above_the_limit_is_an_error() {
    let (net, node, _server) = start_pair().await;
    assert_eq!(REPEAT.ask(&net, node, &14).await.unwrap().len(), 14);
    assert_matches!(REPEAT.ask(&net, node, &15).await, Err(PeerError::Json(_)));
}

#[tokio::test]
async fn refusal_and_timeouts_have_their_messages() {
    let (net, node, _server) = start_pair().await;
    assert_eq!(REFUSES.open(&net, node, &()).await.unwrap_err().to_string(), "no room");
    let silent = NEVER_ACCEPTS.open(&net, node, &()).await.unwrap_err();
    assert_eq!(silent.to_string(), format!("node {node} did not answer: timed out"));
    assert_eq!(NEVER_ANSWERS.ask(&net, node, &()).await.unwrap_err().to_string(), "timed out");
}

#[test]
#[should_panic(expected = "two endpoints have the name greeting")]
fn second_endpoint_of_one_name_panics() {
    router().answer(&GREETING, |(), ()| ready(String::new()));
}
