//! The differences from Compose that dunlin may have. Each is a choice of design that the manual states. A fault does
//! not belong here, and an entry covers no more than its reason explains.

use std::collections::BTreeSet;

use super::Difference;
use super::events::Event;
use super::reports::LOST_LAST;
use super::side::Runner;

struct Allowed {
    /// The bold words of its item under "What differs from Compose". Several entries can share an item.
    manual: &'static str,
    reason: &'static str,
    covers: fn(&Difference) -> bool,
}

const ALLOWED: &[Allowed] = &[
    Allowed {
        manual: "Files outside of volumes stay on their host.",
        reason: "only volumes and mounted paths have a copy",
        covers: |difference| {
            difference.has_moved && difference.aspect == "container" && difference.only_dunlin == ["new"]
        },
    },
    Allowed {
        manual: "A container can learn where it runs",
        reason: "replicas on several hosts have to tell each other apart",
        covers: |difference| {
            let name = difference.aspect.strip_prefix("variable ").unwrap_or_default();
            name.starts_with("DUNLIN_") && difference.only_compose.is_empty()
        },
    },
    Allowed {
        manual: "A container with data keeps its hostname",
        reason: "servers find their files by it, also in a new container",
        covers: |difference| difference.aspect == "hostname" && difference.only_dunlin == ["as before"],
    },
    Allowed {
        manual: "The network spans hosts.",
        reason: "the tunnel needs room in each packet, and the engine knows only the names on its own host",
        covers: |difference| match &*difference.aspect {
            "/sys/class/net/eth0/mtu" => difference.only_dunlin == ["1280"],
            aspect => aspect == "/etc/resolv.conf",
        },
    },
    Allowed {
        manual: "A program can notice the copy of its data.",
        reason: "a copy needs a moment without writes, and a quota interrupts no call",
        covers: |difference| difference.aspect == "other CPU quota" && difference.only_dunlin == ["for a moment"],
    },
    Allowed {
        manual: "A program can notice the copy of its data.",
        reason: "only a mark on the data itself shows that it has returned from a snapshot",
        covers: |difference| {
            let is_marked = match &*difference.aspect {
                "foreign change of /busy/" => true,
                // Each new stream to the standby begins with a mark.
                "foreign change of /idle/" => !matches!(difference.event, Event::Calm | Event::Load),
                _ => false,
            };
            is_marked && difference.only_dunlin == ["attributes"]
        },
    },
    Allowed {
        manual: "Failover can cut containers off, and lose their last writes.",
        reason: "the application does not wait for the standby",
        covers: |difference| is_takeover(difference) && difference.only_dunlin == [LOST_LAST],
    },
];

/// The items of the manual that none of the twin's events brings about. They excuse no difference.
const NOT_EXERCISED: &[&str] = &[
    "A plain deploy does not find Compose's anonymous volumes",
    "dunlin restarts some containers that Docker leaves alone",
    "Images come from the registry, not from your engine.",
    "An `external` network that exists in Docker is not joined.",
];

fn is_takeover(difference: &Difference) -> bool {
    difference.runner == Runner::Failover && difference.event == Event::PowerCut
}

/// The reason why a difference is allowed, or `None` for a fault.
pub(super) fn find_reason(difference: &Difference) -> Option<&'static str> {
    ALLOWED.iter().find(|allowed| (allowed.covers)(difference)).map(|allowed| allowed.reason)
}

#[test]
fn manual_lists_exactly_the_known_differences() {
    let page = include_str!("../../../../docs/src/howto/from-compose.md");
    let section = page.split("\n## ").find(|section| section.starts_with("What differs from Compose")).unwrap();
    let items = section.split("\n- ").skip(1);
    let stated: BTreeSet<&str> = items.map(|item| item.split("**").nth(1).unwrap_or(item)).collect();

    let known = ALLOWED.iter().map(|allowed| allowed.manual).chain(NOT_EXERCISED.iter().copied()).collect();
    let unmatched: Vec<_> = stated.symmetric_difference(&known).collect();
    assert!(unmatched.is_empty(), "only in from-compose.md, or only in {}: {unmatched:#?}", file!());
}
