//! The change stream of a large simulated cluster, for tests and figures of its viewers.

use dunlin_agent::api::changes::snapshot_text;
use dunlin_sim::cli::read_node;
use dunlin_sim::scenario::parse;

/// Twenty services, each with half as many replicas as there are nodes.
const SERVICES: [&str; 20] = [
    "web", "api", "auth", "mail", "cart", "search", "catalog", "checkout", "billing", "images", "reviews", "stock",
    "shipping", "prices", "sessions", "queue", "worker", "reports", "gateway", "cache",
];

/// The text that a new viewer gets from a cluster of `nodes` nodes in three zones, with ten replicas per node. One host
/// is lost, one service keeps crashing, and one fits on no node.
///
/// An unoptimised build needs seconds for 100 nodes, and minutes for 1,000.
///
/// # Panics
/// If the simulator rejects that many nodes.
#[must_use]
pub fn stream_text(nodes: u32) -> String {
    let line = |name: &str| format!("  - {{name: {name}, replicas: 50%, cpu-milli: 100, memory: 64MiB}}\n");
    // The run stops before `settle` is over, so the simulator does not report the problems as broken promises.
    let text = format!(
        "name: large\nabout: a large cluster with some problems\nhosts: {nodes}\nstart: running\n\
         zones: {{count: 3, latency: metro}}\n\
         nodes: [{{count: 1, zone: a}}, {{count: 1, zone: b}}, {{count: 1, zone: c}}]\nservices:\n{}\
         \x20 - {{name: importer, replicas: 3, crash-after: 300ms}}\n\
         \x20 - {{name: trainer, replicas: 2, cpu-milli: 512000}}\n\
         timeline:\n  - {{at: 2s, crash-hosts: 1}}\nsettle: 10s\nend: 12s\n",
        SERVICES.map(line).concat()
    );
    read_node(parse("large", &text).expect("a valid scenario"), 1, snapshot_text).expect("a running node")
}
