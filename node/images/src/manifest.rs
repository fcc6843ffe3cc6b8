//! Manifests and indexes, in the OCI format and in Docker's schema 2.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Digest, StoreError};

/// The maximum size of a manifest or configuration, as the OCI distribution specification suggests.
pub const MAX_MANIFEST: u64 = 4 << 20;

/// A reference to a blob.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Descriptor {
    /// The blob's digest.
    pub digest: Digest,
    /// The blob's size in bytes.
    pub size: u64,
}

/// The manifest of one image, or an index of the manifests for several platforms.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    media_type: Option<String>,
    pub(crate) config: Option<Descriptor>,
    #[serde(default)]
    pub(crate) layers: Vec<Descriptor>,
    #[serde(default)]
    manifests: Vec<Child>,
}

#[derive(Clone, Debug, Deserialize)]
struct Child {
    digest: Digest,
    #[serde(default)]
    platform: Value,
}

impl Manifest {
    /// Reads a manifest or an index.
    ///
    /// # Errors
    /// The bytes are not a manifest or an index.
    pub fn parse(bytes: &[u8]) -> Result<Self, StoreError> {
        let invalid = |why: String| StoreError::Invalid(format!("the manifest cannot be read: {why}"));
        let manifest: Self = serde_json::from_slice(bytes).map_err(|error| invalid(error.to_string()))?;
        if manifest.config.is_none() && manifest.manifests.is_empty() {
            return Err(invalid("it names neither a configuration nor other manifests".to_owned()));
        }
        Ok(manifest)
    }

    /// Writes the manifest of an image with gzip layers. Equal arguments give equal bytes.
    #[must_use]
    pub fn write(config: &Descriptor, layers: &[Descriptor]) -> Vec<u8> {
        let describe = |kind: &str, blob: &Descriptor| json!({"digest": blob.digest, "mediaType": format!("application/vnd.docker.{kind}"), "size": blob.size});
        let layers: Vec<Value> = layers.iter().map(|layer| describe("image.rootfs.diff.tar.gzip", layer)).collect();
        let manifest = json!({
            "config": describe("container.image.v1+json", config),
            "layers": layers,
            "mediaType": "application/vnd.docker.distribution.manifest.v2+json",
            "schemaVersion": 2,
        });
        manifest.to_string().into_bytes()
    }

    /// The media type. The OCI formats may leave it out.
    #[must_use]
    pub fn media_type(&self) -> &str {
        self.media_type.as_deref().unwrap_or(match self.config {
            Some(_) => "application/vnd.oci.image.manifest.v1+json",
            None => "application/vnd.oci.image.index.v1+json",
        })
    }

    /// The configuration and the layers. An index has none.
    pub fn blobs(&self) -> impl Iterator<Item = &Descriptor> {
        self.config.iter().chain(&self.layers)
    }

    /// The manifests that an index names.
    pub fn children(&self) -> impl Iterator<Item = &Digest> {
        self.manifests.iter().map(|child| &child.digest)
    }

    /// The manifest that an index lists for Linux on a CPU architecture.
    pub(crate) fn child_for(&self, architecture: &str) -> Option<&Digest> {
        let fits = |child: &&Child| child.platform["os"] == "linux" && child.platform["architecture"] == architecture;
        self.manifests.iter().find(fits).map(|child| &child.digest)
    }
}
