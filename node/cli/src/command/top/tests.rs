//! Drives the state with keys and messages, and reads the frames from ratatui's `TestBackend`.

use std::assert_matches;

use dunlin_api::{RolloutWord, Topic, read_lenient};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::Size;
use serde_json::{Value, json};

use super::app::{App, Effect, Input};
use super::draw::Painter;
use super::log_view::{MAX_BYTES, MAX_LINES};
use super::orders::Action;
use super::requests::{Reply, Request};
use crate::changes::Message;
use crate::command::logs::follower::{LineKind, LogLine};
use crate::failure::Failure;

const START_MS: u64 = 1_800_000_000_000;

struct Viewer {
    app: App,
    painter: Painter,
    terminal: Terminal<TestBackend>,
    wall_ms: u64,
}

fn replica(name: &str, node: &str, phase: &str) -> Value {
    json!({"id": format!("id-{name}"), "replica": format!("shop/{name}"), "node": node, "node_id": format!("id-{node}"),
        "service": format!("shop/{}", name.split('.').next().unwrap_or_default()), "phase": phase,
        "ready": phase == "healthy", "since_ms": START_MS - 7_200_000, "cpu_reserved_milli": 500})
}

fn node(name: &str, zone: &str) -> Value {
    json!({"id": format!("id-{name}"), "name": name, "zone": zone, "state": "alive", "replicas": 1,
        "cpu_milli": 2_000, "cpu_reserved_milli": 500, "memory_bytes": 1 << 30})
}

impl Viewer {
    /// Shows a cluster of three nodes in two zones, in which `shop/db` crashes.
    fn new(columns: u16, rows: u16) -> Self {
        let Ok(terminal) = Terminal::new(TestBackend::new(columns, rows));
        let app = App::new(Size::new(columns, rows), None);
        let mut viewer = Self { app, painter: Painter::default(), terminal, wall_ms: START_MS };
        viewer.input(Input::Change(Message::Reset));
        viewer.put(Topic::Nodes, "id", [node("n1", "a"), node("n2", "b"), node("n3", "a")]);
        viewer.put(Topic::Stacks, "stack", [json!({"stack": "shop", "ready": 2, "replicas_wanted": 3})]);
        let services = ["shop/db", "shop/web"].map(|name| json!({"service": name, "state": "updating"}));
        viewer.put(Topic::Services, "service", services.clone());
        viewer.put(Topic::Rollouts, "service", services);
        let replicas = [("db.1", "n1", "starting"), ("web.2", "n2", "healthy"), ("web.10", "n3", "healthy")];
        viewer.put(Topic::Allocations, "id", replicas.map(|(name, node, phase)| replica(name, node, phase)));
        let crash = json!({"key": "z", "rank": 1, "severity": "error", "kind": "service", "subject": "shop/db",
            "replica": "shop/db.1", "node": "n1", "allocation": "id-db.1", "text": "it keeps crashing",
            "remedy": "dunlin logs shop/db", "since_ms": START_MS - 300_000});
        let paused = json!({"key": "a", "rank": 9, "severity": "warning", "kind": "service", "subject": "shop/web"});
        viewer.put(Topic::Problems, "key", [paused, crash]);
        viewer
    }

    fn input(&mut self, input: Input) {
        self.app.handle(self.wall_ms, input);
    }

    /// Sends rows, keyed by one of their fields, and `synced`.
    fn put(&mut self, topic: Topic, key: &str, rows: impl IntoIterator<Item = Value>) {
        let put = rows.into_iter().map(|row| (row[key].as_str().expect("a key").to_owned(), row)).collect();
        self.input(Input::Change(Message::Rows { topic, put, delete: Vec::new() }));
        self.sync();
    }

    fn sync(&mut self) {
        self.input(Input::Change(Message::Synced { now_ms: self.wall_ms, node: "n1".to_owned() }));
    }

    fn log(&mut self, replica: &str, text: &str) {
        self.log_at(replica, 0, text);
    }

