//! Reads routes in each notation, and chooses among them.

use std::assert_matches;
use std::sync::Arc;

use dunlin_gossip::model::{ServiceSpec, Workload};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::*;

const USER: &str = "ada:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";

/// Reads lines of `NAME=value` as both the labels and the variables of a service.
fn read(lines: &str) -> Declared {
    let mut spec = ServiceSpec::bare(Workload::program("x"));
    let pairs = lines.lines().filter_map(|line| line.trim().split_once('='));
    spec.labels = pairs.map(|(name, value)| (name.replace('~', "traefik.http."), value.to_owned())).collect();
    spec.environment = spec.labels.clone();
    Declared::read(&spec)
}

fn urls(declared: &Declared) -> Vec<String> {
    declared.routes.iter().filter(|it| it.refusal.is_none()).map(|it| it.route.url()).collect()
}

fn table(items: &[Value]) -> Vec<Entry> {
    let routes = items.iter().flat_map(|item| native::read(item).unwrap());
    let entry = |declared: DeclaredRoute| Entry {
        route: Arc::new(declared.route),
        service: String::new(),
        is_refused: declared.refusal.is_some(),
        backends: Vec::new(),
        auth_servers: Vec::new(),
    };
    routes.map(entry).collect()
}

#[test]
fn all_notations_give_the_same_route() {
    let own = native::read(&json!({"host": "Shop.Example.com.", "port": "8080"})).unwrap();
    for lines in [
        "~routers.a.rule=Host(`shop.example.com`)\n~routers.a.tls=true\n~services.b.loadbalancer.server.port=8080",
        "~Routers.A.Rule=host(\"SHOP.example.com\")\n~routers.a.entryPoints=https\n~services.b.loadBalancer.server.port=8080",
        "~routers.a.rule=Host(`shop.example.com`)\n~routers.a.tls.options=default\n~services.b.loadbalancer.server.port=8080",
        "VIRTUAL_HOST=shop.example.com\nVIRTUAL_PORT=8080\nLETSENCRYPT_HOST=shop.example.com",
        "dunlin.x-ports=shop.example.com:8080/https",
    ] {
        assert_eq!(read(lines).routes[0].route, own[0].route, "{lines}");
    }
}

#[test]
fn rule_with_brackets_gives_each_pair_of_host_and_path() {
    let declared = read("~routers.a.rule=Host(`a.io`, `b.io`) && (Path(`/x`) || PathPrefix(`/y`)) || Host(`c.io`)");
    assert_eq!(urls(&declared).join(" "), "https://a.io/x https://a.io/y https://b.io/x https://b.io/y https://c.io");
}

#[test]
fn disabled_service_has_no_routes() {
    assert_eq!(read("traefik.enable=False\n~routers.a.rule=Host(`a.io`)"), Declared::default());
}

#[test]
fn router_with_anything_unknown_is_refused_and_keeps_its_requests() {
    for (line, reason) in [
        ("~routers.a.entrypoints=vpn", "not vpn"),
        ("~routers.a.tls.options=mtls@file", "routers.a.tls.options"),
        ("~routers.a.middleware=auth", "routers.a.middleware"),
        ("~router.a.middlewares=auth", "router.a.middlewares"),
        ("~routers.middlewares=auth", "routers.middlewares"),
        ("~routers.a.service=api@internal", "api@internal"),
        ("~routers.a.rule=Host(`a.io`) && ClientIP(`10.0.0.0/8`)", "ClientIP"),
        ("~routers.a.rule=Host(`a.io`) && !Path(`/admin`)", "negation"),
        ("~routers.b.rule=PathPrefix(`/admin`)\n~routers.b.middlewares=auth", "may guard it"),
    ] {
        let declared = read(&format!("~routers.a.rule=Host(`a.io`)\n{line}\nVIRTUAL_HOST=a.io"));
        let [only] = &declared.routes[..] else { panic!("{line}: {declared:?}") };
        assert!(only.refusal.as_ref().unwrap().to_string().contains(reason), "{line}: {only:?}");
    }
}

#[test]
fn middleware_with_an_unknown_kind_or_a_wrong_option_is_refused() {
    for line in [
        "ratelimit.average=5",
        "compress=true",
        "basicauth.users=",
        "basicauth.users=ada:secret",
        "basicauth.usersfile=/users",
        "ipallowlist.sourcerange=10.0.0.0/8\n~middlewares.m.ipallowlist.ipstrategy.depth=2",
        "addprefix.prefix=/a\n~middlewares.m.digestauth.users=a:b:c",
        "redirectregex.regex=(a{1000}){1000}\n~middlewares.m.redirectregex.replacement=b",
        "headers.customrequestheaders.Content-Length=1",
    ] {
        let declared = read(&format!("~middlewares.m.{line}"));
        assert_matches!(declared.definitions["m"], Definition::Refused(_), "{line}");
    }
}

