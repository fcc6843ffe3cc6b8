//! Finds certificates and keys in the files that vendors send: PEM, DER and PKCS #7. The content decides the format.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::{Any, FromBer as _};
use x509_parser::certificate::X509Certificate;

use crate::x509::{Error, Pair};

// Tags of ASN.1.
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const SEQUENCE: u8 = 0x30;
const FIELD_0: u8 = 0xa0;
const FIELD_1: u8 = 0xa1;

/// The ids of P-256 and P-384 in DER, each with the bytes of a private key.
const CURVES: [(&[u8], usize); 2] =
    [(&[OBJECT_ID, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7], 32), (&[OBJECT_ID, 5, 0x2b, 0x81, 4, 0, 0x22], 48)];

/// The certificates and keys of some files.
#[derive(Default)]
#[allow(missing_debug_implementations, reason = "it holds keys")]
pub struct Bundle {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    keys: Vec<PrivateKeyDer<'static>>,
    has_encrypted_key: bool,
    has_request: bool,
}

impl Bundle {
    /// Adds the content of a file. The comments around PEM may be in any encoding that includes ASCII.
    ///
    /// # Errors
    /// The file is damaged, or has another format.
    pub fn add_file(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let text = &String::from_utf8_lossy(bytes);
        if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\x1f\x8b") {
            Err(Error::Archive)
        } else if text.contains("-----BEGIN ") {
            self.add_pem(text)
        } else {
            self.add_der(decode_base64(text).as_deref().unwrap_or(bytes))
        }
    }

    /// Line ends do not matter, because mail programs, web forms and `cat` add and lose them.
    pub(crate) fn add_pem(&mut self, text: &str) -> Result<(), Error> {
        for section in text.split("-----BEGIN ").skip(1) {
            let (label, rest) = section.split_once("-----").ok_or(Error::Damaged)?;
            let (body, _) = rest.split_once("-----END ").ok_or(Error::Damaged)?;
            if label.ends_with("REQUEST") {
                self.has_request = true;
            } else if body.contains("Proc-Type:") {
                self.has_encrypted_key = true;
            } else if ["CERTIFICATE", "PRIVATE KEY", "PKCS", "CMS"].iter().any(|known| label.contains(known)) {
                let der = decode_base64(body).filter(|der| !read_content(der).is_empty());
                self.add_der(&der.ok_or(Error::Damaged)?)?;
            }
        }
        Ok(())
    }

    fn add_der(&mut self, der: &[u8]) -> Result<(), Error> {
        if let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) {
            self.certificates.push(certificate.as_raw().to_vec().into());
            return Ok(());
        }
        match list_fields(der)[..] {
            [[INTEGER, 1, 3], [SEQUENCE, ..], ..] => return Err(Error::Pkcs12),
            [[INTEGER, ..], ..] => {
                self.keys.push(PrivateKeyDer::try_from(der).map_err(|_| Error::UnknownFormat)?.clone_key());
            }
            [[SEQUENCE, ..], [OCTET_STRING, ..]] => self.has_encrypted_key = true,
            // PKCS #7 (RFC 2315, section 9.1).
            [[OBJECT_ID, ..], content @ [FIELD_0, ..]] => {
                let fields = list_fields(read_content(content));
                let set = fields.iter().find(|field| field.starts_with(&[FIELD_0])).ok_or(Error::NoCertificate)?;
                self.certificates.extend(list_fields(set).into_iter().map(|der| CertificateDer::from(der.to_vec())));
            }
            _ => return Err(Error::UnknownFormat),
        }
        Ok(())
    }

    /// All certificates in PEM, each once.
    ///
    /// # Errors
    /// There is none.
    pub fn to_chain(&self) -> Result<String, Error> {
        let all = &self.certificates;
        if all.is_empty() {
            return Err(if self.has_request { Error::OnlyRequest } else { Error::NoCertificate });
        }
        let unique = all.iter().enumerate().filter(|(at, der)| !all[..*at].contains(der));
        Ok(unique.map(|(_, der)| encode_certificate(der)).collect())
    }

    /// All certificates and all keys in PEM.
    ///
    /// # Errors
    /// One of the two is missing.
    pub fn to_pair(&self) -> Result<Pair, Error> {
        let chain = self.to_chain()?;
        if self.keys.is_empty() {
            return Err(if self.has_encrypted_key { Error::EncryptedKey } else { Error::NoKey });
        }
        Ok(Pair { chain, key: self.keys.iter().map(encode_key).collect() })
    }

    /// The key of a certificate, in a form that rustls reads.
    pub(crate) fn find_key(&self, certificate: &X509Certificate<'_>) -> Option<PrivateKeyDer<'static>> {
        let public: &[u8] = &certificate.public_key().subject_public_key.data;
        let rebuilt = self.keys.iter().filter_map(|key| rebuild_ec_key(key, public));
        self.keys.iter().map(PrivateKeyDer::clone_key).chain(rebuilt).find(|key| {
            any_supported_type(key).is_ok_and(|key| key.public_key().is_some_and(|info| info.ends_with(public)))
        })
    }

    /// Says why no certificate has a key.
    pub(crate) fn explain_mismatch(&self) -> Error {
        match self.to_pair() {
            Err(error) => error,
            Ok(_) if self.keys.iter().all(is_supported) => Error::Mismatch,
            Ok(_) => Error::UnsupportedKey,
        }
    }
}

