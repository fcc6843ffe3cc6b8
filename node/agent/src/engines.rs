//! Tells the user where container engines fall short: in `dunlin doctor`, and as events.

use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::engines::{Inquiry, Limit, Report};
use dunlin_drivers::{Drivers, LogDefaults};
use dunlin_peer::Query;
use tokio::time::timeout;

use crate::run::call::LoopHandle;

/// How long the engines get to answer. A deploy goes on without the answers of the others.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

/// The features of a deploy that a node's engine lacks.
pub(crate) const ENGINE: Query<Inquiry, Report> = Query::new("engine", 64 << 10, SURVEY_TIMEOUT);

/// The doctor's check of whether the engine enforces limits. None without an engine that answers.
pub(crate) async fn check_limits(drivers: &Drivers) -> Option<CheckRow> {
    Some(judge_limits(&timeout(SURVEY_TIMEOUT, drivers.list_unenforced_limits()).await.ok()??))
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
    let mut seen = format!("{} limits are not enforced: the engine lacks the cgroup controller", kinds.join(" and "));
    if unenforced.contains(&Limit::Cpu) {
        seen += ", so the copy of data that is written without a pause can lag";
    }
    let remedy = if unenforced.contains(&Limit::Memory) {
        "boot with cgroup_enable=memory (Raspberry Pi OS: /boot/firmware/cmdline.txt); rootless: use cgroup v2"
    } else {
        "delegate the cpu controller to a rootless engine, or use a kernel with CONFIG_CFS_BANDWIDTH"
    };
    row(Verdict::Warn, seen, remedy)
}

/// The doctor's check of whether services get the engine's default log driver. None if it does not answer.
pub(crate) async fn check_logs(drivers: &Drivers) -> Option<CheckRow> {
    if drivers.is_engine_podman() {
        let seen = "services log to json-file: Podman's default log driver is not used".to_owned();
        return Some(CheckRow { check: "logs".to_owned(), verdict: Verdict::Ok, seen, remedy: String::new() });
    }
    Some(judge_logs(&timeout(SURVEY_TIMEOUT, drivers.find_log_defaults()).await.ok()??))
}

fn judge_logs(defaults: &LogDefaults) -> CheckRow {
    let check = "logs".to_owned();
    let driver = &defaults.driver;
    if defaults.is_readable() {
        let seen = format!("new containers get the engine's default log driver, {driver}");
        return CheckRow { check, verdict: Verdict::Ok, seen, remedy: String::new() };
    }
    let seen = format!("services log to json-file: `dunlin logs` cannot read the engine's default driver, {driver}");
    let setting = if driver == "none" { "log-driver" } else { "cache-disabled" };
    let remedy = format!("remove {setting} from Docker's daemon.json, or set `logging.driver` in the Compose file");
    CheckRow { check, verdict: Verdict::Warn, seen, remedy }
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
    fn doctor_warns_of_a_default_log_driver_that_services_do_not_get() {
        let judge = |driver: &str| judge_logs(&LogDefaults { driver: driver.to_owned(), ..LogDefaults::default() });
        assert_eq!([judge("journald").verdict, judge("none").verdict], [Verdict::Ok, Verdict::Warn]);
    }

    #[test]
    fn doctor_warns_of_an_engine_without_memory_limits() {
        let row = judge_limits(&[Limit::Memory]);
        assert!(row.seen.starts_with("memory limits are not enforced"), "{row:?}");
    }
}
