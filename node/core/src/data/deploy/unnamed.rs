//! Tells the user who deploys what becomes of the unnamed volumes of a service.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{Mode, Service, ServiceKey};

use crate::text::listed;
use crate::view::mounts::{is_cache, is_provided, normalize, unnamed_targets};

/// The unnamed volumes of a service that are all treated alike.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnnamedVolumes {
    service: ServiceKey,
    targets: Vec<String>,
    lifetime: Lifetime,
}

/// How long an unnamed volume keeps its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lifetime {
    /// It ties the only replica to its node once it has data.
    Tied,
    /// Each of several replicas keeps its own for as long as it stays on its node.
    PerReplica,
    /// Each node has its own, for a global service.
    PerNode,
    /// It ends with the run of a job.
    Run,
    /// The Compose file marks it as a cache.
    Cache,
}

/// Describes the unnamed volumes of a service whose image has a `VOLUME` at each of `declared`.
#[must_use]
pub fn describe_unnamed(key: &ServiceKey, service: &Service, declared: &BTreeSet<String>) -> Vec<UnnamedVolumes> {
    let spec = &service.spec;
    let of_image = declared.iter().map(|path| normalize(path)).filter(|path| !is_provided(&spec.workload, path));
    let targets: BTreeSet<String> = of_image.chain(unnamed_targets(&spec.workload)).collect_set();
    let (caches, kept) = targets.into_iter().partition(|target| is_cache(&spec.caches, target));
    let lifetime = match service.mode {
        Mode::Replicated(0 | 1) => Lifetime::Tied,
        Mode::Replicated(_) => Lifetime::PerReplica,
        Mode::Global => Lifetime::PerNode,
        Mode::Job(_) | Mode::GlobalJob(_) | Mode::Cron(_) => Lifetime::Run,
    };
    let groups: [(Vec<String>, Lifetime); 2] = [(kept, lifetime), (caches, Lifetime::Cache)];
    let groups = groups.into_iter().filter(|(targets, _)| !targets.is_empty());
    groups.map(|(targets, lifetime)| UnnamedVolumes { service: key.clone(), targets, lifetime }).collect()
}

impl fmt::Display for UnnamedVolumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let service = self.service.to_string();
        let targets = listed(self.targets.clone());
        match self.lifetime {
            Lifetime::Tied => write!(
                f,
                "{service} keeps what it writes to {targets}, and then runs only on that host; if that data may be \
                 lost, add `x-dunlin: {{cache: true}}`"
            ),
            Lifetime::PerReplica => write!(
                f,
                "each replica of {service} keeps its own {targets}; if its host fails or is drained, it starts on \
                 another without that data"
            ),
            Lifetime::PerNode => write!(f, "{service} keeps its own {targets} on each host"),
            Lifetime::Run => write!(f, "each run of {service} starts with a new {targets}; to keep it, name a volume"),
            Lifetime::Cache => write!(f, "{service} has a cache in {targets}, which an update or a move empties"),
        }
    }
}
