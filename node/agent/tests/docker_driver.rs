//! Tests the docker driver with a real engine and images built from Debian's `busybox-static`. If either is missing,
//! each test reports a skip.

#[path = "docker_driver/configs.rs"]
mod configs;
#[path = "docker_driver/digests.rs"]
mod digests;
#[path = "docker_driver/engine.rs"]
mod engine;
#[path = "docker_driver/failures.rs"]
mod failures;
#[path = "docker_driver/host.rs"]
mod host;
#[path = "docker_driver/images.rs"]
mod images;
#[path = "docker_driver/implicit.rs"]
mod implicit;
#[path = "docker_driver/keys.rs"]
mod keys;
#[path = "docker_driver/names.rs"]
mod names;
#[path = "docker_driver/options.rs"]
mod options;
#[path = "docker_driver/proxy.rs"]
mod proxy;
#[path = "docker_driver/publishing.rs"]
mod publishing;
#[path = "docker_driver/registry.rs"]
mod registry;
#[path = "docker_driver/runs.rs"]
mod runs;
#[path = "docker_driver/shipments.rs"]
mod shipments;
#[path = "docker_driver/volumes.rs"]
mod volumes;
