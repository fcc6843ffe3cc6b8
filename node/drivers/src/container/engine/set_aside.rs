//! Keeps a replaced container for a week if it has files of its own, unless an update or a removal has replaced it.
//!
//! Such a container belongs to no allocation. It must not run, because its successor has its data and its address.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bollard::Docker;
use bollard::models::{ChangeType, ContainerInspectResponse};
use dunlin_core::contract::NodeEvent;
use dunlin_core::own_files;
use dunlin_gossip::model::ReplicaKey;
use dunlin_host::clock;
use tokio::time::sleep;

use super::names::{rename, standard_name, with_id};
use super::{ContainerInfo, Engine, LABEL, RETRY_PAUSE, State};
use crate::container::calls::call;
use crate::container::databases::find_link;
use crate::container::report::label;
use crate::files::runs::Run;

const WEEK: Duration = Duration::from_hours(7 * 24);
/// A start that replaces a container has ended after this time, unless it pulls an image slowly.
const REPORT_PATIENCE: Duration = Duration::from_mins(15);
/// The most containers of one replica that are set aside. A replica that moves again and again must not fill the engine.
const MAX_PER_REPLICA: usize = 8;

impl Engine {
    /// Takes a stopped container from its allocation. Call [`Self::finish_setting_aside`] once it has a successor.
    pub(crate) async fn begin_setting_aside(&self, found: &ContainerInfo) {
        let run = Run { expires: Some(clock::wall().plus(WEEK)), ..self.describe_run(found) };
        self.set_run(&found.id, Some(run)).await;
        self.set_aside.notify_one();
    }

    /// Removes a container that is set aside if it has no files of its own, and else reports it.
    pub(crate) async fn finish_setting_aside(&self, id: &str) {
        let Ok(docker) = self.client() else { return };
        let Ok(found) = call(self.inspect(&docker, id)).await else { return };
        let labels = found.config.as_ref().and_then(|config| config.labels.as_ref());
        let replica = labels.and_then(|labels| labels.get(&format!("{LABEL}replica")));
        let Some(replica) = replica.and_then(|text| ReplicaKey::parse_on(self.node, text)) else { return };
        if !self.has_own_files(&docker, &found).await {
            self.remove(id).await;
            return;
        }

        self.rescue_journals(id).await;
        let container = with_id(&standard_name(&replica), id);
        // This fails if its successor has given it that name already.
        let _renamed = call(rename(&docker, id, &container)).await;
        tracing::warn!(%replica, container, "keeps a replaced container for a week, because it has files of its own");
        self.limit_set_aside(&docker, &replica, id).await;
        self.warnings.send(NodeEvent::ContainerSetAside { replica: replica.to_string(), container });
        if let Some(run) = self.dirs.find_run(id) {
            self.set_run(id, Some(Run { is_reported: true, ..run })).await;
        }
    }

    /// Stops the containers of a node that was removed, and removes those that have no files of their own.
    pub(crate) async fn remove_without_own_files(&self) {
        let (Ok(docker), Ok(containers)) = (self.client(), self.list_created_by(None).await) else { return };
        for container in containers {
            if !self.stop(&container).await {
                continue;
            }
            let Ok(found) = call(self.inspect(&docker, &container.id)).await else { continue };
            if self.has_own_files(&docker, &found).await {
                tracing::warn!(container = container.id, "keeps a container with its variables, because it has files");
            } else {
                self.remove(&container.id).await;
            }
        }
    }

    /// Removes the predecessor of `newest` if a replica has too many. The oldest have the files of the longest run.
    async fn limit_set_aside(&self, docker: &Docker, replica: &ReplicaKey, newest: &str) {
        let replica = replica.to_string();
        let mut others = call(self.list_own(docker)).await.unwrap_or_default();
        others.retain(|other| label(other, &format!("{LABEL}replica")) == Some(&replica));
        let others = others.iter().filter_map(|other| self.read(other));
        let others: Vec<ContainerInfo> = others.filter(|other| other.expires.is_some() && other.id != newest).collect();
        if others.len() >= MAX_PER_REPLICA
            && let Some(last) = others.iter().max_by_key(|other| other.expires)
        {
            tracing::warn!(replica, container = last.id, "removes a replaced container early, because there are many");
            self.remove(&last.id).await;
        }
    }

    /// True if a container has written files outside of its mounts, or if the engine cannot tell.
    pub(super) async fn has_own_files(&self, docker: &Docker, found: &ContainerInspectResponse) -> bool {
        let id = found.id.as_deref().unwrap_or_default();
        let Ok(changes) = self.long_call(docker, async |docker| docker.container_changes(id).await).await else {
            return true;
        };
        let changes = changes.into_iter().flatten().map(|change| (change.path, change.kind == ChangeType::_2));
        let tmpfs = found.host_config.iter().flat_map(|host| host.tmpfs.iter().flatten()).map(|(target, _)| target);
        let mounts = found.mounts.iter().flatten().filter_map(|mount| mount.destination.as_ref());
        let links = found.mounts.iter().flatten().filter_map(find_link);
        let targets: Vec<&str> = mounts.chain(tmpfs).map(String::as_str).chain(links).collect();
        !own_files::select(&changes.collect::<Vec<_>>(), &targets).is_empty()
    }

    /// Removes the containers whose week is over, and reports those that a crash of the agent has left unreported.
    pub(crate) async fn review_set_aside(&self) {
        for run in self.dirs.list_runs() {
            let Some(expires) = run.expires else { continue };
            if expires <= clock::wall() {
                tracing::info!(run.container, "removes a container that was set aside a week ago");
                self.remove(&run.container).await;
            } else if !run.is_reported && expires <= clock::wall().plus(WEEK - REPORT_PATIENCE) {
                self.finish_setting_aside(&run.container).await;
            }
        }
    }

    /// The containers of this node that mount a volume, and do not run.
    pub(crate) async fn list_stopped_users(&self, volume: &str) -> Vec<ContainerInfo> {
        let Ok(docker) = self.client() else { return Vec::new() };
        let mut all = call(self.list_own(&docker)).await.unwrap_or_default();
        all.retain(|container| container.mounts.iter().flatten().any(|mount| mount.name.as_deref() == Some(volume)));
        all.iter().filter_map(|container| self.read(container)).filter(|found| found.state == State::Exited).collect()
    }

    fn list_set_aside(&self) -> Vec<String> {
        self.dirs.list_runs().into_iter().filter(|run| run.expires.is_some()).map(|run| run.container).collect()
    }

    /// Kills those of these containers that run, and waits until one starts again.
    async fn kill_until_next_start(&self, containers: Vec<String>) {
        // The engine replays the events since this time, so no start falls between the check and the wait.
        let since = SystemTime::now();
        for id in &containers {
            if self.exit_status(id).await == Ok(None) && self.list_set_aside().contains(id) {
                tracing::warn!(container = id, "kills a replaced container that was started by hand");
                self.kill(id).await;
            }
        }
        if !self.wait_for_start(("container", containers), since).await {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Kills each container that is set aside as soon as somebody starts it. Never returns.
pub(crate) async fn keep_set_aside_stopped(engine: Arc<Engine>) {
    loop {
        let containers = engine.list_set_aside();
        let is_needed = !containers.is_empty();
        tokio::select! {
            () = engine.set_aside.notified() => {}
            () = engine.kill_until_next_start(containers), if is_needed => {}
        }
    }
}
