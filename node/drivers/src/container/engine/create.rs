//! Creates the container of an attempt.

use bollard::Docker;
use bollard::models::{ContainerCreateBody, HostConfig, PortMap};
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{Image, Workload};

use super::names::compose_labels;
use super::{CreateError, Engine, LABEL, image_env, start_failure};
use crate::container::calls::{status, text};
use crate::container::implicit::UnnamedMounts;
use crate::container::request::Definition;
use crate::container::volumes::{forbid_image_files, identify_volumes};
use crate::container::{attach, bridge};
use crate::keeper::record;

/// The engine's run id, if a start needs it. Without it, a job that an engine shutdown stops would count as completed.
pub(super) async fn identify_engine_run(docker: &Docker, spec: &StartSpec) -> Result<String, StartFailure> {
    if !spec.may_be_done {
        return Ok(String::new());
    }
    bridge::engine_run_id(docker).await.map_err(|error| {
        tracing::warn!(%error, "start postponed: cannot get the engine's run id");
        StartFailure::NoDriver
    })
}

impl Engine {
    /// Creates an attempt's container and returns its id. No other container of the allocation may be running.
    pub(crate) async fn create_container(&self, spec: &StartSpec) -> Result<String, CreateError> {
        let _creating = self.implicit.pause_cleanup().await;
        let created = self.create(spec).await;
        if matches!(created, Err(CreateError::NoImage)) {
            // Stop tracking the new volumes: if one exists after the pull, someone else has created it.
            let _unmade = self.release_new_volumes(spec.alloc);
        }
        self.implicit.request_cleanup();
        created
    }

    async fn create(&self, spec: &StartSpec) -> Result<String, CreateError> {
        let docker = self.client().map_err(CreateError::Failed)?;
        self.save_earlier_journals(&docker, &spec.replica).await.map_err(CreateError::Failed)?;
        let bindings = self.port_map(spec).await.map_err(CreateError::Failed)?;
        let name = format!("dunlin-{}-{}", spec.alloc, spec.attempt);
        self.resolvers.wait_for_first_probe().await;
        let volumes = identify_volumes(&docker, spec).await;
        let spec = &self.prepare_mounts(&docker, spec).await.map_err(CreateError::Failed)?;
        let Workload::Docker(image) = &spec.workload else { return Err(CreateError::Failed(StartFailure::NoDriver)) };
        let run = identify_engine_run(&docker, spec).await.map_err(CreateError::Failed)?;
        let mut body = self.create_request(spec, image, run, bindings);
        let log_defaults = Box::pin(self.find_log_defaults()).await.map_err(|error| {
            tracing::warn!(%error, "start postponed: cannot get the engine's log driver");
            CreateError::Failed(StartFailure::NoDriver)
        })?;
        let log_config = log_defaults.unwrap_or_default().configure(&image.options);
        body.host_config.get_or_insert_default().log_config = Some(log_config);
        body.image = Some(self.find_name(&docker, &image.image).await);
        let is_pulled = body.image.as_ref() == Some(&image.image);
        let unnamed = self.complete_request(&docker, spec, &mut body).await?;
        forbid_image_files(&volumes, &mut body);
        match self.create_with_dns(&docker, &name, spec, body).await {
            Ok(made) => {
                if let Err(failure) = self.check_same_volumes(volumes).await {
                    self.remove(&made.id).await;
                    return Err(CreateError::Failed(failure));
                }
                if let Err(error) = self.watch_volumes(&docker, spec, &made.id, unnamed).await {
                    self.remove(&made.id).await;
                    return Err(error);
                }
                if let Err(failure) = self.complete_databases(&docker, spec, &made.id).await {
                    self.remove(&made.id).await;
                    return Err(CreateError::Failed(failure));
                }
                self.name_container(&docker, spec, &made.id, &name).await;
                self.warnings.record(&spec.replica.service, &made.warnings);
                if is_pulled {
                    self.retain_image(&image.image).await;
                }
                Ok(made.id)
            }
            // A missing volume plugin is a 404 too.
            Err(error) if status(&error) == Some(404) && !text(&error).contains("volume plugin") => {
                Err(CreateError::NoImage)
            }
            Err(error) => Err(CreateError::Failed(start_failure(&error, spec))),
        }
    }

    /// Provides a container's files, peers, unnamed volumes and network, and adds them to a request that has its image.
    pub(super) async fn complete_request(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<UnnamedMounts, CreateError> {
        image_env::drop_defaults(docker, spec, body).await?;
        self.mount_configs(spec, body).await.map_err(CreateError::Failed)?;
        self.join_peers(spec, body).await.map_err(CreateError::Failed)?;
        let unnamed = self.mount_unnamed(docker, spec, body).await?;
        Box::pin(self.mount_databases(docker, spec, body, &unnamed.covered)).await.map_err(CreateError::Failed)?;
        self.set_address(docker, spec, body).await.map_err(CreateError::Failed)?;
        self.save_options(spec).await.map_err(CreateError::Failed)?;
        Ok(unnamed)
    }

    pub(super) fn create_request(
        &self,
        spec: &StartSpec,
        image: &Image,
        run: String,
        bindings: PortMap,
    ) -> ContainerCreateBody {
        let labels = [
            ("cluster", self.cluster.to_string()),
            ("node", self.node.to_string()),
            // A duplicate node has the same node id, but another data directory.
            ("data", self.dirs.data().to_owned()),
            ("boot", record::boot_id().unwrap_or_default()),
            ("engine", run),
            ("alloc", spec.alloc.to_string()),
            ("epoch", spec.environment.get("DUNLIN_EPOCH").cloned().unwrap_or_default()),
            ("replica", spec.replica.to_string()),
            ("attempt", spec.attempt.to_string()),
            // Always set, to override a label of the image. An image committed from a container has one.
            ("lease", if spec.keeps_lease { "majority".to_owned() } else { String::new() }),
        ];
        let labels = labels.into_iter().map(|(key, value)| (format!("{LABEL}{key}"), value));
        let of_node = ContainerCreateBody {
            labels: Some(
                compose_labels(&spec.replica.service).into_iter().chain(spec.labels.clone()).chain(labels).collect(),
            ),
            exposed_ports: Some(super::bindings::exposed_ports(spec).into_iter().collect()),
            host_config: Some(HostConfig { port_bindings: Some(bindings), ..self.request_gpus(spec) }),
            ..ContainerCreateBody::default()
        };
        let definition = Definition {
            stack: &spec.replica.service.stack,
            image,
            environment: &spec.environment,
            check_overrides: spec.check_overrides,
            stop: &spec.stop,
            limits: spec.limits,
            pids_limit: spec.pids_limit,
        };
        let mut body = definition.complete(of_node, &self.host);
        if attach::is_awaited(spec) {
            body.open_stdin = Some(true);
            // The end of the client's input then reaches the process.
            body.stdin_once = Some(true);
        }
        body
    }
}
