//! Watches the data of a feed for a *stranded* journal: one that SQLite keeps in a container, where no cut reaches it.
//!
//! That container has started under version 0.5.0, or before its file was a database. The copy then counts as behind,
//! which ends failover. The agent restarts the service once, because its next container has a volume for the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_core::contract::{Ack, FeedOutcome, Reply, Request, Transfer};
use dunlin_core::data::standby::MAX_LAG;
use dunlin_gossip::model::{Requester, ServiceKey, VolumeName};

use super::Copier;
use super::lag::LastCut;
use crate::run::Agent;
use crate::upgrade::trial::is_on_trial;

/// The time from finding a stranded journal to the restart. A guess at how long a program sets up a new database.
const RESTART_DELAY: Duration = Duration::from_secs(25);

/// Databases by their paths, each with the services that mount it as a single file.
type Databases = BTreeMap<String, BTreeSet<ServiceKey>>;

/// Corrects the reports of one feed.
pub(super) struct JournalWatch {
    copier: Copier,
    /// The folders and files that the feed copies.
    roots: Vec<VolumeName>,
    last_cut: LastCut,
    /// Since when each cut has lacked a journal.
    stranded_since: Option<Instant>,
}

impl JournalWatch {
    pub(super) fn new(copier: &Copier, transfer: &Transfer, last_cut: LastCut) -> Self {
        let roots = transfer.roots.keys().filter(|root| root.is_folder()).cloned().collect();
        Self { copier: copier.clone(), roots, last_cut, stranded_since: None }
    }

    /// Returns the reports that the core gets in place of an outcome. A cut that lacks a journal counts as too old.
    pub(super) async fn review(&mut self, outcome: FeedOutcome) -> Vec<FeedOutcome> {
        let FeedOutcome::Cut(age) = outcome else { return vec![outcome] };
        let stranded = self.find_stranded().await;
        self.last_cut.set_lacks_journal(!stranded.is_empty());
        let Some((path, services)) = stranded.first_key_value() else {
            self.stranded_since = None;
            return vec![outcome];
        };

        let mut outcomes = Vec::new();
        if self.stranded_since.is_none() {
            outcomes.push(FeedOutcome::Cut(age.max(MAX_LAG)));
        }
        let services: Vec<String> = services.iter().map(ToString::to_string).collect();
        outcomes.push(FeedOutcome::Stalled(format!(
            "SQLite's journal has no copy until `dunlin restart {}`, or until you mount a folder instead of {path}",
            services.join(" ")
        )));

        if self.stranded_since.get_or_insert_with(Instant::now).elapsed() >= RESTART_DELAY {
            let _agent_stops = self.copier.ask(move |agent| agent.restart_for_journals(stranded)).await;
        }
        outcomes
    }

    async fn find_stranded(&self) -> Databases {
        let mut stranded = Databases::new();
        if self.roots.is_empty() {
            return stranded;
        }

        let roots = self.roots.clone();
        let list_paths = move |agent: &mut Agent| -> Databases {
            roots.iter().flat_map(|root| agent.node.view().list_lone_paths(root)).collect()
        };
        let drivers = &self.copier.drivers;
        for (path, services) in self.copier.ask(list_paths).await.unwrap_or_default() {
            if !drivers.has_stranded_journal(Path::new(&path)).await {
                continue;
            }
            // A container that has exited counts only if it has left a journal with writes, which this call archives.
            if let Err(error) = drivers.find_journal(Path::new(&path)).await {
                tracing::debug!(path, %error, "cannot look for a journal in the containers that have exited");
            }
            if drivers.has_stranded_journal(Path::new(&path)).await {
                stranded.insert(path, services);
            }
        }
        stranded
    }
}

impl Agent {
    /// Restarts each service of these databases once. A second restart would not help where the first has not.
    fn restart_for_journals(&mut self, databases: Databases) {
        // Only root can provide the volume, and the predecessor of an agent on trial may not know such volumes.
        if !nix::unistd::geteuid().is_root() || is_on_trial() {
            return;
        }

        let mut due = BTreeSet::new();
        for (path, users) in databases {
            let allowed = users.into_iter().filter(|service| self.node.view().may_restart_for_journal(service));
            due.extend(
                allowed.map(|service| (service, path.clone())).filter(|it| !self.transfers.restarted.contains(it)),
            );
        }
        if due.is_empty() {
            return;
        }

        // Nobody waits for the acknowledgement, so the timeout has no effect.
        let services = due.iter().map(|(service, _)| service.clone()).collect();
        let request = Request::Restart { services, recreates: false, ack: Ack::Nodes(1), timeout: Duration::ZERO };
        // A refusal comes at once, as during a first wave. The next report of a cut then tries again.
        if !matches!(self.submit(Requester::default(), request).try_recv(), Ok(Reply::Rejected(_))) {
            tracing::info!(?due, "restarts services, so that their SQLite journals get a copy");
            self.transfers.restarted.extend(due);
        }
    }
}
