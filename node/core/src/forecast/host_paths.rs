//! Adds to a forecast the host paths that replicas would miss. No record has those, so the agent asks the hosts.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ServiceKey, StackName};

use super::{Risk, Supposed};
use crate::text::{node_name, replica_text};
use crate::view::View;
use crate::view::headers::live_headers;
use crate::view::mounts::list_mount_points;
use crate::view::moves::DataSet;

/// The paths that an interrupted service needs on the node where it would start.
#[derive(Clone, Debug)]
pub struct NeededPaths {
    service: ServiceKey,
    host: String,
    /// The node to ask.
    pub node: NodeId,
    /// The files, folders and devices.
    pub paths: BTreeSet<String>,
    /// The paths that lie on a share or disk, each with its mount point.
    pub mount_points: BTreeMap<String, String>,
}

impl Supposed {
    /// Lists the needs of the services without data that would lose all their replicas. Arming checks those with data.
    #[must_use]
    pub fn list_needed_paths(&self, view: &View) -> Vec<NeededPaths> {
        let mut needs = Vec::new();
        for (key, current) in view.services() {
            let paths = view.host_paths_of(&DataSet { services: [key.clone()].into(), ..DataSet::default() });
            if !paths.is_empty()
                && let Some(node) = self.find_next_host(view, key)
            {
                let mount_points = list_mount_points(&current.service.spec);
                needs.push(NeededPaths {
                    service: key.clone(),
                    host: node_name(view, node),
                    node,
                    paths,
                    mount_points,
                });
            }
        }
        needs
    }

    /// The node on which a service without data would start, if it would lose all its ready replicas.
    pub(super) fn find_next_host(&self, view: &View, key: &ServiceKey) -> Option<NodeId> {
        let is_left = |node| view.is_up(node) && !self.gone.contains(&node_name(view, node));
        let spec = &view.services().get(key)?.service.spec;
        let name = key.to_string();
        let moves = self.changes.iter().filter(|it| it.replica.rsplit_once('.').is_some_and(|it| it.0 == name));

        // A preempted replica moves although its node is left.
        let moved: BTreeSet<&String> = moves.clone().map(|it| &it.replica).collect();
        let mut kept = view.of_service(key).filter(|(node, _, alloc)| alloc.ready && is_left(*node));
        if kept.any(|(.., alloc)| !moved.contains(&replica_text(view, &alloc.replica))) {
            return None;
        }
        if !view.ties(key, spec).is_empty() {
            return None;
        }

        let host = moves.map(|it| &it.to).find(|to| !to.is_empty())?;
        live_headers(view).map(|(node, _)| node).find(|node| node_name(view, *node) == *host)
    }

    /// Records that a stack would not survive.
    pub(crate) fn add_risk(&mut self, stack: &StackName, risk: Risk) {
        if let Some(application) = self.applications.iter_mut().find(|it| it.stack == stack.as_str()) {
            application.survives = false;
            application.restarts_after_s = 0;
            application.risks.push(risk);
        }
    }

    /// Records that a stack would not survive, because a host lacks a path. `None` if the host has not answered.
    pub fn record_missing_path(&mut self, need: &NeededPaths, path: Option<&str>) {
        let NeededPaths { service, host, .. } = need;
        let risk = match path {
            Some(path) => Risk {
                why: format!("{service} could not start on {host}: that host has no {path}"),
                remedy: format!("copy or mount {path} on the other hosts"),
            },
            None => Risk {
                why: format!("{host} did not say whether it has the paths that {service} mounts"),
                remedy: "dunlin nodes".to_string(),
            },
        };
        self.add_risk(&service.stack, risk);
    }
}