#[test]
fn options_of_the_headers_middleware_become_headers() {
    let declared = read("~middlewares.m.headers.stsSeconds=5\n~middlewares.m.headers.stsPreload=true");
    let headers = [("strict-transport-security".to_owned(), "max-age=5; preload".to_owned())].into();
    assert_eq!(declared.definitions["m"], Definition::Steps(vec![Middleware::ResponseHeaders(headers)]));
}

#[test]
fn empty_guard_and_key_of_a_later_version_refuse_the_route() {
    for key in ["allow", "basic_auth", "forward_auth", "client_certificate"] {
        assert!(table(&[json!({"host": "a.io", key: ""})])[0].is_refused, "{key}");
    }
}

#[test]
fn block_of_htpasswd_lines_gives_the_same_users_as_a_list() {
    let guard = |users: Value| table(&[json!({"host": "a.io", "basic_auth": users})]).remove(0);
    let bob = USER.replace("ada", "bob");
    let block = format!("\u{feff}{USER}\r\n\r\n# former,{}\r\n{bob}\r\n", USER.replace("ada", "eve"));
    for users in [json!(block), json!([block])] {
        let entry = guard(users);
        assert!(!entry.is_refused);
        assert_eq!(entry.route, guard(json!([USER, bob])).route);
    }
    assert!(guard(json!("# nobody\n")).is_refused);
}

#[test]
fn oversized_rules_yield_no_route() {
    let product = "Host(`a.io`)".to_owned() + &" && (Path(`/a`) || Path(`/b`))".repeat(2_000);
    for rule in [product, "(".repeat(90_000), "!".repeat(90_000)] {
        assert_eq!(read(&format!("~routers.a.rule={rule}")).routes, []);
    }
}

#[test]
fn longest_path_wins_at_a_segment_boundary() {
    let routes = table(&[json!({"host": "a.io"}), json!({"host": "a.io", "path": "/api/"})]);
    for (path, expected) in [("/", 0), ("/api", 1), ("/api/a%2Fb", 1), ("/apix", 0), ("/API", 0)] {
        assert_eq!(choose(&routes, path, true), Choice::Serve(&routes[expected]), "{path}");
    }
}

#[test]
fn other_spellings_of_a_guarded_path_are_refused() {
    let routes = table(&[json!({"host": "a.io"}), json!({"host": "a.io", "path": "/admin", "basic_auth": USER})]);
    for path in
        ["//admin", "/./admin", "/x/../admin", "/x/%2e%2e;/admin", "/%61dmin", "/ADMIN/", "/admin;a", "/\\admin"]
    {
        assert_eq!(choose(&routes, path, true), Choice::Ambiguous, "{path}");
    }
}

#[test]
fn other_scheme_does_not_pass_a_guard() {
    let routes = table(&[json!({"host": "a.io", "https": "false"}), json!({"host": "a.io", "basic_auth": USER})]);
    assert_eq!(choose(&routes, "/", false), Choice::RedirectToHttps(&routes[1]));
    let routes =
        table(&[json!({"host": "a.io"}), json!({"host": "a.io", "https": "no", "path": "/a", "allow": "::1"})]);
    assert_eq!(choose(&routes, "/a", true), Choice::NotFound);
}

#[test]
fn plain_route_takes_no_secure_request() {
    let routes = table(&[json!({"host": "a.io", "https": "no"}), json!({"host": "a.io", "path": "/public"})]);
    assert_eq!(choose(&routes, "/admin", true), Choice::NotFound);
}

#[test]
fn plain_route_with_only_some_guards_of_the_secure_one_redirects() {
    let secure = json!({"host": "a.io", "allow": "private", "basic_auth": USER});
    let routes = table(&[json!({"host": "a.io", "https": "no", "allow": "private"}), secure]);
    assert_eq!(choose(&routes, "/", false), Choice::RedirectToHttps(&routes[1]));
}

#[test]
fn plain_route_with_its_own_path_and_guard_is_not_redirected() {
    let plain = json!({"host": "a.io", "https": "no", "path": "/a", "allow": "private"});
    let routes = table(&[json!({"host": "a.io", "basic_auth": USER}), plain]);
    assert_eq!(choose(&routes, "/a", false), Choice::Serve(&routes[1]));
}

