//! The records that a backup has: the file `cluster.json`. Later versions read it, so it only gains optional fields.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{
    AllocId, Credential, FileBytes, FloatingAddress, Home, NotifyTarget, Phase, Protection, RegistryLogin, ReplicaKey,
    RolloutPolicy, RouteSettings, Service, ServiceKey, ServiceName, SiteCertificate, Slot, StackName, StoredSecret,
    VolumeName,
};
use dunlin_gossip::wire::{RecordId, codec};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::coverage;
use crate::contract::RUN_OF_LABEL;
use crate::data::homes::host_names;
use crate::engine::Node;
use crate::forecast::misses::home_name;
use crate::images::stored::needed_by;
use crate::notify::targets;
use crate::requests::some_services::is_unnamed;
use crate::secrets::{self, SecretKey};
use crate::{history, registries};

/// A value that JSON holds as the hexadecimal bytes of its record, which have a stable format.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Encoded<T>(pub T);

impl<T: Serialize> Serialize for Encoded<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        FileBytes(codec::encode(&self.0)).serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Encoded<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        codec::decode(&FileBytes::deserialize(deserializer)?.0).map(Self).map_err(D::Error::custom)
    }
}

/// A record that belongs to no stack, with the key of its register. In a backup, its sealed field has the plain text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setting {
    /// An external secret or config.
    Secret(SecretKey, Encoded<StoredSecret>),
    /// A login at a registry.
    Login(String, Encoded<RegistryLogin>),
    /// A receiver of notifications.
    Notify(String, Encoded<NotifyTarget>),
    /// An account, a zone or the private CA.
    Credential(String, Encoded<Credential>),
    /// A certificate of routes.
    Certificate(String, Encoded<SiteCertificate>),
    /// The settings of all routes.
    Routes(Encoded<RouteSettings>),
    /// A floating address.
    Address(IpAddr, Encoded<FloatingAddress>),
    /// The protection of a volume, or else of the cluster.
    Protection(Option<VolumeName>, Encoded<Protection>),
    /// The host name of a replica. Backups have it in [`SavedService`], because version 0.3.0 could not read it here.
    #[serde(skip)]
    HostName(ReplicaKey, AllocId),
}

impl Setting {
    /// Its register and its value.
    #[must_use]
    pub fn to_record(&self) -> (RecordId, Vec<u8>) {
        match self {
            Self::Secret(key, it) => (RecordId::secret(key.kind.as_str(), &key.name), codec::encode(&it.0)),
            Self::Login(host, it) => (RecordId::registry_login(host), codec::encode(&it.0)),
            Self::Notify(name, it) => (RecordId::notify_target(name), codec::encode(&it.0)),
            Self::Credential(key, it) => (RecordId::credential(key), codec::encode(&it.0)),
            Self::Certificate(key, it) => (RecordId::site_certificate(key), codec::encode(&it.0)),
            Self::Routes(it) => (RecordId::route_settings(), codec::encode(&it.0)),
            Self::Address(ip, it) => (RecordId::floating_address(*ip), codec::encode(&it.0)),
            Self::HostName(replica, name) => (RecordId::host_name(replica), codec::encode(name)),
            Self::Protection(volume, it) => {
                (RecordId::protection(volume.as_ref().map_or("", |volume| &volume.0)), codec::encode(&it.0))
            }
        }
    }
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SavedNode {
    /// Its name.
    pub name: String,
    /// Its agent's labels, with those of operators.
    pub labels: BTreeMap<String, String>,
}

/// The revision that a service runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SavedService {
    /// Its specification, with its shipped files and secrets. A stopped one has the mode that a start restores.
    pub service: Encoded<Service>,
    /// Its rollout policy.
    pub policy: RolloutPolicy,
    /// The names of its external secrets and configs, by path.
    pub externals: BTreeMap<String, String>,
    /// The volumes and folders that it can write to.
    pub data: Vec<VolumeName>,
    /// True if an operator has stopped it.
    pub is_stopped: bool,
    /// True for a job, other than a cron job, of which a slot has ended, and for a service that has exited for good.
    pub has_run: bool,
    /// The host names of its replicas with data, by slot.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_names: BTreeMap<u32, AllocId>,
}

