//! Tests the report: recording does not change a run, the page is well-formed and complete, and all text is escaped.

use serde_json::Value;

use crate::cli::{ProgressCounters, Report, RunOptions, run, run_reported};

/// A scenario that always fails, because `kill-processes` runs before any process exists. Its texts contain markup.
const BROKEN: &str = r#"
name: "<script>alert('x')</script> & \"co\""
about: "</style><img src=x onerror=alert(1)>"
hosts: 4
services:
  - {name: web, replicas: 1/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}
timeline:
  - {at: 1s, kill-processes: 1}
  - {at: 3s, deploy: }
  - {at: 6s, crash-hosts: 1}
  - {at: 12s, restart: kept-disk}
settle: 5s
end: 20s
"#;

fn options(scenario: &str, seeds: std::ops::RangeInclusive<u64>) -> RunOptions {
    RunOptions { scenario: scenario.to_owned(), nodes: None, seeds, jobs: 2, json: false }
}

fn reported(options: &RunOptions) -> Report {
    run_reported(options, &ProgressCounters::default()).expect("it runs").1
}

/// Parses markup strictly and returns the tag names. It requires balanced quotes, known entities and nested tags.
fn tags(page: &str) -> Result<Vec<String>, String> {
    let mut open: Vec<String> = Vec::new();
    let mut seen: Vec<String> = Vec::new();
    let mut rest = page.strip_prefix("<!doctype html>").ok_or("no document type")?;
    while let Some(start) = rest.find('<') {
        let (text, from) = rest.split_at(start);
        let in_style = open.last().is_some_and(|tag| tag == "style");
        if !in_style {
            for part in text.split('&').skip(1) {
                let entity = part.split(';').next().unwrap_or_default();
                if !["amp", "lt", "gt", "quot", "#39"].contains(&entity) {
                    return Err(format!("a bare ampersand before {part:.20}"));
                }
            }
        }
        let end = from.find('>').ok_or("a tag without an end")?;
        let tag = &from[1..end];
        let after = &from[end + 1..];
        rest = after;
        if let Some(name) = tag.strip_prefix('/') {
            let last = open.pop().ok_or_else(|| format!("</{name}> closes nothing"))?;
            if last != name {
                return Err(format!("</{name}> closes <{last}>"));
            }
            continue;
        }
        let name = tag.split([' ', '/']).next().unwrap_or_default().to_owned();
        if tag.matches('"').count() % 2 != 0 || name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric()) {
            return Err(format!("<{tag}> is no tag"));
        }
        seen.push(name.clone());
        if !tag.ends_with('/') && name != "meta" {
            open.push(name);
        }
    }
    if open.is_empty() { Ok(seen) } else { Err(format!("left open: {open:?}")) }
}

#[test]
fn recording_does_not_change_a_run() -> Result<(), String> {
    for scenario in ["kill-one", "partition-heal", "conflicting-writes"] {
        let options = RunOptions { nodes: Some(5), ..options(scenario, 3..=3) };
        let plain = run(&options)?;
        let (recorded, _) = run_reported(&options, &ProgressCounters::default())?;
        assert_eq!(plain[0].trace_hash, recorded[0].trace_hash, "{scenario}");
        assert_eq!(plain[0].events, recorded[0].events, "{scenario}");
    }
    Ok(())
}

#[test]
fn page_is_well_formed_and_loads_no_resources() -> Result<(), String> {
    for seeds in [1..=1, 1..=3] {
        let page = reported(&RunOptions { nodes: Some(6), ..options("kill-one", seeds) }).html;
        let tags = tags(&page)?;
        for tag in ["h1", "svg", "path", "polygon", "table", "details", "style"] {
            assert_eq!(tags.iter().any(|seen| seen == tag), tag != "polygon", "{tag}: no promise was broken");
        }
        assert!(!tags.iter().any(|tag| ["script", "link", "img", "iframe"].contains(&tag.as_str())));
        assert!(!page.contains("http://") && !page.contains("https://") && !page.contains("url("));
        assert!(page.contains("Every promise was kept") && page.contains("crash-hosts"));
    }
    Ok(())
}

