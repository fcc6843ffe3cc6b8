//! The register that holds the home of a named volume.

use super::{Class, Kind, RecordId};
use crate::model::VolumeName;

impl RecordId {
    /// A volume's home; the key is its name.
    #[must_use]
    pub fn volume(name: &VolumeName) -> Self {
        Self::new(Class::ManyWriters, Kind::VOLUME, name.0.as_bytes())
    }
}
