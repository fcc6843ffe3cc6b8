//! Backups outside the cluster. A request that may carry a key is a `POST`, also if it only reads.

use std::collections::BTreeMap;

pub use dunlin_core::query::BackupTargetRow;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::route::routes;
use crate::{Password, WrittenBody};

routes! {
    /// The targets of backups, and the state of each
    GET "/v1/backup-targets" ListBackupTargets -> Vec<BackupTargetRow>, Read, ReadersOfAll, open_to_ui();

    /// Add a target, or change the one with this location
    POST "/v1/backup-targets" AddBackupTarget(BackupTargetBody) -> AddedBackupTarget, Write("dunlin backup ls"), Admins;

    /// Add or change a target, and set the limit of its uploads
    POST "/v1/limited-backup-targets" AddLimitedBackupTarget(LimitedBackupTargetBody) -> AddedBackupTarget,
        Write("dunlin backup ls"), Admins;

    /// Forget a target; its backups stay where they are
    DELETE "/v1/backup-targets/{id}" RemoveBackupTarget {
        /// The target's name.
        id: String,
    } -> WrittenBody, Write("dunlin backup ls"), Admins;

    /// The backups at a target, oldest first
    POST "/v1/backup-listings" ListBackups(BackupLocation) -> Vec<BackupRow>, Transient, Admins;

    /// Make a backup, and wait for its end
    POST "/v1/backups/{id}" MakeBackup {
        /// The target's name.
        id: String,
    } -> BackupRun, Write("dunlin backup ls"), Admins;

    /// Delete one backup, and the data that only it has; the answer is its whole id
    DELETE "/v1/backups/{id}" DeleteBackup {
        /// The target's name.
        id: String,
        /// The backup's id, or the start of it.
        backup: Option<String>,
    } -> String, Write("dunlin backup ls"), Admins;

    /// Read all backups at a target back
    POST "/v1/backup-checks" CheckBackups(BackupLocation) -> BackupCheck, Write("dunlin backup ls"), Admins;

    /// The traffic between each node and each target; a node that does not answer is left out
    GET "/v1/backup-transfers" ListBackupTransfers -> Vec<BackupTransfer>, Read, Admins;

    /// Plan or carry out a restore from a backup
    POST "/v1/backup-restores" RestoreBackup(RestoreBackupBody) -> BackupRestore, Write("dunlin stacks"), Admins;
}

/// Names a target. For a target of the cluster, each field that is missing has its stored value.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BackupLocation {
    /// The name of a target, an absolute path, `s3://BUCKET/PATH`, or `s3:URL` as restic takes it.
    pub target: String,
    /// The node whose host has the path; by default the one that answers.
    pub node: Option<String>,
    /// The key of the backups.
    pub key: Option<Password>,
    /// The bucket's region; by default the one in its host name, or `us-east-1`.
    pub region: Option<String>,
    /// The bucket's access key id and its secret.
    pub credentials: Option<(String, Password)>,
}

/// `POST /v1/backup-targets`. For a target of the cluster, each field that is missing keeps its value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupTargetBody {
    /// The place.
    #[serde(flatten)]
    pub location: BackupLocation,
    /// Its name; by default `s3` or `folder`.
    pub name: Option<String>,
    /// A cron expression; by default `0 3 * * *`.
    pub schedule: Option<String>,
    /// Its time zone; by default UTC.
    pub timezone: Option<String>,
    /// Keep this many newest backups; by default 3.
    pub keep_last: Option<u16>,
    /// Keep one backup for each of this many hours; by default 0.
    pub keep_hourly: Option<u16>,
    /// Keep one backup for each of this many days; by default 7.
    pub keep_daily: Option<u16>,
    /// Keep one backup for each of this many weeks; by default 4.
    pub keep_weekly: Option<u16>,
    /// Keep one backup for each of this many months; by default 6.
    pub keep_monthly: Option<u16>,
}

/// `POST /v1/limited-backup-targets`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LimitedBackupTargetBody {
    /// The target, as in `POST /v1/backup-targets`.
    #[serde(flatten)]
    pub settings: BackupTargetBody,
    /// The most bytes that each node sends in a second: 125,000 or more, or 0 for no limit.
    pub upload_limit: u64,
}

