//! HTTPS by name: the cluster's settings for routes, its certificates, and the state of their orders.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Sealed;
use crate::id::NodeId;
use crate::time::Wall;

/// The settings that apply to all routes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RouteSettings {
    /// True if the labels of other tools make routes.
    pub reads_labels: bool,
    /// The address ranges of the proxies in front of the cluster.
    pub trusted: Vec<String>,
}

/// The findings of a replica's own node about the ports of its routes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RoutePorts {
    /// The TCP ports that its image declares.
    pub of_image: Vec<u16>,
    /// The ports of routes that refuse connections although the replica is ready.
    pub closed: Vec<u16>,
}

/// Why a proxy answers a request with 502.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RouteFault {
    /// No replica accepts a connection.
    NoConnection,
    /// The replica ends the connection without a valid response.
    NoAnswer,
    /// The server of a forward authentication does not answer.
    NoLoginServer,
}

impl RouteFault {
    /// Most failing routes in one header.
    pub const MAX: usize = 16;

    /// The name in the access log.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoConnection => "no-connection",
            Self::NoAnswer => "no-answer",
            Self::NoLoginServer => "no-login-server",
        }
    }
}

/// The routes whose requests keep failing at one proxy, by the hash of their host name and path.
pub type FailingRoutes = BTreeMap<u64, RouteFault>;

/// A secret with which the cluster gets certificates. Its `purpose` decides the key of its register.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Credential {
    /// When it was made. Sealing it again keeps this time.
    pub since: Wall,
    /// Its use, with the facts that are no secret.
    pub purpose: CredentialPurpose,
    /// The secret, bound to the key of its register.
    pub secret: Sealed,
}

/// The uses of a [`Credential`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CredentialPurpose {
    /// The operator's choice of an ACME server. The secret has its settings.
    Server {
        /// The URL of its directory.
        directory: String,
    },
    /// The cluster's account at an ACME server.
    Account {
        /// The URL of the server's directory.
        directory: String,
        /// The thumbprint of the account's key.
        thumbprint: String,
        /// The id of the external account to which it is bound.
        binding: Option<String>,
    },
    /// The access to a zone in DNS.
    Zone {
        /// The zone.
        zone: String,
        /// The name of its provider.
        provider: String,
        /// True if the names in the zone share wildcard certificates.
        uses_wildcards: bool,
    },
    /// The private CA. The secret is its key.
    PrivateCa {
        /// Its certificate, in PEM.
        certificate: String,
    },
}

/// The origin of a [`SiteCertificate`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Issuer {
    /// An operator has added it.
    Operator,
    /// The private CA that was made at this time.
    PrivateCa(Wall),
    /// The ACME server with this directory.
    Acme(String),
}

/// A certificate for routes. Among concurrent values, the one that was stored last wins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SiteCertificate {
    /// When it was stored. Sealing it again keeps this time.
    pub since: Wall,
    /// Its origin.
    pub issuer: Issuer,
    /// Its host names. There is at least one.
    pub names: Vec<String>,
    /// When it expires.
    pub not_after: Wall,
    /// The certificate and its issuers, in PEM.
    pub chain: String,
    /// Its private key in PEM, bound to the key of its register.
    pub key: Sealed,
}

/// The work on one name's certificate. It outlasts restarts, so they cannot exceed the CA's limits.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CertificateOrder {
    /// The node that works on the name, for as long as it is able to.
    pub node: Option<NodeId>,
    /// When orders began at the CA, oldest first.
    pub attempts: Vec<Wall>,
    /// When certificates of the CA arrived, oldest first.
    pub signings: Vec<Wall>,
    /// The order that is open at the CA.
    pub open: Option<OpenOrder>,
    /// The time of the renewal, if the CA or an operator has set one.
    pub renew_at: Option<Wall>,
    /// When the CA is asked for that time again.
    pub ask_at: Option<Wall>,
    /// Set while attempts fail.
    pub failure: Option<OrderFailure>,
}

/// An order that any node can finish.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenOrder {
    /// The thumbprint of the account that has placed it.
    pub account: String,
    /// Its URL at the CA.
    pub url: String,
    /// The private key of the certificate, as in [`SiteCertificate`].
    pub key: Sealed,
}

/// A series of failed attempts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OrderFailure {
    /// When the first one failed.
    pub since: Wall,
    /// How many have failed.
    pub count: u32,
    /// The cause of the last failure.
    pub cause: OrderFault,
    /// The details, for people.
    pub detail: String,
    /// When the next attempt may begin.
    pub retry_at: Wall,
    /// True if the name did not lead the node itself to the cluster. The next attempt begins as soon as it does.
    pub awaits_name: bool,
}

/// The causes of an [`OrderFailure`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OrderFault {
    /// The node does not reach the CA. The order stays open.
    CaUnreachable,
    /// The CA says that a limit is reached. The order stays open.
    RateLimited,
    /// The name has no address in DNS.
    NoAddress,
    /// The name leads to another server.
    PointsElsewhere,
    /// The CA does not reach port 80.
    PortClosed,
    /// The provider does not set the challenge's record. The order stays open.
    DnsProvider,
    /// The CA refuses for another reason.
    Refused,
    /// The node cannot use a credential, or its clock is wrong. The order stays open.
    OfNode,
}
