//! Volumes and host folders, and the nodes that have their data.

use dunlin_core::contract::RequestRejection;
pub use dunlin_core::query::VolumeRow;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::WrittenBody;
use crate::route::routes;

routes! {
    /// Volumes and folders that have a home, and which node has the data of each
    GET "/v1/volumes" ListVolumes -> Vec<VolumeRow>, Read;

    /// Remove an unused volume; the data stays with forget=true, and always for a host folder
    DELETE "/v1/volumes/{id}" RemoveVolume {
        /// The volume's name, or the folder's path.
        id: String,
        /// Remove only the record of its home.
        forget: bool,
    } -> WrittenBody, Write("dunlin volume ls");

    /// Set the node that has the data of a volume, or of a folder (percent-encode its path)
    POST "/v1/volumes/{id}" MoveVolume {
        /// The volume's name, or the folder's path.
        id: String,
        /// The node's name, id or id prefix.
        node: String = RequestRejection::MissingNode,
        /// Start the volume's services at once, even if the data is still being written.
        now: bool,
    } -> WrittenBody, Write("dunlin volume ls");

    /// What becomes of the unnamed volumes of each service in a stack
    GET "/v1/unnamed-volumes" ListUnnamedVolumes {
        /// The stack's name.
        stack: String,
    } -> Vec<UnnamedVolumesRow>, Read;
}

/// A row of `GET /v1/unnamed-volumes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UnnamedVolumesRow {
    /// The service, as `stack/service`.
    pub service: String,
    /// False if no node that was asked has its image. The notes then lack the image's `VOLUME` paths.
    pub is_image_known: bool,
    /// What becomes of its unnamed volumes, as sentences for people.
    pub notes: Vec<String>,
}
