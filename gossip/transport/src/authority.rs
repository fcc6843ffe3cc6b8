//! The cluster's certificate authority (CA) and this node's credentials.
//!
//! Every member holds the CA's key, because every member can admit nodes. A CA's serial number is its creation time,
//! and the CA with the highest serial is the current one. Nodes therefore agree on it without coordination. The file
//! `keys/cluster` holds all credentials and is replaced atomically, so a crash leaves either the old or the new set.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_gossip::id::{ClusterId, NodeId, hex};
use dunlin_gossip::model::CertificateInfo;
use dunlin_gossip::time::{Wall, millis};
use dunlin_gossip::wire::codec;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _, SerialNumber, SubjectPublicKeyInfo,
};
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::keys::{
    FOLDER, KeyError, NodeKeys, certificate_key, damaged, key_pair, malformed, node_id, random, read, write,
};

/// Validity of a CA in years. Only an operator rotates the CA; it is never rotated on a schedule.
const AUTHORITY_YEARS: u64 = 10;
/// Maximum number of previous CAs that stay trusted. The oldest are dropped first.
const MAX_PREVIOUS: usize = 4;
/// Default validity of a node certificate.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3_600);

/// The cluster's CA. Every member holds its key, because every member can admit nodes.
#[derive(Clone)]
pub struct Authority {
    certificate: Arc<[u8]>,
    key: Arc<KeyPair>,
    serial: u64,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("fingerprint", &hex(&self.fingerprint()[..8])).finish_non_exhaustive()
    }
}

impl Authority {
    fn generate(cluster: ClusterId, serial: u64) -> Result<Self, KeyError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(malformed("a new key"))?;
        let mut params = params(&name(cluster, serial), after(Duration::from_secs(AUTHORITY_YEARS * 31_556_952)));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(SerialNumber::from(serial));
        let certificate = params.self_signed(&key).map_err(malformed("the authority"))?;
        Ok(Self { certificate: certificate.der().as_ref().into(), key: Arc::new(key), serial })
    }

    pub(crate) fn from_parts(certificate: &[u8], key: &[u8]) -> Result<Self, KeyError> {
        let key = key_pair(key, "the authority's key")?;
        if certificate_key(certificate)? != key.subject_public_key_info() {
            return Err(KeyError::Malformed { what: "the authority", detail: "its key does not match".into() });
        }
        let serial = serial_of(certificate)?;
        Ok(Self { certificate: certificate.into(), key: Arc::new(key), serial })
    }

    /// The CA's certificate in DER form.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// The creation time in milliseconds since 1970. The CA with the highest serial is the cluster's current one.
    #[must_use]
    pub const fn serial(&self) -> u64 {
        self.serial
    }

    /// SHA-256 of the CA's certificate. Join tokens carry it.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 32] {
        Sha256::digest(&self.certificate).into()
    }

    pub(crate) fn key_der(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.key.serialize_der())
    }

    /// Issues a certificate (DER) for `public_key` (DER subject public key info) that is valid for `lifetime`.
    ///
    /// # Errors
    /// If `public_key` is not a P-256 key.
    pub fn certify(&self, public_key: &[u8], lifetime: Duration) -> Result<Vec<u8>, KeyError> {
        self.certify_until(public_key, after(lifetime))
    }

    fn certify_until(&self, public_key: &[u8], until: Wall) -> Result<Vec<u8>, KeyError> {
        let subject = SubjectPublicKeyInfo::from_der(public_key).map_err(malformed("the public key"))?;
        if subject.algorithm() != &rcgen::PKCS_ECDSA_P256_SHA256 {
            return Err(KeyError::Malformed { what: "the public key", detail: "it is not ECDSA P-256".into() });
        }
        let mut params = params(&node_id(public_key).to_string(), until);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::from_ca_cert_der(&CertificateDer::from(&self.certificate[..]), &*self.key)
            .map_err(malformed("the authority"))?;
        let certificate = params.signed_by(&subject, &issuer).map_err(malformed("the public key"))?;
        Ok(certificate.der().as_ref().to_vec())
    }
}

