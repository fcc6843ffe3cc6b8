//! Lists the certificates, and their problems.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Issuer, OrderFailure, OrderFault, SiteCertificate};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_routes::{ChainVerdict, HostName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CertificateState, ProblemRow, SubjectKind};
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::http::needs::{self, Method, Need};
use crate::http::orders::{Limits, find_renewal_time, find_worker, measure_life};
use crate::text::{node_name, span};
use crate::view::View;

/// A certificate that expires sooner is a problem.
const EXPIRY_WARNING: Duration = Duration::from_hours(7 * 24);
const ADD_OWN: &str = "dunlin cert add CERTIFICATE KEY";
const TOP_LEVEL_WILDCARD: &str =
    "clients refuse a wildcard before a single label; list the names, or use one such as *.apps.lan";

/// A certificate that the cluster has or needs.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CertificateRow {
    /// Its first name.
    pub name: String,
    /// The host names of the routes that use it.
    pub used_by: Vec<String>,
    /// How the cluster gets it: `http-01`, `dns-01`, `private-ca` or `own`. Empty if there is no way, or no need.
    pub method: String,
    /// The directory of the ACME server that has signed it.
    pub directory: Option<String>,
    /// `valid`, `renewing`, `ordering`, `failed`, `expired`, `incomplete`, `invalid` or `unused`.
    pub state: String,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// When the next order begins, in milliseconds since 1970.
    pub next_order_ms: Option<u64>,
    /// The node that places that order.
    pub node: Option<String>,
    /// Its problem with the remedy, or else the CA that clients must import for an own certificate. It may be empty.
    pub detail: String,
}

/// All certificates, by name.
#[must_use]
pub fn certificates(node: &Node, wall: Wall) -> Vec<CertificateRow> {
    let mut rows: Vec<CertificateRow> = examine(node, wall).into_iter().map(|(row, _)| row).collect();
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    rows
}

pub(super) fn problems(node: &Node, wall: Wall) -> impl Iterator<Item = ProblemRow> {
    examine(node, wall).into_iter().flat_map(|(_, problems)| problems)
}

fn examine(node: &Node, wall: Wall) -> Vec<(CertificateRow, Vec<ProblemRow>)> {
    let records = node.view().http();
    let now = node.gossip().median_wall(wall);
    let limits = Limits::new(records, node.gossip());
    let needs = needs::list(node.view());
    let unused = records.certificates.iter().filter(|(key, _)| !needs.contains_key(*key));
    let unused = unused.map(|(key, it)| {
        (CertificateRow { state: CertificateState::Unused.to_string(), ..describe(key, Some(it)) }, Vec::new())
    });
    needs.iter().map(|(key, need)| examine_needed(node, &limits, key, need, now)).chain(unused).collect()
}

fn describe(key: &str, certificate: Option<&SiteCertificate>) -> CertificateRow {
    let Some(certificate) = certificate else { return CertificateRow { name: key.to_string(), ..Default::default() } };
    let (method, directory) = match &certificate.issuer {
        Issuer::Operator => ("own", None),
        Issuer::PrivateCa(_) => ("private-ca", None),
        Issuer::Acme(directory) => ("", Some(directory.clone())),
    };
    CertificateRow {
        name: certificate.names.first().cloned().unwrap_or_default(),
        method: method.into(),
        directory,
        expires_ms: Some(certificate.not_after.0),
        ..CertificateRow::default()
    }
}