/// Everything but the data.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterState {
    /// The nodes, by id.
    pub nodes: BTreeMap<String, SavedNode>,
    /// The stacks.
    pub stacks: BTreeMap<StackName, BTreeMap<ServiceName, SavedService>>,
    /// The homes of all data in use, also of data that the backup lacks.
    pub homes: BTreeMap<VolumeName, Encoded<Home>>,
    /// The other records.
    pub settings: Vec<Setting>,
    /// The stored images of the services by reference, each with the hashes of its blobs.
    pub images: BTreeMap<String, Vec<String>>,
}

impl ClusterState {
    /// Reads a node's records. The caller has to open the sealed values, and to list the blobs of the images.
    #[must_use]
    pub fn capture(node: &Node) -> Self {
        let view = node.view();
        let mut state = Self { settings: list_settings(node), ..Self::default() };
        for key in view.services().keys() {
            let Some(saved) = capture_service(node, key) else { continue };
            state.images.extend(needed_by(&saved.service.0).map(|image| (image.to_string(), Vec::new())));
            state.stacks.entry(key.stack.clone()).or_default().insert(key.service.clone(), saved);
        }
        let used = coverage::judge_all(view).filter_map(|(volume, _)| view.volumes().get_key_value(volume));
        state.homes = used.map(|(volume, home)| (volume.clone(), Encoded(home.clone()))).collect();
        let members = view.nodes().keys().copied().filter(|id| node.gossip().roster().admits(*id));
        for id in members.chain(state.homes.values().map(|home| home.0.node)) {
            let header = view.nodes().get(&id).and_then(|known| known.header.as_ref());
            let labels = header
                .map(|header| header.labels.iter().map(|(key, value)| (key.clone(), value.clone())).collect())
                .unwrap_or_default();
            state.nodes.insert(id.to_string(), SavedNode { name: home_name(view, id), labels });
        }
        state
    }
}

/// None for the job of a `run` command.
fn capture_service(node: &Node, key: &ServiceKey) -> Option<SavedService> {
    let view = node.view();
    let revision = history::current(node, key)?;
    let service = &*revision.service;
    if service.spec.labels.contains_key(RUN_OF_LABEL) || is_unnamed(&key.service, service) {
        return None;
    }
    let phases = || view.of_service(key).map(|(.., alloc)| alloc.phase);
    let has_exited = phases().next().is_some() && phases().all(|phase| phase == Phase::Exited);
    let read_host_name = |slot| {
        let replica = ReplicaKey { service: key.clone(), slot: Slot::Number(slot) };
        Some((slot, host_names::read(node.gossip().state(), &replica)?))
    };
    Some(SavedService {
        service: Encoded(service.clone()),
        policy: revision.policy,
        externals: revision.provenance.map(|provenance| provenance.externals).unwrap_or_default(),
        data: view.reach_of(key, &service.spec),
        is_stopped: view.stop_of(key).is_some(),
        has_run: service.mode.cron().is_none() && (view.finished(key).next().is_some() || has_exited),
        host_names: (1..=service.mode.count().unwrap_or(0).max(1)).filter_map(read_host_name).collect(),
    })
}

fn list_settings(node: &Node) -> Vec<Setting> {
    let state = node.gossip().state();
    let view = node.view();
    let http = view.http();
    let mut all = Vec::new();
    all.extend(secrets::stored(state).map(|(key, it)| Setting::Secret(key, Encoded(it))));
    all.extend(registries::logins(state).map(|(host, it)| Setting::Login(host, Encoded(it))));
    all.extend(targets::all(state).into_iter().map(|(name, it)| Setting::Notify(name, Encoded(it))));
    all.extend(http.credentials.iter().map(|(key, it)| Setting::Credential(key.clone(), Encoded((**it).clone()))));
    all.extend(http.certificates.iter().map(|(key, it)| Setting::Certificate(key.clone(), Encoded((**it).clone()))));
    all.extend((http.settings != RouteSettings::default()).then(|| Setting::Routes(Encoded(http.settings.clone()))));
    all.extend(
        view.addressing().floating.iter().map(|(ip, it)| Setting::Address(*ip, Encoded(FloatingAddress::clone(it)))),
    );
    all.extend(view.copies.protections.iter().map(|(name, it)| Setting::Protection(name.clone(), Encoded(it.clone()))));
    all
}
