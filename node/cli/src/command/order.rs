//! `dunlin node drain`, `cordon`, `label` and `taint`: what operators order of nodes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dunlin_agent::api::types::{OrderNodeBody, OrderWord, OrderedNode};
use dunlin_core::amount::{Dialect, parse_duration};
use dunlin_gossip::model::Taint;

use super::output::patiently;
use super::{Done, write};
use crate::args::{Labels, OrderOptions};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::waiting;
use crate::rows::{AllocationRow, NodeRow};

/// Pause between two looks while waiting.
const LOOK: Duration = Duration::from_millis(200);
/// The longest deadline of a drain.
const MAX_DEADLINE: Duration = Duration::from_secs(30 * 86_400);

/// An order without more to it.
pub(super) fn plain(client: &Client, node: &str, order: OrderWord, options: &OrderOptions) -> Done {
    let ordered = send(client, body(node, order, options)?, options)?;
    let word = match order {
        OrderWord::Undrain => "may keep what it has and take work again",
        OrderWord::Cordon => "is cordoned: nothing new comes",
        OrderWord::Uncordon => "may take work again",
        OrderWord::Drain | OrderWord::Label | OrderWord::Taint => "is ordered so",
    };
    report(&ordered, word, options.json)
}

/// `dunlin node drain`
pub(super) fn drain(client: &Client, node: &str, deadline: Option<&str>, wait: bool, options: &OrderOptions) -> Done {
    let deadline = deadline.map(parse_deadline).transpose()?;
    let mut body = body(node, OrderWord::Drain, options)?;
    body.deadline_ms = deadline.map(|deadline| u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX));
    let started = Instant::now();
    let ordered = send(client, body, options)?;
    let code = report(&ordered, "is drained: what runs there moves", options.json)?;
    if wait {
        let within = write::timeout(&options.durability) + deadline.unwrap_or_default();
        until_empty(client, &ordered, started, within)?;
    }
    Ok(code)
}

/// `dunlin node label` and `taint`
pub(super) fn lists(client: &Client, order: OrderWord, args: &Labels) -> Done {
    let mut body = body(&args.node, order, &args.options)?;
    for what in &args.what {
        match what.strip_suffix('-').map(|back| (back, back.split_once('='))) {
            None => body.set.push(what.clone()),
            Some((name, None)) => body.remove.push(name.to_owned()),
            Some((taint, Some(_))) if order == OrderWord::Taint => {
                let nodes: Vec<NodeRow> = client.get("nodes")?;
                body.remove.push(taken_back(&nodes, &args.node, taint)?);
            }
            Some((_, Some((label, _)))) => {
                let remedy = format!("dunlin node label {} {label}-", args.node);
                return Err(Failure::usage(format!("{what}: a label is taken back without its value"), remedy));
            }
        }
    }
    let ordered = send(client, body, &args.options)?;
    report(&ordered, if order == OrderWord::Label { "has its labels" } else { "has its taints" }, args.options.json)
}

/// The taint `KEY=VALUE[:EFFECT]` of a node, as an order takes it back: of a key and an effect there is one.
///
/// # Errors
/// A usage failure where the node does not have just this one.
fn taken_back(nodes: &[NodeRow], node: &str, typed: &str) -> Result<String, Failure> {
    let remedy = "dunlin nodes --json shows taints; KEY- takes back all that have this key";
    let taint = Taint::read(typed).ok_or_else(|| Failure::usage(format!("{typed} is no taint"), remedy))?;
    let written = taint.to_string();
    let has = |row: &NodeRow| row.taints.contains(&written);
    let is_meant = |row: &&NodeRow| row.name == node || row.id.starts_with(node);
    let meant: Vec<&NodeRow> = nodes.iter().filter(is_meant).collect();
    // That there is no such node is for the agent to say.
    if !meant.is_empty() && !meant.into_iter().any(has) {
        return Err(Failure::usage(format!("node {node} has no taint {written}"), remedy));
    }
    Ok(format!("{}:{}", taint.key, taint.effect.as_str()))
}

fn body(node: &str, order: OrderWord, options: &OrderOptions) -> Result<OrderNodeBody, Failure> {
    Ok(OrderNodeBody {
        node: node.to_owned(),
        order,
        deadline_ms: None,
        set: Vec::new(),
        remove: Vec::new(),
        ack: write::ack(&options.durability)?,
        timeout_ms: write::timeout_ms(&options.durability),
    })
}

fn send(client: &Client, body: OrderNodeBody, options: &OrderOptions) -> Result<OrderedNode, Failure> {
    client.post("nodes/order", &body, write::timeout(&options.durability))
}

fn report(ordered: &OrderedNode, word: &str, json: bool) -> Done {
    if json {
        render::json(ordered)?;
        return Ok(write::code(&ordered.written));
    }
    write::report(&ordered.written, &format!("node {} {word}", ordered.name), false)
}