    fn log_at(&mut self, replica: &str, at_ms: u64, text: &str) {
        let allocation = format!("id-{replica}").into();
        let kind = LineKind::Output;
        let line = LogLine { allocation, text: text.to_owned(), kind, at_ms: Some(at_ms), order: at_ms * 1_000 };
        self.input(Input::Log(line));
    }

    /// Types keys and returns the effects.
    fn press(&mut self, keys: &str) -> Vec<Effect> {
        for key in keys.chars() {
            let code = match key {
                '\n' => KeyCode::Enter,
                '\t' => KeyCode::Tab,
                '\x1b' => KeyCode::Esc,
                _ => KeyCode::Char(key),
            };
            self.input(Input::Key(code.into()));
        }
        self.app.take_effects(self.wall_ms)
    }

    fn requests(&mut self, keys: &str) -> Vec<Request> {
        let sent = |effect| if let Effect::Send(request) = effect { Some(request) } else { None };
        self.press(keys).into_iter().filter_map(sent).collect()
    }

    /// Types keys and returns the allocations whose logs are then read.
    fn sources(&mut self, keys: &str) -> Vec<String> {
        let read = |effect| if let Effect::ReadLogs(sources) = effect { Some(sources) } else { None };
        self.press(keys).into_iter().filter_map(read).flatten().map(|source| source.allocation).collect()
    }

    /// Draws a frame and returns its text, with single spaces between words.
    fn screen(&mut self) -> String {
        let clock = self.app.start_frame();
        let Ok(frame) = self.terminal.draw(|frame| self.painter.draw(frame, &self.app, &clock));
        self.app.finish_frame(&clock);
        let rows = frame.buffer.content.chunks(usize::from(frame.area.width.max(1)));
        let rows = rows.map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>());
        rows.map(|row| row.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ") + "\n").collect()
    }

    /// Asserts that the screen has these texts in this order.
    #[track_caller]
    fn assert_shows(&mut self, texts: &[&str]) {
        let screen = self.screen();
        let mut rest = screen.as_str();
        for text in texts {
            rest = rest.split_once(text).unwrap_or_else(|| panic!("{text:?} is missing or too early:\n{screen}")).1;
        }
    }

    #[track_caller]
    fn assert_lacks(&mut self, text: &str) {
        let screen = self.screen();
        assert!(!screen.contains(text), "{text:?} is in:\n{screen}");
    }

    fn needs_frame_after(&mut self, ms: u64) -> bool {
        self.wall_ms += ms;
        self.press("");
        self.app.needs_frame()
    }
}

#[test]
fn first_screen_lists_worst_problem_first() {
    let texts = ["2 problems 3/3 nodes alive 2/3 replicas", "error shop/db 5m - it keeps crashing", "warning shop/web"];
    Viewer::new(80, 24).assert_shows(&texts);
}

#[test]
fn enter_on_problem_opens_its_log_and_escape_closes_it() {
    let mut viewer = Viewer::new(80, 24);
    assert_eq!(viewer.sources("\n"), ["id-db.1"]);
    viewer.log("db.1", "no such table");
    viewer.assert_shows(&["Logs of shop/db.1", "n1 │ no such table"]);
    assert_matches!(viewer.press("\x1b")[..], [Effect::CloseLogs]);
}

#[test]
fn details_show_problem_with_time_and_remedy() {
    let mut viewer = Viewer::new(80, 24);
    assert_eq!(viewer.requests("d")[0], Request::Explain("shop/db.1".to_owned()));
    viewer.assert_shows(&["it keeps crashing", "since 5m ago", "try dunlin logs shop/db", "state starting"]);
}

#[test]
fn enter_leads_from_stack_to_replicas_in_numeric_order() {
    let mut viewer = Viewer::new(80, 24);
    viewer.press("2\nj\n");
    viewer.assert_shows(&["Replicas of shop/web", "shop/web.2 healthy n2 2h 0", "shop/web.10"]);
    viewer.assert_lacks("db.1");
    assert!(viewer.press("qq").is_empty());
    assert_matches!(viewer.press("q")[..], [Effect::Quit]);
}

