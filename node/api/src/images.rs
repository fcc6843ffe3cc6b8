//! The images that nodes store and share without a registry.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::content::{describe_bytes, raw_content};
use crate::route::routes;

routes! {
    /// Images in the stores of the live nodes
    GET "/v1/images" ListImages -> Vec<ImageRow>, Read, Readers;

    /// Replicas that wait for a stored image, with the progress of each transfer
    GET "/v1/images/transfers" ListTransfers -> Vec<TransferRow>, Read, ReadersByRow;

    /// Whether a deploy should push a local image; nothing changes
    POST "/v1/images/check" CheckImage(LocalImageBody) -> PushAdvice, Transient, Deployers;

    /// Start a push: which parts of an image this node's store lacks
    POST "/v1/images/prepare" PreparePush(LocalImageBody) -> MissingParts, Transient, Deployers;

    /// Upload a layer as gzip; the id is its diff id
    PUT "/v1/images/layers/{id}" UploadLayer {
        /// The digest of the uncompressed layer.
        id: String,
    } (LayerArchive) -> StoredLayer, Write("dunlin image ls"), Deployers, audited(false);

    /// Finish the push of an image, and have a second node copy it
    POST "/v1/images" FinishPush(PushBody) -> PushedImage, Write("dunlin image ls"), Deployers;

    /// Remove the images of a name that no revision needs
    POST "/v1/images/remove" RemoveImage(RemoveImageBody) -> RemovedImages, Write("dunlin image ls"), Admins;

    /// Open the store's registry API, and return its address and password
    POST "/v1/images/endpoint" OpenImageEndpoint -> ImageEndpoint, Transient, Admins, audited(true);
}

raw_content! {
    /// A compressed layer.
    LayerArchive = describe_bytes("A tar archive as gzip")
}

/// One row of `GET /v1/images`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ImageRow {
    /// `repository:tag`.
    pub name: String,
    /// The digest of its manifest or index; for a cached image, the digest in its registry.
    pub digest: String,
    /// True if it is the cache's copy of a registry's image.
    pub cached: bool,
    /// True if it was pushed last under its name. A new stack gets this image.
    pub current: bool,
    /// Its compressed size. Images that share a layer each count it.
    pub bytes: u64,
    /// The CPU architecture; null for an index.
    pub architecture: Option<String>,
    /// When it was pushed or cached, in milliseconds since 1970; 0 if no live node knows.
    pub pushed_ms: u64,
    /// The live nodes whose stores have it.
    pub nodes: Vec<String>,
    /// The services whose current revision names it.
    pub services: Vec<String>,
    /// True if a running revision names it, or a revision that a rollback can return to.
    pub in_use: bool,
}

/// One row of `GET /v1/images/transfers`: a replica that waits for a stored or cached image.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TransferRow {
    /// `stack/service.slot`.
    pub replica: String,
    /// The node that is getting the image.
    pub node: String,
    /// The image's name.
    pub image: String,
    /// The bytes that the node's store has.
    pub done_bytes: u64,
    /// The image's size; 0 until the node has its manifest.
    pub total_bytes: u64,
    /// True if the store has all of it, and the engine is unpacking it.
    pub unpacking: bool,
    /// The node that is pulling the image from its registry for this one; null once it has the image.
    pub pulled_by: Option<String>,
}

/// The body of `POST /v1/images/check` and `POST /v1/images/prepare`: an image in the caller's engine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LocalImageBody {
    /// Its name.
    pub name: String,
    /// The id that the engine gives it.
    pub id: String,
    /// The CPU architecture, such as `amd64`; empty for an image that only carries files.
    pub architecture: String,
    /// The digests of its uncompressed layers, the lowest first.
    pub diff_ids: Vec<String>,
    /// Its digests, if the engine cannot tell whether it built or pulled the image. `check` asks the registry.
    #[serde(default)]
    pub unverified_digests: Vec<String>,
}

/// The answer of `POST /v1/images/check`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PushAdvice {
    /// True if a deploy should push the image.
    pub push: bool,
    /// False if the image came from its registry, judging by `unverified_digests`. The command of 0.5.0 reads it.
    #[serde(default)]
    pub built: Option<bool>,
}

/// The answer of `POST /v1/images/prepare`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MissingParts {
    /// The diff ids of the layers to upload.
    pub layers: Vec<String>,
    /// True if `POST /v1/images` needs the configuration.
    pub config: bool,
}

/// The answer of `PUT /v1/images/layers/{id}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoredLayer {
    /// The digest of the compressed layer.
    pub digest: String,
    /// Its size.
    pub bytes: u64,
}

/// The body of `POST /v1/images`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PushBody {
    /// The image, whose layers are uploaded.
    pub image: LocalImageBody,
    /// Its configuration exactly as the engine has it; null if the store has the image already.
    pub config: Option<String>,
    /// True if a deploy pushes the image for its own stack. Other stacks then keep the images that they run.
    #[serde(default)]
    pub for_deploy: bool,
}

/// The answer of `POST /v1/images`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PushedImage {
    /// The reference that a specification uses for this image.
    pub reference: String,
    /// The other node that keeps a copy.
    pub copy_on: Option<String>,
    /// Why no other node keeps a copy, if there are other nodes.
    pub warning: Option<String>,
}

/// The body of `POST /v1/images/remove`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemoveImageBody {
    /// `NAME[:TAG]`.
    pub name: String,
}

/// The answer of `POST /v1/images/remove`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedImages {
    /// The digests that were removed.
    pub removed: Vec<String>,
    /// The digests of that name that stay, since revisions name them.
    pub kept: Vec<String>,
    /// The bytes freed on all nodes together.
    pub freed_bytes: u64,
    /// The nodes that have such an image and did not remove it.
    pub failed_on: Vec<String>,
}

/// The answer of `POST /v1/images/endpoint`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ImageEndpoint {
    /// `127.0.0.1:PORT`, where the store speaks the OCI distribution API without TLS.
    pub address: String,
    /// The user name.
    pub username: String,
    /// The password. It and the port are new after each start of the agent.
    pub password: String,
}