/// Waits until nothing runs on a node.
fn until_empty(client: &Client, node: &OrderedNode, started: Instant, within: Duration) -> Result<(), Failure> {
    let line = Mutex::new(String::new());
    let told = || line.lock().map(|line| line.clone()).unwrap_or_default();
    waiting::while_told(told, || {
        loop {
            let rows: Vec<AllocationRow> = patiently(client, &format!("allocations?at_least={}", node.written.hlc))?;
            let left = left(&rows, &node.id);
            if left.is_empty() {
                let nodes: Vec<NodeRow> = patiently(client, "nodes")?;
                if is_down(&nodes, &node.id) {
                    let text = format!("node {} is down; what it ran may still run there", node.name);
                    return Err(Failure::new(Kind::Failed, text, "start its agent again, or switch that host off"));
                }
                eprintln!("node {} is empty after {:.1} s", node.name, started.elapsed().as_secs_f64());
                return Ok(());
            }
            let text = left.iter().map(|(replica, why)| format!("{replica}: {why}")).collect::<Vec<_>>().join("\n");
            if started.elapsed() > within {
                let text = format!("node {} is not empty yet:\n{text}", node.name);
                return Err(Failure::new(Kind::TimedOut, text, "dunlin ps says why; --deadline ends what cannot move"));
            }
            if let Ok(mut line) = line.lock() {
                *line = format!("{} left on {}: {}", left.len(), node.name, text.lines().next().unwrap_or_default());
            }
            std::thread::sleep(LOOK);
        }
    })
}

/// True of a node that nobody hears: its work is begun elsewhere, and nobody can say that it has ended there.
fn is_down(nodes: &[NodeRow], id: &str) -> bool {
    nodes.iter().any(|row| row.id == id && row.state == "down")
}

/// What still runs on a node, and what is said of it.
fn left(rows: &[AllocationRow], id: &str) -> BTreeMap<String, String> {
    let is_live = |row: &&AllocationRow| !matches!(row.phase.as_str(), "exited" | "failed" | "lost" | "waiting");
    let describe = |row: &AllocationRow| match row.detail.as_str() {
        "" => row.phase.clone(),
        detail => format!("{}, {detail}", row.phase),
    };
    rows.iter()
        .filter(|row| row.node_id == id)
        .filter(is_live)
        .map(|row| (row.replica.clone(), describe(row)))
        .collect()
}

/// Parses `--deadline`: at most 30 days.
fn parse_deadline(text: &str) -> Result<Duration, Failure> {
    let wrong = || Failure::usage(format!("--deadline {text}: not a time up to 30d"), "--deadline 90s, 10m or 2h");
    parse_duration(text, Dialect::Dunlin).filter(|deadline| *deadline <= MAX_DEADLINE).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dunlin_agent::api::types::WrittenBody;
    use serde_json::json;

    use super::*;
    use crate::command::tests::agent;
    use crate::rows::FromJson as _;

    #[test]
    fn deadlines_have_a_unit() {
        let seconds = |text| parse_deadline(text).ok().map(|d| d.as_secs());
        assert_eq!(
            [seconds("90s"), seconds("10m"), seconds("2h"), seconds("0s")],
            [Some(90), Some(600), Some(7_200), Some(0)]
        );
        for not in ["", "90", "m", "-1s", "10µ", "99999h"] {
            assert!(parse_deadline(not).is_err(), "{not}");
        }
    }

    #[test]
    fn a_taint_is_taken_back_by_the_words_that_gave_it() {
        let nodes = [
            json!({"name": "oslo", "id": "8c69", "taints": ["gpu=old:no-execute", "gpu=old:no-schedule"]}),
            json!({"name": "rome", "id": "77aa", "taints": ["gpu=new:no-schedule"]}),
        ];
        let nodes = nodes.each_ref().map(NodeRow::from_json);
        let back =
            |node: &str, typed: &str| taken_back(&nodes, node, typed).map_err(|failure| failure.what().to_owned());
        for node in ["oslo", "8c69", "nowhere"] {
            assert_eq!(back(node, "gpu=old").as_deref(), Ok("gpu:no-schedule"), "{node}");
            assert_eq!(back(node, "gpu=old:NoExecute").as_deref(), Ok("gpu:no-execute"), "{node}");
        }
        assert!(back("rome", "gpu=old").is_err_and(|what| what == "node rome has no taint gpu=old:no-schedule"));
        for not in ["gpu=", "=old", "gpu=old:never"] {
            assert!(back("oslo", not).is_err(), "{not}");
        }
    }

    #[test]
    fn only_who_is_heard_can_be_empty() {
        let nodes = [json!({"id": "1", "state": "down"}), json!({"id": "2", "state": "alive"}), json!({"id": "3"})];
        let nodes = nodes.each_ref().map(NodeRow::from_json);
        assert_eq!(["1", "2", "3"].map(|id| is_down(&nodes, id)), [true, false, false]);
    }

    #[test]
    fn an_agent_that_starts_anew_does_not_end_the_wait_for_an_empty_node() {
        let dir = std::env::temp_dir().join(format!("dunlin-empty-{}", std::process::id()));
        let mut heard = BTreeSet::new();
        let _asked = agent(&dir, move |asked| (!heard.insert(asked.to_owned())).then(|| "[]".to_owned()));
        let written =
            WrittenBody { hlc: 7, durable_on: Vec::new(), wanted: 0, warnings: Vec::new(), revisions: [].into() };
        let node = OrderedNode { id: "1".to_owned(), name: "oslo".to_owned(), written };
        let waited = until_empty(&Client::new(&dir), &node, Instant::now(), Duration::from_secs(60));
        assert!(waited.is_ok(), "{waited:?}");
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn what_is_over_is_not_left() {
        let row = |replica: &str, node: &str, phase: &str| json!({"replica": replica, "node_id": node, "phase": phase, "detail": ""});
        let rows = [row("a/b.1", "1", "healthy"), row("a/b.2", "2", "healthy"), row("a/b.3", "1", "exited")];
        let rows = rows.each_ref().map(AllocationRow::from_json);
        assert_eq!(left(&rows, "1").into_keys().collect::<Vec<_>>(), ["a/b.1"]);
    }
}