fn name(cluster: ClusterId, serial: u64) -> String {
    format!("dunlin cluster {cluster} authority {serial}")
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The local wall-clock time plus `time`.
fn after(time: Duration) -> Wall {
    Wall(millis(now())).plus(time)
}

fn params(common_name: &str, until: Wall) -> CertificateParams {
    let mut params = CertificateParams::default();
    // Validity starts far in the past, so that a host whose clock is behind can still take part.
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(until.0 / 1_000);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn parse_certificate(certificate: &[u8]) -> Result<x509_parser::certificate::X509Certificate<'_>, KeyError> {
    let bad = |detail: String| KeyError::Malformed { what: "the certificate", detail };
    x509_parser::parse_x509_certificate(certificate).map(|(_, parsed)| parsed).map_err(|e| bad(e.to_string()))
}

fn serial_of(certificate: &[u8]) -> Result<u64, KeyError> {
    let parsed = parse_certificate(certificate)?;
    let [high @ .., _, _, _, _, _, _, _, _] = parsed.raw_serial() else {
        return Ok(parsed.raw_serial().iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)));
    };
    if high.iter().any(|byte| *byte != 0) {
        return Err(KeyError::Malformed { what: "the authority", detail: "its serial number is too large".into() });
    }
    Ok(parsed.raw_serial().iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

/// The time at which a certificate expires.
///
/// # Errors
/// If the bytes are not a certificate.
pub fn certificate_expiry(certificate: &[u8]) -> Result<Wall, KeyError> {
    let seconds = u64::try_from(parse_certificate(certificate)?.validity().not_after.timestamp()).unwrap_or(0);
    Ok(Wall(seconds.saturating_mul(1_000)))
}

/// A node's admission record, signed by the admitting member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Voucher {
    pub(crate) by: NodeId,
    /// The encoded admission record.
    pub(crate) admission: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

/// This node's cluster credentials: the cluster id, the CA and the node's certificate.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The current CA.
    pub authority: Authority,
    /// Certificates (DER) of previous CAs that are still trusted.
    pub previous: Vec<Arc<[u8]>>,
    /// The certificate (DER) that this node presents to members.
    pub certificate: Arc<[u8]>,
    /// The certificate from the current CA, set while `certificate` is still from a previous CA.
    pub next: Option<Arc<[u8]>>,
    /// Proof of admission for members whose roster does not list this node yet.
    pub vouchers: Vec<Voucher>,
}

impl Credentials {
    /// Creates a new cluster with this node as its first member.
    ///
    /// # Errors
    /// Only if the system has no randomness.
    pub fn create_cluster(me: &NodeKeys) -> Result<Self, KeyError> {
        let cluster = ClusterId(random()?);
        let authority = Authority::generate(cluster, u64::try_from(now().as_millis()).unwrap_or(0))?;
        let certificate = authority.certify(me.public_key(), CERTIFICATE_LIFETIME)?.into();
        Ok(Self { cluster, authority, previous: Vec::new(), certificate, next: None, vouchers: Vec::new() })
    }

    /// The certificate status that this node publishes.
    #[must_use]
    pub fn info(&self) -> CertificateInfo {
        let shows = if self.next.is_some() { self.presented_issuer() } else { self.authority.serial };
        let until = certificate_expiry(&self.certificate).unwrap_or(Wall(0));
        CertificateInfo { holds: self.authority.serial, shows, until }
    }

    fn presented_issuer(&self) -> u64 {
        let issuer = parse_certificate(&self.certificate).map(|own| own.issuer().as_raw().to_vec()).unwrap_or_default();
        let made_it =
            |authority: &&Arc<[u8]>| parse_certificate(authority).is_ok_and(|made| made.subject().as_raw() == issuer);
        self.previous.iter().find(made_it).and_then(|authority| serial_of(authority).ok()).unwrap_or(0)
    }

