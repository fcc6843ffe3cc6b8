//! Tests the guards of `dunlin ui` over plain HTTP, and the page of real agents in Chromium.

pub(crate) mod browser;
mod http;

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use browser::{Browser, ENTER, ESCAPE, TAB};
use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::wait::until;
use http::{Response, request};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

const PAGE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/page");

/// A service whose rollout waits for an hour after its first replica.
const WEB: &str = "
services:
  web:
    command: [sh, -c, 'echo VERSION serves on $$DUNLIN_NODE; exec sleep 100000']
    deploy: {replicas: 3, update_config: {parallelism: 1, delay: 1h}}
";

/// A service that prints HTML and terminal codes, and crashes.
const WORKER: &str = r#"
  worker:
    command:
      - sh
      - -c
      - printf '\033[31m<img src=x onerror=alert(1)>\033]0;title\007\033[0m\nFATAL no database\n'; exit 3
"#;

/// A running `dunlin ui`.
pub(crate) struct Ui {
    process: Child,
    pub(crate) link: String,
    port: u16,
}

impl Ui {
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("dunlin ui");
        let link = BufReader::new(process.stdout.take().expect("its output")).lines().next();
        let link = link.and_then(Result::ok).unwrap_or_default();
        let port = link.split([':', '/']).find_map(|part| part.parse().ok()).unwrap_or_default();
        let ui = Self { process, link, port };
        assert!(ui.link.starts_with("http://127.0.0.1:"), "{:?}", ui.link);
        ui
    }

    fn request(&self, line: &str, headers: &[&str], body: &str) -> Response {
        request(self.port, line, headers, body).expect(line)
    }
}

impl Drop for Ui {
    fn drop(&mut self) {
        let _gone = self.process.kill();
        let _ended = self.process.wait();
    }
}

/// The paths of the page's files, relative to its folder.
fn page_files() -> Vec<String> {
    let names = |folder: &'static str| {
        let entries = std::fs::read_dir(Path::new(PAGE_DIR).join(folder)).expect("a folder").flatten();
        entries
            .filter(|entry| entry.path().is_file())
            .map(move |file| format!("{folder}{}", file.file_name().display()))
    };
    names("").chain(names("views/")).collect()
}

#[test]
fn page_is_at_most_90_kb_compressed() {
    let gzip = Command::new("gzip").arg("-c").args(page_files()).current_dir(PAGE_DIR).output().expect("gzip");
    assert!(gzip.status.success(), "{}", text(&gzip.stderr));
    println!("the page has {} bytes compressed", gzip.stdout.len());
    assert!(gzip.stdout.len() <= 90_000);
}

#[test]
fn only_the_holder_of_the_link_reaches_the_listed_routes() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let ui = Ui::start(node.dunlin(&["ui"]).env("BROWSER", "true").env("XDG_RUNTIME_DIR", &node.dir));
    let redirect = until("the file for the browser", TIMEOUT, || {
        let mut files = std::fs::read_dir(&node.dir).expect("a folder").flatten().map(|entry| entry.path());
        let has_link = |path: &Path| std::fs::read_to_string(path).is_ok_and(|page| page.contains(&ui.link));
        files.find(|path| path.extension().is_some_and(|it| it == "html") && has_link(path)).ok_or_else(String::new)
    });
    assert_eq!(redirect.metadata().expect("a file").permissions().mode() & 0o077, 0);

    for name in page_files() {
        let file = ui.request(&format!("GET /{name}"), &[], "");
        assert_eq!(file.status, 200, "{name} is not in the binary");
        assert!(file.head.contains("content-security-policy: default-src 'none'"), "{}", file.head);
    }
    assert_eq!(ui.request("GET /v1/status", &[], "").status, 401);

    let (_, token) = ui.link.split_once("#login=").expect("a token");
    let login: Value = serde_json::from_str(&ui.request("POST /login", &[], token).body).expect("JSON");
    assert_eq!(ui.request("POST /login", &[], token).status, 401);

    let secret = format!("authorization: Bearer {}", login["session"].as_str().expect("a secret"));
    assert_eq!(ui.request("GET /v1/status", &[&secret], "").status, 200);
    assert_eq!(ui.request("GET /v1/status", &[&secret, "host: other.example"], "").status, 403);
    assert_eq!(ui.request("GET /v1/status", &[&secret, "origin: http://127.0.0.1:1"], "").status, 403);
    assert_eq!(ui.request("GET /v1/tokens", &[&secret], "").status, 404);
    assert_eq!(ui.request("POST /v1/rollouts", &[&secret], "{").status, 400);
}

