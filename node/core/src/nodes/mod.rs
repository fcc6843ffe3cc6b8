//! Operations on nodes: operator orders, drains, leaving the cluster, join tokens.

pub(crate) mod drain;
pub(crate) mod health;
pub(crate) mod leave;
pub(crate) mod orders;
pub(crate) mod roster;
pub(crate) mod tokens;