/// The response to `POST /v1/backup-targets`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AddedBackupTarget {
    /// The target.
    pub target: BackupTargetRow,
    /// The key, if this request has made it. No other response has it.
    pub key: Option<Password>,
    /// The result of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

/// The traffic between one node and one target.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BackupTransfer {
    /// The node's name.
    pub node: String,
    /// The target's name, or its location if the cluster has not added it.
    pub target: String,
    /// The bytes that the node has sent since its agent started, without those of failed requests.
    pub sent_bytes: u64,
    /// The bytes that it has received since its agent started.
    pub received_bytes: u64,
    /// The bytes that the uploads of data which have begun still have to send.
    pub pending_bytes: u64,
    /// How long requests have waited without any progress (milliseconds).
    pub stalled_ms: u64,
    /// Why the last request to a bucket has failed, until one succeeds.
    pub error: Option<String>,
}

/// One backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BackupRow {
    /// Its id.
    pub id: String,
    /// Its time (milliseconds since 1970); null if its summary is damaged.
    pub at_ms: Option<u64>,
    /// The id of the cluster that made it.
    pub cluster: String,
    /// Its stacks.
    pub stacks: Vec<String>,
    /// Its data.
    pub data: Vec<BackupData>,
    /// The things that should be in it, and are missing or old.
    pub faults: Vec<String>,
    /// The data and images that the cluster's backups lacked in general.
    pub left_out: Vec<String>,
}

/// Volumes and folders of one moment.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupData {
    /// Their names.
    pub volumes: Vec<String>,
    /// That moment (milliseconds since 1970).
    pub at_ms: u64,
    /// The size of their group.
    pub bytes: u64,
    /// The path of their restic repository within the target.
    pub repository: String,
    /// The id of restic's snapshot.
    pub snapshot: String,
    /// In a restore, the node that gets them.
    pub node: Option<String>,
}

/// The response to `POST /v1/backups/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupRun {
    /// The new backup.
    pub backup: BackupRow,
    /// The bytes of volumes and folders that the target lacked, after compression.
    pub added_bytes: u64,
    /// The result of reading a sample back; null if the backup is incomplete.
    pub check: Option<BackupCheck>,
}

/// The result of reading backups back.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BackupCheck {
    /// The number of backups.
    pub backups: usize,
    /// The bytes that were read.
    pub read_bytes: u64,
    /// The size of all backups together.
    pub stored_bytes: u64,
    /// The damage, as sentences for people. Empty if there is none.
    pub damage: Vec<String>,
}

/// `POST /v1/backup-restores`. Without `stack` and `volume`, it restores all that the cluster lacks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestoreBackupBody {
    /// The target.
    #[serde(flatten)]
    pub location: BackupLocation,
    /// The backup's id, or the start of it; by default the newest backup that has what is asked for.
    pub backup: Option<String>,
    /// Take no backup that is later than this (milliseconds since 1970).
    pub until_ms: Option<u64>,
    /// Restore only this stack, with its data.
    pub stack: Option<String>,
    /// Restore only this volume or folder. It replaces the present data, which becomes a point of history.
    pub volume: Option<String>,
    /// Also replace the other data of the volume's group that belongs to its stack alone.
    #[serde(default)]
    pub with_group: bool,
    /// Write the volume to this new folder on the answering node instead.
    pub to: Option<String>,
    /// The names of the nodes that stand for old ones.
    #[serde(default)]
    pub nodes: BTreeMap<String, String>,
    /// Only return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

/// The plan of a restore, and its result.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BackupRestore {
    /// The backup.
    pub backup: BackupRow,
    /// The name of the node that stands for each old one.
    pub nodes: BTreeMap<String, String>,
    /// The secrets, logins, certificates, labels and other settings.
    pub settings: Vec<String>,
    /// The images.
    pub images: Vec<String>,
    /// The data.
    pub data: Vec<BackupData>,
    /// The stacks.
    pub stacks: Vec<String>,
    /// The differences from the backup, as sentences for people.
    pub notes: Vec<String>,
    /// The steps that have failed. The others are done.
    pub errors: Vec<String>,
    /// Set if data in use is being replaced; /v1/moves shows the progress.
    pub order: Option<WrittenBody>,
}
