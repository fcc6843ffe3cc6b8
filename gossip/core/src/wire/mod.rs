//! Wire and disk formats: records, messages and the codec.
//!
//! A node stores, hashes and forwards records of unknown kinds, and fields that a later version appended to a known
//! kind (see `version`). It drops and counts messages of an unknown version. No code here may panic on any input.

pub mod codec;
mod key;
mod kind;
pub(crate) mod message;
mod record;
pub mod rehearsal;
mod stamp;
mod v1;
mod version;

pub use key::Key;
pub use kind::{ActualKind, DesiredKind, FactKind, Kind};
pub use message::frame_class;
pub use record::{Class, Record, RecordError, RecordId};
pub use stamp::{Context, Stamp};
pub use version::{Coverage, DeclaredVersion, WireVersion, specification};
