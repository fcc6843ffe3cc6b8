//! The second copies of volumes and folders, and their history.

pub use dunlin_core::query::ask::CopyFigures;
use dunlin_gossip::model::ProtectionLevel;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::content::{describe_bytes, raw_content};
use crate::route::routes;
use crate::{UpdateRow, VolumeRow, WrittenBody};

routes! {
    /// The volumes as in /v1/volumes, each with the figures that its standby reports now
    GET "/v1/copies" ListCopies -> Vec<VolumeRow>, Read, ReadersByRow, open_to_ui();

    /// Set the level of protection of the cluster or of one volume
    POST "/v1/protection" SetProtection(ProtectionBody) -> WrittenBody, Write("dunlin volume ls"), Admins;

    /// Make the node with the newest copy of a volume its home; /v1/moves shows the progress
    POST "/v1/promotions" StartPromotion(PromotionBody) -> Promoted, Write("dunlin volume ls"), Admins;

    /// Compare a volume's group with its copy, reading all of both
    POST "/v1/checks/{id}" CheckCopy {
        /// The volume's name, or the folder's path.
        id: String,
    } -> Checked, Write("dunlin volume ls"), Admins;

    /// The points of history of a volume or folder (percent-encode its path), on all nodes that are up
    GET "/v1/history/{id}" ListHistory {
        /// The volume's name, or the folder's path.
        id: String,
    } -> History, Read, Readers, open_to_ui();

    /// Save the present state of a volume's group as a point
    POST "/v1/history/{id}" SavePoint {
        /// The volume's name, or the folder's path.
        id: String,
    } -> History, Write("dunlin volume history"), Deployers;

    /// Delete one point, or else the copy and all points of data that has been removed
    DELETE "/v1/history/{id}" DeletePoints {
        /// The volume's name, or the folder's path.
        id: String,
        /// The point's id, or the start of it.
        point: Option<String>,
    } -> History, Write("dunlin volume history"), Admins;

    /// Return a volume's stack to a point, or write the volume of a point to a folder; /v1/moves shows the former
    POST "/v1/restores" StartRestore(RestoreBody) -> Option<WrittenBody>,
        Write("dunlin volume ls"), Deployers, open_to_ui();

    /// The files that a volume or folder has in a point
    GET "/v1/restores/files" ReadPointFiles {
        /// The volume's name, or the folder's path.
        volume: String,
        /// The point's id, or the start of it.
        point: String,
    } -> PointArchive, Read, Admins, audited(true);
}

/// The name that the volume itself has in a [`PointArchive`].
pub const POINT_ARCHIVE_ROOT: &str = "data";

raw_content! {
    /// The files, folders and links of a volume.
    PointArchive = describe_bytes("A tar archive, in which the volume has the name `data`")
}

/// `POST /v1/protection`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProtectionBody {
    /// `off` or `standby`.
    #[schemars(with = "String")]
    pub level: ProtectionLevel,
    /// The volume's name, or the folder's path. Without it, the level is that of the cluster.
    #[serde(default)]
    pub volume: Option<String>,
    /// The standby's name, id or id prefix, or several with commas between them. Without it, each home chooses a node,
    /// also at another site.
    #[serde(default)]
    pub standby: Option<String>,
}

/// `POST /v1/promotions`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PromotionBody {
    /// The volume's name, or the folder's path.
    pub volume: String,
    /// Volumes and folders that have no copy, and that the services may start without.
    #[serde(default)]
    pub without: Vec<String>,
    /// Take a copy that is not known to be current.
    #[serde(default)]
    pub force: bool,
}

/// The answer to `POST /v1/promotions`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Promoted {
    /// The write of the order.
    #[serde(flatten)]
    pub written: WrittenBody,
    /// The name of the node that has been the home.
    pub from: String,
    /// The name of the node that becomes the home.
    pub to: String,
    /// The copy has all writes that are older than this many milliseconds.
    pub behind_ms: u64,
    /// For how many milliseconds the home has been known to be down. None if it is up, or that is not known.
    pub down_for_ms: Option<u64>,
}

/// The answer to `POST /v1/checks/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Checked {
    /// The volumes and folders that were compared.
    pub volumes: Vec<String>,
    /// The name of the standby.
    pub standby: String,
    /// The first difference. None if the copy is right.
    pub difference: Option<String>,
}

/// Points of history.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The points, oldest first.
    pub points: Vec<PointRow>,
    /// The names of the nodes that are down or have not answered, and so may have more.
    pub silent: Vec<String>,
}

/// A point of history.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PointRow {
    /// The id of its snapshot.
    pub id: String,
    /// The time of its data (milliseconds since 1970).
    pub at_ms: u64,
    /// `hourly`; `saved`, `before-deletion` or `before-boot` for one that stays 7 days; `set-aside` or `before-damage`
    /// for one that stays until it is deleted.
    pub kind: String,
    /// True if a later check has found the copy wrong, so that this point may be wrong too.
    pub suspect: bool,
    /// The name of the node that has it.
    pub node: String,
    /// Its volumes and folders.
    pub volumes: Vec<String>,
    /// Their size.
    pub bytes: u64,
    /// The folder on that node that has restic's `repository` and its `password`.
    pub folder: String,
    /// The update or rollback that it preceded.
    #[serde(default)]
    pub update: Option<UpdateRow>,
    /// In the history of a volume: those of `volumes` that a restore of it replaces. Empty if that would be refused.
    #[serde(default)]
    pub restores: Option<Vec<String>>,
}

impl PointRow {
    /// The volumes and folders that a restore replaces. A node of 0.5.0 replaces all.
    #[must_use]
    pub fn list_restored(&self) -> &[String] {
        self.restores.as_ref().unwrap_or(&self.volumes)
    }
}

/// `POST /v1/restores`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestoreBody {
    /// The volume's name, or the folder's path.
    pub volume: String,
    /// The point's id, or the start of it.
    pub point: String,
    /// An absolute path on the answering node, with nothing or an empty folder there. The data in use then stays as it
    /// is, and the answer is null.
    #[serde(default)]
    pub to: Option<String>,
}
