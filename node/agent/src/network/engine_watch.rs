//! Looks after the parts of the host's firewall that the service network shares with the container engine: the engine's
//! own rules, and the kernel's settings for all bridges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_core::contract::NodeEvent;
use dunlin_drivers::{AppliedMap, Drivers, EngineSurvey};
use dunlin_firewall::{EngineNeed, EngineRules};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::dockerd::DaemonSettings;
use super::worker::Report;

/// How often the engine's rules are checked.
const PERIOD: Duration = Duration::from_secs(2);
/// From this version on, Docker loads `br_netfilter` only if it needs it.
const FIRST_WITHOUT_MODULE: (u32, u32) = (27, 3);

/// The task that watches the engine.
pub(super) struct EngineWatch {
    pub(super) drivers: Arc<Drivers>,
    /// The result, which the main loop reads.
    pub(super) lacks_rules: Arc<AtomicBool>,
    /// The way to the event log. `None` on a node outside the service network, which changes no rule.
    pub(super) reports: Option<mpsc::Sender<Report>>,
}

impl EngineWatch {
    /// Checks the engine's rules until the agent stops. Returns at once if the agent may not read the firewall.
    pub(super) async fn watch_rules(&self) -> Option<()> {
        let mut rules = EngineRules::new().ok()?;
        rules.are_missing().ok()?;
        loop {
            tokio::time::sleep(PERIOD).await;
            let mut daemon;
            (rules, daemon) = find_daemon_without_rules(rules).await?;
            if daemon.is_some() {
                // An engine that is starting has no rules yet, and no API either.
                if self.drivers.survey_engine().await.is_none() {
                    continue;
                }
                (rules, daemon) = find_daemon_without_rules(rules).await?;
            }
            if !self.lacks_rules.swap(daemon.is_some(), Ordering::Relaxed) && daemon.is_some() {
                tracing::error!("another program has removed Docker's firewall rules; restart Docker");
            }
            if daemon.is_some_and(|daemon| !daemon.uses_nftables())
                && self.reports.is_some()
                && let Err(error) = spawn_blocking(EngineRules::add_port_chains).await.ok()?
            {
                tracing::debug!(%error, "containers with published ports cannot start");
            }
        }
    }

    /// Turns off the settings for all bridges that an agent of release 0.2.0 has turned on in this boot. It waits for
    /// the first map, because only then do dunlin's own bridges work without them.
    pub(super) async fn restore_bridge_defaults(&self, mut applied: AppliedMap) -> Option<()> {
        applied.wait_for(Option::is_some).await.ok()?;
        let survey = self.drivers.survey_engine().await?;
        let restore =
            move || Some(dunlin_firewall::restore_bridge_defaults(find_need(&survey, &DaemonSettings::find()?)));
        let settings = spawn_blocking(restore).await.ok()??;
        for setting in settings.inspect_err(|error| tracing::warn!("{error}")).ok()? {
            let repair = format!("set net.bridge.{setting}=0 again, which dunlin no longer needs");
            self.reports.as_ref()?.send(Report::Event(NodeEvent::NetworkRepaired { repair })).await.ok()?;
        }
        Some(())
    }
}

/// Returns the daemon's settings if it should have rules and has none. Returns `None` if the agent is stopping.
async fn find_daemon_without_rules(mut rules: EngineRules) -> Option<(EngineRules, Option<DaemonSettings>)> {
    let check = move || {
        let daemon = rules.are_missing().unwrap_or(false).then(DaemonSettings::find).flatten();
        (rules, daemon.filter(|daemon| !daemon.is_off("iptables")))
    };
    spawn_blocking(check).await.ok()
}

fn find_need(survey: &EngineSurvey, daemon: &DaemonSettings) -> EngineNeed {
    let mut numbers = survey.version.split('.').map(|number| number.parse().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if survey.filters_bridges || daemon.is_off("userland-proxy") {
        EngineNeed::Required
    } else if version < FIRST_WITHOUT_MODULE {
        EngineNeed::LoadsModule
    } else {
        EngineNeed::None
    }
}
