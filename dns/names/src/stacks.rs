//! Per-stack counters, so that a lookup need not scan all services of a stack.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;

use dunlin_gossip::model::Protocol;

use crate::change::Instance;

/// The number of services, and for each of [`PROTOCOLS`] the number that may have a port of it.
type Counts = [usize; 3];

const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// The counters by lowercase stack name. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stacks(Arc<BTreeMap<String, Counts>>);

impl Stacks {
    /// True if the stack exists.
    pub(crate) fn has(&self, stack: &str) -> bool {
        self.0.contains_key(stack)
    }

    /// True if a service of the stack may have a port of `protocol`.
    pub(crate) fn may_have_protocol(&self, stack: &str, protocol: &str) -> bool {
        let counts = self.0.get(stack).into_iter().flat_map(|[_, counts @ ..]| counts);
        counts.zip(PROTOCOLS).any(|(count, held)| *count > 0 && held.as_str() == protocol)
    }

    /// Updates the counters when a service's instances change. `None` means that the service does not exist.
    pub(crate) fn change(&mut self, stack: &str, before: Option<&[Instance]>, after: Option<&[Instance]>) {
        let [before, after] = [before, after].map(|instances| instances.map(counts).unwrap_or_default());
        if before == after {
            return;
        }
        let stacks = Arc::make_mut(&mut self.0);
        let held = stacks.entry(stack.to_string()).or_default();
        for (held, (before, after)) in held.iter_mut().zip(before.into_iter().zip(after)) {
            *held = *held + after - before;
        }
        if held[0] == 0 {
            stacks.remove(stack);
        }
    }
}

/// One service's contribution to the counters.
fn counts(instances: &[Instance]) -> Counts {
    let [tcp, udp] = PROTOCOLS.map(|protocol| usize::from(may_have_protocol(instances, protocol.as_str())));
    [1, tcp, udp]
}

/// True if an instance has a port of `protocol`. Also true without instances, because the ports are then unknown.
pub(crate) fn may_have_protocol(instances: &[Instance], protocol: &str) -> bool {
    let mut ports = instances.iter().flat_map(|instance| &instance.ports);
    instances.is_empty() || ports.any(|port| port.protocol.as_str() == protocol)
}
