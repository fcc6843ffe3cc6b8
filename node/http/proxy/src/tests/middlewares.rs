//! Redirects, guards, headers and prefixes.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use dunlin_routes::{AddressRange, Cors, Middleware};

use super::*;

/// The password of each user is "a password of some length". The lines are those of `htpasswd` and `openssl passwd -1`.
const USERS: [&str; 4] = [
    "bcrypt:$2y$05$Bup5AFiPwTOSDrIf456KxOYNtWpsQfGraBEqknKJuDKwXiYSi.iim",
    "apache:$apr1$hlOSlu0u$FvvXbeHeNnpb/PDvCc0yR0",
    "sha:{SHA}zNktil/Z2OZYj1TuhevHHchq4k8=",
    "md5:$1$swgnolWw$R0lM2Fs0D9tfK9aoDsGT9/",
];

#[test]
fn plain_request_is_redirected_but_a_challenge_is_answered() {
    let proxy = Fixture::with_options(json!({"https": "true", "allow": "192.0.2.1"}));
    assert_has(&proxy.get("/a?b", ""), &["301", "location: https://a.io/a?b\n"]);
    assert_has(&proxy.ask("POST / HTTP/1.1\nHost: A.IO:80\n\n"), &["308"]);
    assert!(proxy.get("/.well-known/acme-challenge/x-1", "").ends_with("\n\nx-1.thumb"));
    assert_has(&proxy.get("/.well-known/acme-challenge/%3cb", ""), &["301"]);
}

#[test]
fn each_kind_of_hash_admits_only_its_user_with_the_password() {
    let proxy = Fixture::with_options(json!({"basic_auth": USERS}));
    let log_in = |login: String| proxy.get("/", &format!("Authorization: Basic {}\n", BASE64_STANDARD.encode(login)));
    assert_has(&proxy.get("/", ""), &["401", "www-authenticate: basic"]);
    for user in ["bcrypt", "apache", "sha", "md5"] {
        assert_has(&log_in(format!("{user}:a password of some length")), &["200 ok"]);
        assert_has(&log_in(format!("{user}:")), &["401"]);
        assert_has(&log_in(format!("{user}2:a password of some length")), &["401"]);
    }
}

#[test]
fn login_server_decides_and_alone_names_the_user() {
    let (address, mut accept) = listen();
    let options = json!({"forward_auth": format!("http://{address}/verify"), "forward_auth_headers": "Remote-User"});
    let proxy = Fixture::with_options(options);
    let mut ask = |verdict: &str| {
        let mut client = proxy.connect();
        client.write("PUT /a?b HTTP/1.1\nHost: a.io\nRemote-User: eve\nRemote_User: eve\nContent-Length: 2\n\nhi");
        let mut server = accept();
        assert_has(&server.read().unwrap(), &["get /verify", "forwarded-uri: /a?b", "-method: put", "-host: a.io"]);
        server.write(&format!("HTTP/1.1 {verdict}\nConnection: close\nContent-Length: 0\n\n"));
        client.read().unwrap()
    };
    assert_has(&ask("302 Found\nLocation: /login"), &["302", "location: /login"]);
    assert_has(&ask("200 OK\nRemote-User: ada"), &["put /a?b", "remote-user: ada", "\n\nhi"]);
    assert!(!ask("200 OK").contains("eve"));
}

#[test]
fn only_a_trusted_proxy_names_the_client() {
    let routes = [json!({"allow": "192.0.2.0/24"}), json!({"host": "a.lan"})];
    let mut proxy = Fixture::start(routes.map(|options| entry(options, &[echo()])).into());
    let forged = "X-Forwarded-For: 192.0.2.1\nX_Forwarded_For: 192.0.2.1\nForwarded: for=192.0.2.1\n";
    let to_private = format!("GET / HTTP/1.1\nHost: a.lan\n{forged}Connection: x-forwarded-for\n\n");
    assert_has(&proxy.get("/", forged), &["403"]);
    assert_has(&proxy.ask(&to_private), &["x-forwarded-for: 127.0.0.1\n", "-proto: http\n", "-port: 80\n"]);
    assert!(!proxy.ask(&to_private).contains("192.0.2.1"));
    proxy.table.trusted = vec![AddressRange::Private];
    proxy.apply();
    assert_has(&proxy.get("/", forged), &["x-forwarded-for: 192.0.2.1, 127.0.0.1\n", "x-real-ip: 192.0.2.1\n"]);
    assert_has(&proxy.get("/", "X-Forwarded-For: 192.0.2.1, 198.51.100.1\n"), &["403"]);
    assert_has(&proxy.ask(&to_private), &["404"]);
}

