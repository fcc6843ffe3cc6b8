//! Adds to a forecast the databases whose journals lie in a container, where no copy reaches them. That container has
//! started under version 0.5.0, or before its file was a database. No record says so, so the agent asks the homes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ServiceKey, VolumeName};

use super::{DataAction, Risk, Supposed, Survival};
use crate::view::View;

/// A path that a service mounts into a folder of the container's own.
#[derive(Clone, Debug)]
pub struct LoneMount {
    service: ServiceKey,
    /// The path on its home.
    pub path: String,
}

impl Supposed {
    /// Lists by their homes the lone mounts whose services would continue with a copy.
    #[must_use]
    pub fn list_lone_mounts(&self, view: &View) -> BTreeMap<NodeId, Vec<LoneMount>> {
        let actions = [DataAction::TakeOver, DataAction::Promote, DataAction::Move];
        let changes = self.data.iter().filter(|change| change.action().is_some_and(|action| actions.contains(&action)));
        let copied: BTreeSet<&String> = changes.flat_map(|change| &change.volumes).collect();

        let mut mounts: BTreeMap<NodeId, Vec<LoneMount>> = BTreeMap::new();
        for root in copied.into_iter().map(|root| VolumeName(root.clone())) {
            let Some(home) = view.volumes().get(&root) else { continue };
            for (path, services) in view.list_lone_paths(&root) {
                let of_home = mounts.entry(home.node).or_default();
                // A member can lie inside another one.
                if of_home.iter().all(|known| known.path != path) {
                    of_home.extend(services.into_iter().map(|service| LoneMount { service, path: path.clone() }));
                }
            }
        }
        mounts
    }

    /// Records that a stack would not survive, because a lone mount has its journal in the container.
    pub fn record_missing_journal(&mut self, LoneMount { service, path }: LoneMount) {
        let stack = service.stack.to_string();
        let index = self.applications.iter().position(|it| it.stack == stack).unwrap_or(self.applications.len());
        if index == self.applications.len() {
            self.applications.push(Survival { stack, ..Survival::default() });
        }

        let application = &mut self.applications[index];
        application.survives = false;
        application.restarts_after_s = 0;
        application.risks.push(Risk {
            why: format!("{path} may lose rows or be corrupt, because its SQLite journal has no copy"),
            remedy: format!("dunlin restart {service} # its next container keeps the journal in a volume"),
        });
    }
}
