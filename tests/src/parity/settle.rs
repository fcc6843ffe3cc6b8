//! An untimed run of a scenario. Each step runs as soon as the cluster has settled after the previous one. A settled
//! cluster meets the invariants that the simulator checks at the end of a run.

use std::collections::BTreeSet;

use serde_json::Value;

use super::harness::Harness;
use super::plan::Step;
use crate::cluster::TIMEOUT;
use crate::wait::until;

impl Harness {
    /// Applies the steps in order and checks the invariants after each. Returns a description of each step.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn play(&mut self, steps: &[Step]) -> Vec<String> {
        let mut done = Vec::new();
        for step in steps {
            done.push(format!("{:?}", self.apply(&step.operation).operation));
            self.settle(&done[done.len() - 1]);
        }
        done
    }

    /// Waits until each side of a partition has settled: members agree, states are equal, each replica runs once.
    ///
    /// # Panics
    /// On timeout, with the invariant that is violated.
    pub fn settle(&self, after: &str) {
        for side in self.sides().iter().filter(|side| !side.is_empty()) {
            until(&format!("{side:?} to settle after {after}"), TIMEOUT * 2, || self.check_settled(side));
        }
    }

    fn check_settled(&self, side: &BTreeSet<usize>) -> Result<(), String> {
        let mut hashes = BTreeSet::new();
        for n in side {
            let node = &self.cluster.nodes[*n];
            let status = node.json(&["status"])?;
            let alive = status["members"]["alive"].as_u64().unwrap_or(0);
            if usize::try_from(alive) != Ok(side.len()) {
                return Err(format!("{} sees {} alive of {}", node.name, alive, side.len()));
            }
            hashes.insert(status["state_hash"].to_string());
            if self.deployed {
                self.check_replicas(*n)?;
            }
        }
        if hashes.len() == 1 { Ok(()) } else { Err(format!("P1: states differ: {hashes:?}")) }
    }

    fn check_replicas(&self, n: usize) -> Result<(), String> {
        let services = self.cluster.nodes[n].json(&["services"])?;
        let rows = self.cluster.ps(n)?;
        for service in services.as_array().into_iter().flatten() {
            let wanted = service["replicas_wanted"].as_u64().unwrap_or(0);
            let ready = service["ready"].as_u64().unwrap_or(0);
            let updated = service["updated"].as_u64().unwrap_or(0);
            let live: Vec<&Value> =
                rows.iter().filter(|r| r["service"] == service["service"] && r["phase"] != "lost").collect();
            let distinct: BTreeSet<String> = live.iter().map(|r| r["replica"].to_string()).collect();
            if ready != wanted || updated != wanted {
                return Err(format!("P3: {service}\n{}", Value::from(rows.clone())));
            }
            if live.len() != distinct.len() {
                return Err(format!("P5: a replica has two claims: {live:?}"));
            }
        }
        Ok(())
    }
}
