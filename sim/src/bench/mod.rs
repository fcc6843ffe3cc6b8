//! Benchmarks: figures compared with their goals, sweeps over cluster sizes, and placement of recorded task lists.

pub mod figures;
pub mod placing;
pub mod sweep;