#[test]
fn page_shows_and_steers_a_cluster_in_chromium() {
    isolate(use_page_in_chromium);
}

#[test]
fn page_scales_restarts_and_drains_by_button_and_by_key() {
    isolate(send_orders);
}

#[test]
fn page_of_an_agent_keeps_its_login_and_offers_what_the_role_allows() {
    isolate(use_page_of_agent);
}

/// Chromium aborts its requests whenever an address of the machine changes, and other tests change many.
fn isolate(test: fn()) {
    let isolated = std::thread::spawn(move || {
        if unshare(CloneFlags::CLONE_NEWNET).is_ok() {
            assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().expect("ip").success());
        }
        test();
    });
    isolated.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// The steps share one cluster and one browser, which are slow to start.
fn use_page_in_chromium() {
    let Some(browser) = Browser::start() else {
        return dunlin_test_host::skip_test("page_shows_and_steers_a_cluster_in_chromium", "no chromedriver");
    };
    let mut cluster = Cluster::start(3);
    deploy(&cluster, &WEB.replace("VERSION", "v1"));
    let replicas = cluster.wait_ready(0, 3);
    let ui = Ui::start(&mut cluster.nodes[0].dunlin(&["ui", "--no-open"]));
    browser.open(&ui.link);
    browser.wait_for_text("h1", "Nothing is wrong");
    assert_eq!(browser.evaluate("location.hash"), "", "the token stays in the address");

    search_logs_by_keyboard(&browser, &replicas);
    predict_loss_of_node(&browser, &cluster);
    pause_and_undo_rollout(&browser, &cluster);
    follow_crash_loop_to_its_log(&browser, &cluster);
    browser.click("//nav/a[.='Volumes']");
    browser.wait_for_text("main", "No volume or folder has a home");
    check_narrow_screen(&browser);

    cluster.kill_node(2);
    browser.click("//nav/a[1]");
    browser.wait_for_text(".problem", "node down");
    browser.wait_for_text(".tile.down", "n3");

    cluster.kill_agent(0);
    browser.wait_for_text(".banner", "Disconnected");
    cluster.start_agent(0);
    browser.wait_for_text(".connection", "live from n1");

    browser.open(&ui.link);
    browser.wait_for_text(".connection", "live from n1");
    browser.evaluate("localStorage.clear()");
    browser.open(&ui.link);
    browser.wait_for_text("h1", "not logged in");
    assert_eq!(browser.errors(), [Value::Null; 0]);
}

fn use_page_of_agent() {
    let mut cluster = Cluster::start(3);
    let reader = crate::access::User::add(&cluster.nodes[0], "wall --role read");
    let admin = crate::access::User::add(&cluster.nodes[0], "ann --role admin");
    let host = cluster.nodes[0].address.to_string();
    let Some(browser) = Browser::start_pinned(&host, admin.field("pin")) else {
        return dunlin_test_host::skip_test("page_of_an_agent_keeps_its_login", "no chromedriver");
    };
    let open = |view: &str| browser.open(&format!("https://{host}:7443/#{view}"));
    let log_in = |login: &str, name| {
        browser.click("//form/input");
        browser.press(&format!("{login}{ENTER}"));
        browser.wait_for_text("button.user", name);
    };
    let report = "  report: {command: [echo, done], x-dunlin: {schedule: {cron: '0 0 29 2 *'}}}";
    deploy(&cluster, &(WEB.replace("VERSION", "v1") + report));
    let _replicas = cluster.wait_ready(0, 3);
    open("service?name=shop/web");
    log_in(reader.field("login"), "wall");
    browser.wait_for_text(".definition", "***");
    assert_eq!(browser.text_of(".heading button"), "");
    cluster.nodes[1].json(&["user", "rm", "wall"]).expect("a removal");
    browser.wait_for_text(".logged-out", "was removed");

    log_in(admin.field("token"), "ann");
    browser.press(&format!("x{TAB}{ENTER}"));
    browser.click("//button[.='Start' and not(@aria-disabled)]");
    browser.wait_for_text(".facts", "3/3");
    open("service?name=shop/report");
    browser.click("//button[.='Run now…']");
    browser.click("//dialog//button[.='Run']");
    browser.wait_for_text("table", "succeeded");
    open("replicas?q=report");
    browser.wait_for_text("td .badge", "succeeded");
    open("node?name=n2");
    browser.wait_for_text(".chart", "Memory");
    follow_crash_loop_to_its_log(&browser, &cluster);
    check_narrow_screen(&browser);

    open("overview");
    cluster.kill_node(2);
    browser.wait_for_text(".whereabouts", "now on");
    open("replicas");
    browser.wait_for_text("main h1", "Replicas");
    assert!(!browser.text_of("td .badge").contains("lost"));
    assert_eq!(browser.errors(), [Value::Null; 0]);
}

