//! The layouts of a stack's manifest and origin, a rollout's failure and a volume's home.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;

use super::record::record;
use super::tail::{Behind, Tail};
use crate::hlc::Hlc;
use crate::model::{Failure, Home, NodeName, Origin, ServiceName, StackManifest};

record!(StackManifest {
    fields { deployed, services }
    tails(manifest) {
        rollouts: Tail<Cow<'_, BTreeMap<ServiceName, Hlc>>> = Tail(Cow::Borrowed(&manifest.rollouts)),
    }
    from_tails { rollouts: rollouts.0.into_owned() }
    extensions {}
});

record!(Origin {
    fields { node, folder }
    extensions { 1 => moved_in_on, 2 => knows_sites, 3 => originals }
});

record!(Failure {
    fields { attempt, replica, revision, node, reason, at }
    tails(failure) { among: Tail<u64> = Tail(failure.among) }
    from_tails { among: among.0 }
    extensions {}
});

record!(Home {
    fields { since, node, stack }
    tails(home) {
        vacant: Tail<bool> = Tail(home.vacant),
        name: Behind<Option<Cow<'_, NodeName>>> = Behind(home.name.as_ref().map(Cow::Borrowed)),
    }
    from_tails { vacant: vacant.0, name: name.0.map(Cow::into_owned) }
    extensions {
        1 => seed,
        2 => implicit,
        3 => earliest,
        4 => taken_from,
    }
});
