//! The layouts of an allocation and a refusal.

use alloc::borrow::Cow;
use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::record::record;
use super::tail::{Behind, Tail};
use crate::model::{
    Allocation, DeviceHold, ExtraReservation, ExtraResources, PortHolder, RebalanceSource, Refusal, Resources,
};

record!(Allocation {
    fields { replica, revision, epoch, reservation, ports, ready_once, phase, ready, endpoint, restarts, since, detail }
    tails(allocation) {
        held: Tail<Option<HeldTail<'_>>> = Tail(HeldTail::of(allocation)),
        learnt: Behind<Resources> = Behind(allocation.learnt),
    }
    from_tails {
        relieves: held.0.as_ref().and_then(|held| held.relieves.0).map(Box::new),
        held: held.0.and_then(|held| {
            ExtraReservation { further: held.further, devices: held.devices.into_owned() }.boxed()
        }),
        learnt: learnt.0,
    }
    extensions {
        1 => address,
        2 => must_move,
        3 => routed,
        4 => last_exit,
        5 => route_ports,
        6 => host_name,
        7 => pull,
        8 => image_health,
        9 => awaits_image_check,
        10 => first_start,
        11 => has_listened,
        12 => lends_volumes,
    }
});

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct HeldTail<'a> {
    further: ExtraResources,
    devices: Cow<'a, [DeviceHold]>,
    #[serde(default)]
    relieves: Tail<Option<RebalanceSource>>,
}

impl<'a> HeldTail<'a> {
    fn of(allocation: &'a Allocation) -> Option<Self> {
        let relieves = Tail(allocation.relieves.as_deref().copied());
        match allocation.held.as_deref() {
            Some(ExtraReservation { further, devices }) => {
                Some(Self { further: *further, devices: devices.into(), relieves })
            }
            None => relieves.0.is_some().then(|| Self { relieves, ..Self::default() }),
        }
    }
}

record!(Refusal {
    fields { replica, revision, reason, count, until }
    tails(refusal) {
        holder: Tail<Option<Cow<'_, PortHolder>>> = Tail(refusal.holder.as_ref().map(Cow::Borrowed)),
    }
    from_tails { holder: holder.0.map(Cow::into_owned) }
    extensions {}
});
