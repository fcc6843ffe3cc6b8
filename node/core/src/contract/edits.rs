//! The edits that requests make to access, backups and routes.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AccessSettings, AuditEntry, BackupTarget, Credential, Home, OpenOrder, OrderFault, SiteCertificate, User,
    VolumeName,
};
use dunlin_gossip::time::{Duration, Wall};

use crate::contract::settings::Setting;

/// A change of the records about access.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AccessEdit {
    /// Replaces the settings.
    Configure(AccessSettings),
    /// Adds a user.
    AddUser {
        /// The user.
        user: User,
        /// True if it may replace a user of the same name.
        may_replace: bool,
        /// True if the user replaces their own login, and so needs the answer before the connection closes.
        is_own: bool,
    },
    /// Removes the users with this name. Both sides of a partition may have added one.
    RemoveUser(String),
    /// Appends to the audit log.
    Audit(Vec<AuditEntry>),
}

/// A change of the records about backups, or a part of a restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupEdit {
    /// Adds a target, or changes the one with this name and location.
    SetTarget(String, BackupTarget),
    /// Replaces a target with the same one under a new key.
    Reseal(String, BackupTarget),
    /// Forgets a target.
    RemoveTarget(String),
    /// Records the progress of the target with this name.
    Report(String, Progress),
    /// Writes a record of a backup, which is sealed again.
    RestoreSetting(Setting),
    /// Makes a node the home of data that it has restored.
    RestoreHomes(NodeId, BTreeMap<VolumeName, Home>),
}

/// A step of the work on a target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Progress {
    /// This node begins a run.
    Began,
    /// The run has saved a complete backup of this moment.
    Saved(Wall),
    /// The run has ended, with this error if it has failed.
    Ended(Option<String>),
    /// A restore has met this damage.
    Damaged(String),
    /// A check has ended.
    Checked {
        /// The damage that it has found.
        damage: Option<String>,
        /// True if it has read all data.
        is_full: bool,
        /// The size of all backups.
        stored_bytes: u64,
    },
}

/// A change of the records about routes and certificates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HttpEdit {
    /// Changes the settings that are given.
    SetRouteSettings {
        /// True if the labels of other tools make routes.
        reads_labels: Option<bool>,
        /// The address ranges of the proxies in front of the cluster.
        trusted: Option<Vec<String>>,
    },
    /// Stores a credential. The private CA is never replaced, because devices trust it.
    SetCredential(Credential),
    /// Removes the access to this zone.
    RemoveZone(String),
    /// Stores an operator's certificate.
    AddCertificate(SiteCertificate),
    /// Removes the operator's certificate with this first name, or a certificate that no route needs.
    RemoveCertificate(String),
    /// Renews the certificate of this name now.
    Renew(String),
    /// Records a step of the work on the certificate of this name.
    Progress(String, Step),
    /// Replaces credentials and certificates with the same ones under a new key.
    Reseal(Vec<Credential>, Vec<(String, SiteCertificate)>),
}

/// The progress of a [`Task`].
///
/// [`Task`]: crate::http::orders::Task
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// An order is about to be placed. This is refused if a limit is reached.
    Begin,
    /// The CA has taken the order.
    Opened(OpenOrder),
    /// The certificate is there.
    Issued(SiteCertificate),
    /// The attempt has failed.
    Failed {
        /// The cause.
        cause: OrderFault,
        /// The details, for people.
        detail: String,
        /// The pause that the CA asks for.
        retry_after: Duration,
        /// True if the name does not lead this node to the cluster.
        awaits_name: bool,
    },
    /// The CA was asked for the time of the renewal.
    Asked {
        /// Its answer, if it gave one.
        renew_at: Option<Wall>,
        /// The pause until the next question.
        pause: Duration,
    },
    /// The name leads to the cluster now.
    NameWorks,
    /// The records may go.
    Forget,
}
