//! Finds the mounted paths of a deploy whose content comes from a node's host.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{MountAccess, Original, OriginalUse};

use super::Deploy;
use super::facts::{Cluster, Survey};
use super::paths::Rules;

impl Deploy {
    /// The originals of the mounts that may be shipped. `own` has the [identity](super::Finding::identity) that each of
    /// the client's paths has on the host of this node, so it shows whether the client has read this host's files.
    #[must_use]
    pub fn list_originals(&self, cluster: &Cluster, survey: &Survey, own: &BTreeMap<String, String>) -> Vec<Original> {
        let rules = Rules::new(self, cluster, survey);
        let mut originals = Vec::new();
        for (source, local) in &self.paths {
            let mount = |access| OriginalUse::Mount { source: source.clone(), access };
            if self.fetched.get(source).is_some_and(Option::is_some)
                && let Some(node) = rules.find_source(source)
            {
                originals.push(Original { node, path: source.clone(), usage: mount(MountAccess::Public) });
                continue;
            }

            let Some(found) = local.found.as_ref().filter(|_| local.usage.is_beside) else { continue };
            // A path of another checkout has been redirected, so the client has read it under another name.
            let mut candidates = own.get_key_value(source).into_iter().chain(own);
            let Some((path, _)) = candidates.find(|(_, identity)| **identity == found.identity) else { continue };
            let access = if rules.usage_of(source).is_written { MountAccess::Writable } else { MountAccess::ReadOnly };
            originals.push(Original { node: cluster.me, path: path.clone(), usage: mount(access) });
        }
        originals
    }
}
