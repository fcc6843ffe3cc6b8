//! Opens the cluster's registry logins for this node's engine, and seals them again after `ca rotate`.

use dunlin_api::RegistryRow;
use dunlin_core::contract::{Request, SealedEdit, TrustEvent};
use dunlin_core::registries::logins;
use dunlin_drivers::Login;
use dunlin_gossip::model::{RegistryLogin, Sealed};
use dunlin_gossip::wire::{Kind, codec};

use crate::keyring::Keyring;
use crate::run::Agent;

/// The logins that this node has seen.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    /// The hashes of the records that the engine's logins were read from; none if they must be read again.
    read_from: Option<Vec<u64>>,
    /// The last listing; none before the first.
    rows: Option<Vec<RegistryRow>>,
}

impl Logins {
    pub(crate) fn mark_stale(&mut self) {
        self.read_from = None;
    }

    pub(crate) fn rows(&self) -> Vec<RegistryRow> {
        self.rows.clone().unwrap_or_default()
    }
}

/// Binds a password to its registry and user, so that a changed record cannot send it elsewhere.
pub(crate) fn context(registry: &str, username: &str) -> Vec<u8> {
    codec::encode(&("registry login", registry, username))
}

/// Encrypts a login into its record.
pub(crate) fn seal(keyring: &Keyring, login: &Login) -> Option<RegistryLogin> {
    let Sealed { authority, bytes } = keyring.seal(&context(&login.registry, &login.username), &login.password)?;
    Some(RegistryLogin { username: login.username.clone(), since: login.since, authority, sealed: bytes })
}

pub(crate) fn password_of(login: &RegistryLogin) -> Sealed {
    Sealed { authority: login.authority, bytes: login.sealed.clone() }
}

/// The logins and logouts between two listings.
fn changes(before: &[RegistryRow], after: &[RegistryRow]) -> Vec<TrustEvent> {
    let is_new =
        |row: &&RegistryRow| !before.iter().any(|old| (&old.registry, old.since_ms) == (&row.registry, row.since_ms));
    let is_gone = |old: &&RegistryRow| !after.iter().any(|row| row.registry == old.registry);
    let login = |row: &RegistryRow| TrustEvent::RegistryLogin {
        registry: row.registry.clone(),
        username: row.username.clone(),
    };
    let logout = |row: &RegistryRow| TrustEvent::RegistryLogout { registry: row.registry.clone() };
    after.iter().filter(is_new).map(login).chain(before.iter().filter(is_gone).map(logout)).collect()
}

impl Agent {
    /// Gives the engine the logins, if their records or this node's keys have changed.
    pub(crate) fn refresh_logins(&mut self) {
        let state = self.node.gossip().state();
        let registers = state.of_kind(Kind::REGISTRY_LOGIN);
        let hashes = Some(registers.flat_map(|(id, _)| state.siblings(id)).map(|record| record.hash()).collect());
        if self.logins.read_from == hashes {
            return;
        }
        self.logins.read_from = hashes;
        let mut rows = Vec::new();
        let mut opened = Vec::new();
        for (registry, login) in logins(state) {
            let password = self.keyring.open(&context(&registry, &login.username), &password_of(&login));
            rows.push(RegistryRow {
                registry: registry.clone(),
                username: login.username.clone(),
                since_ms: login.since.0,
                usable: password.is_some(),
            });
            opened.extend(password.map(|password| Login {
                registry,
                username: login.username,
                password,
                since: login.since,
            }));
        }
        let events = self.logins.rows.as_ref().map(|before| changes(before, &rows)).unwrap_or_default();
        self.logins.rows = Some(rows);
        self.drivers.set_logins(opened);
        for event in events {
            self.log_event(event);
        }
    }

    /// Reseals with the current key all logins that an earlier CA's key has sealed.
    pub(crate) fn reseal_logins(&mut self) {
        let reseal = |(registry, login): (String, RegistryLogin)| {
            let resealed = self.keyring.reseal(&context(&registry, &login.username), &password_of(&login))?;
            let login = RegistryLogin { authority: resealed.authority, sealed: resealed.bytes, ..login };
            Some(Request::Sealed(SealedEdit::SetRegistryLogin { registry, login: Some(login) }))
        };
        let requests: Vec<Request> = logins(self.node.gossip().state()).filter_map(reseal).collect();
        for request in requests {
            self.request_unattended(request);
        }
    }
}