fn send_orders() {
    let Some(browser) = Browser::start() else {
        return dunlin_test_host::skip_test("page_scales_restarts_and_drains", "no chromedriver");
    };
    let cluster = Cluster::start(2);
    let web = "services:
  web:
    command: sleep 100000
    deploy: {resources: {reservations: {cpus: '0.05'}}}
    x-dunlin: {autoscale: {min: 1, max: 4, cpu: 50%}}
  once: {command: 'true', deploy: {mode: replicated-job}}";
    deploy(&cluster, web);
    let ui = Ui::start(&mut cluster.nodes[0].dunlin(&["ui", "--no-open"]));
    browser.open(&ui.link);

    browser.click("//td/a[.='web']");
    browser.wait_for_text(".facts", "1 to 4 replicas");
    browser.click("//button[.='Scale…']");
    browser.wait_for_text("dialog[open]", "turns autoscaling off");
    browser.evaluate("document.querySelector('dialog input').value = 2");
    browser.click("//dialog//button[.='Scale']");
    browser.wait_for_text("dialog[open]", "shop/web does not follow");
    browser.press(ESCAPE);
    browser.wait_for_text(".facts", "scaled by hand");
    browser.wait_for_text(".facts", "2/2");

    browser.press("2");
    browser.wait_for_text("td .badge", "succeeded");
    browser.press("jr");
    browser.wait_for_text("dialog[open]", "Restart shop/web?");
    browser.click("//dialog//button[.='Restart']");
    browser.click("//nav/a[1]");
    browser.click("//td/a[.='web']");
    browser.wait_for_text("table", "restarted");

    browser.press("3");
    browser.wait_for_text("main h1", "Nodes");
    browser.press("jjD");
    browser.wait_for_text("dialog[open]", "Drain n2?");
    browser.click("//dialog//button[.='Drain']");
    browser.wait_for_text("td .badge", "drained");
    browser.wait_for_text(".tile:first-child", "2 replicas");
    browser.wait_for_text(".tile:last-child", "0 replicas");
    until("the node's name in the audit log", TIMEOUT, || {
        let audit = cluster.nodes[0].json(&["audit"])?.to_string();
        if audit.contains("node=n2") { Ok(()) } else { Err(audit) }
    });

    // This service crashes twice, and then runs while its crash loop is still a problem.
    let file = cluster.nodes[0].dir.join("starts");
    let script = format!("echo >>{0}; test $$(wc -l <{0}) -gt 2 && exec sleep 100000", file.display());
    deploy(&cluster, &format!("{web}\n  shaky: {{command: [sh, -c, '{script}']}}"));
    until("the third run", TIMEOUT, || {
        let rows = cluster.ps(0)?;
        let is_ready = rows.iter().any(|row| row["restarts"] == 2 && row["ready"] == true);
        if is_ready { Ok(()) } else { Err(Value::from(rows).to_string()) }
    });
    browser.open(&ui.link);
    browser.wait_for_text(".verdict", "2 of 3 replicas ready");
    assert_eq!(browser.errors(), [Value::Null; 0]);
}

fn deploy(cluster: &Cluster, compose: &str) {
    let output = cluster.deploy(0, compose, &[]);
    assert!(output.status.success(), "{}", text(&output.stderr));
}

