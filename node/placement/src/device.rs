//! Chooses the devices of a node for a replica.
//!
//! A fractional request takes the fullest device that still has enough, which keeps whole devices free for requests
//! that need them. Requests with the fewest suitable devices are served first, so that more flexible requests do not
//! take their devices.

use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::model::{DeviceHold, DeviceRequest, ExtraCapacity, WHOLE_DEVICE};

/// The free share of each device of a node, in thousandths, by device number.
pub type Units = [u32];

/// The free shares of a node whose devices are all unused.
#[must_use]
pub fn whole(supply: &ExtraCapacity) -> Vec<u32> {
    supply.units().map(|_| WHOLE_DEVICE).collect()
}

/// Subtracts the devices that a claim holds.
pub fn take(units: &mut Units, holds: &[DeviceHold]) {
    for hold in holds {
        if let Some(left) = usize::try_from(hold.unit).ok().and_then(|unit| units.get_mut(unit)) {
            *left = left.saturating_sub(hold.milli);
        }
    }
}

/// Adds back the devices that a claim held.
pub fn release(units: &mut Units, holds: &[DeviceHold]) {
    for hold in holds {
        if let Some(left) = usize::try_from(hold.unit).ok().and_then(|unit| units.get_mut(unit)) {
            *left = left.saturating_add(hold.milli).min(WHOLE_DEVICE);
        }
    }
}

/// True if all requests can be met together.
#[must_use]
pub fn fits(requests: &[DeviceRequest], supply: &ExtraCapacity, units: &Units) -> bool {
    match requests {
        [] => true,
        [one] => count_available(one, supply, units) >= one.count,
        many => choose(many, supply, units).is_some(),
    }
}

/// Counts the suitable devices that have enough free capacity for a request.
pub(super) fn count_available(request: &DeviceRequest, supply: &ExtraCapacity, units: &Units) -> u32 {
    let able = suiting(request, supply, units).filter(|(_, left)| *left >= request.milli).count();
    u32::try_from(able).unwrap_or(u32::MAX)
}

/// The devices that a replica would get. None if there are not enough.
#[must_use]
pub fn choose(requests: &[DeviceRequest], supply: &ExtraCapacity, units: &Units) -> Option<Vec<DeviceHold>> {
    let mut holds: Vec<DeviceHold> = Vec::new();
    let mut order: Vec<&DeviceRequest> = requests.iter().collect();
    // The cached sort computes no key for a single request.
    order.sort_by_cached_key(|request| (count_available(request, supply, units), Reverse(request.count)));
    for request in order {
        let taken = |unit: usize| {
            let same = holds.iter().filter(|hold| usize::try_from(hold.unit) == Ok(unit));
            same.map(|hold| hold.milli).sum::<u32>()
        };
        let left = suiting(request, supply, units).map(|(unit, left)| (left.saturating_sub(taken(unit)), unit));
        let mut able: Vec<(u32, usize)> = left.filter(|(left, _)| *left >= request.milli).collect();
        able.sort_unstable();
        let count = usize::try_from(request.count).ok()?;
        let hold = |(_, unit): &(u32, usize)| DeviceHold {
            unit: u32::try_from(*unit).unwrap_or(u32::MAX),
            milli: request.milli,
        };
        holds.extend(able.get(..count)?.iter().map(hold));
    }
    Some(holds)
}

/// The number and free share of each device of the requested kind and model.
fn suiting<'a>(
    request: &'a DeviceRequest,
    supply: &'a ExtraCapacity,
    units: &'a Units,
) -> impl Iterator<Item = (usize, u32)> + use<'a> {
    let model = |model: &str| request.models.is_empty() || request.models.iter().any(|m| m == model);
    let suits = move |(_, (group, _)): &(usize, (&dunlin_gossip::model::DeviceGroup, &u32))| {
        group.kind == request.kind && model(&group.model)
    };
    supply.units().zip(units).enumerate().filter(suits).map(|(unit, (_, left))| (unit, *left))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use dunlin_gossip::model::DeviceGroup;

    use super::*;

    fn supply() -> ExtraCapacity {
        let group = |model: &str, count| DeviceGroup { kind: "gpu".to_string(), model: model.to_string(), count };
        ExtraCapacity { devices: vec![group("T4", 2), group("A10", 1)], ..ExtraCapacity::default() }
    }

    fn request(count: u32, milli: u32, models: &[&str]) -> DeviceRequest {
        let models = models.iter().map(ToString::to_string).collect();
        DeviceRequest { kind: "gpu".to_string(), models, count, milli }
    }

    #[test]
    fn fractional_request_takes_the_fullest_device_that_fits() {
        let holds = choose(&[request(1, 300, &[])], &supply(), &[1_000, 400, 350]);
        assert_eq!(holds, Some(vec![DeviceHold { unit: 2, milli: 300 }]));
        let holds = choose(&[request(1, 300, &["T4"])], &supply(), &[1_000, 400, 350]);
        assert_eq!(holds, Some(vec![DeviceHold { unit: 1, milli: 300 }]));
    }

    #[test]
    fn requests_never_overcommit_a_device() {
        assert_eq!(choose(&[request(2, 1_000, &[])], &supply(), &[1_000, 999, 999]), None);
        assert!(!fits(&[request(2, 1_000, &[])], &supply(), &[1_000, 999, 999]));
        let two = [request(1, 600, &["T4"]), request(1, 600, &["T4"])];
        assert_eq!(choose(&two, &supply(), &[1_000, 500, 1_000]), None);
        let both = choose(&two, &supply(), &[1_000, 700, 1_000]);
        assert_eq!(both.map(|h| h.iter().map(|h| h.unit).collect::<Vec<_>>()), Some(vec![1, 0]));
        assert_eq!(
            choose(&[DeviceRequest { kind: "fpga".to_string(), ..request(1, 1, &[]) }], &supply(), &[1_000; 3]),
            None
        );
    }

    #[test]
    fn flexible_request_leaves_the_model_that_another_request_needs() {
        let one_of_each = [1_000, 0, 1_000];
        let choices: [&[&str]; 2] = [&[], &["T4", "A10"]];
        for more in choices {
            let requests = [request(1, 1_000, more), request(1, 1_000, &["T4"])];
            assert!(fits(&requests, &supply(), &one_of_each), "{more:?}");
            let holds = choose(&requests, &supply(), &one_of_each).expect("one each");
            assert_eq!(holds.iter().map(|hold| hold.unit).collect::<Vec<_>>(), [0, 2], "{more:?}");
            assert!(!fits(&requests, &supply(), &[0, 0, 1_000]), "there is no T4");
        }
    }
}
