//! The records that belong to no stack, in the form in which a backup has them. Later versions read that form.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{
    AccessSettings, AllocId, Credential, FileBytes, FloatingAddress, NotifyTarget, Protection, PublicZone,
    RegistryLogin, ReplicaKey, RouteSettings, SiteCertificate, StoredSecret, User, VolumeName,
};
use dunlin_gossip::wire::{RecordId, codec};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::contract::secrets::SecretKey;

/// A value that JSON holds as the hexadecimal bytes of its record, which have a stable format.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Encoded<T>(pub T);

impl<T: Serialize> Serialize for Encoded<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        FileBytes(codec::encode(&self.0)).serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Encoded<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        codec::decode(&FileBytes::deserialize(deserializer)?.0).map(Self).map_err(D::Error::custom)
    }
}

/// A record that belongs to no stack, with the key of its register. In a backup, its sealed field has the plain text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setting {
    /// An external secret or config.
    Secret(SecretKey, Encoded<StoredSecret>),
    /// A login at a registry.
    Login(String, Encoded<RegistryLogin>),
    /// A receiver of notifications.
    Notify(String, Encoded<NotifyTarget>),
    /// An account, a zone or the private CA.
    Credential(String, Encoded<Credential>),
    /// A certificate of routes.
    Certificate(String, Encoded<SiteCertificate>),
    /// The settings of all routes.
    Routes(Encoded<RouteSettings>),
    /// A floating address.
    Address(IpAddr, Encoded<FloatingAddress>),
    /// The protection of a volume, or else of the cluster.
    Protection(Option<VolumeName>, Encoded<Protection>),
    /// The host name of a replica. Backups have it in [`SavedService`].
    ///
    /// [`SavedService`]: crate::data::backup::state::SavedService
    #[serde(skip)]
    HostName(ReplicaKey, AllocId),
    /// The settings of the API over TLS. Backups have them in a field of their own.
    #[serde(skip)]
    Access(AccessSettings),
    /// A user. Backups have it in a field of its own.
    #[serde(skip)]
    User(User),
    /// A public name. Backups have it in a field of its own.
    #[serde(skip)]
    PublicName(PublicZone),
}

impl Setting {
    /// Its register and its value.
    #[must_use]
    pub fn to_record(&self) -> (RecordId, Vec<u8>) {
        match self {
            Self::Secret(key, it) => (RecordId::secret(key.kind.as_str(), &key.name), codec::encode(&it.0)),
            Self::Login(host, it) => (RecordId::registry_login(host), codec::encode(&it.0)),
            Self::Notify(name, it) => (RecordId::notify_target(name), codec::encode(&it.0)),
            Self::Credential(key, it) => (RecordId::credential(key), codec::encode(&it.0)),
            Self::Certificate(key, it) => (RecordId::site_certificate(key), codec::encode(&it.0)),
            Self::Routes(it) => (RecordId::route_settings(), codec::encode(&it.0)),
            Self::Address(ip, it) => (RecordId::floating_address(*ip), codec::encode(&it.0)),
            Self::HostName(replica, name) => (RecordId::host_name(replica), codec::encode(name)),
            Self::Access(it) => (RecordId::access(), codec::encode(it)),
            Self::User(it) => (RecordId::user(it.id), codec::encode(it)),
            Self::PublicName(it) => (RecordId::public_zone(it.hook.is_some()), codec::encode(it)),
            Self::Protection(volume, it) => {
                (RecordId::protection(volume.as_ref().map_or("", |volume| &volume.0)), codec::encode(&it.0))
            }
        }
    }
}
