//! Finds the place and the secrets of a target, and opens it.

use std::path::Path;
use std::sync::Arc;

use dunlin_api::{BackupLocation, Password};
use dunlin_core::contract::edits::BackupEdit;
use dunlin_core::contract::limits::MIN_BACKUP_KEY;
use dunlin_core::contract::{BackupRejection, Rejection};
use dunlin_core::data::backup::edits::find_target;
use dunlin_core::data::backup::summary::Catalog;
use dunlin_core::view::mounts::normalize;
use dunlin_data::{CopyError, FolderStorage, HistoryError, Permit, Storage, Target};
use dunlin_drivers::mount_points::is_at_top_of_mount;
use dunlin_drivers::on_thread;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{BackupTarget, Sealed};
use dunlin_gossip::wire::codec;
use serde::{Deserialize, Serialize};

use super::folder::PeerFolder;
use super::traffic::{Meter, Metered};
use super::{Backups, Failure, s3, to_request};
use crate::keyring::Keyring;
use crate::run::{Agent, read};

/// The most bytes of a location. S3 allows 1,024 for the whole name of an object.
const MAX_LOCATION: usize = 800;

/// The sealed part of a target.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Secrets {
    key: Option<Password>,
    region: Option<String>,
    credentials: Option<(String, Password)>,
}

/// All that a node needs to open a target.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Access {
    /// Set if it is a target of the cluster.
    pub(crate) name: Option<String>,
    pub(crate) location: String,
    /// The host of a folder.
    pub(crate) node: Option<NodeId>,
    secrets: Secrets,
}

/// Binds the secrets to a location, so that a changed record cannot send them elsewhere.
fn context(location: &str) -> Vec<u8> {
    codec::encode(&("backup target", location))
}

impl Access {
    pub(crate) fn seal(&self, keyring: &Keyring) -> Result<Sealed, Failure> {
        let sealed = keyring.seal(&context(&self.location), &serde_json::to_string(&self.secrets)?);
        sealed.ok_or_else(|| Failure("the key or the credentials are too long".to_owned()))
    }
}

impl Agent {
    /// Completes an operator's description of a target with the cluster's record of it, if there is one.
    pub(crate) fn resolve_backup_target(
        &self,
        asked: BackupLocation,
        node: Option<NodeId>,
    ) -> Result<Access, Rejection> {
        let view = self.node.view();
        let text = asked.target.trim();
        let (location, host) = if text.len() > MAX_LOCATION || text.contains(char::is_control) {
            return Err(BackupRejection::InvalidLocation.into());
        } else if text.starts_with('/') {
            (normalize(text), Some(node.unwrap_or(self.me)))
        } else if text.contains([':', '/']) {
            (s3::normalize(text, asked.region.as_deref()).ok_or(BackupRejection::InvalidLocation)?, None)
        } else {
            find_target(view, text)
                .map(|target| (target.location.clone(), target.node.map(|own| node.unwrap_or(own))))?
        };
        if host.is_none() && node.is_some() {
            return Err(BackupRejection::NodeOfBucket.into());
        }
        let known = view.backup_targets().iter().find(|(_, it)| it.location == location && it.node == host);
        let opened = known.map(|(_, target)| self.keyring.open(&context(&location), &target.secrets));
        if opened == Some(None) && asked.key.is_none() {
            let why = "its key is encrypted under another CA; if this persists, add the target again with --key-file";
            return Err(Failure(why.to_owned()).into());
        }
        let stored: Secrets = opened.flatten().and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
        let secrets = Secrets {
            key: asked.key.or(stored.key),
            region: asked.region.or(stored.region),
            credentials: asked.credentials.or(stored.credentials).filter(|_| host.is_none()),
        };
        if host.is_none() && secrets.credentials.is_none() {
            return Err(BackupRejection::NoCredentials.into());
        }
        Ok(Access { name: known.map(|(name, _)| name.clone()), location, node: host, secrets })
    }

    /// Reseals with the current key the secrets of targets that an earlier CA's key has sealed.
    pub(crate) fn reseal_backup_targets(&mut self) {
        for (name, target) in self.node.view().backup_targets().clone() {
            if let Some(secrets) = self.keyring.reseal(&context(&target.location), &target.secrets) {
                self.request_unattended(to_request(BackupEdit::Reseal(name, BackupTarget { secrets, ..target })));
            }
        }
    }
}

#[derive(Debug)]
struct Revoker(Arc<Permit>);

impl Drop for Revoker {
    fn drop(&mut self) {
        self.0.revoke();
    }
}

