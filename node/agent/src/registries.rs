//! Opens the cluster's registry logins for this node's engine, and seals them again after `ca rotate`.
//!
//! The key is derived from the certificate authority (CA). A node keeps the keys of its earlier CAs in memory until it
//! restarts, so its pulls keep working during a rotation.

use std::time::Duration;

use dunlin_api::RegistryRow;
use dunlin_core::contract::{Request, TrustEvent};
use dunlin_core::registries::logins;
use dunlin_drivers::Login;
use dunlin_gossip::model::RegistryLogin;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Kind, codec};
use dunlin_host::clock;
use dunlin_transport::{Authority, VaultKey};

use crate::run::Agent;

/// How long a node waits before it reseals logins that the creator of the new CA has not resealed. A node that was
/// offline learns of logouts in this time; resealing earlier would undo them.
const RESEAL_DELAY: Duration = Duration::from_secs(60);

/// The keys of this node, and the logins that it has seen.
#[derive(Debug)]
pub(crate) struct Keyring {
    current: VaultKey,
    earlier: Vec<VaultKey>,
    /// When the current key was installed.
    since: Instant,
    /// The hashes of the records that the engine's logins were read from; none if they must be read again.
    read_from: Option<Vec<u64>>,
    /// The last listing; none before the first.
    rows: Option<Vec<RegistryRow>>,
}

/// Binds a password to its registry and user, so that a changed record cannot send it elsewhere.
fn context(registry: &str, username: &str) -> Vec<u8> {
    codec::encode(&("registry login", registry, username))
}

/// Encrypts a login into its record.
pub(crate) fn seal(key: &VaultKey, login: &Login, since: Wall) -> Option<RegistryLogin> {
    let sealed = key.seal(&context(&login.registry, &login.username), login.password.as_bytes())?;
    Some(RegistryLogin { username: login.username.clone(), since, authority: key.authority(), sealed })
}

fn open(key: &VaultKey, registry: &str, login: &RegistryLogin) -> Option<Login> {
    let password = String::from_utf8(key.open(&context(registry, &login.username), &login.sealed)?).ok()?;
    Some(Login { registry: registry.to_owned(), username: login.username.clone(), password })
}

impl Keyring {
    pub(crate) fn new(authority: &Authority) -> Self {
        let current = VaultKey::new(authority);
        Self { current, earlier: Vec::new(), since: clock::now(), read_from: None, rows: None }
    }

    /// Switches to the key of a new CA.
    pub(crate) fn switch_to(&mut self, authority: &Authority) {
        self.earlier.push(std::mem::replace(&mut self.current, VaultKey::new(authority)));
        self.since = clock::now();
        self.read_from = None;
    }

    pub(crate) fn rows(&self) -> Vec<RegistryRow> {
        self.rows.clone().unwrap_or_default()
    }

    fn open_with_earlier_key(&self, registry: &str, login: &RegistryLogin) -> Option<Login> {
        self.earlier.iter().find_map(|key| open(key, registry, login))
    }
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
        let keyring = &mut self.keyring;
        let registers = state.of_kind(Kind::REGISTRY_LOGIN);
        let hashes = Some(registers.flat_map(|(id, _)| state.siblings(id)).map(|record| record.hash()).collect());
        if keyring.read_from == hashes {
            return;
        }
        keyring.read_from = hashes;
        let mut rows = Vec::new();
        let mut opened = Vec::new();
        for (registry, login) in logins(state) {
            let found = open(&keyring.current, &registry, &login);
            let found = found.or_else(|| keyring.open_with_earlier_key(&registry, &login));
            rows.push(RegistryRow {
                registry,
                username: login.username,
                since_ms: login.since.0,
                usable: found.is_some(),
            });
            opened.extend(found);
        }
        let events = keyring.rows.as_ref().map(|before| changes(before, &rows)).unwrap_or_default();
        keyring.rows = Some(rows);
        self.drivers.set_logins(opened);
        for event in events {
            self.log_event(event);
        }
    }

    /// Reseals with the current key all logins that an earlier CA's key has sealed.
    pub(crate) fn reseal_logins(&mut self) {
        let keyring = &self.keyring;
        let reseal = |(registry, login): (String, RegistryLogin)| {
            let sealed = seal(&keyring.current, &keyring.open_with_earlier_key(&registry, &login)?, login.since)?;
            (sealed != login).then_some(Request::SetRegistryLogin { registry, login: Some(sealed) })
        };
        let requests: Vec<Request> = logins(self.node.gossip().state()).filter_map(reseal).collect();
        // A write that is refused now is tried again by `reseal_overdue_logins`.
        for request in requests {
            self.request_unattended(request);
        }
    }

    /// Reseals the logins that the CA's creator has missed, because that node had not seen them or has failed.
    pub(crate) fn reseal_overdue_logins(&mut self) {
        if clock::now().since(self.keyring.since) >= RESEAL_DELAY && self.node.gossip().is_synced() {
            self.reseal_logins();
        }
    }
}
