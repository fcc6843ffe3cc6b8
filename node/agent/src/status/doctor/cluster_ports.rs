//! Checks the cluster ports of this host, and repeats the problems of ports on any host.

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::query::{OwnPorts, ProblemRow};

use super::check;

const INGRESS: &str = "ingress";

/// Warns of ports that another program has, and names the open ports without a replica. The check of the replicas
/// judges why those are missing.
pub(super) fn check_cluster_ports(own: &OwnPorts, problems: &[ProblemRow]) -> CheckRow {
    if !problems.is_empty() {
        let texts: Vec<String> =
            problems.iter().map(|problem| format!("{}: {}", problem.subject, problem.text)).collect();
        return check(INGRESS, Verdict::Warn, texts.join("; "), "`dunlin ps` shows where each port is open");
    }
    let mut seen = format!("cluster ports that lead from this host to a replica: {}", own.served);
    if !own.unserved.is_empty() {
        seen = format!("{seen}; without a replica: {}", own.unserved.join(", "));
    }
    check(INGRESS, Verdict::Ok, seen, "")
}
