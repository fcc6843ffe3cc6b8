//! The labels by which a node recognises its own containers and volumes.

use std::collections::HashMap;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::ContainerSummary;
use dunlin_gossip::id::NodeId;

use super::{Engine, LABEL};

impl Engine {
    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    /// The labels that name this cluster and this node.
    pub(crate) fn own_labels(&self) -> HashMap<String, String> {
        [(format!("{LABEL}cluster"), self.cluster.to_string()), (format!("{LABEL}node"), self.node.to_string())].into()
    }

    /// The filter for [`Self::list_labelled`] that selects this node's containers.
    pub(super) fn own_filter(&self) -> Vec<String> {
        self.own_labels().into_iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// The filter that selects the containers of any node of this cluster.
    pub(crate) fn cluster_filter(&self) -> String {
        format!("{LABEL}cluster={}", self.cluster)
    }

    /// All containers of this node, including those that belong to no allocation.
    pub(crate) async fn list_own(&self, docker: &Docker) -> Result<Vec<ContainerSummary>, Error> {
        self.list_labelled(docker, self.own_filter()).await
    }
}
