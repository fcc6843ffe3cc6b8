//! Reports on this agent: counters, events, `status`, `/metrics` and `doctor`.

pub(crate) mod counters;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod metrics;
pub(crate) mod snapshot;
