//! Starts the container of a run: the replica's stopped one if that fits, and else a new one.

use std::sync::Arc;

use dunlin_core::contract::{DriverEvent, StartFailure, StartSpec};
use dunlin_gossip::model::Workload;
use tokio::time::timeout;

use super::{ContainerTask, EXIT_REPORT_TIMEOUT, Inbox, Live, YEAR, output};
use crate::TaskCommand;
use crate::container::engine::{ContainerInfo, CreateError, Misfit, ReuseError, State, list_pulled};
use crate::container::guard::{self, Lease};
use crate::container::main_process::ProcessWatch;
use crate::container::{hooks, saved};

/// One start in progress.
struct Launch<'a> {
    spec: &'a StartSpec,
    lease: Option<Lease>,
    commands: &'a mut Inbox,
}

/// Why a prepared container does not run.
enum Abort {
    Cancelled,
    /// The engine has not started it.
    Engine(StartFailure),
    Other(StartFailure),
}

impl Abort {
    /// The result of the start, which is no failure if it was cancelled.
    fn into_result(self) -> Result<Option<Live>, StartFailure> {
        match self {
            Self::Cancelled => Ok(None),
            Self::Engine(failure) | Self::Other(failure) => Err(failure),
        }
    }
}

impl ContainerTask {
    /// Starts a run. Returns none if the start was cancelled.
    pub(super) async fn launch(
        &mut self,
        spec: &StartSpec,
        commands: &mut Inbox,
    ) -> Result<Option<Live>, StartFailure> {
        let previous = self.find_previous(spec).await?;
        // Adoption misses a running container if the engine is down at that time.
        let is_this_run = |found: &&ContainerInfo| {
            (found.alloc, found.attempt, found.state) == (spec.alloc, spec.attempt, State::Running)
        };
        if let Some(running) = previous.as_ref().filter(is_this_run) {
            self.inspection = self.report_adopted(running.attempt, &running.id);
            return Ok(Some(self.track(running.clone()).await));
        }
        if let Some(previous) = &previous
            && !self.engine.stop(previous).await
        {
            return Err(StartFailure::Other(format!("run {} of this replica could not be stopped", previous.attempt)));
        }

        let launch = &mut Launch { spec, lease: spec.lease.map(Lease::new), commands };
        let engine = Arc::clone(&self.engine);
        if self.await_or_cancel(engine.wait_for_rules(spec), launch).await.transpose()?.is_none() {
            return Ok(None);
        }
        if !self.fetch_files(launch).await? {
            return Ok(None);
        }
        match previous {
            Some(previous) => Box::pin(self.launch_after(previous, launch)).await,
            None => Box::pin(self.launch_new(launch)).await,
        }
    }

    /// Gives the allocation a container whose volumes others can mount. Returns false if that was cancelled.
    pub(super) async fn create_without_start(
        &mut self,
        spec: &StartSpec,
        commands: &mut Inbox,
    ) -> Result<bool, StartFailure> {
        let previous = self.find_previous(spec).await?;
        if let Some(own) = previous.filter(|previous| previous.alloc == spec.alloc) {
            self.engine.stop(&own).await;
            return Ok(true);
        }

        let launch = &mut Launch { spec, lease: None, commands };
        Ok(self.fetch_files(launch).await? && self.create(launch).await?.is_some())
    }

    /// Fetches the shipped files that a container mounts. Returns false if the start was cancelled.
    async fn fetch_files(&mut self, launch: &mut Launch<'_>) -> Result<bool, StartFailure> {
        let engine = Arc::clone(&self.engine);
        let spec = launch.spec;
        let pulled = list_pulled(&spec.workload);
        let files = engine.report_pulls(self.alloc, pulled, self.events.clone(), engine.fetch_files(&spec.workload));
        Ok(self.await_or_cancel(files, launch).await.transpose()?.is_some())
    }

    /// Finds the container of the replica's last run on this host, and removes the allocation's older ones.
    async fn find_previous(&self, spec: &StartSpec) -> Result<Option<ContainerInfo>, StartFailure> {
        for alloc in std::iter::once(&self.alloc).chain(&spec.reuse.allocs) {
            let mut found = self.engine.list(Some(*alloc)).await?;
            let newest = self.engine.take_newest_started(&mut found).await;
            for old in found {
                if !self.engine.stop_and_remove(&old).await {
                    let text = format!("run {} of this replica could not be removed", old.attempt);
                    return Err(StartFailure::Other(text));
                }
            }
            if newest.is_some() {
                return Ok(newest);
            }
            // A user has removed the container.
            if let Some(run) = self.engine.dirs.find_run_of(*alloc) {
                self.engine.set_run(&run.container, None).await;
            }
        }
        Ok(None)
    }

