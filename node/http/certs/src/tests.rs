//! Checks certificates as people have them, and the answers of a CA that Debian's Pebble never gives.

mod openssl;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;

use dunlin_gossip::time::Wall;
use dunlin_host::clock;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::UnixTime;

use super::*;
use crate::acme::{Server, Session};
use crate::x509::{Error, Pair, parse_chain};

/// Gives these answers in order while `client` runs, and returns the requests. `BASE` stands for the server's URL.
pub(crate) fn play(answers: &[impl ToString], client: impl FnOnce(&str)) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let answers: Vec<String> = answers.iter().map(|answer| answer.to_string().replace("BASE", &base)).collect();
    let (log, requests) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for (answer, stream) in answers.iter().zip(listener.incoming()) {
            let mut stream = BufReader::new(stream.unwrap());
            let mut request = String::new();
            while stream.read_line(&mut request).unwrap() > 2 {}
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.by_ref().take(length.unwrap_or(0)).read_to_string(&mut request).unwrap();
            log.send(request).unwrap();
            let answer = answer.replace("\n\n", "\nconnection: close\nreplay-nonce: n\n\n").replace('\n', "\r\n");
            stream.get_mut().write_all(format!("HTTP/1.1 {answer}").as_bytes()).unwrap();
        }
    });
    client(&base);
    requests.try_iter().collect()
}

fn with_session(further: &[&str], test: impl FnOnce(&Session)) {
    let directory = r#"{"newNonce": "BASE/n", "newAccount": "BASE/a", "newOrder": "BASE/o", "renewalInfo": "BASE/r"}"#;
    let first = [&format!("200 OK\n\n{directory}"), "200 OK\n\n", "201 Created\nlocation: BASE/1\n\n{}"];
    play(&[&first, further].concat(), |base| {
        test(&Session::register(&Server { directory: base.to_owned(), ..Server::default() }).unwrap().0);
    });
}

fn sign(name: &str) -> (Pair, Pair) {
    let authority = Pair::create_private_ca("test", clock::wall()).unwrap();
    (authority.sign(name, clock::wall()).unwrap(), authority)
}

#[test]
fn rate_limit_has_the_pause_that_the_ca_asks_for() {
    let refusal = "429 No\nretry-after: 7200\n\n{\"type\": \"urn:ietf:params:acme:error:rateLimited\"}";
    with_session(&["200 OK\n\n", refusal], |session| {
        let failure = session.place("a.example.com", None).unwrap_err();
        assert_eq!((failure.cause, failure.retry_after), (OrderFault::RateLimited, Duration::from_hours(2)));
    });
}

#[test]
fn account_is_given_up_only_if_the_ca_has_lost_or_deactivated_it() {
    for (kind, is_kept) in [("accountDoesNotExist", false), ("unauthorized", false), ("serverInternal", true)] {
        let refusal = format!("403 No\n\n{{\"type\": \"urn:ietf:params:acme:error:{kind}\"}}");
        with_session(&["200 OK\n\n", &refusal], |session| assert_eq!(session.refresh(&Server::default()), is_kept));
    }
}

#[test]
fn renewal_time_lies_in_the_window_of_the_ca() {
    let window = r#"{"suggestedWindow": {"start": "1970-01-02T00:00:00Z", "end": "1970-01-03T00:00:00Z"}}"#;
    with_session(&[&format!("200 OK\nretry-after: 60\n\n{window}")], |session| {
        let (at, _) = session.ask_renewal_time(&sign("a.lan").0.chain).unwrap();
        assert!((86_400_000..172_800_000).contains(&at.0));
    });
}

#[test]
fn clients_accept_the_private_ca_only_for_private_names() {
    for (name, is_accepted) in [("nas.home.arpa", true), ("bank.example.com", false), ("10.0.0.1", false)] {
        let (signed, authority) = sign(name);
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(parse_chain(&authority.chain).unwrap());
        let provider = crypto_provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
        let chain = parse_chain(&signed.chain).unwrap();
        let verdict = verifier.verify_server_cert(&chain[0], &[], &name.try_into().unwrap(), &[], UnixTime::now());
        assert_eq!(verdict.is_ok(), is_accepted, "{name}: {verdict:?}");
    }
}

#[test]
fn one_file_in_any_order_with_windows_line_ends_gives_a_chain_without_the_key() {
    let (signed, authority) = sign("A.lan");
    let file = format!("Bag Attributes\n{}{}{}", signed.key, authority.chain, signed.chain).replace('\n', "\r\n");
    let checked = Pair { chain: file.clone(), key: file }.check(clock::wall()).unwrap();
    assert_eq!(checked.chain, signed.chain + &authority.chain);
    assert_eq!(checked.names[0].as_str(), "a.lan");
}

#[test]
fn unusable_certificates_are_refused_with_their_cause() {
    let (signed, authority) = sign("a.lan");
    let check = |chain: &str, key: &str| Pair { chain: chain.into(), key: key.into() }.check(clock::wall());
    assert!(matches!(check(&signed.chain, &authority.key), Err(Error::Mismatch)));
    assert!(matches!(check(&signed.key, &signed.key), Err(Error::NoCertificate)));
    assert!(matches!(check(&signed.chain, &signed.chain), Err(Error::NoKey)));
    assert!(matches!(check(&authority.chain, &authority.key), Err(Error::NoNames)));
    assert!(matches!(signed.check(Wall(u64::MAX)), Err(Error::Expired)));
    assert!(matches!(signed.check(Wall(0)), Err(Error::NotYetValid)));
}
