//! One service more in a stack, or one less, without a deploy of the whole: what ad hoc runs are made of.
//!
//! Each writes the manifest as well. Two that do so at the same moment have written two manifests of the same deploy, and what
//! either adds is in force ([`merged`]).

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::limits::MAX_SERVICES;
use dunlin_gossip::model::{Job, Mode, Service, ServiceKey, ServiceName, StackManifest, StackName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{Reply, ServiceProblem, StackProblem, UNNAMED_RUN};
use crate::engine::Node;
use crate::lease;
use crate::query::ask;
use crate::requests::Batch;
use crate::requests::validate;

/// Ended runs without a name of their own that a stack keeps, for those who want to see what became of them. A guess.
const KEPT_RUNS: usize = 100;
/// What to do while a first wave is on.
const ANOTHER_STACK: &str = "use another stack";

impl Node {
    /// One service more, and the oldest ended runs that nobody named less: they would come to fill their stack.
    pub(crate) fn addition(
        &self,
        key: &ServiceKey,
        service: &Service,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        let stack = &key.stack;
        self.without_wave(stack, ANOTHER_STACK)?;
        let mut all: BTreeMap<ServiceName, Service> =
            self.view.held(stack).map(|(key, service, _)| (key.service.clone(), (**service).clone())).collect();
        // Names in DNS are compared without regard to case.
        let held = all.keys().find(|held| held.as_str().eq_ignore_ascii_case(key.service.as_str()));
        let upcoming = self.gossip.state().upcoming_value(&RecordId::service(key)).map(|_| &key.service);
        if let Some(held) = held.or(upcoming) {
            return Err(
                ServiceProblem::Exists { key: ServiceKey { stack: stack.clone(), service: held.clone() } }.into()
            );
        }
        let old = self.old_runs(stack);
        old.iter().for_each(|run| drop(all.remove(&run.service)));
        if all.len() >= MAX_SERVICES {
            return Err(StackProblem::Full { stack: stack.clone(), count: all.len() }.into());
        }
        all.insert(key.service.clone(), service.clone());
        let warnings = ask::warnings_of(&self.view, &self.voters().voters, key, &all)?;
        lease::admit::check(stack, &all)?;
        let (stamp, only) = (self.stamp(wall), BTreeMap::from([(key.service.clone(), service.clone())]));
        validate::naming(stack, &only)?;
        validate::order(stack, &all, |name| only.contains_key(name))?;
        let begun = self.begin_jobs(stack, &only, stamp);
        let mut manifest = self.manifest(stack);
        manifest.services.insert(key.service.clone(), stamp);
        let records = begun.values().map(|service| (RecordId::service(key), Some(codec::encode(service))));
        let mut batch: Batch = records.collect();
        for run in &old {
            self.take_out(run, &mut manifest, &mut batch);
        }
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        Ok((batch, warnings))
    }

    /// One service less.
    pub(crate) fn dropping(&self, key: &ServiceKey) -> Result<Batch, Reply> {
        let stack = &key.stack;
        self.without_wave(stack, ANOTHER_STACK)?;
        let (mut manifest, mut batch) = (self.manifest(stack), Batch::new());
        let is_held = self.view.held(stack).any(|(held, ..)| held == key);
        if !self.take_out(key, &mut manifest, &mut batch) && !is_held {
            return Err(ServiceProblem::NoSuchService { name: key.to_string() }.into());
        }
        let is_last = manifest.services.is_empty();
        batch.push((RecordId::stack(stack), (!is_last).then(|| codec::encode(&manifest))));
        if is_last {
            batch.extend(self.forget_origin(stack));
        }
        Ok(batch)
    }

    /// Takes a service and all that is held about it away; true if the manifest named it.
    fn take_out(&self, key: &ServiceKey, manifest: &mut StackManifest, batch: &mut Batch) -> bool {
        manifest.rollouts.remove(&key.service);
        batch.push((RecordId::service(key), None));
        self.forget_rollouts(key, batch);
        manifest.services.remove(&key.service).is_some()
    }

    /// What `dunlin run` left behind beyond what is kept, by when it ended: who waits for a long run still reads its end.
    fn old_runs(&self, stack: &StackName) -> Vec<ServiceKey> {
        let ended = self.view.held(stack).filter_map(|(key, service, _)| {
            let is_run = is_unnamed(&key.service) && matches!(service.mode, Mode::Job(Job { completions: 1, .. }));
            let finish = self.view.finished(key).next().filter(|_| is_run)?;
            Some((finish.at, key))
        });
        let mut ended: Vec<_> = ended.collect();
        ended.sort_unstable();
        ended.truncate(ended.len().saturating_sub(KEPT_RUNS));
        ended.into_iter().map(|(_, key)| key.clone()).collect()
    }

    /// Refuses what the end of a stack's first wave would undo; `instead` is what to do but wait for that.
    pub(crate) fn without_wave(&self, stack: &StackName, instead: &'static str) -> Result<(), Reply> {
        if self.view.wave(stack).is_none() && self.upcoming_wave(stack).is_none() {
            return Ok(());
        }
        Err(StackProblem::WaveInProgress { stack: stack.clone(), instead }.into())
    }
}

fn is_unnamed(service: &ServiceName) -> bool {
    let digits = service.as_str().strip_prefix(UNNAMED_RUN);
    digits.is_some_and(|digits| digits.len() == 8 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// What manifests that were written at the same time come to: what all of them name, and what some of them name besides.
pub(crate) fn merged(
    siblings: Vec<(Hlc, StackManifest)>,
) -> Option<((Hlc, StackManifest), BTreeMap<ServiceName, Hlc>)> {
    let newest = siblings.iter().map(|(_, manifest)| manifest.deployed).max()?;
    let mut same = siblings.into_iter().filter(|(_, manifest)| manifest.deployed == newest);
    let (mut hlc, mut base) = same.next()?;
    let mut added = BTreeMap::new();
    for (other, manifest) in same {
        let mut theirs = manifest.services;
        let (mut both, mut extra) = (BTreeMap::new(), core::mem::take(&mut added));
        for (name, stamp) in core::mem::take(&mut base.services) {
            match theirs.remove(&name) {
                Some(stamp_there) => both.insert(name, stamp.max(stamp_there)),
                None => extra.insert(name, stamp),
            };
        }
        for (name, stamp) in theirs {
            let known: &mut Hlc = extra.entry(name).or_insert(stamp);
            *known = stamp.max(*known);
        }
        (base.services, added) = (both, extra);
        if other > hlc {
            (hlc, base.rollouts) = (other, manifest.rollouts);
        }
    }
    Some(((hlc, base), added))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(deployed: u64, services: &[(&str, u64)]) -> StackManifest {
        let name = |text: &str| ServiceName::new(text).expect("a name");
        let services = services.iter().map(|(service, stamp)| (name(service), Hlc(*stamp))).collect();
        StackManifest { deployed: Hlc(deployed), services, ..StackManifest::default() }
    }

    #[test]
    fn what_is_added_at_the_same_time_is_all_there() {
        let both = [manifest(1, &[("a", 1), ("b", 5)]), manifest(1, &[("a", 3), ("c", 6)])];
        let siblings = |order: [usize; 2]| order.map(|n| (Hlc(n as u64 + 5), both[n].clone())).to_vec();
        let (base, added) = merged(siblings([0, 1])).expect("two");
        assert_eq!(base, (Hlc(6), manifest(1, &[("a", 3)])));
        assert_eq!(added, manifest(1, &[("b", 5), ("c", 6)]).services);
        assert_eq!(merged(siblings([1, 0])), Some((base, added)), "in whatever order");
    }

    #[test]
    fn a_later_deploy_says_what_there_is() {
        let siblings = Vec::from([(Hlc(9), manifest(1, &[("a", 1)])), (Hlc(8), manifest(2, &[("b", 8)]))]);
        assert_eq!(merged(siblings), Some(((Hlc(8), manifest(2, &[("b", 8)])), BTreeMap::new())));
        assert_eq!(merged(Vec::new()), None);
    }
}