    /// Starts a stopped container again, or else a new one. If neither starts, the stopped one stays as it was.
    async fn launch_after(
        &mut self,
        previous: ContainerInfo,
        launch: &mut Launch<'_>,
    ) -> Result<Option<Live>, StartFailure> {
        let engine = Arc::clone(&self.engine);
        let is_own = previous.alloc == self.alloc;
        if !is_own {
            output::save(&engine, previous.alloc).await;
        }
        let before = engine.dirs.find_run(&previous.id);
        let restarted = self.launch_again(&previous, launch).await;
        if !matches!(restarted, Ok(Some(_))) {
            engine.set_run(&previous.id, before.clone()).await;
        }
        let misfit = match restarted {
            Ok(live) => return Ok(live),
            Err(ReuseError::Failed(failure)) => return Err(failure),
            Err(ReuseError::Misfit(misfit)) => misfit,
        };

        tracing::info!(replica = %launch.spec.replica, container = previous.id, "needs a new container: {misfit}");
        // The core decides about the container of another allocation.
        if !is_own {
            return Box::pin(self.launch_new(launch)).await;
        }
        engine.begin_setting_aside(&previous).await;
        let launched = Box::pin(self.launch_new(launch)).await;
        if matches!(launched, Ok(Some(_))) {
            tokio::spawn(async move { engine.finish_setting_aside(&previous.id).await });
        } else {
            engine.set_run(&previous.id, before).await;
        }
        launched
    }

    async fn launch_again(
        &mut self,
        previous: &ContainerInfo,
        launch: &mut Launch<'_>,
    ) -> Result<Option<Live>, ReuseError> {
        let id = &previous.id;
        let needs_routes = Box::pin(self.engine.prepare_reuse(previous, launch.spec)).await?;
        self.guards.end_leftover(id).await;
        let abort = match self.run_prepared(id, launch).await {
            Ok(live) => {
                if needs_routes {
                    self.engine.restore_routes(id).await;
                }
                return Ok(Some(live));
            }
            Err(abort) => abort,
        };

        // The engine goes on with a start whose request was cancelled.
        let is_stopped = self.engine.kill(id).await && !matches!(abort, Abort::Cancelled);
        end_lease(&mut launch.lease, is_stopped).await;
        match abort {
            Abort::Engine(StartFailure::Other(why)) if is_stopped => Err(Misfit::Broken(why).into()),
            abort => Ok(abort.into_result()?),
        }
    }

    async fn launch_new(&mut self, launch: &mut Launch<'_>) -> Result<Option<Live>, StartFailure> {
        let Some(id) = self.create(launch).await? else { return Ok(None) };
        let abort = match self.run_prepared(&id, launch).await {
            Ok(live) => return Ok(Some(live)),
            Err(abort) => abort,
        };

        let is_gone = self.engine.remove(&id).await;
        if !is_gone {
            // An engine that has died during the start may have left it running, and nothing would watch it.
            guard::kill_now(&id).await;
        }
        end_lease(&mut launch.lease, is_gone).await;
        abort.into_result()
    }

    /// Creates a container, after pulling its image if need be. Returns none if the start was cancelled.
    async fn create(&mut self, launch: &mut Launch<'_>) -> Result<Option<String>, StartFailure> {
        let engine = Arc::clone(&self.engine);
        let spec = launch.spec;
        match engine.create_container(spec).await {
            Ok(id) => return Ok(Some(id)),
            Err(CreateError::Failed(failure)) => return Err(failure),
            Err(CreateError::NoImage) => {}
        }

        let Workload::Docker(image) = &spec.workload else { return Err(StartFailure::NoDriver) };
        let pull = engine.pull(&image.image, image.may_pull());
        let pull = engine.report_pulls(self.alloc, list_pulled(&spec.workload), self.events.clone(), pull);
        if self.await_or_cancel(pull, launch).await.transpose()?.is_none() {
            return Ok(None);
        }
        engine.create_container(spec).await.map(Some).map_err(|why| match why {
            CreateError::Failed(failure) => failure,
            CreateError::NoImage => StartFailure::Other(format!(
                "image {} was pulled and is not there: does it exist for this platform?",
                image.image
            )),
        })
    }

