//! Keeps shipped files equal to their originals. [`publish`] sends the changes of this host's files to the cluster, and
//! this module gives the newest content to this node's containers. [`dunlin_core::data::originals`] has the rules.

pub(crate) mod publish;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::WantedFiles;
use dunlin_core::contract::{Ack, Request};
use dunlin_core::data::originals;
use dunlin_core::images::stored::StoredImage;
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, FaultKind};
use dunlin_images::Digest;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::images::ImageStore;
use crate::run::{Agent, AgentHandle};

/// The least time between two rounds, so that a rollout does not cause one for each replica.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The longest time between two rounds, and the pause after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// How long unused content stays. A deploy publishes content before it writes the services that follow it.
const KEEP_UNUSED: Duration = Duration::from_mins(1);

/// The task that publishes this host's originals and updates this node's copies, until the agent stops.
pub(crate) fn maintain(agent: &Agent) -> impl Future<Output = ()> + use<> {
    let changes = || agent.replicas_version.subscribe();
    let publishing = agent.publisher().run(changes());
    let updating = update_containers(agent.own_handle.clone(), Arc::clone(&agent.drivers), changes());
    let cleaning = delete_unused(agent.own_handle.clone(), Arc::clone(&agent.images), changes());
    async move {
        tokio::join!(publishing, updating, cleaning);
    }
}

/// Waits until the replicas or the originals may have changed.
async fn wait_for_change(changes: &mut watch::Receiver<u64>) {
    sleep(DEBOUNCE).await;
    let _either = timeout(RETRY, changes.changed()).await;
}

/// Updates each container in a task of its own, because a large folder may take minutes to arrive.
async fn update_containers(agent: AgentHandle, drivers: Arc<Drivers>, mut changes: watch::Receiver<u64>) {
    let mut tasks = JoinSet::new();
    let mut containers: BTreeMap<AllocId, watch::Sender<WantedFiles>> = BTreeMap::new();
    loop {
        while tasks.try_join_next().is_some() {}
        let known: BTreeSet<AllocId> = containers.keys().copied().collect();
        let list = move |agent: &mut Agent| agent.node.list_wanted_files(|alloc| known.contains(&alloc));
        let Ok(wanted) = agent.run(list).await else { return };

        containers.retain(|alloc, _| wanted.contains_key(alloc));
        let replicas: BTreeSet<String> = wanted.values().map(|files| files.replica.to_string()).collect();
        drivers.faults().retain(FaultKind::FILE_NOT_UPDATED, |replica| replicas.contains(replica));
        for (alloc, files) in wanted {
            match containers.get(&alloc) {
                Some(container) if *container.borrow() == files => {}
                Some(container) => {
                    container.send_replace(files);
                }
                None => {
                    let (sender, receiver) = watch::channel(files);
                    tasks.spawn(update_container(Arc::clone(&drivers), alloc, receiver));
                    containers.insert(alloc, sender);
                }
            }
        }
        wait_for_change(&mut changes).await;
    }
}

/// Gives one container each version of its files, until the sender is dropped.
async fn update_container(drivers: Arc<Drivers>, alloc: AllocId, mut wanted: watch::Receiver<WantedFiles>) {
    loop {
        let files = wanted.borrow_and_update().clone();
        let replica = files.replica.clone();
        let error = drivers.update_files(alloc, files).await.err();
        drivers.faults().record(FaultKind::FILE_NOT_UPDATED, &replica.to_string(), error.as_ref());
        let next = match error {
            Some(error) => {
                tracing::warn!(%replica, %error, "cannot give a container the new content of a mounted file");
                timeout(RETRY, wanted.changed()).await.unwrap_or(Ok(()))
            }
            None => wanted.changed().await,
        };
        if next.is_err() {
            return;
        }
    }
}

/// Deletes the contents that no service follows, and this store's images of contents that newer ones have replaced.
async fn delete_unused(agent: AgentHandle, store: Arc<ImageStore>, mut changes: watch::Receiver<u64>) {
    let mut unused: BTreeMap<(NodeId, String), Instant> = BTreeMap::new();
    // Each image, with the last time at which it was the newest content.
    let mut stored: BTreeMap<StoredImage, Instant> = BTreeMap::new();
    loop {
        wait_for_change(&mut changes).await;
        let look = move |agent: &mut Agent| {
            let unused = delete_unused_contents(agent, &unused);
            (unused, originals::list_stored(agent.node.view()).collect::<BTreeSet<_>>())
        };
        let Ok((still_unused, newest)) = agent.run(look).await else { return };
        unused = still_unused;

        // A start may still be fetching an image that has just been replaced.
        stored.extend(newest.into_iter().map(|image| (image, Instant::now())));
        let replaced = stored.extract_if(.., |_, seen| seen.elapsed() >= KEEP_UNUSED).map(|(image, _)| image);
        let replaced: BTreeSet<StoredImage> = replaced.collect();
        if !replaced.is_empty()
            && let Ok(facts) = store.facts().await
        {
            let images = replaced.difference(&facts.in_use);
            store.remove(images.filter_map(|it| Some((it.name.clone(), Digest::parse(&it.digest)?))).collect()).await;
        }
    }
}

/// Deletes the contents that have been unused for long enough. Returns the other unused ones, each with the time at
/// which it was first found so.
fn delete_unused_contents(
    agent: &mut Agent,
    earlier: &BTreeMap<(NodeId, String), Instant>,
) -> BTreeMap<(NodeId, String), Instant> {
    let mut waiting = BTreeMap::new();
    for content in originals::list_unused(agent.node.view()) {
        let since = earlier.get(&content).copied().unwrap_or_else(Instant::now);
        if since.elapsed() < KEEP_UNUSED {
            waiting.insert(content, since);
            continue;
        }
        let (node, path) = content;
        tracing::info!(%node, path, "deletes the cluster's copy of a file that no service mounts any more");
        agent.request_unattended(Request::SetOriginalContent { node, path, tree: None, ack: Ack::Nodes(1) });
    }
    waiting
}