#[test]
fn broken_promise_is_shown_with_its_reproduction_command() -> Result<(), String> {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("broken <i>.yaml").display().to_string();
    std::fs::write(&file, BROKEN).expect("a file");
    let page = reported(&options(&file, 1..=2)).html;
    let tags = tags(&page)?;
    assert!(!tags.iter().any(|tag| ["script", "img", "i"].contains(&tag.as_str())), "text became markup");
    assert!(page.contains("&lt;script&gt;alert(&#39;x&#39;)&lt;/script&gt; &amp; &quot;co&quot;"));
    assert!(page.contains("2 of 2 seeds broke a promise"));
    assert!(page.contains("`kill-processes` has had no effect"));
    assert!(tags.iter().any(|tag| tag == "polygon"), "the timeline shows when");
    let again = format!("dunlin sim run '{}' --seed 2", file.replace('<', "\u{1}").replace('>', "\u{2}"));
    let again = again.replace('\'', "&#39;").replace('\u{1}', "&lt;").replace('\u{2}', "&gt;");
    assert!(page.contains(&again), "{again}");
    Ok(())
}

/// A scenario that ends before the cluster can recover from a crash.
const TOO_SHORT: &str = "name: short\nabout: too little time\nhosts: 5\nstart: running\nservices:\n  - {name: web, replicas: 3/host}\n\
                         timeline:\n  - {at: 3s, crash-hosts: 1}\nsettle: 1s\nend: 4s\n";

#[test]
fn broken_promise_shows_the_messages_that_led_to_it() -> Result<(), Box<dyn std::error::Error>> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("short.yaml");
    std::fs::write(&path, TOO_SHORT)?;
    let report = reported(&options(&path.display().to_string(), 1..=1));
    let tags = tags(&report.html)?;
    let document: Value = serde_json::from_str(&report.json)?;
    assert!(report.html.contains("What led to it") && tags.iter().any(|tag| tag == "circle"), "{document}");
    let past = &document["pasts"][0];
    let hosts: Vec<u64> = past["hosts"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
    let messages = past["messages"].as_array().ok_or("messages")?;
    assert!(!messages.is_empty() && messages.len() <= 40, "{past}");
    for message in messages {
        let ends = [&message["from"], &message["to"]].map(Value::as_u64);
        assert!(ends.iter().all(|end| end.is_some_and(|end| hosts.contains(&end))), "{message}: {hosts:?}");
        assert!(message["sent_s"].as_f64() <= past["at_s"].as_f64(), "{message}");
    }
    Ok(())
}

#[test]
fn report_uses_host_names() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = "nodes: [{name: a1}, {name: a2}, {name: a3}, {name: a4}, {name: a5}]";
    let scenario = TOO_SHORT.replace("hosts: 5", nodes).replace("crash-hosts: 1", "crash-hosts: [0]");
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("named.yaml");
    std::fs::write(&path, scenario)?;
    let report = reported(&options(&path.display().to_string(), 1..=1));
    let document: Value = serde_json::from_str(&report.json)?;
    let crash = &document["timeline"][0];
    assert_eq!([&document["hosts"][0], &crash["argument"], &crash["told"]], ["a1", "[0]", "[a1]"]);
    assert!(report.html.contains("a1 died; not back at the end"), "{}", document["failovers"]);
    let broken = document["runs"][0]["violations"].as_array().ok_or("violations")?;
    assert!(broken.iter().any(|of| of["detail"].as_str().is_some_and(|text| text.contains("host a"))), "{broken:?}");
    Ok(())
}

#[test]
fn report_lists_each_step_of_a_failover() -> Result<(), Box<dyn std::error::Error>> {
    let report = reported(&RunOptions { nodes: Some(8), ..options("kill-one", 2..=2) });
    let document: Value = serde_json::from_str(&report.json)?;
    let all = document["failovers"].as_array().ok_or("failovers")?;
    assert!(!all.is_empty(), "kill-one kills a busy host");
    for of in all {
        let keys = ["suspected_s", "known_s", "claimed_s", "started_s", "ready_s", "named_s", "named_by_all_s"];
        let steps: Vec<f64> = keys.iter().filter_map(|key| of[*key].as_f64()).collect();
        assert!(steps.len() == keys.len() && steps.is_sorted(), "{of}");
        assert!(of["from"] != of["to"], "{of}");
    }
    let longest = all.iter().filter_map(|of| of["ready_s"].as_f64()).fold(0.0, f64::max);
    assert_eq!(Some(longest), document["runs"][0]["failover_s"]["max"].as_f64(), "the figure matches the steps");
    assert!(report.html.contains("Where failovers spent their time"));
    let letters = document["states"]["letters"].as_array().ok_or("letters")?;
    let samples = document["series"]["at_s"].as_array().map_or(0, Vec::len);
    assert_eq!(letters.len(), 8);
    assert!(letters.iter().all(|of| of.as_str().map(str::len) == Some(samples)));
    assert!(
        letters.iter().any(|of| of.as_str().is_some_and(|text| text.trim().contains(' '))),
        "one was gone for a while"
    );
    Ok(())
}

