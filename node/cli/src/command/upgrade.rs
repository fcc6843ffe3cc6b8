//! `dunlin upgrade`: replaces the binary of one node after another, and goes back if one fails.

mod lock;
mod report;
mod rolling;

use std::process::ExitCode;
use std::time::Duration;

use dunlin_agent::upgrade::UpgradeError;
use dunlin_agent::upgrade::files::{self, Processor};
use dunlin_api::{ListBinaries, ListNodes, NodeBinary};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::engine::{OldNode, is_too_old};
use dunlin_images::Digest;
use report::Report;

use super::CommandResult;
use crate::args::Upgrade;
use crate::client::Client;
use crate::failure::Failure;

/// The shortest prefix that is accepted as a node's id.
const SHORTEST_ID: usize = 4;

/// The facts that every part of an upgrade needs.
struct Job<'a> {
    client: &'a Client,
    args: &'a Upgrade,
    digest: Digest,
}

impl Job<'_> {
    fn timeout(&self) -> Duration {
        Duration::from_secs(self.args.timeout.into())
    }
}

pub(super) fn run(client: &Client, args: &Upgrade) -> CommandResult {
    let unusable = |error: UpgradeError| Failure::usage(format!("{}: {error}", args.file.display()), "");
    Processor::of(&args.file).map_err(unusable)?;
    let job = Job { client, args, digest: files::digest(&args.file).map_err(unusable)? };
    if args.unit.is_some() {
        eprintln!("note: --unit has no effect, because each agent restarts itself");
    }
    refuse_old_nodes(client)?;
    // Report an unknown node before the lock is taken.
    select(client.get(ListBinaries::default())?, args)?;

    let mut report = Report::new(&job.digest, args.json);
    lock::hold(client, &mut report, |run, nodes, report| rolling::run(&job, run, select(nodes, args)?, report))?;
    report.finish().map(|()| ExitCode::SUCCESS)
}

/// Fails if a live node runs a version beside which this one cannot run.
fn refuse_old_nodes(client: &Client) -> Result<(), Failure> {
    let mut live = client.get(ListNodes)?.into_iter().filter(|row| row.me || row.state() == Some(MemberState::Alive));
    match live.find(|row| is_too_old(&row.version)) {
        Some(row) => Err(Failure::failed(OldNode { name: row.name, version: row.version }.to_string())),
        None => Ok(()),
    }
}

/// The nodes that the arguments name, in the order of their upgrade. The coordinator comes last, so that a binary that
/// is known to work passes on the orders.
fn select(mut nodes: Vec<NodeBinary>, args: &Upgrade) -> Result<Vec<NodeBinary>, Failure> {
    let is_named =
        |node: &NodeBinary, text: &str| node.node == text || (text.len() >= SHORTEST_ID && node.id.starts_with(text));
    if let Some(text) = args.node.iter().find(|text| !nodes.iter().any(|node| is_named(node, text))) {
        return Err(Failure::usage(format!("there is no node {text}"), "dunlin nodes"));
    }
    nodes.retain(|node| match args.node.as_slice() {
        [] => args.all || node.me,
        named => named.iter().any(|text| is_named(node, text)),
    });
    nodes.sort_by_key(|node| node.me);
    Ok(nodes)
}
