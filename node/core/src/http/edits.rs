//! Turns changes of routes' settings, credentials and certificates into writes. The agent has sealed all secrets.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Credential, CredentialPurpose, Issuer, RouteSettings, SiteCertificate};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_routes::AddressRange;

use super::needs::{self, Method, credential_key, own_key, zone_key};
use super::orders::{self, Limits};
use crate::contract::RouteRejection;
use crate::contract::edits::HttpEdit;
use crate::contract::limits::MAX_HTTP_ITEMS;
use crate::snapshot::{Batch, Snapshot};
use crate::text::span;

pub(crate) fn plan(cluster: Snapshot<'_>, edit: HttpEdit, wall: Wall) -> Result<Batch, RouteRejection> {
    let records = cluster.view.http();
    let now = cluster.gossip.median_wall(wall);
    match edit {
        HttpEdit::SetRouteSettings { reads_labels, trusted } => {
            let trusted = trusted.unwrap_or_else(|| records.settings.trusted.clone());
            check_count(trusted.len(), "trusted ranges")?;
            if let Some(text) = trusted.iter().find(|text| AddressRange::parse(text).is_none()) {
                return Err(RouteRejection::InvalidRange { text: text.chars().take(60).collect() });
            }
            let settings =
                RouteSettings { reads_labels: reads_labels.unwrap_or(records.settings.reads_labels), trusted };
            Ok([(RecordId::route_settings(), Some(codec::encode(&settings)))].into())
        }
        HttpEdit::SetCredential(credential) => set_credential(cluster, &credential, now),
        HttpEdit::RemoveZone(zone) if records.zone(&zone).is_none() => Err(RouteRejection::NoSuchZone { zone }),
        HttpEdit::RemoveZone(zone) => Ok([(RecordId::credential(&zone_key(&zone)), None)].into()),
        HttpEdit::AddCertificate(certificate) => {
            let key = own_key(certificate.names.first().map_or("", String::as_str));
            let others =
                records.certificates.iter().filter(|(other, it)| it.issuer == Issuer::Operator && **other != key);
            check_count(others.count() + 1, "certificates of your own")?;
            Ok([write_certificate(&key, &certificate)].into())
        }
        HttpEdit::RemoveCertificate(name) => {
            match [own_key(&name), name.clone()].into_iter().find(|key| records.certificates.contains_key(key)) {
                None => Err(RouteRejection::NoSuchCertificate { name }),
                Some(key) if key == name && needs::list(cluster.view).contains_key(&key) => {
                    Err(RouteRejection::CertificateInUse { name })
                }
                Some(key) => Ok([(RecordId::site_certificate(&key), None)].into()),
            }
        }
        HttpEdit::Renew(name) => renew(cluster, name, now),
        HttpEdit::Progress(name, step) => orders::record(cluster, &name, step, now),
        HttpEdit::Reseal(credentials, certificates) => {
            let certificates = certificates.iter().map(|(key, certificate)| write_certificate(key, certificate));
            Ok(credentials.iter().map(write_credential).chain(certificates).collect())
        }
    }
}

const fn check_count(count: usize, what: &'static str) -> Result<(), RouteRejection> {
    if count > MAX_HTTP_ITEMS { Err(RouteRejection::TooMany { what }) } else { Ok(()) }
}

fn write_certificate(key: &str, certificate: &SiteCertificate) -> (RecordId, Option<Vec<u8>>) {
    (RecordId::site_certificate(key), Some(codec::encode(certificate)))
}

fn write_credential(credential: &Credential) -> (RecordId, Option<Vec<u8>>) {
    (RecordId::credential(&credential_key(&credential.purpose)), Some(codec::encode(credential)))
}

/// An operator's new setting may mend the failing orders, so they are tried again.
fn set_credential(cluster: Snapshot<'_>, credential: &Credential, now: Wall) -> Result<Batch, RouteRejection> {
    let records = cluster.view.http();
    let (id, value) = write_credential(credential);
    let exists = cluster.gossip.state().upcoming_value(&id).is_some();
    let mut batch = Batch::from([(id, value)]);
    let (zone, is_new_ca) = match &credential.purpose {
        CredentialPurpose::PrivateCa { .. } if exists => {
            return Err(RouteRejection::NotDue { name: "the private CA".to_string() });
        }
        CredentialPurpose::PrivateCa { .. } | CredentialPurpose::Account { .. } => return Ok(batch),
        CredentialPurpose::Server { directory } => ("", directory != records.directory()),
        CredentialPurpose::Zone { zone, .. } => (zone.as_str(), false),
    };
    check_count(records.credentials.len() + usize::from(!exists), "zones and accounts")?;
    for (name, _) in records.orders.iter().filter(|(name, order)| order.failure.is_some() && name.ends_with(zone)) {
        let mut order = orders::read(cluster.gossip, name);
        order.failure.take_if(|_| is_new_ca);
        orders::hasten(&mut order, now);
        batch.push(orders::write(name, &order));
    }
    Ok(batch)
}

fn renew(cluster: Snapshot<'_>, name: String, now: Wall) -> Result<Batch, RouteRejection> {
    let mut needs = needs::list(cluster.view).into_iter();
    let Some((key, need)) = needs.find(|(key, need)| *key == name || need.hosts.contains(name.as_str())) else {
        return Err(RouteRejection::NoSuchCertificate { name });
    };
    let mut order = orders::read(cluster.gossip, &key);
    orders::hasten(&mut order, now);
    order.renew_at = Some(now);
    let allowed_at = Limits::new(cluster.view.http(), cluster.gossip).find_attempt_time(&key, &order);
    match need.method {
        Method::Own | Method::Impossible => Err(RouteRejection::NotRenewable { name }),
        Method::Http | Method::Dns(_) if now < allowed_at => {
            Err(RouteRejection::AtLimit { name, wait: span(allowed_at.distance(now).as_secs()) })
        }
        Method::Http | Method::Dns(_) => Ok([orders::write(&key, &order)].into()),
        Method::PrivateCa => {
            // Devices must import the next private CA, so only an operator gives up one that has failed to sign.
            let authority = cluster.view.http().private_ca().filter(|_| order.failure.is_some());
            let lost = authority.filter(|(it, _)| cluster.view.is_key_lost(&it.secret));
            let removal = lost.map(|(it, _)| (RecordId::credential(&credential_key(&it.purpose)), None));
            Ok(removal.into_iter().chain([orders::write(&key, &order)]).collect())
        }
    }
}