#[test]
fn colon_jumps_to_lists_and_names() {
    for (command, title) in [
        ("po", "─ Replicas ("),
        ("no", "─ Nodes ("),
        ("events shop", "Events of shop"),
        ("shop", "Services of shop"),
        ("web", "Replicas of shop/web"),
        ("n2", "Replicas of node n2"),
        ("logs shop/w\t", "Logs of shop/web"),
        ("whatif b", "What if zone b were lost"),
        ("logs nothing", "nothing is named nothing"),
        ("xyz", "no list, stack, service or node is named xyz"),
    ] {
        let mut viewer = Viewer::new(80, 24);
        viewer.press(&format!(":{command}\n"));
        viewer.assert_shows(&[title]);
    }
}

#[test]
fn filter_narrows_list_until_escape() {
    let mut viewer = Viewer::new(80, 24);
    viewer.press("4/web !n3\n");
    viewer.assert_shows(&["(1/1)", "shop/web.2"]);
    viewer.press("\x1b");
    viewer.assert_shows(&["shop/db.1", "shop/web.2", "shop/web.10"]);
}

#[test]
fn selection_stays_on_its_replica_when_rows_arrive_above() {
    let mut viewer = Viewer::new(80, 24);
    viewer.press("4j");
    viewer.put(Topic::Allocations, "id", [replica("api.1", "n1", "healthy")]);
    assert_matches!(&viewer.press("s")[0], Effect::Shell { allocation, .. } if allocation == "id-web.2");
}

#[test]
fn shell_in_stopped_replica_is_refused() {
    let mut viewer = Viewer::new(80, 24);
    assert!(viewer.press("s").is_empty());
    viewer.assert_shows(&["shop/db.1 is not running"]);
}

#[test]
fn usage_is_polled_for_visible_replicas_and_sorts_them() {
    let mut viewer = Viewer::new(80, 24);
    assert_eq!(viewer.requests(""), []);
    assert_eq!(viewer.requests(":web\nC"), [Request::Usage(vec!["id-n2".to_owned(), "id-n3".to_owned()])]);
    let usage = json!([{"allocation": "id-web.10", "cpu_milli": 255, "memory_bytes": 64 << 20}]);
    viewer.input(Input::Reply(Reply::Usage(read_lenient(&usage))));
    viewer.assert_shows(&["shop/web.10 healthy n3 2h 0 25.5% 64MiB", "shop/web.2"]);
    viewer.wall_ms += 14_000;
    assert_eq!(viewer.requests(""), []);
    viewer.wall_ms += 1_000;
    assert_eq!(viewer.requests("").len(), 1);
}

#[test]
fn nodes_stand_under_their_zone_with_age_of_news() {
    let mut viewer = Viewer::new(80, 24);
    assert_eq!(viewer.requests("5"), [Request::Peers]);
    viewer.input(Input::Reply(Reply::Peers(read_lenient(&json!([{"id": "id-n2", "view_age_ms": 4_200}])))));
    viewer.assert_shows(&["zone a 2 nodes 2 - - - 25%", "n1", "n3", "zone b", "n2 alive 4s"]);
}

