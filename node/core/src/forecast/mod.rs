//! Predicts what a deploy would do, and what the cluster would lose if nodes changed.
//!
//! A forecast adds data, names and routes to a [`projection`](crate::projection) of the replicas. Deploy warnings and
//! `query` both use forecasts.

mod data_loss;
pub(crate) mod host_paths;
pub(crate) mod images;
pub(crate) mod journals;
mod partition;
mod paths;
mod plan;
pub(crate) mod ports;
mod reach;
mod successors;
mod survival;
mod together;
mod uplinks;
mod urls;
mod visitors;
mod whatif;

pub use data_loss::{CopyFigures, DataAction, DataChange};
pub use plan::{Planned, plan};
pub(crate) use plan::{deploy_warnings, warnings_of};
pub use survival::{Risk, Survival, list_critical_nodes};
pub use together::may_have_notes;
pub use uplinks::list_critical_uplinks;
pub use urls::{AddressMove, UrlChange};
pub use whatif::{Change, Supposed, suppose};

pub use crate::projection::budget::needs_own_forecast;
pub use crate::projection::{Headroom, Move, ReplicaAction};