    /// Starts a container that is ready for it, and runs its hooks.
    async fn run_prepared(&mut self, id: &str, launch: &mut Launch<'_>) -> Result<Live, Abort> {
        let spec = launch.spec;
        let options = saved::needed_later(spec);
        let expected = self.engine.expect_dns_client(&options);
        let started = self.start_container(id, launch).await;
        let _dns = self.engine.register_dns_client(id, &options, expected, None);
        started?;
        self.engine.secure_databases(id, spec).await;
        self.engine.dirs.finish_run_start(id);
        self.post_start(id, launch).await?;

        let stack = Some(spec.replica.service.stack.clone());
        let attempt = spec.attempt;
        let may_be_done = spec.may_be_done;
        let process = ProcessWatch::start(&self.engine, self.alloc, id, may_be_done);
        let lease = launch.lease.take();
        Ok(Live {
            attempt,
            id: id.to_owned(),
            stack,
            stop: None,
            lease,
            has_held_success: false,
            may_be_done,
            options,
            process,
            _dns,
        })
    }

    /// Starts a container, a leased one only after its guard is running.
    async fn start_container(&mut self, id: &str, launch: &mut Launch<'_>) -> Result<(), Abort> {
        let spec = launch.spec;
        self.report_new(id, spec).await.map_err(Abort::Other)?;
        let engine = Arc::clone(&self.engine);
        // While the engine prepared the container, its claim may have been lost or its lease extended.
        let connected = self.await_or_cancel(engine.connect_client(id, spec), launch).await;
        if connected.transpose().map_err(Abort::Other)? != Some(true) {
            return Err(Abort::Cancelled);
        }
        let Some(lease) = &mut launch.lease else {
            return engine.start_container(id, spec).await.map_err(Abort::Engine);
        };
        self.guards.start(id, lease, !spec.keeps_lease).await.map_err(Abort::Other)?;
        engine.pauses.set(self.alloc, lease.permit());
        let started = self.await_or_cancel(engine.start_container(id, spec), launch).await;
        started.ok_or(Abort::Cancelled)?.map_err(Abort::Engine)?;
        // The guard cannot see a container that has already exited, which is no error.
        let is_known = self.guards.find(id).await.is_some()
            || timeout(EXIT_REPORT_TIMEOUT, engine.wait_for_exit(id)).await.is_ok();
        if is_known { Ok(()) } else { Err(Abort::Other(guard::cannot_guard())) }
    }

    /// Runs the `post_start` hooks. Stops the container gracefully if one fails or the start is cancelled.
    async fn post_start(&mut self, id: &str, launch: &mut Launch<'_>) -> Result<(), Abort> {
        let engine = Arc::clone(&self.engine);
        let spec = launch.spec;
        let hooks = hooks::post_start(spec.workload.options());
        if hooks.is_empty() {
            return Ok(());
        }
        let abort = match self.await_or_cancel(engine.run_post_start(id, hooks), launch).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(why)) => Abort::Other(StartFailure::Other(why)),
            None => Abort::Cancelled,
        };
        if engine.signal(id, &spec.stop.signal).await {
            // The caller kills the container if it still runs.
            let _ended = timeout(spec.stop.grace.min(YEAR), engine.wait_for_exit(id)).await;
        }
        Err(abort)
    }

    /// Awaits `work`, which may take minutes, while handling stops and lease extensions. Queued commands are handled
    /// first. Returns none if the start was cancelled.
    async fn await_or_cancel<T>(&mut self, work: impl Future<Output = T>, launch: &mut Launch<'_>) -> Option<T> {
        let attempt = launch.spec.attempt;
        let mut work = std::pin::pin!(work);
        loop {
            let command = tokio::select! {
                biased;
                command = launch.commands.recv() => command,
                done = &mut work => return Some(done),
            };
            match command {
                Some(TaskCommand::Start(again)) if again.attempt == attempt => {}
                // The core repeats it.
                Some(TaskCommand::Guard { .. } | TaskCommand::Resume { .. }) => {}
                Some(TaskCommand::Extend { until, group }) => {
                    if let Some(lease) = &mut launch.lease {
                        lease.extend(until, group).await;
                        self.engine.pauses.set(self.alloc, lease.permit());
                    }
                }
                Some(TaskCommand::Start(other)) => {
                    let failure = StartFailure::Other(format!("run {attempt} of this replica has not ended yet"));
                    self.emit(DriverEvent::StartFailed { alloc: self.alloc, attempt: other.attempt, failure }).await;
                }
                Some(TaskCommand::End(end)) => {
                    self.end = Some(end);
                    return None;
                }
                Some(TaskCommand::Stop(_)) | None => return None,
            }
        }
    }
}

/// Ends the lease of a container that has failed to start. If the engine may still start it, the guard stays, and this
/// waits until the lease has expired.
async fn end_lease(lease: &mut Option<Lease>, is_stopped: bool) {
    match lease {
        Some(lease) if is_stopped => lease.release().await,
        Some(lease) => lease.abandon().await,
        None => {}
    }
}