#[test]
fn nodes_show_measured_use_and_sort_by_it() {
    let mut viewer = Viewer::new(80, 24);
    let ids = ["id-n1", "id-n3", "id-n2"].map(str::to_owned);
    assert_eq!(viewer.requests("5C"), [Request::Peers, Request::Hosts(ids.to_vec())]);
    let host = |id, cpu_milli| {
        json!({"node_id": id, "load_milli": 9_100,
            "last": {"cpu_milli": cpu_milli, "memory_bytes": 30, "disk_bytes": 68},
            "total": {"cpu_milli": 2_000, "memory_bytes": 100, "disk_bytes": 1_000}})
    };
    viewer.input(Input::Reply(Reply::Hosts(read_lenient(&json!([host("id-n1", 400), host("id-n3", 2_000)])))));
    viewer.assert_shows(&[
        "CPU MEMORY DISK LOAD RESERVED",
        "zone a 2 nodes 2 60% 30% 7% 25%",
        "n3 alive - 1 100% 30% 7% 9.1 25%",
        "n1 alive - 1 20%",
        "n2 alive - 1 - - - - 25%",
    ]);
    viewer.press("jd");
    viewer.assert_shows(&["CPU ██████████ 100% 2 of 2", "CPU reserved ███······· 25%", "load 9.1"]);
}

#[test]
fn crash_loop_is_restarting_in_every_view_while_its_replica_runs() {
    let mut viewer = Viewer::new(80, 24);
    let restarted = |name, at_ms: u64| {
        let mut row = replica(name, "n2", "healthy");
        row["restarts"] = 5.into();
        row["last_exit"] = json!({"at_ms": at_ms});
        row
    };
    viewer.put(Topic::Allocations, "id", [restarted("web.2", START_MS), restarted("web.10", 1)]);
    let web = json!({"service": "shop/web", "state": "ready", "ready": 2, "replicas_wanted": 2});
    viewer.put(Topic::Services, "service", [web]);
    viewer.put(
        Topic::Problems,
        "key",
        [json!({"key": "a", "reason": "crash-loop", "subject": "shop/web", "count": 1})],
    );
    viewer.press("2");
    viewer.assert_shows(&["1/3 replicas ready", "shop 1/3"]);
    viewer.press("3");
    viewer.assert_shows(&["shop/web restarting 1/2"]);
    viewer.press("4");
    viewer.assert_shows(&["shop/web.2 restarting", "shop/web.10 healthy"]);
}

#[test]
fn run_that_ended_well_has_succeeded_and_clears_an_earlier_failure() {
    let mut viewer = Viewer::new(80, 24);
    let run = |name, phase, code, ended_ms| {
        json!({"id": name, "replica": name, "service": "shop/db", "phase": phase,
            "exit_code": code, "ended_ms": ended_ms})
    };
    let runs = [run("shop/db.60-1", "failed", 1, 61_000), run("shop/db.120-1", "exited", 0, 121_000)];
    viewer.put(Topic::Allocations, "id", runs);
    viewer.press("4");
    viewer.assert_shows(&["shop/db.120-1 succeeded"]);
    viewer.press("3d");
    viewer.assert_shows(&["not ready", "shop/db.60-1 failed"]);
    let db = json!({"service": "shop/db", "runs": [{"state": "succeeded", "ended_ms": 121_000}]});
    viewer.put(Topic::Services, "service", [db]);
    viewer.assert_lacks("shop/db.60-1");
}

#[test]
fn node_counts_its_replicas_without_finished_runs() {
    let mut viewer = Viewer::new(80, 24);
    let row = json!({"id": "id-n2", "name": "n2", "state": "alive", "allocations": 10, "replicas": 6});
    viewer.put(Topic::Nodes, "id", [row]);
    viewer.press("5");
    viewer.assert_shows(&["n2 alive - 6 "]);
}

#[test]
fn narrow_list_drops_optional_columns_and_shows_cut_reason_below() {
    let mut viewer = Viewer::new(40, 12);
    viewer.assert_shows(&["SEVERITY SUBJECT SINCE WHY", "it keeps cr…", "\nit keeps crashing\n"]);
}

