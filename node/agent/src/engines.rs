//! Tells the user where container engines fall short: in a deploy's warnings, in `dunlin doctor`, and as events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::contract::Problem;
use dunlin_core::engines::{Inquiry, Limit, Report, find_gaps};
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceName};
use dunlin_peer::Query;
use futures_util::{StreamExt as _, stream};
use tokio::time::{sleep, timeout};

use crate::api::Context;
use crate::run::call::LoopHandle;

/// How long the engines get to answer. A deploy goes on without the answers of the others.
const SURVEY: Duration = Duration::from_secs(3);
/// Nodes that are asked at a time.
const AT_A_TIME: usize = 32;

/// The features of a deploy that a node's engine lacks.
pub(crate) const ENGINE: Query<Inquiry, Report> = Query::new("engine", 64 << 10, SURVEY);

/// Asks all engines about the services of a deploy, and returns the warnings.
pub(crate) async fn survey(
    context: &Context,
    services: &BTreeMap<ServiceName, Service>,
) -> Result<Vec<String>, Problem> {
    let Some(inquiry) = &Inquiry::new(services) else { return Ok(Vec::new()) };
    let ask = |node: NodeId| async move {
        if node == context.me {
            return Some((node, context.drivers.report_on_engine(inquiry).await));
        }
        Some((node, ENGINE.ask(&context.net, node, inquiry).await.ok()?))
    };
    let answers = stream::iter(context.handle.engines().await?).map(ask).buffer_unordered(AT_A_TIME);
    let answers: Vec<_> = answers.take_until(sleep(SURVEY)).collect().await;
    let (nodes, reports): (Vec<NodeId>, Vec<Report>) = answers.into_iter().flatten().unzip();
    let mut reports: Vec<(String, Report)> = context.handle.names(nodes).await?.into_iter().zip(reports).collect();
    reports.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(find_gaps(services, &reports).iter().map(ToString::to_string).collect())
}

/// The doctor's check of whether the engine enforces limits. None without an engine that answers.
pub(crate) async fn check_limits(drivers: &Drivers) -> Option<CheckRow> {
    Some(judge_limits(&timeout(SURVEY, drivers.list_unenforced_limits()).await.ok()??))
}

fn judge_limits(unenforced: &[Limit]) -> CheckRow {
    let row = |verdict, seen: String, remedy: &str| CheckRow {
        check: "limits".to_owned(),
        verdict,
        seen,
        remedy: remedy.to_owned(),
    };
    if unenforced.is_empty() {
        return row(Verdict::Ok, "the engine enforces memory and CPU limits".to_owned(), "");
    }
    let kinds: Vec<String> = unenforced.iter().map(ToString::to_string).collect();
    let seen = format!("{} limits are not enforced: the engine lacks the cgroup controller", kinds.join(" and "));
    let remedy = if unenforced.contains(&Limit::Memory) {
        "boot with cgroup_enable=memory (Raspberry Pi OS: /boot/firmware/cmdline.txt); rootless: use cgroup v2"
    } else {
        "delegate the cpu controller to a rootless engine, or use a kernel with CONFIG_CFS_BANDWIDTH"
    };
    row(Verdict::Warn, seen, remedy)
}

/// Logs the engine's warnings as events, until the agent stops.
pub(crate) async fn log_warnings(handle: LoopHandle, drivers: Arc<Drivers>) {
    loop {
        handle.log_event(drivers.next_engine_warning().await).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_warns_of_an_engine_without_memory_limits() {
        let row = judge_limits(&[Limit::Memory]);
        assert!(row.seen.starts_with("memory limits are not enforced"), "{row:?}");
    }
}
