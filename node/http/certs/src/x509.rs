//! Makes keys, requests and the private CA's certificates, and checks a certificate against its key.

use std::cmp::Reverse;
use std::time::Duration;

use dunlin_gossip::time::Wall;
use dunlin_routes::{ChainFlaw, HostName, PRIVATE_ZONES};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;

use crate::bundle::{Bundle, encode_certificate, encode_key};
use crate::chain::{find_flaw_of_dates, find_path, is_among, list_names, parse_all, to_wall};

/// The most bytes of a chain or a key in PEM. Both fit into one record.
pub const MAX_PEM: usize = 32 << 10;
const DAY: Duration = Duration::from_hours(24);
/// Every device has to import the private CA, so it outlasts them.
const CA_DAYS: u32 = 30 * 365;
const SIGNED_DAYS: u32 = 90;

/// Why a certificate cannot be made or used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its variant")]
pub enum Error {
    #[error("it is no certificate or key in PEM, DER or PKCS #7")]
    UnknownFormat,
    #[error("a PEM block is damaged or cut short; download or copy it again")]
    Damaged,
    #[error("it is an archive; unpack it, and give the files in it")]
    Archive,
    #[error("it is PKCS #12; decrypt it first: openssl pkcs12 -legacy -nodes -in FILE -out all.pem")]
    Pkcs12,
    #[error("found no certificate; give the file that the CA has sent")]
    NoCertificate,
    #[error("found a signing request, but no certificate; give the file that the CA has sent")]
    OnlyRequest,
    #[error("found no private key; also give the key with which the certificate was requested")]
    NoKey,
    #[error("the key has a password; decrypt it first: openssl pkey -in FILE -out plain.key")]
    EncryptedKey,
    #[error("the key must be RSA with 2,048 to 4,096 bits, ECDSA with P-256 or P-384, or Ed25519")]
    UnsupportedKey,
    #[error("the key does not belong to the certificate")]
    Mismatch,
    #[error("the certificate has no host name as a subject alternative name, so browsers refuse it")]
    NoNames,
    #[error("clients refuse a wildcard before a single label; use a name such as *.apps.lan")]
    TopLevelWildcard,
    #[error("the certificate has an unknown critical extension or a nonstandard encoding; have it reissued")]
    Unservable,
    #[error("the certificate has expired")]
    Expired,
    #[error("the certificate is not valid yet")]
    NotYetValid,
    #[error("a certificate with its issuers, and a key, may each have {} KiB", MAX_PEM >> 10)]
    TooLarge,
    #[error("cannot make the certificate: {0}")]
    Generation(#[from] rcgen::Error),
}

/// A certificate and its private key, both in PEM.
#[allow(missing_debug_implementations, reason = "it holds a key")]
pub struct Pair {
    /// The certificate, and perhaps its issuers.
    pub chain: String,
    /// The key.
    pub key: String,
}

/// A certificate that fits its key.
#[allow(missing_debug_implementations, reason = "it holds a key")]
pub struct Checked {
    /// Only the certificates of the chain, with the server's own first.
    pub chain: String,
    /// Only its key, in PEM.
    pub key: String,
    /// Its host names.
    pub names: Vec<HostName>,
    /// When it expires.
    pub not_after: Wall,
}

pub(crate) fn parse_chain(text: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    chain.ok().filter(|chain| !chain.is_empty()).ok_or(Error::NoCertificate)
}

impl Pair {
    /// Checks that a proxy can present the certificate now. Its chain may be in any order, and may have other text.
    ///
    /// # Errors
    /// [`Error`].
    pub fn check(&self, now: Wall) -> Result<Checked, Error> {
        if self.chain.len().max(self.key.len()) > MAX_PEM {
            return Err(Error::TooLarge);
        }
        let mut bundle = Bundle::default();
        bundle.add_pem(&self.chain)?;
        bundle.add_pem(&self.key)?;
        let all = parse_all(&bundle.certificates);

        // The files may also have a CA with its key, or an earlier certificate for the same key.
        let with_keys = all.iter().filter_map(|it| Some((it, bundle.find_key(it)?)));
        let best = with_keys.min_by_key(|(it, _)| {
            (list_names(it).is_empty(), find_flaw_of_dates(it, now).is_some(), Reverse(it.validity().not_after))
        });
        let (own, key) = best.ok_or_else(|| bundle.explain_mismatch())?;

        let names = list_names(own);
        if names.is_empty() {
            return Err(Error::NoNames);
        }
        if names.iter().all(HostName::is_top_level_wildcard) {
            return Err(Error::TopLevelWildcard);
        }
        if let Some(flaw) = find_flaw_of_dates(own, now) {
            return Err(if flaw == ChainFlaw::Expired { Error::Expired } else { Error::NotYetValid });
        }
        let provider = crate::crypto_provider();
        if CertifiedKey::from_der(vec![own.as_raw().to_vec().into()], key.clone_key(), &provider).is_err() {
            return Err(Error::Unservable);
        }

        // Other CAs follow the path, because a client with other roots may need them.
        let mut chain = find_path(own, &all, &[], now);
        for other in &all {
            if other.is_ca() && !is_among(other, chain.iter().copied()) {
                chain.push(other);
            }
        }
        let chain: String = chain.iter().map(|it| encode_certificate(it.as_raw())).collect();
        if chain.len() > MAX_PEM {
            return Err(Error::TooLarge);
        }
        Ok(Checked { chain, key: encode_key(&key), names, not_after: to_wall(own.validity().not_after) })
    }

    /// Makes a CA that can sign only names in the private zones, so a device that trusts it risks no other site.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn create_private_ca(cluster: &str, now: Wall) -> Result<Self, Error> {
        let mut params = describe(Vec::new(), now, CA_DAYS)?;
        params.distinguished_name.push(DnType::CommonName, format!("dunlin private CA {cluster}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let addresses = [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])];
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: PRIVATE_ZONES.map(|zone| GeneralSubtree::DnsName(zone.to_owned())).into(),
            excluded_subtrees: addresses.map(GeneralSubtree::IpAddress).into(),
        });
        let key = KeyPair::generate()?;
        Ok(Self { chain: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Signs a certificate for a name with this CA.
    ///
    /// # Errors
    /// If this is no CA.
    pub fn sign(&self, name: &str, now: Wall) -> Result<Self, Error> {
        let issuer = Issuer::from_ca_cert_pem(&self.chain, KeyPair::from_pem(&self.key)?)?;
        let mut params = describe(vec![name.to_owned()], now, SIGNED_DAYS)?;
        params.distinguished_name.push(DnType::OrganizationName, "dunlin");
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(Self { chain: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
    }
}

/// A certificate without a subject. It begins a day early, for clients whose clock is behind.
pub(crate) fn describe(names: Vec<String>, now: Wall, days: u32) -> Result<CertificateParams, Error> {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(now.0);
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.not_before = now - DAY;
    params.not_after = now + DAY * days;
    Ok(params)
}

/// Makes a P-256 key, in PEM.
///
/// # Errors
/// If the system has no randomness.
pub fn generate_key() -> Result<String, Error> {
    Ok(KeyPair::generate()?.serialize_pem())
}

/// The signing request for a name, in DER.
pub(crate) fn request_signing(name: &str, key: &str) -> Result<Vec<u8>, Error> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(key)?)?.der().to_vec())
}
