//! Explains which part of a name excludes an instance from the answer.
//!
//! It calls [`Zone::find`] on ever longer suffixes of the name, so the explanation always matches the real answer.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Slot;

use crate::change::Instance;
use crate::find::{Found, Order};
use crate::name::Fqdn;
use crate::zone::Zone;

/// Identifies an instance. The first port distinguishes two instances with the same slot and node.
type Place = (Slot, NodeId, Option<u16>);

/// The stages by which a name narrows down a service's instances, from the service's labels leftwards.
#[derive(Debug, Default)]
pub struct Explanation(Vec<Stage>);

/// One part of a name and the instances that remain after it.
#[derive(Debug)]
struct Stage {
    left: BTreeSet<Place>,
    /// Why this stage excludes the instances that it drops.
    why_not: String,
}

impl Explanation {
    /// Why the name excludes `instance`, or `None` if the name resolves to it.
    #[must_use]
    pub fn why_not(&self, instance: &Instance) -> Option<&str> {
        let stage = self.0.iter().find(|stage| !stage.left.contains(&place(instance)));
        stage.map(|stage| &*stage.why_not)
    }
}

fn place(instance: &Instance) -> Place {
    (instance.slot, instance.node, instance.ports.first().map(|port| port.outer))
}

impl Zone {
    /// Traces how a name narrows down the instances of its service ([`Zone::service_of`]).
    #[must_use]
    pub fn explain(&self, name: &Fqdn) -> Explanation {
        let mut stages = Vec::new();
        let Some(labels) = name.within(&self.origin) else { return Explanation::default() };
        let Some((_, service_at)) = self.subject(labels) else { return Explanation::default() };
        let mut seen_to = labels.len();
        let mut suspects = BTreeSet::new();
        for at in (0..=service_at).rev() {
            let end = labels.get(at..).unwrap_or_default();
            let by = labels.get(at..seen_to).unwrap_or_default();
            let (left, why_not) = match self.find(end) {
                Found::Service(selection) => {
                    let fits = |instance: &Instance| {
                        instance.ports.iter().any(|port| selection.port.fits(selection.service, instance, port))
                    };
                    suspects =
                        selection.suspects.iter().filter(|instance| fits(instance)).map(|of| place(of)).collect();
                    let left = self.nearest(&selection, fits).into_iter().map(place).chain(suspects.iter().copied());
                    (left.collect(), exclusion_reason(by, at == service_at, selection.order))
                }
                Found::Nothing => (BTreeSet::new(), exclusion_reason(by, at == service_at, Order::All)),
                // This suffix is incomplete, so try a longer one unless it is the whole name.
                _ if at > 0 => continue,
                _ => {
                    let part = by.join(".");
                    (BTreeSet::new(), alloc::format!("incomplete name: a label is missing before {part}"))
                }
            };
            seen_to = at;
            let is_empty = left.is_empty();
            stages.push(Stage { left, why_not });
            if is_empty {
                break;
            }
        }
        if let Some(last) = stages.last().filter(|_| !suspects.is_empty()) {
            let left = last.left.difference(&suspects).copied().collect();
            let why_not = String::from("its node is suspected to be down, and others remain");
            stages.push(Stage { left, why_not });
        }
        Explanation(stages)
    }
}

/// Explains why the labels `by` exclude an instance.
fn exclusion_reason(by: &[String], is_service: bool, order: Order) -> String {
    let port = |port: &str, protocol: &str| {
        alloc::format!("it has no port {} of {}", port.trim_start_matches('_'), protocol.trim_start_matches('_'))
    };
    match by {
        [_, _, node, _] if is_service => alloc::format!("it does not run on {node}"),
        [_, proto, _] if is_service => alloc::format!("it has no {} port", proto.trim_start_matches('_')),
        // The zone lags a few milliseconds behind the state that the caller sees.
        _ if is_service => String::from("it is not in the zone yet: try again"),
        _ if order == Order::Near && by.last().is_some_and(|last| last == "nearest") => {
            String::from("others are nearer: A and AAAA list only those, SRV lists all by distance")
        }
        [number, proto] if number.starts_with('_') => port(number, proto),
        [value, key] => alloc::format!("its label {key} is not {value}"),
        [one] => alloc::format!("{one} is neither its slot nor one of its labels"),
        _ => alloc::format!("{} is not a valid name form", by.join(".")),
    }
}