fn examine_needed(
    node: &Node,
    limits: &Limits<'_>,
    key: &str,
    need: &Need,
    now: Wall,
) -> (CertificateRow, Vec<ProblemRow>) {
    let view = node.view();
    let certificate = view.http().certificates.get(key).map(|certificate| &**certificate);
    let mut row = describe(key, certificate);
    let certificate = certificate.filter(|certificate| !view.is_key_lost(&certificate.key));
    let is_valid = certificate.is_some_and(|certificate| now < certificate.not_after);
    let order = view.http().orders.get(key).cloned().unwrap_or_default();
    let renew_at = find_renewal_time(view, key, &need.method);
    let (method, next_order) = match need.method {
        Method::Http => ("http-01", Some(renew_at.max(limits.find_attempt_time(key, &order)))),
        Method::Dns(_) => ("dns-01", Some(renew_at.max(limits.find_attempt_time(key, &order)))),
        Method::PrivateCa => ("private-ca", Some(renew_at)),
        Method::Own => ("own", None),
        Method::Impossible => ("", None),
    };
    let flaw = certificate.and_then(|it| explain_flaw(view, it, &need.hosts));
    let obstacle = match &order.failure {
        _ if need.method == Method::Impossible => flaw.is_none().then(|| explain_impossible(view, key)),
        _ if need.method == Method::Own && certificate.is_none() => {
            let text = "`dunlin ca rotate` has missed its key; add it again".to_string();
            Some((ProblemReason::CertificateMissing, text, ADD_OWN.to_string()))
        }
        _ if now < renew_at => None,
        Some(failure) => Some(explain_failure(view, key, failure)),
        None => next_order.filter(|at| now < *at).map(|at| {
            let text = format!("the CA's limits allow the next order in {}", span(at.distance(now).as_secs()));
            (ProblemReason::CertificateMissing, text, "dunlin cert ls".to_string())
        }),
    };
    let state = match certificate {
        Some(_) if !is_valid => CertificateState::Expired,
        Some(_) if matches!(flaw, Some((ProblemReason::CertificateIncomplete, ..))) => CertificateState::Incomplete,
        Some(_) if flaw.is_some() => CertificateState::Invalid,
        Some(_) if renew_at <= now => CertificateState::Renewing,
        Some(_) => CertificateState::Valid,
        None if obstacle.is_some() => CertificateState::Failed,
        None => CertificateState::Ordering,
    };
    let obstacle = obstacle.map(|(reason, text, remedy)| match certificate.is_some() {
        true => (ProblemReason::RenewalFailed, format!("is not renewed: {text}"), remedy),
        false => (reason, format!("is missing: {text}"), remedy),
    });
    let findings = certificate.and_then(|it| explain_expiry(it, now)).into_iter().chain(flaw).chain(obstacle);
    let problems = findings.map(|(reason, text, remedy)| ProblemRow {
        remedy,
        since_ms: match reason {
            ProblemReason::CertificateExpired => row.expires_ms,
            _ => order.failure.as_ref().map(|failure| failure.since.0),
        },
        ..ProblemRow::new(&reason, SubjectKind::Certificate, row.name.clone(), format!("its certificate {text}"))
    });
    let problems: Vec<ProblemRow> = problems.collect();
    row.used_by = need.hosts.iter().map(ToString::to_string).collect();
    row.method = method.into();
    row.state = state.to_string();
    row.next_order_ms = next_order.map(|at| at.max(now).0);
    row.node = next_order.and_then(|_| find_worker(view, node.gossip(), key)).map(|worker| node_name(view, worker));
    row.detail = match (problems.last(), certificate.and_then(|it| view.http().verdicts.get(&it.chain))) {
        (Some(problem), _) => problem.text.clone(),
        (None, Some(verdict @ (ChainVerdict::PrivateRoot(_) | ChainVerdict::UnknownIssuer(_)))) => {
            format!("its certificate {verdict}")
        }
        (None, _) => String::new(),
    };
    (row, problems)
}

/// A problem's reason, its text, and a command.
type Finding = (ProblemReason, String, String);