    /// Returns a copy with a new certificate that is valid for `lifetime` from now.
    ///
    /// # Errors
    /// If signing fails.
    pub fn renew(&self, me: &NodeKeys, lifetime: Duration) -> Result<Self, KeyError> {
        self.renew_until(me, after(lifetime))
    }

    /// Returns a copy with a new certificate that expires at `until`. Use it when the local clock may be wrong.
    ///
    /// # Errors
    /// If signing fails.
    pub fn renew_until(&self, me: &NodeKeys, until: Wall) -> Result<Self, KeyError> {
        let certificate = self.authority.certify_until(me.public_key(), until)?.into();
        Ok(Self { certificate, next: None, ..self.clone() })
    }

    /// Returns a copy with a newly generated CA.
    ///
    /// # Errors
    /// Only if the system has no randomness.
    pub fn rotate_authority(&self, me: &NodeKeys, lifetime: Duration) -> Result<Self, KeyError> {
        let serial = u64::try_from(now().as_millis()).unwrap_or(0).max(self.authority.serial + 1);
        self.with_authority(Authority::generate(self.cluster, serial)?, &[], me, lifetime)
    }

    /// Returns a copy that uses `authority` as the current CA. The replaced CA and `previous` stay trusted.
    ///
    /// # Errors
    /// If the CA belongs to another cluster.
    pub fn with_authority(
        &self,
        authority: Authority,
        previous: &[Arc<[u8]>],
        me: &NodeKeys,
        lifetime: Duration,
    ) -> Result<Self, KeyError> {
        let expected = name(self.cluster, authority.serial);
        let subject = parse_certificate(&authority.certificate)?.subject().to_string();
        if subject != format!("CN={expected}") {
            return Err(KeyError::Malformed { what: "the authority", detail: format!("its subject is {subject}") });
        }
        let next = Some(authority.certify(me.public_key(), lifetime)?.into());
        let mut trusted = vec![Arc::from(self.authority.certificate())];
        for other in self.previous.iter().chain(previous) {
            if !trusted.contains(other) && other[..] != authority.certificate[..] {
                trusted.push(Arc::clone(other));
            }
        }
        trusted.truncate(MAX_PREVIOUS);
        Ok(Self { authority, previous: trusted, next, ..self.clone() })
    }

    /// Returns a copy that presents the certificate from the current CA.
    #[must_use]
    pub fn present_next(&self) -> Self {
        let certificate = self.next.clone().unwrap_or_else(|| Arc::clone(&self.certificate));
        Self { certificate, next: None, ..self.clone() }
    }

    /// Returns a copy that trusts only the current CA and presents its certificate.
    #[must_use]
    pub fn retire_previous(&self) -> Self {
        Self { previous: Vec::new(), ..self.present_next() }
    }

    /// Loads the credentials from the data directory. Returns `None` if it has none.
    ///
    /// # Errors
    /// If the file is unreadable, damaged or of a newer version.
    pub fn load(data: &Path) -> Result<Option<Self>, KeyError> {
        let path = data.join(FOLDER).join("cluster");
        let labels = ["cluster", "ca", "ca-key", "certificate", "previous", "next"];
        let Some([cluster, ca, key, certificate, previous, next]) = read(&path, labels)? else {
            return Ok(None);
        };
        let cluster =
            cluster.as_slice().try_into().map_err(|_| damaged(&path, "its cluster id has the wrong length"))?;
        let authority = Authority::from_parts(&ca, &key).map_err(|_| damaged(&path, "its authority cannot be read"))?;
        let previous: Vec<Arc<[u8]>> =
            codec::decode(&previous).map_err(|_| damaged(&path, "its earlier authorities cannot be read"))?;
        let next = (!next.is_empty()).then(|| next.as_slice().into());
        let certificate = certificate.as_slice().into();
        // Vouchers are optional: files from earlier versions have none.
        let vouchers = read(&path, ["vouchers"]).ok().flatten().and_then(|[bytes]| codec::decode(&bytes).ok());
        let vouchers = vouchers.unwrap_or_default();
        Ok(Some(Self { cluster: ClusterId(cluster), authority, previous, certificate, next, vouchers }))
    }

