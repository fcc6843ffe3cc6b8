//! Converts the GPUs that the node has assigned to a container to the engine's API.

use bollard::models::{DeviceMapping, DeviceRequest, HostConfig};
use dunlin_core::contract::StartSpec;
use dunlin_host::gpus::{self, Access};

use super::Engine;

impl Engine {
    /// The host configuration with a container's assigned GPUs.
    pub(super) fn request_gpus(&self, spec: &StartSpec) -> HostConfig {
        let gpus = spec.devices.iter().filter(|(kind, _)| kind == gpus::GPU && !spec.workload.has_engine_gpus());
        let gpus = gpus.filter_map(|(_, number)| self.gpus.get(usize::try_from(*number).ok()?));
        let mut ids = Vec::new();
        let mut nodes = Vec::new();
        for gpu in gpus {
            match &gpu.access {
                Access::Nvidia(number) => ids.push(number.to_string()),
                Access::Amd(_, paths) => nodes.extend(paths.iter().map(|path| path.display().to_string())),
            }
        }
        nodes.sort();
        nodes.dedup();
        let request = DeviceRequest {
            driver: Some("nvidia".into()),
            device_ids: Some(ids),
            capabilities: Some(vec![vec!["gpu".into()]]),
            ..DeviceRequest::default()
        };
        let has_ids = request.device_ids.as_ref().is_some_and(|ids| !ids.is_empty());
        let mapping = |path: String| DeviceMapping {
            path_on_host: Some(path.clone()),
            path_in_container: Some(path),
            cgroup_permissions: Some("rwm".into()),
        };
        HostConfig {
            device_requests: has_ids.then(|| vec![request]),
            devices: (!nodes.is_empty()).then(|| nodes.into_iter().map(mapping).collect()),
            ..HostConfig::default()
        }
    }
}
