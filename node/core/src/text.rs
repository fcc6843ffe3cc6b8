//! Formats nodes, replicas, records and amounts for display.
//!
//! Every message and every row takes its names from here, so that one thing has one name. This module reads the view
//! and imports nothing else of this crate.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::{NodeId, hex};
use dunlin_gossip::model::{NodeName, ReplicaKey, Slot, TokenId};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{DesiredKind, RecordId};
use jiff::Timestamp;
pub use textwrap::Options as WrapOptions;
use textwrap::WordSplitter;

use crate::contract::ProblemReason;
use crate::view::View;

/// The name that a node publishes. None before its header has arrived and after its removal.
#[must_use]
pub fn published_name(view: &View, node: NodeId) -> Option<&NodeName> {
    Some(&view.nodes().get(&node)?.header.as_ref()?.name)
}

/// A node's name, or its id if the name is not known.
#[must_use]
pub fn node_name(view: &View, node: NodeId) -> String {
    published_name(view, node).map_or_else(|| node.to_string(), ToString::to_string)
}

/// Formats a MAC address: `02:00:00:00:00:01`.
pub(crate) fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| hex(&[byte])).join(":")
}

/// Names a replica: `stack/service.slot`. The slot of a global service is the name of its node.
#[must_use]
pub fn replica_text(view: &View, replica: &ReplicaKey) -> String {
    match replica.slot {
        Slot::Node(node) => format!("{}.{}", replica.service, node_name(view, node)),
        Slot::Number(_) | Slot::Run(..) => replica.to_string(),
    }
}

/// Names a replicated record: `service shop/web`, `token 1f2e`.
#[must_use]
pub fn register_text(id: &RecordId) -> String {
    use DesiredKind::*;
    let key = String::from_utf8_lossy(&id.key);
    match DesiredKind::of(id) {
        Some(Stack | Wave) => format!("stack {key}"),
        Some(Service | Staged) => format!("service {key}"),
        Some(Rollout) => format!("rollout of {key}"),
        Some(Revision) => format!("kept revision {key}"),
        Some(Provenance) => format!("provenance of {key}"),
        Some(Sizing) => format!("size of {key}"),
        Some(Stopped) => format!("stop of {key}"),
        Some(Failure) => format!("failure {key}"),
        Some(Voters) => "the list of voting nodes".to_string(),
        Some(Finish) => format!("end of {key}"),
        Some(Token) => format!("token {}", hex(&id.key)),
        Some(RegistryLogin) => format!("login at {key}"),
        Some(Secret) => key.replacen('/', " ", 1),
        Some(NotifyTarget | NotifyStatus) => format!("notification target {key}"),
        Some(Access) => "the settings of access".into(),
        Some(User) => "a user".into(),
        Some(Audit) => "an entry of the audit log".into(),
        Some(Update) => format!("update {key}"),
        Some(FirstHosts) => format!("first hosts of {key}"),
        Some(LastImage) => format!("last image of {key}"),
        Some(HostName) => format!("host name of {key}"),
        Some(BackupTarget | BackupStatus) => format!("backup target {key}"),
        Some(RouteSettings) => "the settings of routes".to_string(),
        Some(Credential) => format!("credential {key}"),
        Some(SiteCertificate | CertificateOrder) => format!("certificate {key}"),
        Some(Incident) => format!("incident {key}"),
        Some(FloatingAddress) => format!("floating address {key}"),
        Some(OriginalContent) => "the content of a mounted file".to_string(),
        Some(PublicZone) => "the public zone".to_string(),
        Some(DataMove) => format!("move {}", hex(&id.key)),
        Some(DataGroup) => format!("group of data {}", hex(&id.key)),
        Some(Succession) => format!("failover of group {}", hex(&id.key)),
        Some(OldData) => format!("old data {}", hex(&id.key)),
        Some(Protection) if key.is_empty() => "the cluster's protection".to_string(),
        Some(Protection) => format!("protection of {key}"),
        Some(NodeOrders) => format!("orders of node {}", hex(&id.key)),
        Some(Volume) => format!("home of volume {key}"),
        Some(Origin | NetworkPools | VirtualAddress | RestingSubnet) | None => format!("{id:?}"),
    }
}

/// A join token's id, in hexadecimal.
#[must_use]
pub fn token_text(id: TokenId) -> String {
    format!("{:016x}", id.0)
}