#[test]
fn whatif_shows_nodes_before_and_after() {
    let mut viewer = Viewer::new(80, 24);
    assert_eq!(viewer.requests("5jz"), [Request::WhatIf("zone=a".to_owned())]);
    let changes = json!([{"replica": "shop/web.10", "action": "move", "from": "n3", "to": "n2"},
        {"replica": "shop/db.1", "action": "wait", "from": "n1", "why": ["its data is on n1"]}]);
    let result = json!({"gone": ["n1", "n3"], "moves": 1, "unplaceable": 1, "changes": changes});
    let reply = Reply::WhatIf { selector: "zone=a".to_owned(), result: Ok(read_lenient(&result)) };
    viewer.input(Input::Reply(reply));
    viewer.assert_shows(&[
        "1 replica would fit on no node",
        "n1 a 1 → 0 ███······· 25% → lost",
        "n2 b 1 → 2 ███······· 25% → █████····· 50%",
        "shop/db.1 n1 → no node its data is on n1",
        "shop/web.10 n3 → n2",
    ]);
}

#[test]
fn rollout_order_is_sent_only_after_y() {
    let undo = RolloutWord::Undo { to: None };
    for (key, order) in
        [("P", RolloutWord::Pause), ("R", RolloutWord::Resume), ("O", RolloutWord::Promote), ("U", undo)]
    {
        let mut viewer = Viewer::new(80, 24);
        assert_eq!(viewer.requests(&format!("6j{key}\n{key}n{key}")), []);
        viewer.assert_shows(&["shop/web", "[y/N]"]);
        assert_eq!(viewer.requests("y"), [Request::Act("shop/web".to_owned(), Action::Rollout(order))]);
    }
}

#[test]
fn action_on_a_service_is_sent_with_the_choice_of_the_arrows() {
    for (keys, action) in [
        ("r", Action::Restart),
        ("x", Action::Stop),
        ("S", Action::Start),
        ("=jjjjjjjjkk", Action::Scale { replicas: 2, ends_autoscaling: false, shares_data: false }),
    ] {
        let mut viewer = Viewer::new(80, 24);
        assert_eq!(viewer.requests(&format!("6j{keys}")), []);
        assert_eq!(viewer.requests("y"), [Request::Act("shop/web".to_owned(), action)]);
    }
}

#[test]
fn scale_of_an_autoscaled_service_warns_first_and_details_show_the_pin() {
    let mut viewer = Viewer::new(80, 24);
    let web = |pinned| json!({"service": "shop/web", "autoscale": {"min": 2, "max": 4, "pinned": pinned}});
    viewer.put(Topic::Services, "service", [web(false)]);
    viewer.press("3jd=k");
    viewer
        .assert_shows(&["2 to 4 replicas\n", "Scale shop/web to 1, without autoscaling until its next deploy? [y/N]"]);
    viewer.put(Topic::Services, "service", [web(true)]);
    viewer.assert_shows(&["2 to 4 replicas; scaled by hand"]);
}

#[test]
fn scale_that_gives_data_a_second_writer_warns_first() {
    let mut viewer = Viewer::new(80, 24);
    viewer.put(Topic::Services, "service", [json!({"service": "shop/web", "writes_to": "shop_data"})]);
    viewer.press("3jd=kk");
    viewer.assert_shows(&["Scale shop/web to 2 on the same data, which damages a database? [y/N]"]);
}

#[test]
fn logs_follow_new_replicas_and_search_keeps_matching_lines() {
    let mut viewer = Viewer::new(80, 24);
    assert_eq!(viewer.sources("3jl"), ["id-web.10", "id-web.2"]);
    viewer.put(Topic::Allocations, "id", [replica("web.3", "n1", "starting")]);
    assert_eq!(viewer.sources(""), ["id-web.10", "id-web.2", "id-web.3"]);
    viewer.log("web.2", "Timeout one");
    viewer.log("web.3", "fine");
    viewer.press("/timeout time\n");
    viewer.log("web.10", "timeout two");
    viewer.assert_shows(&["2 of 3 lines", "web.2 n2 │ Timeout one\nweb.10 n3 │ timeout two"]);
}

