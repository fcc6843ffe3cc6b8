//! Which devices of a node a replica would get. Whole ones go to what asks for whole ones; a part comes from the device
//! that has the least left and still enough, so that whole ones stay whole. Of several requests those that the fewest
//! devices suit are served first, so that those with more choice leave them theirs.

use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::model::{DeviceHold, DeviceRequest, Supply, WHOLE};

/// What is left of each device of a node, by its number, in thousandths.
pub type Units = [u32];

/// All devices of a node, nothing of them taken.
#[must_use]
pub fn whole(supply: &Supply) -> Vec<u32> {
    supply.units().map(|_| WHOLE).collect()
}

/// Takes what a claim holds.
pub fn take(units: &mut Units, holds: &[DeviceHold]) {
    for hold in holds {
        if let Some(left) = usize::try_from(hold.unit).ok().and_then(|unit| units.get_mut(unit)) {
            *left = left.saturating_sub(hold.milli);
        }
    }
}

/// Gives back what a claim held.
pub fn give(units: &mut Units, holds: &[DeviceHold]) {
    for hold in holds {
        if let Some(left) = usize::try_from(hold.unit).ok().and_then(|unit| units.get_mut(unit)) {
            *left = left.saturating_add(hold.milli).min(WHOLE);
        }
    }
}

/// True if a request can be met.
pub(super) fn fits(requests: &[DeviceRequest], supply: &Supply, units: &Units) -> bool {
    match requests {
        [] => true,
        [one] => able(one, supply, units) >= one.count,
        many => choose(many, supply, units).is_some(),
    }
}

/// Of how many devices as much is left as a request asks of each.
pub(super) fn able(request: &DeviceRequest, supply: &Supply, units: &Units) -> u32 {
    let able = suiting(request, supply, units).filter(|(_, left)| *left >= request.milli).count();
    u32::try_from(able).unwrap_or(u32::MAX)
}

/// The devices that a replica would get; none if there are not enough.
#[must_use]
pub fn choose(requests: &[DeviceRequest], supply: &Supply, units: &Units) -> Option<Vec<DeviceHold>> {
    let mut holds: Vec<DeviceHold> = Vec::new();
    let mut order: Vec<&DeviceRequest> = requests.iter().collect();
    // Nothing is counted for a single one.
    order.sort_by_cached_key(|request| (able(request, supply, units), Reverse(request.count)));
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

/// The devices of the kind and model that a request names: number, and what is left.
fn suiting<'a>(
    request: &'a DeviceRequest,
    supply: &'a Supply,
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
    use super::*;
    use alloc::string::ToString;
    use alloc::vec;
    use dunlin_gossip::model::DeviceGroup;

    fn supply() -> Supply {
        let group = |model: &str, count| DeviceGroup { kind: "gpu".to_string(), model: model.to_string(), count };
        Supply { devices: vec![group("T4", 2), group("A10", 1)], ..Supply::default() }
    }

    fn asks(count: u32, milli: u32, models: &[&str]) -> DeviceRequest {
        let models = models.iter().map(ToString::to_string).collect();
        DeviceRequest { kind: "gpu".to_string(), models, count, milli }
    }

    #[test]
    fn a_part_comes_from_the_device_with_the_least_left() {
        let holds = choose(&[asks(1, 300, &[])], &supply(), &[1_000, 400, 350]);
        assert_eq!(holds, Some(vec![DeviceHold { unit: 2, milli: 300 }]));
        let holds = choose(&[asks(1, 300, &["T4"])], &supply(), &[1_000, 400, 350]);
        assert_eq!(holds, Some(vec![DeviceHold { unit: 1, milli: 300 }]));
    }

    #[test]
    fn whole_ones_are_whole_and_requests_do_not_share_what_is_not_there() {
        assert_eq!(choose(&[asks(2, 1_000, &[])], &supply(), &[1_000, 999, 999]), None);
        assert!(!fits(&[asks(2, 1_000, &[])], &supply(), &[1_000, 999, 999]));
        let two = [asks(1, 600, &["T4"]), asks(1, 600, &["T4"])];
        assert_eq!(choose(&two, &supply(), &[1_000, 500, 1_000]), None);
        let both = choose(&two, &supply(), &[1_000, 700, 1_000]);
        assert_eq!(both.map(|h| h.iter().map(|h| h.unit).collect::<Vec<_>>()), Some(vec![1, 0]));
        assert_eq!(
            choose(&[DeviceRequest { kind: "fpga".to_string(), ..asks(1, 1, &[]) }], &supply(), &[1_000; 3]),
            None
        );
    }

    #[test]
    fn who_takes_more_models_leaves_the_one_that_another_request_names() {
        let one_of_each = [1_000, 0, 1_000];
        let choices: [&[&str]; 2] = [&[], &["T4", "A10"]];
        for more in choices {
            let requests = [asks(1, 1_000, more), asks(1, 1_000, &["T4"])];
            assert!(fits(&requests, &supply(), &one_of_each), "{more:?}");
            let holds = choose(&requests, &supply(), &one_of_each).expect("one each");
            assert_eq!(holds.iter().map(|hold| hold.unit).collect::<Vec<_>>(), [0, 2], "{more:?}");
            assert!(!fits(&requests, &supply(), &[0, 0, 1_000]), "there is no T4");
        }
    }
}