/// Why clients refuse a certificate that the proxies present for these hosts.
pub(super) fn explain_flaw<'a>(
    view: &View,
    certificate: &SiteCertificate,
    hosts: impl IntoIterator<Item = &'a HostName>,
) -> Option<Finding> {
    if let Some(host) = hosts.into_iter().find(|host| needs::relies_on_top_level_wildcard(certificate, host)) {
        let remedy = if certificate.issuer == Issuer::Operator { ADD_OWN } else { "" };
        let text = format!("does not cover {host}: {TOP_LEVEL_WILDCARD}");
        return Some((ProblemReason::CertificateInvalid, text, remedy.to_string()));
    }
    let verdict = view.http().verdicts.get(&certificate.chain)?;
    let reason = match verdict {
        ChainVerdict::Trusted | ChainVerdict::PrivateRoot(_) | ChainVerdict::UnknownIssuer(_) => return None,
        ChainVerdict::Incomplete(_) => ProblemReason::CertificateIncomplete,
        ChainVerdict::Invalid(..) => ProblemReason::CertificateInvalid,
    };
    Some((reason, verdict.to_string(), format!("{ADD_OWN} ISSUERS")))
}

fn explain_impossible(view: &View, name: &str) -> Finding {
    let is_delegated =
        HostName::parse(name).zip(view.delegated_zone()).is_some_and(|(it, zone)| it.is_within(&zone.name));
    let (text, remedy) = match name.strip_prefix("*.") {
        Some(zone) if !zone.contains('.') => (TOP_LEVEL_WILDCARD, String::new()),
        Some(_) if is_delegated => ("no CA can check a wildcard inside the public zone; list the names", String::new()),
        Some(zone) => ("a wildcard needs access to its zone in DNS", format!("dunlin cert dns add {zone} PROVIDER")),
        None => ("no CA signs such a name; end it in .internal, or set https: false", String::new()),
    };
    (ProblemReason::CertificateMissing, text.to_string(), remedy)
}

fn explain_failure(view: &View, name: &str, failure: &OrderFailure) -> Finding {
    use ProblemReason::{CertificateMissing, DnsElsewhere, HttpPortClosed};
    // An A record would bypass the zone, and the name would not fail over.
    let use_zone = view.delegated_zone().map(|_| "create the records that `dunlin address ls` shows");
    let (reason, what, advice) = match failure.cause {
        OrderFault::NoAddress => {
            (DnsElsewhere, "DNS has no public address", use_zone.unwrap_or("point an A record at the cluster"))
        }
        OrderFault::PointsElsewhere => {
            (DnsElsewhere, "DNS points elsewhere", use_zone.unwrap_or("point A and AAAA at the cluster"))
        }
        OrderFault::PortClosed => {
            (HttpPortClosed, "port 80 is closed", "forward it to the cluster, or correct the address in DNS")
        }
        OrderFault::CaUnreachable => (CertificateMissing, "the CA does not answer", "check the hosts' way out"),
        OrderFault::RateLimited => (CertificateMissing, "a limit of the CA is reached", "dunlin waits for its end"),
        OrderFault::DnsProvider => {
            (CertificateMissing, "the DNS provider sets no record", "repeat `dunlin cert dns add`")
        }
        OrderFault::Refused | OrderFault::OfNode => (CertificateMissing, "the order has failed", "mend that"),
    };
    (reason, format!("{what} ({}); {advice}", failure.detail), format!("dunlin cert renew '{name}'"))
}

/// A short-lived certificate is a problem only once its renewal is overdue.
fn explain_expiry(certificate: &SiteCertificate, now: Wall) -> Option<Finding> {
    let (warning, remedy) = match certificate.issuer {
        Issuer::Operator => (EXPIRY_WARNING, ADD_OWN),
        Issuer::PrivateCa(_) | Issuer::Acme(_) => (EXPIRY_WARNING.min(measure_life(certificate) / 5), "dunlin cert ls"),
    };
    let time = certificate.not_after.distance(now);
    if certificate.not_after <= now {
        return Some((ProblemReason::CertificateExpired, "has expired".to_string(), remedy.to_string()));
    }
    let text = format!("expires in {}", span(time.as_secs()));
    (time <= warning).then(|| (ProblemReason::CertificateExpiring, text, remedy.to_string()))
}