#[test]
fn lines_that_arrive_late_are_sorted_by_their_time() {
    let mut viewer = Viewer::new(80, 24);
    viewer.press("3jlt");
    viewer.log_at("web.2", 1, "one");
    viewer.log_at("web.2", 3, "three");
    viewer.log_at("web.10", 2, "two");
    viewer.assert_shows(&["00:00:00.001 web.2 n2 │ one\n00:00:00.002 web.10 n3 │ two\n00:00:00.003 web.2 n2 │ three"]);
}

#[test]
fn previous_logs_read_newest_past_allocation_or_fall_back() {
    let mut viewer = Viewer::new(80, 24);
    assert_eq!(viewer.requests("p"), [Request::PastAllocations]);
    let past = json!([{"id": "new", "replica": "shop/db.1"}, {"id": "old", "replica": "shop/db.1"},
        {"id": "other", "replica": "shop/web.2"}]);
    viewer.input(Input::Reply(Reply::PastAllocations(Ok(read_lenient(&past)))));
    assert_eq!(viewer.sources(""), ["new"]);
    viewer.press("\x1bp");
    viewer.input(Input::Reply(Reply::PastAllocations(Ok(Vec::new()))));
    assert_eq!(viewer.sources(""), ["id-db.1"]);
    viewer.assert_shows(&["no previous instance is known"]);
}

#[test]
fn scrolled_log_stands_still_until_g() {
    let mut viewer = Viewer::new(40, 8);
    viewer.press("l");
    (1..=20).for_each(|n| viewer.log("db.1", &format!("line {n}.")));
    viewer.press("kk");
    viewer.log("db.1", &"long ".repeat(10));
    viewer.assert_shows(&["line 15.", "line 18.\n? help"]);
    viewer.press("gj");
    viewer.assert_shows(&["\nn1 │ line 2.", "line 5.\n? help"]);
    viewer.press("G");
    viewer.assert_shows(&["line 20.\nn1 │ long", "\n│ long"]);
}

#[test]
fn log_buffer_is_bounded_in_lines_and_bytes() {
    let mut viewer = Viewer::new(80, 24);
    viewer.press("l");
    (0..MAX_LINES + 5).for_each(|n| viewer.log("db.1", &format!("line {n}.")));
    viewer.press("g");
    viewer.assert_shows(&[&format!("{MAX_LINES} lines"), "─\nn1 │ line 5."]);
    (0..2_000).for_each(|_| viewer.log("db.1", &"x".repeat(4_096)));
    viewer.assert_shows(&[&format!(" {} lines", MAX_BYTES / 4_096)]);
}

#[test]
fn terminal_codes_in_rows_reach_no_cell() {
    let mut viewer = Viewer::new(100, 24);
    let text = "a\x1b[2Jb\x1b]0;title\x07c\u{9b}\u{202e}d";
    viewer.put(Topic::Events, "key", [json!({"key": "1", "text": text, "node": "n1"})]);
    for keys in ["7", "d"] {
        viewer.press(keys);
        viewer.assert_shows(&["abcd"]);
        assert!(!viewer.screen().contains(|c: char| c.is_control() && c != '\n'));
    }
}

#[test]
fn frame_is_needed_only_after_a_change() {
    let mut viewer = Viewer::new(80, 24);
    viewer.press("2");
    viewer.screen();
    viewer.sync();
    assert!(!viewer.needs_frame_after(10_000), "a heartbeat changes nothing");
    let rows = Message::Rows { topic: Topic::Stacks, put: serde_json::Map::new(), delete: vec!["shop".to_owned()] };
    viewer.input(Input::Change(rows));
    assert!(!viewer.needs_frame_after(1_000), "the change is incomplete");
    viewer.sync();
    assert!(viewer.needs_frame_after(0));
    viewer.assert_shows(&["Nothing is deployed"]);
}

