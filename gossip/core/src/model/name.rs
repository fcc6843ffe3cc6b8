//! Names of stacks, services, nodes and replicas. Each is validated once, when it is created.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use core::cmp::Ordering;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::short_text::ShortText;
use crate::id::NodeId;
use crate::limits::MAX_NAME;
use crate::paged::PageKey;

/// Why a text is not a valid name. The message states the rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameError {
    /// Empty.
    Empty,
    /// Longer than [`MAX_NAME`].
    TooLong,
    /// Has a character other than letters, digits, `-`, `_` and `.`, or does not start with a letter or digit.
    BadCharacter,
}

impl fmt::Display for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("a name must not be empty"),
            Self::TooLong => write!(f, "a name has at most {MAX_NAME} characters"),
            Self::BadCharacter => {
                f.write_str("a name consists of letters, digits, '-', '_' and '.', and begins with a letter or digit")
            }
        }
    }
}

impl core::error::Error for NameError {}

fn check(text: &str) -> Result<(), NameError> {
    let first = text.bytes().next().ok_or(NameError::Empty)?;
    if text.len() > MAX_NAME {
        return Err(NameError::TooLong);
    }
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if !first.is_ascii_alphanumeric() || !text.bytes().all(inner) {
        return Err(NameError::BadCharacter);
    }
    Ok(())
}

macro_rules! name {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $type(ShortText);

        impl $type {
            /// Validates a text and creates a name from it.
            ///
            /// # Errors
            /// [`NameError`] says what is wrong with the text.
            pub fn new(text: &str) -> Result<Self, NameError> {
                check(text).map(|()| Self(ShortText::new(text)))
            }

            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

name! {
    /// The name of a stack. A stack is one deployed Compose project, and the only kind of namespace.
    StackName
}
name! {
    /// The name of a service within its stack.
    ServiceName
}
name! {
    /// The human-readable name of a node.
    NodeName
}

/// The user or token that requested a write, as named by the writing node. Empty for a node's own writes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Requester(Arc<str>);

impl Requester {
    /// Truncates the text to [`MAX_NAME`] characters and replaces control characters and whitespace with `?`.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let shown = |c: char| if c.is_control() || c.is_whitespace() { '?' } else { c };
        Self(text.chars().take(MAX_NAME).map(shown).collect::<String>().into())
    }

    /// The requester as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// `stack/service`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceKey {
    /// The stack.
    pub stack: StackName,
    /// The service in it.
    pub service: ServiceName,
}

impl ServiceKey {
    /// Parses `stack/service`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (stack, service) = text.split_once('/')?;
        Some(Self { stack: StackName::new(stack).ok()?, service: ServiceName::new(service).ok()? })
    }

    /// A key that sorts before all services of a stack and names none of them. Use it as a range bound.
    #[must_use]
    pub fn before_all(stack: &StackName) -> Self {
        Self { stack: stack.clone(), service: ServiceName(ShortText::new("")) }
    }
}

impl fmt::Display for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.stack, self.service)
    }
}

impl fmt::Debug for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Identifies a replica within its service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Slot {
    /// A replicated service's number, from 1.
    Number(u32),
    /// A global service's slot, named by its node.
    Node(NodeId),
    /// A slot of a run of a cron service: when the run was due (seconds since 1970), and the slot's number, from 1.
    Run(u64, u32),
}

impl PageKey for Slot {
    #[inline]
    fn coordinate(&self) -> u64 {
        match *self {
            Self::Number(number) => number.into(),
            Self::Node(node) => node.short(),
            Self::Run(due, number) => due << 32 | u64::from(number),
        }
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(n) => write!(f, "{n}"),
            Self::Node(node) => write!(f, "{node:?}"),
            Self::Run(time, n) => write!(f, "{time}-{n}"),
        }
    }
}

/// `stack/service.slot`.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaKey {
    /// The service.
    pub service: ServiceKey,
    /// The slot in it.
    pub slot: Slot,
}

impl ReplicaKey {
    /// Parses `stack/service.slot` of a replica on `node`. The text has only the start of a global slot's node id.
    #[must_use]
    pub fn parse_on(node: NodeId, text: &str) -> Option<Self> {
        let (service, slot) = text.rsplit_once('.')?;
        let slot = match slot.split_once('-') {
            _ if slot == Slot::Node(node).to_string() => Slot::Node(node),
            Some((due, number)) => Slot::Run(due.parse().ok()?, number.parse().ok()?),
            None => Slot::Number(slot.parse().ok()?),
        };
        Some(Self { service: ServiceKey::parse(service)?, slot })
    }
}

impl Ord for ReplicaKey {
    /// Orders by service and slot. Most compared keys have the same service, and testing for equality is cheaper.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if self.service == other.service { self.slot.cmp(&other.slot) } else { self.service.cmp(&other.service) }
    }
}

impl PartialOrd for ReplicaKey {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.slot)
    }
}

impl fmt::Debug for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert!(ServiceName::new("web").is_ok());
        assert_eq!(ServiceName::new(""), Err(NameError::Empty));
        assert_eq!(ServiceName::new("-web"), Err(NameError::BadCharacter));
        assert_eq!(ServiceName::new("a b"), Err(NameError::BadCharacter));
        assert_eq!(ServiceName::new(&"x".repeat(64)), Err(NameError::TooLong));
    }

    #[test]
    fn requester_is_sanitized_and_truncated() {
        assert_eq!(Requester::new("ann\u{1b}[31m b\n").as_str(), "ann?[31m?b?");
        assert_eq!(Requester::new(&"é".repeat(100)).as_str().chars().count(), MAX_NAME);
    }

    #[test]
    fn every_kind_of_slot_parses_back() {
        // The short form of this id consists of digits.
        let me = NodeId([0x12; 16]);
        let service = ServiceKey::parse("shop/web.v2").unwrap();
        for slot in [Slot::Number(3), Slot::Node(me), Slot::Run(1_700_000_000, 2)] {
            let replica = ReplicaKey { service: service.clone(), slot };
            assert_eq!(ReplicaKey::parse_on(me, &replica.to_string()), Some(replica));
        }
        assert_eq!(ReplicaKey::parse_on(me, "lost+found"), None);
    }
}
