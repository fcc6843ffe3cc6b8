//! Events: what happened, as this node saw it.
//!
//! Each kind of event has one file here, with its variants, codes, levels and texts. To add an event, add a variant to
//! the enum of its kind. Code that reacts to an event matches on the variant and never on the text.

mod allocation;
mod claim;
mod desired;
mod member;
mod network;
mod node;
mod refusal;
mod trust;

use core::fmt;

pub use allocation::AllocationEvent;
pub use claim::ClaimEvent;
pub use desired::DesiredEvent;
pub(crate) use desired::outcome_text;
use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey};
use dunlin_gossip::time::Wall;
pub use member::MemberEvent;
pub use network::NetworkEvent;
pub use node::NodeEvent;
pub use refusal::RefusalEvent;
pub use trust::TrustEvent;

/// Something that happened, as this node saw it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// When, by this node's wall clock. The constructors leave it zero, and the log that emits the event sets it.
    pub at: Wall,
    /// The node it is about.
    pub node: Option<NodeId>,
    /// The service it is about.
    pub service: Option<ServiceKey>,
    /// The replica it is about.
    pub replica: Option<ReplicaKey>,
    /// The kind of event and its details.
    pub reason: EventReason,
}

impl Event {
    /// An event about a node.
    pub fn about_node(node: NodeId, reason: impl Into<EventReason>) -> Self {
        Self { at: Wall(0), node: Some(node), service: None, replica: None, reason: reason.into() }
    }

    /// An event about a service.
    pub fn about_service(service: &ServiceKey, reason: impl Into<EventReason>) -> Self {
        Self { at: Wall(0), node: None, service: Some(service.clone()), replica: None, reason: reason.into() }
    }

    /// An event about a replica on a node.
    pub fn about_replica(node: NodeId, replica: &ReplicaKey, reason: impl Into<EventReason>) -> Self {
        Self { node: Some(node), replica: Some(replica.clone()), ..Self::about_service(&replica.service, reason) }
    }

    /// The change of a member's state, if the event reports one.
    #[must_use]
    pub const fn member(&self) -> Option<MemberEvent> {
        if let EventReason::Member(change) = self.reason { Some(change) } else { None }
    }
}

/// Declares [`EventReason`] with one variant for each kind, and forwards its methods to the enum of that kind.
macro_rules! event_kinds {
    ($($(#[$doc:meta])+ $kind:literal => $variant:ident($type:ty),)+) => {
        /// The content of an event, by kind. It displays as one line, which never holds a secret.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum EventReason {
            $($(#[$doc])+ $variant($type),)+
        }

        dunlin_gossip::word_enum! {
            /// The kind of an event, without its content.
            pub enum EventKind { $($kind => $variant,)+ }
        }

        impl EventReason {
            /// Each kind, with the codes of its events and their meanings.
            pub const KINDS: &[(&str, &[(&str, &str)])] = &[$(($kind, <$type>::CODES)),+];

            /// The stable name of the kind, which JSON shows as `kind`.
            #[must_use]
            pub const fn kind(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => $kind,)+
                }
            }

            /// The stable code, which JSON shows as `reason`.
            #[must_use]
            pub const fn code(&self) -> &'static str {
                match self {
                    $(Self::$variant(event) => event.code(),)+
                }
            }

            /// How serious the event is.
            #[must_use]
            pub const fn level(&self) -> NoticeLevel {
                match self {
                    $(Self::$variant(event) => event.level(),)+
                }
            }
        }

        impl fmt::Display for EventReason {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$variant(event) => fmt::Display::fmt(event, f),)+
                }
            }
        }

        $(impl From<$type> for EventReason {
            fn from(event: $type) -> Self {
                Self::$variant(event)
            }
        })+
    };
}

event_kinds! {
    /// A member's state changed.
    "member" => Member(MemberEvent),
    /// The desired state changed: services, orders, waves, volumes.
    "desired" => Desired(DesiredEvent),
    /// A replica was claimed or given up.
    "claim" => Claim(ClaimEvent),
    /// Something happened to an allocation.
    "allocation" => Allocation(AllocationEvent),
    /// A node refused a replica.
    "refusal" => Refusal(RefusalEvent),
    /// Tokens, certificates and rejected peers.
    "trust" => Trust(TrustEvent),
    /// Subnets and addresses of the service network.
    "network" => Network(NetworkEvent),
    /// The node itself: disk, clock, drivers.
    "node" => Node(NodeEvent),
}
