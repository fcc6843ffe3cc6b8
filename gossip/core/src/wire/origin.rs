//! The register that records where a stack was deployed from.

use super::{Class, Kind, RecordId};
use crate::model::StackName;

impl RecordId {
    /// A stack's origin; the key is the stack's name.
    #[must_use]
    pub fn origin(stack: &StackName) -> Self {
        Self::new(Class::ManyWriters, Kind::ORIGIN, stack.as_str().as_bytes())
    }
}
