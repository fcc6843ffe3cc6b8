//! The imports of a client of version 0.3.0 that version 0.4.0 broke. Never edit this file.

use dunlin_core::secrets::{ExternalKind, ExternalUse, SecretKey};
use dunlin_core::storage::{Finding, Kind, LocalPath, PathUse};