    /// Writes the credentials atomically and syncs them. Only the file's owner can read them.
    ///
    /// # Errors
    /// If the write fails. An existing file is then unchanged.
    pub fn save(&self, data: &Path) -> Result<(), KeyError> {
        let key = self.authority.key_der();
        let previous = codec::encode(&self.previous);
        write(
            data,
            "cluster",
            [
                ("cluster", &self.cluster.0[..]),
                ("ca", self.authority.certificate()),
                ("ca-key", &key),
                ("certificate", &self.certificate),
                ("previous", &previous),
                ("next", self.next.as_deref().unwrap_or_default()),
                ("vouchers", &codec::encode(&self.vouchers)),
            ],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::anchor::Anchor;

    const DAY: Duration = Duration::from_secs(24 * 3_600);

    #[test]
    fn rotation_survives_reload_and_ends_with_one_trusted_authority() {
        let dir = tempfile::tempdir().unwrap();
        let me = NodeKeys::generate().unwrap();
        let first = Credentials::create_cluster(&me).unwrap();
        assert_eq!((first.info().holds, first.info().shows), (first.authority.serial(), first.authority.serial()));
        let second = first.rotate_authority(&me, DAY).unwrap();
        assert!(second.authority.serial() > first.authority.serial());
        second.save(dir.path()).unwrap();
        let second = Credentials::load(dir.path()).unwrap().unwrap();
        assert_eq!((second.info().holds, second.info().shows), (second.authority.serial(), first.authority.serial()));
        assert_eq!(second.certificate, first.certificate, "the old certificate is still presented");
        let shown = second.present_next();
        assert_eq!(shown.info().shows, shown.authority.serial());
        let [old, both, new] = [&first, &shown, &shown.retire_previous()].map(|c| Anchor::new(c).unwrap());
        let [by_old, by_new] = [&first.certificate, &shown.certificate];
        assert!(old.verify(by_old).is_ok() && both.verify(by_old).is_ok() && both.verify(by_new).is_ok());
        assert!(old.verify(by_new).is_err() && new.verify(by_old).is_err() && new.verify(by_new).is_ok());
    }

    #[test]
    fn authority_of_another_cluster_is_rejected() {
        let me = NodeKeys::generate().unwrap();
        let [mine, theirs] = [(); 2].map(|()| Credentials::create_cluster(&me).unwrap());
        assert!(mine.with_authority(theirs.authority, &[], &me, DAY).is_err());
    }

    #[test]
    fn certificate_expires_at_the_requested_time() {
        let me = NodeKeys::generate().unwrap();
        let made = Credentials::create_cluster(&me).unwrap().renew(&me, DAY).unwrap();
        let until = made.info().until.0 / 1_000;
        let left = until - now().as_secs();
        assert!((DAY.as_secs() - 2..=DAY.as_secs()).contains(&left), "{left}");
        let end = made.info().until.plus(DAY);
        assert_eq!(made.renew_until(&me, end).unwrap().info().until, end);
        let expired = made.renew(&me, Duration::ZERO).unwrap();
        let anchor = Anchor::new(&expired).unwrap();
        let error = anchor.verify_at(&CertificateDer::from(&expired.certificate[..]), later()).unwrap_err();
        assert!(error.to_string().contains("xpired"), "{error}");
    }

    fn later() -> rustls_pki_types::UnixTime {
        rustls_pki_types::UnixTime::since_unix_epoch(now() + Duration::from_secs(2))
    }
}