#[test]
fn refused_route_does_not_fall_to_an_open_one() {
    let routes = [json!({}), json!({"path": "/admin", "unknown_guard": "true"})];
    let proxy = Fixture::start(routes.map(|options| entry(options, &[echo()])).into());
    assert_has(&proxy.get("/admin/users", ""), &["503", "not served"]);
    assert_has(&proxy.get("/%61dmin", ""), &["400"]);
}

#[test]
fn prefixes_and_headers_change_request_and_response() {
    let proxy = Fixture::with_options(json!({
        "path": "/api", "strip_prefix": "true", "add_prefix": "/v2",
        "request_headers": {"X-Site": "one", "Cookie": ""}, "response_headers": {"Server": "", "X-Frame-Options": "DENY"},
    }));
    let answer = proxy.get("/api/a%2Fb?c", "Cookie: a=b\n");
    assert_has(&answer, &["get /v2/a%2fb?c ", "x-forwarded-prefix: /api", "x-site: one", "x-frame-options: deny"]);
    assert!(!answer.contains("cookie") && !answer.contains("server"));
    assert_has(&Fixture::with_options(json!({"add_prefix": "/public"})).get("/../private", ""), &["400"]);
}

#[test]
fn redirect_keeps_the_path_unless_it_has_its_own() {
    assert_has(&Fixture::with_options(json!({"redirect": "https://b.io"})).get("/a?b", ""), &["https://b.io/a?b\n"]);
    assert_has(&Fixture::with_options(json!({"redirect": "https://b.io/$1"})).get("/a", ""), &["https://b.io/$1\n"]);
}

#[test]
fn preflight_is_answered_for_listed_origins() {
    let mut route = entry(json!({}), &[]);
    let cors = Cors { origins: vec!["https://b.io".to_owned()], ..Cors::default() };
    Arc::make_mut(&mut route.route).middlewares.push(Middleware::Cors(cors));
    let proxy = Fixture::start(vec![route]);
    let ask = |origin| {
        proxy.ask(&format!("OPTIONS / HTTP/1.1\nHost: a.io\nOrigin: {origin}\nAccess-Control-Request-Method: PUT\n\n"))
    };
    assert_has(&ask("https://b.io"), &["200 ok", "allow-origin: https://b.io"]);
    assert!(!ask("https://c.io").contains("allow-origin"));
}

#[test]
fn body_beyond_the_limit_is_refused_with_or_without_a_length() {
    let proxy = Fixture::with_options(json!({"max_body": "4"}));
    assert_has(&proxy.ask("PUT / HTTP/1.1\nHost: a.io\nContent-Length: 4\n\n1234"), &["200 ok"]);
    assert_has(&proxy.ask("PUT / HTTP/1.1\nHost: a.io\nContent-Length: 5\n\n"), &["413"]);
    assert_has(&proxy.ask("PUT / HTTP/1.1\nHost: a.io\nTransfer-Encoding: chunked\n\n5\n12345\n0\n\n"), &["413"]);
}

#[test]
fn replicas_take_turns_unless_a_cookie_names_one() {
    let proxy = Fixture::start(vec![entry(json!({"sticky": "true"}), &[echo(), echo()])]);
    let header = |answer: String, name| answer.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned();
    let count_servers =
        |cookie: &str| BTreeSet::from_iter((0..4).map(|_| header(proxy.get("/", cookie), "server"))).len();
    assert_eq!(count_servers(""), 2);
    assert_eq!(count_servers(&format!("Cookie{}\n", header(proxy.get("/", ""), "set-cookie"))), 1);
}

#[test]
fn plain_route_serves_a_request_whose_tls_a_trusted_proxy_has_ended() {
    let mut proxy = Fixture::with_options(json!({"https": "false"}));
    proxy.table.trusted = vec![AddressRange::Private];
    proxy.apply();
    assert_has(&proxy.get("/", "X-Forwarded-Proto: https\n"), &["200 ok", "-proto: https\n"]);
}

#[test]
fn replica_gets_the_usual_spelling_of_the_host() {
    let answer = Fixture::with_options(json!({})).ask("GET / HTTP/1.1\nHost: A.io.:81\n\n");
    assert_has(&answer, &["\nhost: a.io:81\n", "-host: a.io:81\n"]);
}
