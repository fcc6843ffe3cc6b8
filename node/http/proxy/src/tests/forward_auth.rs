//! Login servers that have a route of their own.

use super::*;

/// Sends a visitor's request, lets the login server answer, and returns the question and the visitor's response.
fn visit(proxy: &Fixture, mut accept: impl FnMut() -> Peer, verdict: &str) -> (String, String) {
    let mut client = proxy.connect();
    client.write("GET /private HTTP/1.1\nHost: a.io\nX-Forwarded-Host: b.io\nDunlin-Forward-Auth: forged\n\n");
    let mut server = accept();
    let question = server.read().unwrap();
    server.write(&format!("HTTP/1.1 {verdict}\nConnection: close\nContent-Length: 0\n\n"));
    (question, client.read().unwrap())
}

fn guard(url: &str) -> Entry {
    entry(json!({"forward_auth": url}), &[echo()])
}

/// A route of another stack, whose name leads to this machine.
fn foreign_route(backend: SocketAddr) -> Entry {
    let mut entry = Entry { service: "sso/login".to_owned(), ..entry(json!({}), &[backend]) };
    Arc::make_mut(&mut entry.route).host = HostName::parse("127.0.0.1").unwrap();
    entry
}

#[test]
fn question_through_the_proxy_of_another_node_describes_the_visitors_request() {
    let (address, accept) = listen();
    let other = Fixture::start(vec![foreign_route(address)]);
    let url = format!("http://127.0.0.1:{}/auth", other.supervisor.ports().unwrap().http);
    let proxy = Fixture::start(vec![guard(&url), foreign_route(address)]);

    let (question, response) = visit(&proxy, accept, "401 Unauthorized");
    assert_has(&question, &["x-forwarded-host: a.io\n", "x-forwarded-uri: /private\n", "x-forwarded-method: get\n"]);
    assert_has(&response, &["401 unauthorized"]);

    let without_route = Fixture::start(vec![guard(&url)]);
    assert_has(&without_route.get("/", ""), &["502 bad gateway"]);
}

#[test]
fn route_of_the_same_stack_gets_the_question_with_its_prefix_and_renews_a_cookie() {
    let (address, accept) = listen();
    let login = entry(json!({"host": "login.localhost", "add_prefix": "/api", "allow": "192.0.2.1"}), &[address]);
    let proxy = Fixture::start(vec![guard("https://login.localhost/auth"), login]);

    let (question, response) = visit(&proxy, accept, "200 OK\nSet-Cookie: session=renewed");
    assert_has(&question, &["get /api/auth", "x-forwarded-host: a.io\n"]);
    assert_has(&response, &["get /private", "set-cookie: session=renewed"]);
}

#[test]
fn stack_that_claims_the_name_of_an_outside_server_gets_no_question() {
    let (address, accept) = listen();
    let proxy = Fixture::start(vec![guard(&format!("http://{address}/auth")), foreign_route(echo())]);
    assert_has(&visit(&proxy, accept, "401 Unauthorized").1, &["401 unauthorized"]);
}

#[test]
fn visitor_who_forges_the_mark_reaches_no_replica() {
    let proxy = Fixture::with_options(json!({}));
    assert_has(&proxy.get("/", "Dunlin-Forward-Auth: c1\n"), &["421 misdirected"]);
}

#[test]
fn route_that_is_its_own_login_server_lets_nobody_in() {
    let proxy = Fixture::with_options(json!({"host": "a.localhost", "forward_auth": "http://a.localhost/auth"}));
    assert_has(&proxy.ask("GET / HTTP/1.1\nHost: a.localhost\n\n"), &["502 bad gateway"]);
}

#[test]
fn question_over_https_trusts_the_private_ca() {
    let (address, accept) = listen();
    let login = || Entry { service: "sso/login".to_owned(), ..entry(json!({"host": "localhost"}), &[address]) };
    let now = dunlin_host::clock::wall();
    let authority = dunlin_certs::x509::Pair::create_private_ca("c1", now).unwrap();
    let signed = authority.sign("localhost", now).unwrap();
    let identity = Identity { names: vec![login().route.host.clone()], chain: signed.chain, key: signed.key };

    let mut proxy = Fixture::start(vec![login()]);
    proxy.keys = Arc::new(Keys {
        identities: vec![Arc::new(identity)],
        thumbprint: None,
        token: None,
        cluster: "c1".to_owned(),
        private_ca: Some(authority.chain),
    });
    let url = format!("https://localhost:{}/auth", proxy.supervisor.ports().unwrap().https);
    proxy.table.entries.push(guard(&url));
    proxy.apply();
    assert_has(&visit(&proxy, accept, "401 Unauthorized").1, &["401 unauthorized"]);
}