#[test]
fn lost_agent_is_shown_over_old_rows_until_new_ones_are_complete() {
    let mut viewer = Viewer::new(80, 24);
    viewer.input(Input::Change(Message::Lost(Failure::failed("no agent answers"))));
    viewer.wall_ms += 3_000;
    viewer.input(Input::Change(Message::Reset));
    assert_eq!(viewer.requests("Py"), []);
    viewer.assert_shows(&["Lost the agent 3s ago, reconnecting: no agent answers", "it keeps crashing"]);
    viewer.sync();
    viewer.assert_shows(&["dunlin on n1", "Nothing is wrong."]);
}

#[test]
fn silent_agent_counts_as_lost() {
    let mut viewer = Viewer::new(80, 24);
    viewer.screen();
    assert!(viewer.needs_frame_after(26_000));
    viewer.assert_shows(&["Lost the agent 26s ago"]);
}

#[test]
fn last_of_ten_thousand_replicas_is_one_key_away() {
    let mut viewer = Viewer::new(80, 24);
    viewer.put(Topic::Allocations, "id", (11..10_008).map(|n| replica(&format!("web.{n}"), "n1", "healthy")));
    viewer.press("4G");
    viewer.assert_shows(&["(10000/10000)", "shop/web.10007"]);
}

#[test]
fn every_view_fits_any_size() {
    for (columns, rows) in [(0, 0), (1, 1), (7, 4), (20, 8), (300, 5)] {
        let mut viewer = Viewer::new(columns, rows);
        for key in "1d?GqqlGgk/é\n2\n\nG34dq5wq678:shop/".chars() {
            viewer.press(&key.to_string());
            viewer.log("db.1", "日本語 é wide");
            assert!(viewer.screen().lines().count() <= rows.into());
        }
    }
}

#[test]
fn volumes_are_polled_only_while_their_list_is_open() {
    let mut viewer = Viewer::new(120, 24);
    assert_eq!(viewer.requests("8"), [Request::Volumes]);
    let row = json!({"volume": "shop_data", "node": "n1", "state": "alive", "standby": "n2", "protect": "standby",
        "copy_state": "current", "copy": {"behind_ms": 1_200, "checked_ago_ms": 7_200_000}, "mounted_by": ["shop/db"]});
    viewer.input(Input::Reply(Reply::Volumes(Ok(vec![read_lenient(&row)]))));
    viewer.assert_shows(&["8 volumes", "STANDBY BEHIND CHECKED", "shop_data n1 alive", "n2 2s 2h ago", "shop/db"]);
    viewer.wall_ms += 6_000;
    assert_eq!(viewer.requests("1"), []);
    assert_eq!(viewer.requests("8"), [Request::Volumes]);
}

#[test]
fn move_offers_the_standby_first_and_restore_describes_the_point() {
    let mut viewer = Viewer::new(80, 24);
    viewer.press("8");
    let row = json!({"volume": "shop_data", "node": "n1", "standby": "n3"});
    viewer.input(Input::Reply(Reply::Volumes(Ok(vec![read_lenient(&row)]))));
    viewer.press("m");
    viewer.assert_shows(&["Move shop_data to n3 (has a copy)?"]);
    viewer.press("nB");
    let history = json!({"points": [{"at_ms": START_MS - 7_200_000, "kind": "saved", "bytes": 177}]});
    viewer.input(Input::Reply(Reply::History("shop_data".to_owned(), Ok(read_lenient(&history)))));
    viewer.assert_shows(&["Restore shop_data to 06:00:00Z (2h ago), on request, 177 B? [y/N]"]);
}

#[test]
fn problem_of_a_volume_opens_the_details_of_its_home() {
    let mut viewer = Viewer::new(120, 24);
    let problem = json!({"key": "v", "rank": 0, "severity": "error", "kind": "volume", "subject": "shop_data",
        "node": "n2", "text": "is on n2, which is down", "remedy": "dunlin volume promote shop_data"});
    viewer.put(Topic::Problems, "key", [problem]);
    viewer.press("\n");
    viewer.assert_shows(&["Details of node n2", "shop_data: is on n2", "dunlin volume promote shop_data"]);
}
