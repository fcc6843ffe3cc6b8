//! Events of kind `trust`: tokens, certificates, registry logins and rejected peers.

use alloc::string::String;
use core::fmt;
use core::net::SocketAddr;

use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::TokenId;

use crate::contract::codes::coded_enum;

coded_enum! {
    /// A change of the cluster's credentials or trusted peers.
    pub enum TrustEvent {
        /// The node issued a join token.
        "token-created" => TokenCreated { token: TokenId },
        /// The node removed a join token.
        "token-removed" => TokenRemoved { token: TokenId },
        /// The node learned of a login at an image registry.
        "registry-login" => RegistryLogin { registry: String, username: String },
        /// The node learned of a logout from an image registry.
        "registry-logout" => RegistryLogout { registry: String },
        /// The node rejected a connection.
        "peer-rejected" => PeerRejected { from: SocketAddr, error: String },
        /// This node was removed from the cluster, and its agent exits.
        "self-removed" => SelfRemoved { by: Option<String> },
        /// The node began a rotation of the certificate authority.
        "authority-created" => AuthorityCreated,
        /// The node received the new authority from a peer.
        "authority-received" => AuthorityReceived { from: String },
        /// The node renewed its certificate.
        "certificate-renewed" => CertificateRenewed,
        /// The node now presents a certificate of the new authority.
        "certificate-switched" => CertificateSwitched,
        /// The node no longer trusts the old authority.
        "authority-retired" => AuthorityRetired,
        /// The node could not change its certificate.
        "certificate-failed" => CertificateFailed { error: String },
    }
}

impl TrustEvent {
    pub(super) const fn level(&self) -> NoticeLevel {
        match self {
            Self::TokenCreated { .. }
            | Self::TokenRemoved { .. }
            | Self::RegistryLogin { .. }
            | Self::RegistryLogout { .. }
            | Self::CertificateRenewed
            | Self::CertificateSwitched
            | Self::AuthorityRetired => NoticeLevel::Info,
            Self::PeerRejected { .. } | Self::AuthorityCreated | Self::AuthorityReceived { .. } => NoticeLevel::Warn,
            Self::SelfRemoved { .. } | Self::CertificateFailed { .. } => NoticeLevel::Error,
        }
    }
}

impl fmt::Display for TrustEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TokenCreated { token } => write!(f, "token {:016x} created", token.0),
            Self::TokenRemoved { token } => write!(f, "token {:016x} removed", token.0),
            Self::RegistryLogin { registry, username } => write!(f, "logged in to {registry} as {username}"),
            Self::RegistryLogout { registry } => write!(f, "logged out of {registry}"),
            Self::PeerRejected { from, error } => write!(f, "rejected {from}: {error}"),
            Self::SelfRemoved { by } => {
                f.write_str("this node was removed from the cluster")?;
                by.iter().try_for_each(|by| write!(f, ", as {by} reports"))?;
                f.write_str(
                    ": it stops its replicas and exits. It cannot rejoin with its keys; \
                     to use this host again, join it with a new token and an empty --data-dir",
                )
            }
            Self::AuthorityCreated => {
                f.write_str("created a new CA; the old one is trusted until all nodes have switched")
            }
            Self::AuthorityReceived { from } => write!(f, "received the new CA from {from}"),
            Self::CertificateRenewed => f.write_str("the certificate was renewed"),
            Self::CertificateSwitched => f.write_str("switched to a certificate from the new CA"),
            Self::AuthorityRetired => f.write_str("the old CA is no longer trusted"),
            Self::CertificateFailed { error } => write!(f, "the certificate could not be changed: {error}"),
        }
    }
}
