//! Rejections with external secrets and configs. None repeats a value.

use super::table::rejections;
use crate::contract::limits::{MAX_SECRET_NAME, MAX_SECRET_VALUE, MAX_SECRETS};
use crate::contract::secrets::SecretKey;

rejections! {
    /// A secret or config cannot be stored, used or removed.
    pub enum SecretRejection {
        /// The name or the value of a secret or config is invalid.
        "invalid-secret" (BadRequest) {
            InvalidName => error("a name must have 1 to {} letters, digits, '_', '.' and '-'", MAX_SECRET_NAME),
            LargeValue => error("a value may have {} KiB", MAX_SECRET_VALUE >> 10) remedy("put it into a volume"),
        }
        /// The cluster has as many secrets and configs as it may have.
        "too-many-secrets" (TooMany) {
            TooMany => error("a cluster may have {} secrets and configs", MAX_SECRETS) remedy("dunlin secret rm NAME"),
        }
        /// The cluster has another value under the name of a secret or config.
        "secret-exists" (BadRequest) {
            Exists { key: SecretKey } =>
                error("the cluster has another value of the {key}") remedy("add --replace to overwrite it"),
        }
        /// The cluster has no such secret or config.
        "no-such-secret" (NotFound) {
            NoSuchSecret { key: SecretKey } => error("the cluster has no {key}") remedy("dunlin secret ls"),
        }
        /// The node lacks the key of the certificate authority under which a secret or config was stored.
        "secret-locked" (Unavailable) {
            Locked { key: SecretKey } =>
                error("this node cannot decrypt the {key}")
                remedy("wait until `dunlin ca rotate` has reached all nodes, or create the value again"),
        }
    }
}
