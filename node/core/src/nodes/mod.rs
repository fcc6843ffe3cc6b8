//! The state and the rules of operations on nodes: drains, host faults, join tokens. `engine::nodes` acts on them.

pub(crate) mod drain;
pub(crate) mod health;
pub(crate) mod orders;
pub(crate) mod roster;
pub(crate) mod tokens;
