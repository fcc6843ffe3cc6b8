//! The progress lines and the result of an upgrade.

use dunlin_agent::upgrade::health::Adoption;
use dunlin_images::Digest;
use serde::Serialize;

use crate::failure::{Failure, Kind};
use crate::render;

/// The outcome for a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Outcome {
    /// It runs the file now.
    Upgraded,
    /// It ran the file already.
    Current,
    /// It last ran a version that is too old, and counts as down.
    TooOld,
    /// Its agent's `--upgrades` refuses the upgrade.
    Refused,
    /// It is down or does not answer.
    Unreachable,
    /// The file failed on it, and it runs its old binary.
    Failed,
    /// It was upgraded, and went back because another node failed.
    Reverted,
    /// It should have gone back, but that is not confirmed.
    Stuck,
    /// The upgrade stopped before its turn.
    Untouched,
}

/// A node in the result.
#[derive(Clone, Debug, Serialize)]
pub(super) struct NodeResult {
    pub(super) node: String,
    pub(super) id: String,
    /// The digest that the node ran when the command started.
    pub(super) from: Option<String>,
    pub(super) outcome: Outcome,
    pub(super) detail: String,
}

/// The result of an upgrade, which is also its JSON document.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    digest: String,
    ok: bool,
    nodes: Vec<NodeResult>,
    #[serde(skip)]
    is_json: bool,
}

/// The first digits of a digest.
pub(super) fn short(digest: &str) -> String {
    format!("{:.12}", digest.trim_start_matches("sha256:"))
}

/// Describes a node that has come back well.
pub(super) fn describe(digest: &str, Adoption { adopted, gone }: Adoption) -> String {
    let gone = if gone == 0 { String::new() } else { format!(", {gone} ended or moved meanwhile") };
    format!("runs {}; {adopted} replica(s) adopted{gone}", short(digest))
}

impl Report {
    pub(super) fn new(digest: &Digest, is_json: bool) -> Self {
        Self { digest: digest.to_string(), ok: false, nodes: Vec::new(), is_json }
    }

    /// Prints a progress line. A closed output must not stop an upgrade halfway.
    pub(super) fn progress(&self, node: &str, text: &str) {
        if !self.is_json {
            let _ignored = render::print_line(&format!("{node}: {text}"));
        }
    }

    /// Adds a node, which is untouched so far.
    pub(super) fn add(&mut self, node: &str, id: &str, from: Option<String>) {
        let node = node.to_owned();
        let id = id.to_owned();
        self.nodes.push(NodeResult { node, id, from, outcome: Outcome::Untouched, detail: String::new() });
    }

    /// Sets and prints the outcome of the node with this id.
    pub(super) fn record(&mut self, id: &str, outcome: Outcome, detail: String) {
        let Some(result) = self.nodes.iter_mut().find(|result| result.id == id) else { return };
        result.outcome = outcome;
        result.detail = detail;
        let label = match outcome {
            Outcome::Upgraded => "upgraded",
            Outcome::Current | Outcome::TooOld | Outcome::Refused | Outcome::Unreachable | Outcome::Untouched => {
                "skipped"
            }
            Outcome::Failed => "failed",
            Outcome::Reverted => "went back",
            Outcome::Stuck => "did not go back",
        };
        let node = result.node.clone();
        let text = format!("{label}: {}", result.detail);
        self.progress(&node, &text);
    }

    fn names(&self, outcomes: &[Outcome]) -> Option<String> {
        let matching = self.nodes.iter().filter(|result| outcomes.contains(&result.outcome));
        let names: Vec<&str> = matching.map(|result| result.node.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Why not all selected nodes run the file.
    fn failure(&self) -> Option<Failure> {
        let new = |message: String, remedy: &str| Some(Failure::new(Kind::Failed, message, remedy));
        if let Some(names) = self.names(&[Outcome::Stuck]) {
            let remedy = "on those hosts, install upgrade/previous of the data directory and restart the agent";
            return new(format!("the upgrade failed, and {names} did not go back"), remedy);
        }
        if let Some(NodeResult { node, detail, .. }) = self.nodes.iter().find(|node| node.outcome == Outcome::Failed) {
            return new(format!("the upgrade failed on {node} and is undone: {detail}"), "");
        }
        let skipped = self.names(&[Outcome::TooOld, Outcome::Refused, Outcome::Unreachable])?;
        let remedy = self.names(&[Outcome::TooOld]).map_or_else(
            || "repeat the command when these nodes are up and accept upgrades".to_owned(),
            |names| format!("stop the agent on {names}, replace its binary by hand, and start it again"),
        );
        new(format!("not upgraded: {skipped}"), &remedy)
    }

    /// Prints the result, and fails unless all selected nodes run the file.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        let failure = self.failure();
        self.ok = failure.is_none();
        if self.is_json {
            render::json(&self)?;
        } else if self.ok {
            render::print_line(&format!("{} node(s) run {}", self.nodes.len(), self.digest))?;
        }
        failure.map_or(Ok(()), Err)
    }
}