#[test]
fn router_without_entry_points_is_plain_beside_one_with_tls() {
    for (rest, expected) in
        [("true", Scheme::Http), ("false", Scheme::Both), ("true\n~routers.a.entrypoints=web,https", Scheme::Both)]
    {
        let declared =
            read(&format!("~routers.a.rule=Host(`a.io`)\n~routers.b.rule=Host(`a.io`)\n~routers.b.tls={rest}"));
        assert_eq!(declared.routes[0].route.scheme, expected, "{rest}");
    }
}

#[test]
fn virtual_host_that_asks_for_no_certificate_also_answers_plainly() {
    let declared = read("VIRTUAL_HOST=a.io,nas\nLETSENCRYPT_HOST=A.io");
    assert_eq!(Vec::from_iter(declared.routes.iter().map(|it| it.route.scheme)), [Scheme::Https, Scheme::Both]);
}

#[test]
fn private_name_faces_the_internet_only_if_it_allows_a_public_range() {
    for (range, expected) in [("private", false), ("10.1.0.0/16", false), ("10.0.0.0/7", true), ("::/0", true)] {
        assert_eq!(table(&[json!({"host": "a.lan", "allow": range})])[0].route.faces_internet(), expected, "{range}");
    }
}

#[test]
fn revision_that_drops_a_guard_opens_only_the_route_that_takes_its_path() {
    let open = "~routers.a.rule=Host(`a.io`)";
    let guarded = format!("{open}\n~routers.b.rule=Host(`a.io`) && PathPrefix(`/b`)\n~routers.b.middlewares=m");
    let with_exception = format!("{guarded}\n~routers.c.rule=Host(`a.io`) && PathPrefix(`/b/c`)");
    let confined = format!("{guarded}\n~middlewares.m.addprefix.prefix=/x");
    let harmless = format!("{guarded}\n~middlewares.m.headers.framedeny=true");
    for (old, new, expected) in [
        (&*guarded, open, "a.io"),
        (&guarded, &with_exception, "a.io/b/c"),
        (open, &guarded, ""),
        (&confined, &harmless, "a.io/b"),
        (&confined, open, ""),
        (&harmless, open, ""),
    ] {
        let opened =
            read(old).list_opened_routes(&read(new)).into_iter().map(|(host, path)| host.to_string() + path.as_str());
        assert_eq!(String::from_iter(opened), expected, "{old} to {new}");
    }
}

#[test]
fn only_names_in_dns_are_public() {
    for (name, is_public) in
        [("a.io", true), ("a.plan", true), ("a.localdomain", false), ("nas", false), ("10.0.0.1", false)]
    {
        assert_eq!(HostName::parse(name).unwrap().is_public(), is_public, "{name}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 3_000, ..ProptestConfig::default() })]

    #[test]
    fn any_rule_is_served_or_reported(
        rule in r"(Host\(`[aB.*é]{1,3}`\)|Path\(`/[a/.é]{0,3}`\)|Query\(`a`\)| && | \|\| |[()!`,é]){0,7}"
    ) {
        let declared = read(&format!("~routers.a.rule={rule}"));
        prop_assert!(!declared.routes.is_empty() || !declared.unusable.is_empty());
        prop_assert!(urls(&declared).is_empty() || !(rule.contains("Query") || rule.contains('!')));
    }

    #[test]
    fn open_route_gets_no_path_that_a_server_resolves_to_a_guarded_one(path in r"/(/|\.|%2e|%2f|a|%61|b|é){0,8}") {
        let routes = table(&[json!({"host": "a.io"}), json!({"host": "a.io", "path": "/a", "basic_auth": USER})]);
        let decoded = path.replace("%2e", ".").replace("%2f", "/").replace("%61", "a");
        let mut resolved = Vec::new();
        for segment in decoded.split('/').filter(|segment| !matches!(*segment, "" | ".")) {
            if segment == ".." { resolved.pop(); } else { resolved.push(segment); }
        }
        prop_assert!(choose(&routes, &path, true) != Choice::Serve(&routes[0]) || resolved.first() != Some(&"a"));
    }
}

#[test]
fn forward_auth_of_labels_passes_only_the_named_cookies() {
    let declared = read(
        "~middlewares.m.forwardauth.address=http://sso
         ~middlewares.m.forwardauth.addAuthCookiesToResponse=Session, state",
    );
    let Definition::Steps(steps) = &declared.definitions["m"] else { panic!("it is refused") };
    let [Middleware::ForwardAuth(auth)] = &steps[..] else { panic!("it has other steps") };
    for (line, is_passed) in [("Session=a; Path=/", true), ("state=", true), ("session=a", false), ("state2=a", false)]
    {
        assert_eq!(auth.passes_cookie(line.as_bytes()), is_passed, "{line}");
    }
}
