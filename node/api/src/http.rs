//! HTTP routes and their certificates.

use std::collections::BTreeMap;

pub use dunlin_core::query::{CertificateRow, RouteRow};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::route::routes;
use crate::{Password, WrittenBody};

routes! {
    /// HTTP routes, and whether they are served
    GET "/v1/routes" ListRoutes -> Vec<RouteRow>, Read, ReadersByRow;

    /// The settings of routes and certificates, without their secrets
    GET "/v1/routes/settings" GetHttpSettings -> HttpSettings, Read, Readers;

    /// Change the settings of all routes
    POST "/v1/routes/settings" SetRouteSettings(RouteSettingsBody) -> WrittenBody, Write("dunlin route ls"), Admins;

    /// The last requests in the access logs of the live nodes
    POST "/v1/routes/requests" ListRequests(RequestsBody) -> Requests, Transient, ReadersOfAll;

    /// The certificates that the cluster has or needs
    GET "/v1/certificates" ListCertificates -> Vec<CertificateRow>, Read, ReadersOfAll;

    /// Add a certificate with its key, or replace the one with the same first name
    POST "/v1/certificates" AddCertificate(CertificateBody) -> AddedCertificate, Write("dunlin cert ls"), Admins;

    /// Remove a certificate; the id is its first name
    DELETE "/v1/certificates/{id}" RemoveCertificate {
        /// The certificate's first name.
        id: String,
    } -> WrittenBody, Write("dunlin cert ls"), Admins;

    /// Order a certificate now; the id is its name
    POST "/v1/acme/renew/{id}" RenewCertificate {
        /// The certificate's name, or that of a route.
        id: String,
    } -> WrittenBody, Write("dunlin cert ls"), Admins;

    /// Choose the ACME server
    POST "/v1/acme" SetAcmeServer(AcmeBody) -> WrittenBody, Write("dunlin cert acme"), Admins;

    /// Give the cluster access to a zone in DNS, or replace that access
    POST "/v1/acme/zones" AddZone(ZoneBody) -> WrittenBody, Write("dunlin cert dns ls"), Admins;

    /// Remove the access to a zone; the id is the zone
    DELETE "/v1/acme/zones/{id}" RemoveZone {
        /// The zone.
        id: String,
    } -> WrittenBody, Write("dunlin cert dns ls"), Admins;
}

/// `GET /v1/routes/settings`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HttpSettings {
    /// True if the labels of other tools make routes.
    pub labels: bool,
    /// The address ranges of the proxies in front of the cluster.
    pub trusted: Vec<String>,
    /// The directory of the ACME server.
    pub directory: String,
    /// The zones for the challenge DNS-01.
    pub zones: Vec<ZoneRow>,
    /// The certificate of the private CA in PEM, once a route has needed it.
    pub private_ca: Option<String>,
}

/// A zone in DNS to which the cluster has access.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ZoneRow {
    /// The zone.
    pub zone: String,
    /// `cloudflare`, `duckdns`, `rfc2136` or `hook`.
    pub provider: String,
    /// True if its names share wildcard certificates.
    #[serde(default)]
    pub wildcard: bool,
}

/// `POST /v1/routes/settings`. A missing field stays as it is.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RouteSettingsBody {
    /// True if the labels of other tools make routes.
    pub labels: Option<bool>,
    /// The address ranges of the proxies in front of the cluster.
    pub trusted: Option<Vec<String>>,
}

/// `POST /v1/routes/requests`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RequestsBody {
    /// Only the requests for this host name, stack, service or `stack/service`.
    pub name: Option<String>,
    /// The most requests; at most 10,000.
    pub tail: usize,
    /// The `next` of an earlier response, to get only later requests.
    #[serde(default)]
    pub after: BTreeMap<String, u64>,
}

/// The response to `POST /v1/routes/requests`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Requests {
    /// The requests, oldest first.
    pub requests: Vec<RequestRow>,
    /// The position in each node's log.
    pub next: BTreeMap<String, u64>,
    /// The nodes whose logs are missing, because they do not answer.
    pub silent: Vec<String>,
}

/// One request in an access log.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RequestRow {
    /// When it ended, in microseconds since 1970.
    pub at_us: u64,
    /// The node at which it entered.
    pub node: String,
    /// The address of its client.
    pub client: String,
    /// Its method.
    pub method: String,
    /// Its URL, without the query.
    pub url: String,
    /// The status of its response; 499 if the client left before that.
    pub status: u16,
    /// The bytes of its response's body.
    pub bytes: u64,
    /// Its duration, in microseconds.
    pub duration_us: u64,
    /// The service of its route; empty if it had none.
    pub service: String,
    /// The address of the replica that answered; empty if the proxy did.
    pub replica: String,
    /// Why the proxy has answered with 502: `no-connection`, `no-answer` or `no-login-server`. It is `no-password` for
    /// a 401 that asks for a password which the client has not tried, and otherwise empty.
    pub fault: String,
}

/// `POST /v1/certificates`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CertificateBody {
    /// The certificate and its issuers, in PEM. Other text in it is dropped.
    pub chain: Password,
    /// The private key, in PEM.
    pub key: Password,
}

/// The response to `POST /v1/certificates`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AddedCertificate {
    /// The certificate's host names.
    pub names: Vec<String>,
    /// The result of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

/// `POST /v1/acme`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AcmeBody {
    /// The URL of the server's directory.
    pub directory: String,
    /// The address at which the CA reaches you.
    pub email: Option<String>,
    /// A further root for the server's own certificate, in PEM.
    pub root: Option<String>,
    /// The id and the key of an external account binding.
    pub binding: Option<(String, Password)>,
}

/// `POST /v1/acme/zones`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ZoneBody {
    /// The zone and its provider.
    #[serde(flatten)]
    pub row: ZoneRow,
    /// The server for `rfc2136`, or the program for `hook`.
    pub target: Option<String>,
    /// The token, or for `rfc2136` the key as `hmac-sha256:NAME:SECRET`.
    pub secret: Option<Password>,
    /// The resolver that finds aliases and the zone's servers, as an address with an optional port.
    pub resolver: Option<String>,
}