/// Formats thousandths of a CPU as CPUs: `0.25`.
#[must_use]
pub fn cpus(milli: u64) -> String {
    let text = format!("{}.{:03}", milli / 1_000, milli % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

/// Formats a size in the largest unit that it fills, with at most one decimal: `1.5 GiB`.
#[must_use]
pub fn bytes(amount: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let fitting = units.into_iter().find(|(shift, _)| amount >= 1 << shift);
    let Some((shift, unit)) = fitting else { return format!("{amount} B") };
    let tenths = (amount >> (shift - 10)) * 10 / 1_024;
    if tenths.is_multiple_of(10) {
        format!("{} {unit}", tenths / 10)
    } else {
        format!("{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

/// Quotes a word for a shell, if necessary.
#[must_use]
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b"/._-".contains(&b));
    if is_plain { word.to_string() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Wraps text at spaces into at least one line, never at the hyphens of names and options. `options` may be just the
/// width in terminal columns. A word that is wider is then split.
pub fn wrap<'t, 'o>(text: &'t str, options: impl Into<WrapOptions<'o>>) -> Vec<Cow<'t, str>> {
    textwrap::wrap(text, options.into().word_splitter(WordSplitter::NoHyphenation))
}

/// Formats a number of seconds in its largest whole unit: `3s`, `5m`, `2h`, `4d`.
#[must_use]
pub fn span(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m", seconds / 60),
        3_600..86_400 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// A restart is reported for this long, so that a look on the next morning finds it.
pub const RESTART_SHOWN: Duration = Duration::from_secs(24 * 3_600);
/// The advice for a service that has exited with code 0 twice in a row.
pub const RUN_ONCE_HINT: &str = "to run it only once, add `restart: \"no\"`";
/// The name of the state between two runs, and of the problem of replicas that are often in it.
pub const RESTARTING: &str = "restarting";

/// The name of a problem with this code.
#[must_use]
pub fn problem_name(code: &str) -> &str {
    if code == ProblemReason::CrashLoop.code() { RESTARTING } else { code }
}

/// Describes the restarts of a replica: `restarted 2 times, last at 2026-01-31T03:00:00Z: exited with code 1`.
#[must_use]
pub fn restarts(count: u32, last: Wall, why: &str) -> String {
    let seconds = i64::try_from(last.0 / 1_000).ok();
    let at = seconds.and_then(|seconds| Timestamp::from_second(seconds).ok()).unwrap_or(Timestamp::MAX);
    match count {
        0 | 1 => format!("restarted at {at}: {why}"),
        _ => format!("restarted {count} times, last at {at}: {why}"),
    }
}

/// The most names that one list shows.
const MAX_NAMED: usize = 5;

/// Joins the first few names, and appends how many more there are.
#[must_use]
pub fn listed(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(MAX_NAMED);
    names.truncate(MAX_NAMED);
    let more = if more > 0 { alloc::format!(" and {more} more") } else { String::new() };
    names.join(", ") + &more
}

/// Returns the name of a volume's home node. For a removed node, the name comes from the home record.
pub(crate) fn home_name(view: &View, node: NodeId) -> String {
    let is_known = published_name(view, node).is_some();
    let mut homes = view.volumes().values().filter(|home| home.node == node && !is_known);
    homes.find_map(|home| home.name.as_ref()).map_or_else(|| node_name(view, node), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_have_no_trailing_zeros() {
        assert_eq!([cpus(64_000), cpus(250), cpus(0)], ["64", "0.25", "0"]);
    }

    #[test]
    fn sizes_use_the_largest_unit_that_they_fill() {
        assert_eq!([bytes(1 << 30), bytes(3 << 29), bytes(64 << 20), bytes(7)], ["1 GiB", "1.5 GiB", "64 MiB", "7 B"]);
    }

    #[test]
    fn word_is_quoted_only_if_a_shell_needs_it() {
        let words = ["./my/kill-one.yaml", "it's; rm -rf", "$HOME", ""];
        assert_eq!(words.map(quoted), ["./my/kill-one.yaml", r"'it'\''s; rm -rf'", "'$HOME'", "''"]);
    }

    #[test]
    fn wrap_keeps_hyphens_and_counts_wide_characters() {
        assert_eq!(wrap("no room on node-one", 16), ["no room on", "node-one"]);
        assert_eq!(wrap("日本語", 4), ["日本", "語"]);
        assert_eq!(wrap("ab", 0), ["a", "b"]);
        assert_eq!(wrap("", 5), [""]);
    }
}