fn is_supported(key: &PrivateKeyDer<'_>) -> bool {
    any_supported_type(key).is_ok()
        || CURVES.iter().any(|(id, _)| key.secret_der().windows(id.len()).any(|it| it == *id))
}

/// Joins a private key and a public point (RFC 5915). ring needs the point, which Java omits, and checks that it fits.
fn rebuild_ec_key(key: &PrivateKeyDer<'_>, point: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let (curve, size) = CURVES.into_iter().find(|(_, size)| point.len() == 1 + 2 * size)?;
    let mut der = key.secret_der();
    if matches!(key, PrivateKeyDer::Pkcs8(_)) {
        der = read_content(list_fields(der).get(2)?);
    }

    // Some libraries write the number with a sign, or without its leading zeros.
    let number = read_content(list_fields(der).get(1)?);
    let number = number.trim_prefix(&[0]);
    let mut padded = vec![0; size.checked_sub(number.len())?];
    padded.extend(number);

    let bits = wrap(BIT_STRING, &[&[0], point].concat());
    let fields = [wrap(INTEGER, &[1]), wrap(OCTET_STRING, &padded), wrap(FIELD_0, curve), wrap(FIELD_1, &bits)];
    Some(PrivateKeyDer::Sec1(wrap(SEQUENCE, &fields.concat()).into()))
}

/// Encodes a value of at most 255 bytes in DER.
fn wrap(tag: u8, content: &[u8]) -> Vec<u8> {
    match content.len() as u8 {
        length @ ..0x80 => [&[tag, length], content].concat(),
        length => [&[tag, 0x81, length], content].concat(),
    }
}

/// The content of a value in BER. It is empty if the value is damaged.
fn read_content(value: &[u8]) -> &[u8] {
    Any::from_ber(value).map(|(_, value)| value.data).unwrap_or_default()
}

/// The values within a value in BER, each with its tag and length.
fn list_fields(value: &[u8]) -> Vec<&[u8]> {
    let mut fields = Vec::new();
    let mut content = read_content(value);
    while let Ok((rest, _)) = Any::from_ber(content) {
        fields.push(&content[..content.len() - rest.len()]);
        content = rest;
    }
    fields
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.split_whitespace().collect::<String>()).ok()
}

pub(crate) fn encode_certificate(der: &[u8]) -> String {
    encode_pem("CERTIFICATE", der)
}

pub(crate) fn encode_key(key: &PrivateKeyDer<'_>) -> String {
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    encode_pem(label, key.secret_der())
}

fn encode_pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}