/// Runs an inline scenario and returns its page and its JSON report.
fn run_inline(name: &str, scenario: &str) -> Result<(String, Value), Box<dyn std::error::Error>> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join(format!("{name}.yaml"));
    std::fs::write(&path, format!("name: {name}\nabout: a slow failover\nstart: running\n{scenario}"))?;
    let report = reported(&options(&path.display().to_string(), 1..=1));
    tags(&report.html)?;
    Ok((report.html, serde_json::from_str(&report.json)?))
}

#[test]
fn exceeded_limit_shows_its_causes_although_checked_a_minute_later() -> Result<(), Box<dyn std::error::Error>> {
    let (_, document) = run_inline(
        "judged-late",
        "hosts: 60\nservices: [{name: web, replicas: 1/host}]\ntimeline: [{at: 5s, crash-hosts: 1}]\n\
         limits: {failover: 100ms, dns-stale: 1ms}\nsettle: 60s\nend: 70s\n",
    )?;
    let list = |of: &Value| of.as_array().cloned().unwrap_or_default();
    let violations = list(&document["runs"][0]["violations"]);
    let past = |limit: &str| {
        let number = violations.iter().position(|of| of["detail"].as_str().is_some_and(|text| text.contains(limit)));
        let number = number.ok_or_else(|| format!("{limit} is kept: {violations:?}"))?;
        let past = list(&document["pasts"]).into_iter().find(|past| past["violation"] == number);
        past.map(|past| (violations[number]["detail"].to_string(), past)).ok_or_else(|| format!("{limit} has no past"))
    };
    let (text, slow) = past("failover: ")?;
    let is_match =
        |of: &&Value| of["replica"].as_str().is_some_and(|name| text.contains(&format!("; {name} from 5 s")));
    let failovers = list(&document["failovers"]);
    let of = failovers.iter().find(is_match).ok_or_else(|| format!("{text}: {failovers:?}"))?;
    let hosts = list(&slow["hosts"]);
    assert!(hosts.contains(&of["from"]) && hosts.contains(&of["to"]) && hosts.len() <= 8, "{of}: {slow}");
    // The messages span the time until the replica was ready again, and not the minute after it.
    let ready = 5.0 + of["ready_s"].as_f64().ok_or("it came back")?;
    let messages = list(&slow["messages"]);
    let times: Vec<f64> = messages.iter().filter_map(|message| message["sent_s"].as_f64()).collect();
    assert!(!times.is_empty() && times.iter().all(|at| (2.0..=ready).contains(at)), "{ready}: {slow}");
    let told_or_asked = |message: &Value| message["to"] == of["to"] || message["from"] == of["to"];
    assert!(messages.iter().any(told_or_asked), "the new owner learned of the crash: {slow}");
    let is_to_the_dead = |message: &&Value| message["to"] == of["from"] && message["sent_s"].as_f64() > Some(5.0);
    let in_vain: Vec<&Value> = messages.iter().filter(is_to_the_dead).collect();
    assert!(!in_vain.is_empty() && in_vain.iter().all(|message| message["arrives_s"].is_null()), "{slow}");
    let said = |past: &Value, words: &str, host: Option<&Value>| {
        let notes = list(&past["notes"]);
        notes
            .iter()
            .any(|n| n["text"].as_str().is_some_and(|t| t.contains(words)) && host.is_none_or(|h| n["host"] == *h))
    };
    assert!(
        said(&slow, "assigned to this node", Some(&of["to"])) && said(&slow, "crash-hosts", Some(&of["from"])),
        "{slow}"
    );
    let (_, stale) = past("dns-stale: ")?;
    assert!(said(&stale, "no longer answers with sim/web.", None), "{stale}");
    Ok(())
}

/// Returns the texts of a failover's notes.
fn notes(of: &Value) -> Vec<&str> {
    of["notes"].as_array().into_iter().flatten().filter_map(|note| note["text"].as_str()).collect()
}

