//! Decides which images a node gives up when its disk fills. The disk usually holds the services' data too.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::Service;
use dunlin_gossip::time::Duration;

use super::stored::{StoredImage, files_of};
use super::{Reference, cache};
use crate::view::View;

/// How long an image that no revision names is safe, because its deploy may still be under way. A guess.
pub const GRACE: Duration = Duration::from_secs(3_600);
/// With this much free space no disk is critical, however large it is. A guess: room for a few large images.
const AMPLE_BYTES: u64 = 10 << 30;

/// Why the cluster keeps an image, from the weakest reason to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Need {
    /// A rollback to an older revision needs it.
    OldRollback,
    /// A rollback to the previous revision needs it. A failed rollout does that by itself.
    LastRollback,
    /// A replica runs it, or is to run it.
    Current,
}

/// The images that revisions name, by their references. Images that carry files are included.
pub type Needs = BTreeMap<String, Need>;

/// Reads which images the cluster needs.
#[must_use]
pub fn in_use(view: &View) -> Needs {
    let mut needs = Needs::new();
    // Later entries replace earlier ones, so the strongest need comes last.
    let mut insert = |service: &Service, need: Need| {
        let own = service.spec.workload.image().map(|container| container.image.clone());
        let files = files_of(&service.spec.workload).map(|files| files.to_string());
        needs.extend(own.into_iter().chain(files).map(|image| (image, need)));
    };
    for service in view.all_revisions() {
        insert(service, Need::OldRollback);
    }
    for key in view.services().keys() {
        if let Some((_, previous)) = view.kept(key).max_by_key(|(_, kept)| kept.hlc) {
            insert(&previous.service, Need::LastRollback);
        }
        let ends = view.rollout(key).into_iter().flat_map(|(_, rollout)| rollout.from.into_iter().chain([rollout.of]));
        for service in ends.filter_map(|revision| view.at_revision(key, revision)) {
            insert(&service, Need::LastRollback);
        }
    }
    for (key, current) in view.services() {
        insert(&current.service, Need::Current);
        let outdated =
            view.of_service(key).filter(|(.., alloc)| alloc.phase.is_live() && alloc.revision != current.revision);
        for service in outdated.filter_map(|(.., alloc)| view.at_revision(key, alloc.revision)) {
            insert(&service, Need::Current);
        }
    }
    for (_, service) in view.all_staged() {
        insert(service, Need::Current);
    }
    needs
}

/// How short of space a file system is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Pressure {
    /// At least 20% is free.
    None,
    /// Less than 20% is free. That is the level down to which a kubelet deletes images.
    Low,
    /// Less than 10% and less than 10 GiB is free.
    Critical,
}

impl Pressure {
    /// Judges a file system by its free and total bytes.
    #[must_use]
    pub fn of(free: u64, total: u64) -> Self {
        if free < AMPLE_BYTES.min(total / 10) {
            Self::Critical
        } else if free < total / 5 {
            Self::Low
        } else {
            Self::None
        }
    }
}

/// An image in a node's store.
#[derive(Clone, Debug)]
pub struct HeldImage {
    /// Its name and digest.
    pub image: StoredImage,
    /// When it was pushed, in milliseconds since 1970; 0 if the node does not know.
    pub pushed_ms: u64,
    /// The time since it was added, or last found in use.
    pub idle: Duration,
}

impl HeldImage {
    fn need(&self, needs: &Needs) -> Option<Need> {
        needs.get(&self.image.to_string()).copied()
    }

    /// True if `later` is a newer build in the same repository, and has been deployed.
    fn is_superseded_by(&self, later: &Self, needs: &Needs) -> bool {
        Reference::parse(&later.image.name).repository == Reference::parse(&self.image.name).repository
            && later.pushed_ms >= self.pushed_ms
            && later.need(needs).is_some()
    }
}

/// The images that a store may evict, in order, each with the least pressure at which it goes. `held` is in the order
/// of arrival.
#[must_use]
pub fn order_evictions(held: &[HeldImage], needs: &Needs) -> Vec<(Pressure, StoredImage)> {
    let mut order = Vec::new();
    for (position, candidate) in held.iter().enumerate() {
        let need = candidate.need(needs);
        let is_idle = candidate.idle >= GRACE;
        let mut later = held.iter().skip(position + 1);
        let pressure = match need {
            Some(Need::Current | Need::LastRollback) => continue,
            Some(Need::OldRollback) => Pressure::Critical,
            None if cache::split(&candidate.image.name).is_some() && is_idle => Pressure::Low,
            None if later.any(|later| candidate.is_superseded_by(later, needs)) => Pressure::Low,
            None if is_idle => Pressure::Critical,
            None => continue,
        };
        order.push((pressure, need, candidate.image.clone()));
    }
    order.sort_by_key(|(pressure, need, _)| (*pressure, *need));
    order.into_iter().map(|(pressure, _, image)| (pressure, image)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An image's name, its time of push, whether it has been idle for long, and its need.
    type Row = (&'static str, u64, bool, Option<Need>);

    fn evictions(rows: &[Row]) -> Vec<(Pressure, &'static str)> {
        let mut needs = Needs::new();
        let mut held = Vec::new();
        for (name, pushed_ms, is_idle, need) in rows {
            let image = StoredImage { name: name.to_string(), digest: "sha256:00".into() };
            needs.extend(need.map(|need| (image.to_string(), need)));
            held.push(HeldImage { image, pushed_ms: *pushed_ms, idle: if *is_idle { GRACE } else { Duration::ZERO } });
        }
        let name_of = |image: StoredImage| rows.iter().find(|row| row.0 == image.name).expect("a row").0;
        order_evictions(&held, &needs).into_iter().map(|(pressure, image)| (pressure, name_of(image))).collect()
    }

    #[test]
    fn old_builds_go_first_and_the_current_and_previous_ones_never() {
        let order = evictions(&[
            ("web:1", 1, true, Some(Need::OldRollback)),
            ("tool:1", 2, true, None),
            ("web:2", 3, false, None),
            ("redis:7@sha256:01", 4, true, None),
            ("web:3", 5, false, Some(Need::OldRollback)),
            ("web:4", 6, true, Some(Need::LastRollback)),
            ("web:5", 7, true, Some(Need::Current)),
        ]);
        let critical = ["tool:1", "web:1", "web:3"].map(|name| (Pressure::Critical, name));
        assert_eq!(order[..2], [(Pressure::Low, "web:2"), (Pressure::Low, "redis:7@sha256:01")]);
        assert_eq!(order[2..], critical);
    }

    #[test]
    fn upload_of_a_deploy_in_progress_stays() {
        assert_eq!(evictions(&[("web:1", 1, true, Some(Need::Current)), ("web:2", 2, false, None)]), []);
    }

    #[test]
    fn older_build_that_arrives_later_supersedes_nothing() {
        assert_eq!(evictions(&[("web:2", 2, false, None), ("web:1", 0, false, Some(Need::Current))]), []);
    }

    #[test]
    fn large_disk_is_critical_only_below_ten_gibibytes() {
        let of = |free: u64, total: u64| Pressure::of(free << 30, total << 30);
        assert_eq!([of(4, 20), of(3, 20), of(1, 20)], [Pressure::None, Pressure::Low, Pressure::Critical]);
        assert_eq!([of(10, 1_000), of(9, 1_000)], [Pressure::Low, Pressure::Critical]);
    }
}
