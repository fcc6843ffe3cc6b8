//! The records of the public names: the zone that the entries serve, and the name that a hook updates.

use dunlin_gossip::model::PublicZone;
use dunlin_gossip::wire::{Record, RecordId};

use super::View;
use super::apply::Change;

#[derive(Clone, Debug, Default)]
pub(super) struct PublicZones {
    delegated: Option<PublicZone>,
    with_hook: Option<PublicZone>,
}

impl View {
    /// The zone that the entries answer for.
    #[must_use]
    pub const fn delegated_zone(&self) -> Option<&PublicZone> {
        self.public_zones.delegated.as_ref()
    }

    /// The name whose addresses a hook writes to a DNS provider.
    #[must_use]
    pub const fn zone_with_hook(&self) -> Option<&PublicZone> {
        self.public_zones.with_hook.as_ref()
    }

    /// The delegated zone and the name with a hook, as far as they are registered.
    pub fn public_zones(&self) -> impl Iterator<Item = &PublicZone> {
        self.delegated_zone().into_iter().chain(self.zone_with_hook())
    }

    /// True if a public zone or a hook removes a dead entry from a public name.
    #[must_use]
    pub const fn has_public_name_keeper(&self) -> bool {
        self.delegated_zone().is_some() || self.zone_with_hook().is_some()
    }

    /// A number that changes whenever the routes, the entries or the public names do.
    #[must_use]
    pub const fn public_names_version(&self) -> u64 {
        self.addressing.map_version
    }

    pub(super) fn apply_public_zone(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let slot = if *id == RecordId::public_zone(false) {
            &mut self.public_zones.delegated
        } else if *id == RecordId::public_zone(true) {
            &mut self.public_zones.with_hook
        } else {
            return Change::Nothing;
        };
        match record {
            Some(record) => {
                let Some(zone) = record.read_as::<PublicZone>() else { return Change::Unreadable };
                *slot = Some(zone);
            }
            None => *slot = None,
        }
        self.addressing.map_version += 1;
        Change::Nothing
    }
}