/// An open target. Once its last clone is dropped, the threads that work on it fail at their next request.
#[derive(Clone, Debug)]
pub(crate) struct Opened {
    target: Arc<Target>,
    /// Set if it is a target of the cluster.
    pub(crate) name: Option<String>,
    pub(super) meter: Arc<Meter>,
    _revoker: Arc<Revoker>,
}

impl Opened {
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Works with the target on a thread of its own, which has a low priority.
    pub(crate) async fn run<T: Send + 'static, E: Into<Failure>>(
        &self,
        work: impl FnOnce(&Target) -> Result<T, E> + Send + 'static,
    ) -> Result<T, Failure> {
        let target = Arc::clone(&self.target);
        let work = move || {
            dunlin_data::lower_priority();
            work(&target).map_err(Into::into)
        };
        on_thread(work).await?
    }

    pub(crate) async fn read_catalog(&self) -> Result<Catalog, Failure> {
        self.run(|target| target.list_backups().map(Catalog::parse)).await
    }
}

impl Backups {
    pub(crate) async fn find_access(&self, name: &str) -> Result<Access, Failure> {
        let asked = BackupLocation { target: name.to_owned(), ..BackupLocation::default() };
        Ok(self.copier.agent.run(|agent| agent.resolve_backup_target(asked, None)).await??)
    }

    async fn connect(&self, access: &Access, meter: Arc<Meter>) -> Result<Arc<dyn Storage>, Failure> {
        self.copier.agent.run(|agent| agent.backup_traffic.configure(agent.node.view())).await?;
        let Access { location, node, secrets, .. } = access.clone();
        Ok(match node {
            Some(node) if node == self.copier.me => Arc::new(Metered(FolderStorage(location.into()), meter)),
            Some(node) => {
                let host = self.copier.agent.run(move |agent| read::name(&agent.node, node)).await?;
                Arc::new(Metered(PeerFolder::new(self.copier.net.clone(), node, host, location), meter))
            }
            None => {
                let credentials = secrets.credentials.ok_or(BackupRejection::NoCredentials)?;
                let routes = self.copier.agent.run(|agent| agent.describe_own_routes()).await?;
                let bucket =
                    on_thread(move || s3::Bucket::new(&location, secrets.region, credentials, meter, routes)).await?;
                Arc::new(bucket.ok_or(BackupRejection::InvalidLocation)?)
            }
        })
    }

    pub(crate) async fn open(&self, access: &Access) -> Result<Opened, Failure> {
        let key = access.secrets.key.clone().ok_or(BackupRejection::NoKey)?;
        let meter = self.traffic.open(&access.location, access.node);
        let storage = self.connect(access, Arc::clone(&meter)).await?;
        let label = access.location.clone();
        let permit = Arc::clone(&meter.permit);
        let revoker = Arc::new(Revoker(Arc::clone(&permit)));
        let open = on_thread(move || Target::open(storage, &label, &key.0, permit));
        let mut target = meter.await_answer(open).await???;
        if access.node.is_none() {
            target.cache_index(self.copier.locate_index_caches());
        }
        Ok(Opened { target: Arc::new(target), name: access.name.clone(), meter, _revoker: revoker })
    }

    /// Checks the key of a target, or prepares an empty one. Returns the key of an empty one.
    ///
    /// A target of the cluster may be empty only with `allows_new_disk`, and if this node sees a disk mounted there.
    pub(crate) async fn prepare(
        &self,
        access: &mut Access,
        allows_new_disk: bool,
    ) -> Result<Option<Password>, Failure> {
        let is_new = access.secrets.key.is_none();
        let is_added = access.name.is_some();
        let is_local = access.node == Some(self.copier.me);
        let key = access.secrets.key.get_or_insert(Password(dunlin_data::draw_password()?)).clone();
        let meter = self.traffic.open(&access.location, access.node);
        let storage = self.connect(access, Arc::clone(&meter)).await?;
        let label = access.location.clone();
        let permit = Arc::clone(&meter.permit);
        let prepare = move || {
            let may_be_empty = !is_added || (allows_new_disk && is_local && is_at_top_of_mount(Path::new(&label)));
            match (!is_new).then(|| Target::open(Arc::clone(&storage), &label, &key.0, Arc::default())) {
                None => {}
                Some(Err(CopyError::History(HistoryError::NoBackups))) if may_be_empty => {}
                Some(opened) => return Ok(opened.map(|_| None)?),
            }
            if key.0.trim().chars().count() < MIN_BACKUP_KEY {
                return Err(BackupRejection::ShortKey.into());
            }
            Target::create(permit.guard(storage), &label, &key.0)?;
            Ok(Some(key))
        };
        meter.await_answer(on_thread(prepare)).await??
    }
}
