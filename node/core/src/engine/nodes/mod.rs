//! Carries out what concerns whole nodes: health, operators' orders, join tokens and leaving.

mod health;
pub(crate) mod leave;
mod orders;
mod tokens;