fn search_logs_by_keyboard(browser: &Browser, replicas: &[Value]) {
    browser.press("?");
    browser.wait_for_text("dialog[open]", "Next and previous row");
    browser.press(&format!("{ESCAPE}jl"));
    browser.wait_for_text("main h1", "Logs of shop");
    for replica in replicas {
        browser.wait_for_text(".log", &format!("v1 serves on {}", replica["node"].as_str().expect("a node")));
    }
    browser.press("/no such line (");
    browser.wait_for_text(".log", "No line matches");
    browser.press(&format!("{ESCAPE}2"));
    browser.wait_for_text("main h1", "Replicas");
    browser.press(&format!("jj{ENTER}"));
    browser.wait_for_text("main h1", "shop/web.2");
    browser.wait_for_text("table", "runs here");
}

fn predict_loss_of_node(browser: &Browser, cluster: &Cluster) {
    let replicas = cluster.wait_ready(0, 3);
    let node = replicas[0]["node"].as_str().expect("a node");
    let predicted = cluster.nodes[0].json(&["whatif", "--lose", &format!("node={node}")]).expect("a prediction");
    browser.click("//nav/a[.='Nodes']");
    browser.click(&format!("//tr[td/a='{node}']//a[.='What if lost?']"));
    browser.wait_for_text(".comparison section:last-child .tile.down", node);
    browser.wait_for_text(".tile.gained", predicted["changes"][0]["to"].as_str().expect("a node"));
    assert_eq!(browser.text_of(".comparison section:first-child .tile.down"), "");

    let risks = cluster.nodes[0].json(&["whatif", "--lose-any"]).expect("the risks");
    browser.click("//nav/a[.='Nodes']");
    browser.click("//a[.='What if any were lost?']");
    browser.wait_for_text("main", risks[0]["why"].as_str().unwrap_or("Each application would survive."));
}

fn pause_and_undo_rollout(browser: &Browser, cluster: &Cluster) {
    let status = || cluster.nodes[0].json(&["rollout", "status"]).expect("a rollout")[0].take();
    let first = status()["revision"].take();
    deploy(cluster, &WEB.replace("VERSION", "v2"));
    browser.click("//nav/a[1]");
    browser.wait_for_text(".rollout", "1 of 3 updated");
    browser.click("//button[.='Pause']");
    browser.wait_for_text(".rollout", "Resume");
    assert_eq!(status()["state"], "paused");

    browser.click("//button[.='Roll back…']");
    browser.wait_for_text("dialog[open]", "echo v1");
    browser.press(&format!("{TAB}{ENTER}"));
    until("the first revision", TIMEOUT, || {
        if status()["revision"] == first { Ok(()) } else { Err(status().to_string()) }
    });

    // The replica that ran the second revision is gone, and its log is still there.
    browser.click("//nav/a[.='Logs']");
    browser.wait_for_text(".log", "v2 serves");
}

fn follow_crash_loop_to_its_log(browser: &Browser, cluster: &Cluster) {
    deploy(cluster, &(WEB.replace("VERSION", "v1") + WORKER));
    browser.click("//nav/a[1]");
    browser.wait_for_text(".problem", "restarting");
    browser.wait_for_text(".problem .excerpt", "<img src=x onerror=alert(1)>\nFATAL no database");
    browser.click("//article[.//a='shop/worker']//a[.='Open the log']");
    browser.wait_for_text(".log .text", "<img src=x onerror=alert(1)>\nFATAL no database");
    assert!(!browser.text_of(".log").contains("[31m"));
    assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0);
}

fn check_narrow_screen(browser: &Browser) {
    browser.set_width(400);
    for (key, tab) in
        [("1", "Overview"), ("2", "Replicas"), ("3", "Nodes"), ("4", "Logs"), ("5", "Events"), ("6", "Volumes")]
    {
        browser.press(key);
        browser.wait_for_text("nav [aria-current]", tab);
        let overflows = "[...document.querySelectorAll('html, .table')].some((e) => e.scrollWidth > e.clientWidth)";
        assert_eq!(browser.evaluate(overflows), false, "{tab} is too wide");
    }
    browser.press("5");
    browser.wait_for_text("td.name", "shop/worker.1");
    let has_broken_name = "[...document.querySelectorAll('td.name a')].some((e) => e.getClientRects().length > 1)";
    assert_eq!(browser.evaluate(has_broken_name), false);
    browser.set_width(1280);
}
