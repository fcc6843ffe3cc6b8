//! Floating addresses and public names.

pub use dunlin_core::query::{AddressPortRow, AddressRow, PublicZoneRow, ZoneRecordRow};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::WrittenBody;
use crate::route::routes;

routes! {
    /// Floating addresses, with their owners and open ports
    GET "/v1/addresses" ListAddresses -> Vec<AddressRow>, Read, Readers;

    /// Add a floating address, or replace its options; a node takes it a moment later
    POST "/v1/addresses" AddAddress(AddressBody) -> WrittenBody, Write("dunlin address ls"), Admins;

    /// Remove a floating address
    DELETE "/v1/addresses/{id}" RemoveAddress {
        /// The address.
        id: String,
        /// Remove it even if the ports of a service name it.
        force: bool,
    } -> WrittenBody, Write("dunlin address ls"), Admins;

    /// The public zone and the name with a hook, with their entries and the records that they need
    GET "/v1/public-zones" ListPublicZones -> Vec<PublicZoneRow>, Read, ReadersOfAll;

    /// Add a public name that follows the healthy entries, or replace its hook
    POST "/v1/public-zones" AddPublicZone(PublicZoneBody) -> WrittenBody, Write("dunlin address ls"), Admins;

    /// Remove a public name
    DELETE "/v1/public-zones/{id}" RemovePublicZone {
        /// The name.
        id: String,
    } -> WrittenBody, Write("dunlin address ls"), Admins;
}

/// `POST /v1/addresses`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AddressBody {
    /// An IPv4 or IPv6 address, without a prefix length.
    pub address: String,
    /// True if the network ignores ARP, so that the hook must move the address.
    #[serde(default)]
    pub routed: bool,
    /// The absolute path of a program that a node runs when it becomes the owner.
    #[serde(default)]
    pub hook: Option<String>,
    /// Constraints that the owner must meet, written as in a Compose file.
    #[serde(default)]
    pub constraints: Vec<String>,
}

/// `POST /v1/public-zones`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PublicZoneBody {
    /// The name, such as `in.example.com`.
    pub name: String,
    /// The absolute path of a program that updates the name at a DNS provider. Without one, the entries answer for it.
    #[serde(default)]
    pub hook: Option<String>,
}
