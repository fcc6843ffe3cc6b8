//! Seals and opens the secrets of HTTPS. Each is bound to the key of its register.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_certs::x509::Checked;
use dunlin_core::contract::edits::HttpEdit;
use dunlin_core::http::needs::{credential_key, list_presented};
use dunlin_core::view::View;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::ClusterId;
use dunlin_gossip::model::{Credential, CredentialPurpose, Issuer, Sealed, SiteCertificate};
use dunlin_gossip::wire::codec;
use dunlin_host::clock;
use dunlin_http_proxy::{Identity, Keys};

use crate::keyring::Keyring;
use crate::run::Agent;

/// The most certificates that one write seals again. The next check of the keyring continues with the rest.
const MAX_RESEALED: usize = 1_000;

pub(crate) fn credential_context(purpose: &CredentialPurpose) -> Vec<u8> {
    codec::encode(&("credential", credential_key(purpose)))
}

pub(crate) fn key_context(register: &str) -> Vec<u8> {
    codec::encode(&("certificate key", register))
}

impl Keyring {
    pub(crate) fn seal_credential(&self, purpose: CredentialPurpose, secret: &str) -> Option<Credential> {
        Some(Credential { since: clock::wall(), secret: self.seal(&credential_context(&purpose), secret)?, purpose })
    }

    pub(super) fn open_credential(&self, credential: &Credential) -> Option<String> {
        self.open(&credential_context(&credential.purpose), &credential.secret)
    }

    pub(crate) fn seal_key(&self, register: &str, key: &str) -> Option<Sealed> {
        self.seal(&key_context(register), key)
    }

    pub(crate) fn open_key(&self, register: &str, key: &Sealed) -> Option<String> {
        self.open(&key_context(register), key)
    }
}

pub(crate) fn to_record(checked: Checked, issuer: Issuer, key: Sealed) -> SiteCertificate {
    let names = checked.names.iter().map(ToString::to_string).collect();
    SiteCertificate { since: clock::wall(), issuer, names, not_after: checked.not_after, chain: checked.chain, key }
}

/// The certificates that this node has opened.
#[derive(Debug)]
pub(crate) struct OpenedKeys {
    cluster: ClusterId,
    by_register: BTreeMap<String, Arc<Identity>>,
}

impl OpenedKeys {
    pub(crate) const fn new(cluster: ClusterId) -> Self {
        Self { cluster, by_register: BTreeMap::new() }
    }

    /// The keys for the proxy. A certificate under a CA that has not reached this node yet keeps its last value.
    pub(crate) fn refresh(&mut self, view: &View, keyring: &Keyring) -> Keys {
        let mut wanted = BTreeMap::new();
        for (host, (register, certificate)) in list_presented(view) {
            wanted.entry(register).or_insert_with(|| (certificate, Vec::new())).1.push(host);
        }
        let mut earlier = std::mem::take(&mut self.by_register);
        for (register, (certificate, names)) in wanted {
            let mut identity = earlier.remove(register);
            if identity.as_ref().is_none_or(|known| known.chain != certificate.chain || known.names != names)
                && let Some(key) = keyring.open_key(register, &certificate.key)
            {
                identity = Some(Arc::new(Identity { names, chain: certificate.chain.clone(), key }));
            }
            self.by_register.extend(identity.map(|identity| (register.to_owned(), identity)));
        }
        let thumbprint = view.http().account().map(|(_, thumbprint)| thumbprint.to_owned());
        let cluster = format!("{:016x}", hash64(&self.cluster.0));
        let private_ca = view.http().private_ca().map(|(_, certificate)| certificate.to_owned());
        let token = Some(dunlin_core::public_zone::visits::format_token(view.me()));
        Keys { identities: self.by_register.values().cloned().collect(), thumbprint, cluster, private_ca, token }
    }
}

impl Agent {
    /// True if this node is about to reseal a certificate that the core would order anew.
    pub(super) fn can_recover_lost_keys(&self) -> bool {
        let view = self.node.view();
        view.http().certificates.values().any(|it| view.is_key_lost(&it.key) && self.keyring.has_key_for(&it.key))
    }

    /// Reseals with the current key the credentials and certificates that an earlier CA's key has sealed.
    pub(crate) fn reseal_certificates(&mut self) {
        let records = self.node.view().http();
        let credentials = records.credentials.values().filter_map(|credential| {
            let secret = self.keyring.reseal(&credential_context(&credential.purpose), &credential.secret)?;
            Some(Credential { secret, ..Credential::clone(credential) })
        });
        let certificates = records.certificates.iter().filter_map(|(register, certificate)| {
            let key = self.keyring.reseal(&key_context(register), &certificate.key)?;
            Some((register.clone(), SiteCertificate { key, ..SiteCertificate::clone(certificate) }))
        });
        let credentials: Vec<_> = credentials.collect();
        let certificates: Vec<_> = certificates.take(MAX_RESEALED).collect();
        if !credentials.is_empty() || !certificates.is_empty() {
            self.request_unattended(super::to_request(HttpEdit::Reseal(credentials, certificates)));
        }
    }
}