#[test]
fn takeover_pause_after_losing_most_nodes_is_reported() -> Result<(), Box<dyn std::error::Error>> {
    let (page, document) = run_inline(
        "most",
        "hosts: 20\nservices: [{name: web, replicas: 2/host}]\ntimeline: [{at: 5s, crash-hosts: 60%}]\nsettle: 60s\nend: 70s\n",
    )?;
    let wait = "takeovers are paused for 30 s";
    let all = document["failovers"].as_array().ok_or("failovers")?;
    // The first crashes are detected before most of the cluster is down, so their failovers are fast.
    let slow: Vec<&Value> = all.iter().filter(|of| of["ready_s"].as_f64().is_none_or(|s| s > 30.0)).collect();
    assert!(all.len() > 12 && !slow.is_empty(), "{all:?}");
    for of in slow {
        // The note about the pause comes from the node that took over.
        let said = of["notes"].as_array().into_iter().flatten().find(|note| note["host"] == of["to"]);
        assert!(said.and_then(|note| note["text"].as_str()).is_some_and(|text| text.contains(wait)), "{of}");
    }
    assert!(page.contains(wait));
    Ok(())
}

#[test]
fn replica_without_room_is_listed_first_with_its_reason() -> Result<(), Box<dyn std::error::Error>> {
    let (page, document) = run_inline(
        "full",
        "hosts: 4\ncapacity: {cpu-milli: 4000, memory: 8GiB}\nservices:\n  - {name: web, replicas: 2/host}\n  \
         - {name: big, replicas: 4, memory: 6GiB}\ntimeline: [{at: 5s, crash-hosts: 1}]\nsettle: 30s\nend: 40s\n",
    )?;
    let all = document["failovers"].as_array().ok_or("failovers")?;
    let waiting: Vec<&Value> = all.iter().filter(|of| of["ready_s"].is_null()).collect();
    assert_eq!((waiting.len(), all.len()), (1, 3), "{all:?}");
    assert!(notes(waiting[0]).iter().any(|text| text.starts_with("waits: 3 nodes: not enough memory")), "{waiting:?}");
    let bars = page.split("not back</text>").nth(1).ok_or("the legend ends before the bars")?;
    let big = bars.find("sim/big.");
    let web = bars.find("sim/web.");
    assert!(big.is_some() && big < web, "{big:?} {web:?}");
    assert!(
        bars.contains("waits: 3 nodes: not enough memory") && bars.contains("not back: 35.00 s"),
        "until the end of the run"
    );
    Ok(())
}

#[test]
fn replica_that_waited_for_its_host_shows_a_host_back_step() -> Result<(), Box<dyn std::error::Error>> {
    let (page, document) = run_inline(
        "returns",
        "hosts: 4\ncapacity: {cpu-milli: 4000, memory: 8GiB}\nservices:\n  - {name: web, replicas: 2/host}\n  \
         - {name: big, replicas: 4, memory: 6GiB}\n\
         timeline: [{at: 5s, crash-hosts: 1}, {at: 35s, restart: kept-disk}]\nsettle: 30s\nend: 70s\n",
    )?;
    let all = document["failovers"].as_array().ok_or("failovers")?;
    let is_big = |of: &&Value| of["replica"].as_str().is_some_and(|name| name.starts_with("sim/big."));
    let big = all.iter().find(is_big).ok_or("nobody else had room for it")?;
    assert!(big["to"] == big["from"] && big["claimed_s"].is_null(), "{big}");
    let [back, started] = ["back_s", "started_s"].map(|key| big[key].as_f64().unwrap_or_default());
    assert!((30.0..31.0).contains(&back) && (back..31.0).contains(&started), "{big}");
    assert!(page.contains("longest step: host back, 30."), "{big}");
    Ok(())
}

