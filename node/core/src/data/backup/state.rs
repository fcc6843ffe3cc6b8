//! The records that a backup has: the file `cluster.json`. Later versions read it, so it only gains optional fields.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{
    AccessSettings, AllocId, Home, PublicZone, RolloutPolicy, Service, ServiceName, StackName, User, VolumeName,
};
use serde::{Deserialize, Serialize};

use crate::contract::settings::{Encoded, Setting};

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
    /// The settings of the API over TLS, with the key that logins pin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<Encoded<AccessSettings>>,
    /// The users, with the hashes of their tokens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<Encoded<User>>,
    /// The delegated zone, and the name with a hook.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_names: Vec<Encoded<PublicZone>>,
    /// The stored images of the services by reference, each with the hashes of its blobs.
    pub images: BTreeMap<String, Vec<String>>,
}
