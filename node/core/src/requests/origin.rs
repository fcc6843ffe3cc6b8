//! Keeps one project from replacing another with the same name, and warns of the services that a deploy removes.
//!
//! A stack is named after its folder by default, so `billing/deploy` and `blog/deploy` collide.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{Origin, Service, ServiceName, StackName};
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{DeployOptions, Rejection, StackRejection};
use crate::engine::Node;
use crate::jobs::one_off::list_extra_runs;
use crate::snapshot::Batch;
use crate::text::{listed, node_name};

/// The longest path that Linux accepts.
pub(super) const MAX_FOLDER: usize = 4_096;

impl Node {
    /// Warnings about the services that a deploy removes from its stack.
    ///
    /// # Errors
    /// The deploy comes from another place than the last one, has none of the stack's services, and lacks `replace`.
    pub fn check_replacement(
        &self,
        stack: &StackName,
        services: &BTreeMap<ServiceName, Service>,
        options: &DeployOptions,
    ) -> Result<Vec<String>, Rejection> {
        if options.folder.as_ref().is_some_and(|folder| folder.len() > MAX_FOLDER) {
            return Err(StackRejection::ProjectPathTooLong { limit: MAX_FOLDER }.into());
        }
        let mut running: BTreeSet<ServiceName> = self.snapshot().manifest(stack).services.into_keys().collect_set();
        running.extend(self.view.wave(stack).into_iter().flat_map(|wave| wave.services.keys().cloned()));
        let runs = list_extra_runs(&self.view, stack, services);
        let removed = running.iter().filter(|name| !services.contains_key(*name) && !runs.contains_key(name));
        let removed: Vec<String> = removed.map(ToString::to_string).collect();
        if removed.is_empty() {
            return Ok(Vec::new());
        }
        let removes_all = removed.len() == running.len();
        let names = listed(removed);
        let mut warnings = Vec::from([format!("stack {stack}: not in the file, so stopped and removed: {names}")]);
        if let Some((last, new)) = self.last_origin(stack).zip(self.view.next_origin(stack, options))
            && !last.folder.is_empty()
            && !is_same(&last, &new)
        {
            let place = |origin: Origin| format!("{} on {}", origin.folder, node_name(&self.view, origin.node));
            let last = place(last);
            let new = place(new);
            if removes_all && !options.replace {
                return Err(StackRejection::OtherProject { stack: stack.clone(), last, new, services: names }.into());
            }
            warnings.push(format!("stack {stack} was last deployed from {last}"));
        }
        Ok(warnings)
    }

    /// The batch that records a deploy's origin; empty if that is unknown or unchanged.
    ///
    /// In a cluster with sites, it also marks a stack that is new or deployed whole, for nodes of 0.5.0.
    pub(crate) fn record_origin(&self, stack: &StackName, options: &DeployOptions, is_whole: bool) -> Batch {
        let last = self.last_origin(stack);
        let mut next = self.view.next_origin(stack, options).or_else(|| last.clone());
        let marks = !self.view.sites().is_empty() && (is_whole || !self.view.stacks().contains_key(stack));
        let unknown = || Origin {
            node: self.me,
            folder: String::new(),
            moved_in_on: None,
            knows_sites: false,
            originals: Vec::new(),
        };
        if marks || last.as_ref().is_some_and(|origin| origin.knows_sites) {
            next.get_or_insert_with(unknown).knows_sites = true;
        }
        if let Some(originals) = &options.originals
            && (next.is_some() || !originals.is_empty())
        {
            next.get_or_insert_with(unknown).originals.clone_from(originals);
        }

        let changed = next.filter(|new| last.as_ref() != Some(new));
        changed.map(|origin| (RecordId::origin(stack), Some(codec::encode(&origin)))).into_iter().collect()
    }

    /// The batch that deletes a stack's origin. That of a project that has moved in stays, so that `down` and `up` do
    /// not change how it runs.
    pub(crate) fn forget_origin(&self, stack: &StackName) -> Batch {
        let value = match self.last_origin(stack) {
            Some(origin) if origin.moved_in_on.is_none() => None,
            Some(origin) if !origin.originals.is_empty() => Some(Origin { originals: Vec::new(), ..origin }),
            Some(_) | None => return Batch::new(),
        };
        Batch::from([(RecordId::origin(stack), value.map(|origin| codec::encode(&origin)))])
    }

    fn last_origin(&self, stack: &StackName) -> Option<Origin> {
        self.gossip.state().upcoming_value(&RecordId::origin(stack))?.read_as()
    }
}

/// The folder of a remote client begins with that client's name, so the node that it has reached does not matter.
fn is_same(one: &Origin, other: &Origin) -> bool {
    one.folder == other.folder && (one.node == other.node || !one.folder.starts_with('/'))
}