#[test]
fn takeover_after_cut_or_stall_counts_from_the_start_of_the_fault() -> Result<(), Box<dyn std::error::Error>> {
    for (fault, word) in [
        ("clog: [3]", "cut off"),
        ("partition: [0, 1, 2, 4, 5]", "cut off"),
        ("pause: {hosts: [3], time: 30s}", "stood still"),
    ] {
        let (_, document) = run_inline(
            "away",
            &format!(
                "hosts: 6\nservices: [{{name: web, replicas: 2/host}}]\ntimeline:\n  - {{at: 5s, {fault}}}\n  - {{at: 40s, heal: }}\n\
                 settle: 30s\nend: 70s\nfaults-may-miss: true\n"
            ),
        )?;
        let all = document["failovers"].as_array().ok_or("failovers")?;
        let from = all.iter().filter(|of| of["from"] == 3).collect::<Vec<_>>();
        assert!(!from.is_empty(), "{fault}: {all:?}");
        for of in from {
            assert_eq!((of["lost"].as_str(), of["died_s"].as_f64()), (Some(word), Some(5.0)), "{fault}: {of}");
            let steps = ["suspected_s", "known_s", "claimed_s", "started_s", "ready_s"].map(|key| of[key].as_f64());
            assert!(steps.iter().all(Option::is_some) && steps.is_sorted(), "{fault}: {of}");
        }
    }
    Ok(())
}

#[test]
fn traffic_is_split_by_kind() -> Result<(), Box<dyn std::error::Error>> {
    let document: Value = serde_json::from_str(&reported(&options("conflicting-writes", 1..=1)).json)?;
    let column = |name: &str| -> Vec<u64> {
        document["series"][name].as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
    };
    let kinds = ["probe", "control", "push", "sync", "link"].map(|kind| column(&format!("{kind}_bytes_per_s")));
    for (at, all) in column("bytes_per_s").iter().enumerate() {
        let sum: u64 = kinds.iter().filter_map(|kind| kind.get(at)).sum();
        // Each kind is rounded down to whole bytes per second.
        assert!(*all >= sum && *all <= sum + 5, "{all} and {sum}");
    }
    assert!(kinds.iter().all(|kind| kind.iter().sum::<u64>() > 0), "writes of all kinds travel");
    Ok(())
}

#[test]
fn json_report_holds_runs_and_recording() -> Result<(), Box<dyn std::error::Error>> {
    let options = RunOptions { nodes: Some(6), ..options("kill-one", 1..=2) };
    let (outcomes, report) = run_reported(&options, &ProgressCounters::default())?;
    let document: Value = serde_json::from_str(&report.json)?;
    assert_eq!(document["runs"][1]["trace_hash"], outcomes[1].trace_hash.as_str());
    let actions: Vec<&str> =
        document["timeline"].as_array().into_iter().flatten().filter_map(|m| m["action"].as_str()).collect();
    assert_eq!(actions, ["crash-hosts", "restart"]);
    assert_eq!(document["timeline"][0]["until_s"], document["timeline"][1]["at_s"], "a crash lasts until the restart");

    let series = document["series"].as_object().ok_or("series")?;
    let column =
        |name: &str| -> Vec<u64> { series[name].as_array().into_iter().flatten().filter_map(Value::as_u64).collect() };
    let samples = series["at_s"].as_array().map_or(0, Vec::len);
    assert!((500..=600).contains(&samples), "{samples}");
    for (name, values) in series.iter().filter(|(name, _)| *name != "at_s") {
        assert_eq!(values.as_array().map(Vec::len), Some(samples), "{name}");
    }
    // The series must show that one host was down for a while, and that its replicas were not ready meanwhile.
    assert_eq!(column("nodes_up").iter().skip(10).min(), Some(&5));
    assert_eq!(column("nodes_up").last(), Some(&6));
    let wanted = column("wanted");
    assert_eq!(wanted.last().copied(), Some(u64::from(outcomes[0].replicas)));
    assert_eq!(column("ready").last(), wanted.last());
    let lacking = column("ready").iter().zip(&wanted).filter(|(ready, wanted)| ready < wanted).count();
    assert!(lacking > 0, "a failover leaves a gap");
    assert_eq!((column("states").last(), column("agree").last()), (Some(&1), Some(&6)));
    assert!(column("stale").iter().any(|stale| *stale > 0), "DNS briefly answers with dead instances");
    assert_eq!((column("stale").last(), column("missing").last()), (Some(&0), Some(&0)));

    let placements = document["placements"].as_array().ok_or("placements")?;
    assert_eq!(placements.len() as u64, wanted.last().copied().unwrap_or(0).min(64));
    let moved = placements.iter().filter(|of| of["stays"].as_array().is_some_and(|stays| stays.len() > 1)).count();
    assert!(moved > 0, "some replica moved");
    Ok(())
}
