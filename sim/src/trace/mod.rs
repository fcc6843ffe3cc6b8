//! Records what happened in a run, and explains why a failover took long or a promise broke.

pub(crate) mod causes;
pub(crate) mod failover;
pub(crate) mod measure;
pub(crate) mod progress;
pub(crate) mod recording;
pub(crate) mod run_log;
pub(crate) mod scope;
pub(crate) mod stays;
pub(crate) mod subjects;
pub(crate) mod suspicions;
