//! Decides which services of a deploy follow their tags: by `--pull`, or after `dunlin compose pull`.
//!
//! Docker Compose's `pull` changes the engine's tag, and the next `up` notices that. A cluster has no such tag. So
//! `pull` leaves an empty file `pulled/STACK/CLUSTER/SERVICE` in this user's settings, until a deploy has updated that
//! service.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use dunlin_api::{Endpoint as _, GetStatus, PullPolicy};
use dunlin_atomic_file::ignore_missing;
use dunlin_compose::Project;
use dunlin_gossip::model::{Service, ServiceName, StackName};

use crate::args::compose::PullWhen;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::remote::contexts;

/// The folder of a stack's marks, for all clusters. None for an invalid name, which no deploy accepts.
fn locate_stack(stack: &str) -> Option<PathBuf> {
    Some(contexts::path().with_file_name("pulled").join(StackName::new(stack).ok()?.as_str()))
}

/// Asks for the cluster's id, as the name of a folder.
fn fetch_cluster(client: &Client) -> Result<String, Failure> {
    let status = client.get(GetStatus.untyped())?;
    Ok(status["cluster"].as_str().unwrap_or_default().chars().filter(char::is_ascii_alphanumeric).collect())
}

/// Marks services, so that their next deploy follows their tags.
pub(super) fn mark(client: &Client, stack: &str, services: &[&ServiceName]) -> Result<(), Failure> {
    if services.is_empty() {
        return Ok(());
    }
    let Some(folder) = locate_stack(stack) else { return Ok(()) };
    let folder = folder.join(fetch_cluster(client)?);
    let written = fs::create_dir_all(&folder)
        .and_then(|()| services.iter().try_for_each(|name| fs::write(folder.join(name.as_str()), "")));
    written.map_err(|error| {
        let what = format!("cannot record the pull in {}: {error}", folder.display());
        Failure::new(Kind::Failed, what, "dunlin up --pull always")
    })
}

/// The marks of one stack in one cluster.
pub(super) struct Marks {
    /// None if there is no mark.
    folder: Option<PathBuf>,
}

impl Marks {
    pub(super) fn find(client: &Client, stack: &str) -> Result<Self, Failure> {
        let Some(folder) = locate_stack(stack).filter(|folder| folder.is_dir()) else {
            return Ok(Self { folder: None });
        };
        Ok(Self { folder: Some(folder.join(fetch_cluster(client)?)) })
    }

    /// Gives the policy `always` to the marked services that have none. Returns the marked services that follow their
    /// tags then.
    pub(super) fn apply(&self, project: &mut Project) -> BTreeSet<ServiceName> {
        let mut following = BTreeSet::new();
        let Some(folder) = &self.folder else { return following };
        for name in project.services.keys().filter(|name| folder.join(name.as_str()).exists()) {
            if *project.pulls.entry(name.clone()).or_insert(PullPolicy::Always) == PullPolicy::Always {
                following.insert(name.clone());
            }
        }
        following
    }

    /// Deletes the marks of services that have been deployed.
    pub(super) fn clear<'a>(&self, services: impl Iterator<Item = &'a ServiceName>) {
        let Some(folder) = &self.folder else { return };
        for path in services.map(|name| folder.join(name.as_str())) {
            if let Err(error) = ignore_missing(fs::remove_file(&path)) {
                eprintln!("warning: each deploy updates that image until {} is deleted: {error}", path.display());
            }
        }
        for folder in folder.ancestors().take(2) {
            let _has_other_marks = fs::remove_dir(folder);
        }
    }
}

/// Gives all services the policy of `--pull`.
pub(super) fn apply_flag(project: &mut Project, when: Option<PullWhen>) {
    let policy = match when {
        Some(PullWhen::Always) => PullPolicy::Always,
        Some(PullWhen::Missing) => PullPolicy::Missing,
        None => return,
    };
    project.pulls.extend(project.services.keys().map(|name| (name.clone(), policy)));
}

/// The services whose deploy has to fail if `--pull` gets no answer from their registry.
pub(super) fn list_required(
    services: &BTreeMap<ServiceName, Service>,
    when: Option<PullWhen>,
) -> BTreeSet<ServiceName> {
    match when {
        Some(PullWhen::Always) => services.keys().cloned().collect(),
        Some(PullWhen::Missing) | None => BTreeSet::new(),
    }
}
