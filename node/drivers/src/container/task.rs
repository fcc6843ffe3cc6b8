//! The task of one container allocation, which starts, watches and stops its container.
//!
//! The engine holds the state: labels show who owns a container, and its status shows how it exited. An allocation has
//! one container, which each of its runs starts again. It may take that over from an earlier allocation of its replica.
//!
//! A leased container has a guard ([`guard`]) from before its start until its exit. Without one it is killed,
//! also if a user starts it again.

mod ending;
mod guarding;
mod launch;
mod live;
mod output;
mod reports;
mod restarted;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{Adopted, DriverEvent, Exit, StartFailure, StartSpec};
use dunlin_gossip::model::{AllocId, StopPolicy};
use live::Live;
pub(crate) use output::send;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::calls::CALL_TIMEOUT;
use super::engine::{ContainerInfo, Engine, RETRY_PAUSE, State};
use super::guard::{self, GuardNews, Guards};
use super::hooks;
use super::main_process::ProcessWatch;
use super::pauses::Permit;
use super::saved;
use crate::keeper::guard::RESTART_WINDOW;
use crate::keeper::record;
use crate::{End, TaskCommand};

/// The interval at which SIGKILL is repeated until a container exits.
const KILL_INTERVAL: Duration = Duration::from_secs(5);
/// How long the engine may take to report that a container has exited.
const EXIT_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Effectively unlimited.
const YEAR: Duration = Duration::from_secs(31_536_000);

/// The state of one container allocation's task.
#[derive(Debug)]
pub(crate) struct ContainerTask {
    engine: Arc<Engine>,
    guards: Arc<Guards>,
    events: mpsc::Sender<DriverEvent>,
    alloc: AllocId,
    live: Option<Live>,
    last: Option<(u32, Exit)>,
    /// An exit of the live container that may be the first half of a `docker restart`.
    unconfirmed_exit: Option<(Exit, Instant)>,
    /// True if the last container got a guard, and the core has not taken that away.
    needs_guard: bool,
    /// Kills the containers of ended runs if a user starts them.
    ended_watch: JoinSet<()>,
    /// Reports the facts about an adopted container.
    inspection: JoinSet<()>,
    /// Set once the claim has ended, until the container has exited.
    end: Option<End>,
    /// Another node's name server. When it changes, the container's `resolv.conf` is updated.
    name_servers: watch::Receiver<Option<IpAddr>>,
}

enum Wake {
    Exited(Exit),
    Command(TaskCommand),
    Overdue,
    Guard(GuardNews),
    /// The name servers have changed.
    NameServerChanged,
}

type Inbox = mpsc::UnboundedReceiver<TaskCommand>;

impl ContainerTask {
    pub(crate) fn new(
        engine: Arc<Engine>,
        guards: Arc<Guards>,
        events: mpsc::Sender<DriverEvent>,
        alloc: AllocId,
    ) -> Self {
        let name_servers = engine.resolvers.watch_servers();
        Self {
            engine,
            guards,
            events,
            alloc,
            live: None,
            last: None,
            unconfirmed_exit: None,
            needs_guard: false,
            ended_watch: JoinSet::new(),
            inspection: JoinSet::new(),
            end: None,
            name_servers,
        }
    }

    /// Adopts a container of an earlier agent. Includes its exit status if the engine reports one by `until`.
    pub(crate) async fn adopt(mut self, found: ContainerInfo, until: Instant) -> (Self, Adopted) {
        let alloc = found.alloc;
        let attempt = found.attempt;
        let network_address = found.interfaces.address();
        // A host shutdown may have stopped the container, so an exit from an earlier boot is never final.
        let is_older = !found.boot.is_empty() && record::boot_id().is_ok_and(|boot| boot != found.boot);
        let exit = match found.state {
            State::Running => None,
            State::Created | State::Exited => match timeout_at(until, self.engine.exit_status(&found.id)).await {
                Ok(Ok(Some(exit))) if is_older && (exit.is_success() || found.may_be_done) => Some(Exit::Lost),
                Ok(Ok(exit)) => exit,
                // The task reads the status later. If the container never started, that would be a false 0.
                Ok(Err(_)) | Err(_) => (found.state == State::Created || is_older).then_some(Exit::Lost),
            },
        };
        // An exit behind the fence has to wait for the end of the pause, so its run counts as running.
        let is_held = exit.is_some_and(|exit| exit != Exit::Lost) && self.guards.has_paused(&found.id).await;
        let exit = if is_held { None } else { exit };
        self.needs_guard = self.engine.was_guarded(alloc).await;
        match exit {
            Some(exit) => {
                self.last = Some((attempt, exit));
                let engine = Arc::clone(&self.engine);
                tokio::spawn(async move { engine.record_file_states(&found.id).await });
            }
            None => {
                self.live = Some(self.track(found).await);
                self.save_running().await;
            }
        }
        if self.live.as_ref().is_some_and(|live| live.lease.is_some()) {
            // Version 0.4.0 has recorded no guards.
            self.record_guard().await;
        } else {
            self.watch_ended();
        }
        (self, Adopted { alloc, attempt, instance: None, exit, network_address })
    }

    /// Starts tracking a running container.
    async fn track(&self, found: ContainerInfo) -> Live {
        let lease = self.guards.find(&found.id).await;
        let is_unguarded = (found.is_leased || self.needs_guard) && lease.is_none();
        let ContainerInfo { attempt, id, stack, may_be_done, interfaces, .. } = found;
        if interfaces.needs_routes() {
            let engine = Arc::clone(&self.engine);
            let id = id.clone();
            tokio::spawn(async move { engine.restore_routes(&id).await });
        }
        let options = self.engine.load_options(self.alloc).await;
        let _dns = self.engine.register_dns_client(&id, &options, self.engine.expect_dns_client(&options), None);
        let process = ProcessWatch::start(&self.engine, self.alloc, &id, may_be_done);
        let mut live = Live {
            attempt,
            id,
            stack,
            stop: None,
            lease,
            has_held_success: false,
            may_be_done,
            options,
            process,
            _dns,
        };
        if is_unguarded {
            live.kill_unguarded().await;
        }
        live
    }

    /// Runs until the allocation is forgotten or the drivers are dropped.
    pub(crate) async fn run(mut self, mut commands: Inbox, retire: impl Fn(AllocId, &Inbox) -> bool + Send) {
        if let Some(live) = &self.live {
            self.inspection = self.report_adopted(live.attempt, &live.id);
        }
        loop {
            if self.live.is_none()
                && let Some(end) = self.end.take()
                && self.finish(end).await
            {
                self.engine.pauses.forget(self.alloc);
                if retire(self.alloc, &commands) {
                    return;
                }
                self.last = None;
                self.watch_ended();
            }
            self.publish_permit();
            let wake = match &mut self.live {
                None => match commands.recv().await {
                    Some(command) => Wake::Command(command),
                    None => return,
                },
                // The writes of the run may be set aside, so its success would be a false result.
                Some(live) if live.has_held_success && (live.stop.is_some() || live.lease.is_none()) => {
                    Wake::Exited(Exit::Signal(libc::SIGKILL))
                }
                Some(live) => {
                    let is_running = !live.has_held_success;
                    let deadline = live.deadline();
                    let may_restart = live.may_restart();
                    let exit =
                        self.engine.wait_for_final_exit(self.alloc, &live.id, may_restart, &mut self.unconfirmed_exit);
                    tokio::select! {
                        biased;
                        exit = exit, if is_running => Wake::Exited(exit),
                        () = live.process.wait_until_lost(), if is_running => Wake::Exited(Exit::Lost),
                        command = commands.recv() => match command {
                            Some(command) => Wake::Command(command),
                            None => return,
                        },
                        news = guard::wait_for_news(&mut live.lease) => Wake::Guard(news),
                        Ok(()) = self.name_servers.changed() => Wake::NameServerChanged,
                        () = sleep_until(deadline) => Wake::Overdue,
                    }
                }
            };
            match wake {
                Wake::Exited(exit) => self.hold_or_report_exit(exit).await,
                Wake::Command(TaskCommand::Start(spec)) => self.start(*spec, &mut commands).await,
                Wake::Command(TaskCommand::Stop(policy)) => self.stop(&policy).await,
                Wake::Command(TaskCommand::Extend { until, group }) => {
                    if let Some(Live { lease: Some(lease), .. }) = &mut self.live {
                        lease.extend(until, group).await;
                    }
                }
                Wake::Command(TaskCommand::Guard { attempt, until }) => self.set_guard(attempt, until).await,
                Wake::Command(TaskCommand::Resume { attempt, until }) => self.resume(attempt, until).await,
                Wake::Command(TaskCommand::End(end)) => self.end(end).await,
                Wake::Overdue => self.on_overdue(),
                Wake::Guard(news) => self.on_guard_news(news).await,
                Wake::NameServerChanged => {
                    if let Some(Live { attempt, id, stack: Some(stack), options, _dns, .. }) = &mut self.live {
                        // The container may have a new address, by which the DNS server must know it.
                        let expected = self.engine.expect_dns_client(options);
                        *_dns = self.engine.register_dns_client(id, options, expected, Some(std::mem::take(_dns)));
                        self.engine.update_resolv_conf(self.alloc, *attempt, stack, options).await;
                    }
                }
            }
        }
    }

    /// Records the running container on disk. A leased one is left out: no agent may adopt it without the engine.
    async fn save_running(&self) {
        let running = self.live.as_ref().filter(|live| live.lease.is_none() && live.stop.is_none()).map(|live| {
            let Live { attempt, id, stack, may_be_done, .. } = live;
            saved::Running { attempt: *attempt, id: id.clone(), stack: stack.clone(), may_be_done: *may_be_done }
        });
        self.engine.save_running(self.alloc, running).await;
    }

    async fn emit(&self, event: DriverEvent) {
        // Sending fails only while the agent is shutting down. The next agent asks the engine.
        let _ending = self.events.send(event).await;
    }

    async fn start(&mut self, spec: StartSpec, commands: &mut Inbox) {
        let alloc = self.alloc;
        let attempt = spec.attempt;
        self.end = None;
        let event = match (&self.live, self.last) {
            (Some(live), _) if live.attempt == attempt => DriverEvent::Started { alloc, attempt, instance: None },
            (Some(live), _) => {
                let text = format!("run {} of this replica has not ended yet", live.attempt);
                DriverEvent::StartFailed { alloc, attempt, failure: StartFailure::Other(text) }
            }
            (None, Some((last, exit))) if last == attempt => DriverEvent::Exited { alloc, attempt, exit },
            (None, _) if spec.creates_only => {
                let created = Box::pin(self.create_without_start(&spec, commands)).await;
                self.engine.finish_start(alloc, matches!(created, Ok(true))).await;
                if created.is_ok() {
                    self.last = Some((attempt, Exit::Lost));
                }
                match created {
                    Ok(true) => DriverEvent::Created { alloc, attempt },
                    Ok(false) => DriverEvent::Exited { alloc, attempt, exit: Exit::Lost },
                    Err(failure) => self.describe_failed_start(attempt, failure).await,
                }
            }
            (None, _) => {
                self.engine.pauses.set(alloc, Permit::Unlimited);
                self.engine.save_stopped(alloc, None).await;
                let launched = self.launch_with_retry(&spec, commands).await;
                let has_started = matches!(launched, Ok(Some(_)));
                self.engine.finish_start(alloc, has_started).await;
                if !has_started {
                    self.engine.pauses.end_run(alloc);
                }
                match launched {
                    Ok(Some(live)) => {
                        self.live = Some(live);
                        self.save_running().await;
                        self.record_guard().await;
                        DriverEvent::Started { alloc, attempt, instance: None }
                    }
                    Ok(None) => {
                        self.last = Some((attempt, Exit::Lost));
                        DriverEvent::Exited { alloc, attempt, exit: Exit::Lost }
                    }
                    Err(failure) => self.describe_failed_start(attempt, failure).await,
                }
            }
        };
        self.emit(event).await;
    }

    async fn describe_failed_start(&self, attempt: u32, failure: StartFailure) -> DriverEvent {
        // If the engine has gone away since the last ping, the replica is not at fault.
        let lacks_engine = matches!(failure, StartFailure::Other(_)) && self.engine.is_gone().await;
        let failure = if lacks_engine { StartFailure::NoDriver } else { failure };
        DriverEvent::StartFailed { alloc: self.alloc, attempt, failure }
    }

    async fn stop(&mut self, policy: &StopPolicy) {
        let Some(live) = self.live.as_mut() else {
            let (attempt, exit) = self.last.unwrap_or((0, Exit::Lost));
            self.emit(DriverEvent::Exited { alloc: self.alloc, attempt, exit }).await;
            return;
        };
        // A graceful stop would write.
        if live.may_be_paused() {
            return live.kill().await;
        }
        // A container cannot use its grace period while it is paused for a copy.
        let pause = if policy.grace.is_zero() { Duration::ZERO } else { self.engine.freezes.long_pause_left() };
        let policy = &StopPolicy { grace: policy.grace.saturating_add(pause), ..policy.clone() };
        let hooks = hooks::pre_stop(&live.options).to_vec();
        if !hooks.is_empty() && live.stop.is_none() && !policy.grace.is_zero() {
            return live.stop_after_hooks(&self.engine, hooks, policy);
        }
        let by = Instant::now() + policy.grace.min(YEAR);
        let kill_at = live.stop.as_ref().map_or(by, |before| before.kill_at.min(by));
        live.stop_with(&self.engine, &policy.signal, kill_at);
    }

    /// Kills a container whose grace period is over.
    fn on_overdue(&mut self) {
        if let Some(live) = self.live.as_mut().filter(|live| live.stop.is_some()) {
            live.stop_with(&self.engine, "SIGKILL", Instant::now() + KILL_INTERVAL);
        }
    }

    async fn end(&mut self, end: End) {
        self.end = Some(end);
        match &mut self.live {
            Some(live) if live.may_be_paused() => live.kill().await,
            Some(live) => live.stop_with(&self.engine, "SIGKILL", Instant::now() + KILL_INTERVAL),
            None => {}
        }
    }

    async fn on_exit(&mut self, exit: Exit) {
        let Some(live) = self.live.take() else { return };
        self.engine.pauses.end_run(self.alloc);
        let exit = match exit != Exit::Lost && live.may_be_done && live.stop.is_none() {
            true => self.verify_exit(&live.id, exit, live.process.needs_exit_code()).await,
            false if exit.is_kill() && live.stop.is_none() && self.is_out_of_memory(&live.id).await => {
                Exit::OutOfMemory
            }
            false => exit,
        };
        self.last = Some((live.attempt, exit));
        self.unconfirmed_exit = None;
        self.watch_ended();
        self.save_running().await;
        self.engine.record_file_states(&live.id).await;
        // The core must know of the data before it lets another node start the replica.
        for written in self.engine.implicit.find_writes_of(self.alloc).await {
            self.emit(DriverEvent::Written(Box::new(written))).await;
        }
        self.emit(DriverEvent::Exited { alloc: self.alloc, attempt: live.attempt, exit }).await;
        let has_died_in_pause = live.may_be_paused() && live.stop.is_none();
        let Some(mut lease) = live.lease else { return };
        if !has_died_in_pause {
            return lease.release().await;
        }
        // `docker restart` may be about to start a paused container again, which its guard then has to kill.
        tokio::spawn(async move {
            sleep(RESTART_WINDOW).await;
            lease.release().await;
        });
    }

    /// True if the engine reports in time that the kernel killed a container for lack of memory.
    async fn is_out_of_memory(&self, id: &str) -> bool {
        matches!(timeout(EXIT_REPORT_TIMEOUT, self.engine.exit_status(id)).await, Ok(Ok(Some(Exit::OutOfMemory))))
    }

    /// Verifies an exit that may be final, and that this agent did not request. An engine shutdown may have caused it;
    /// the engine is then away for a while and returns with a new run id. If that is unclear at the timeout, the exit
    /// counts as lost: running a job twice is better than never. Without `awaits_engine`, it counts as lost at once.
    async fn verify_exit(&self, id: &str, exit: Exit, awaits_engine: bool) -> Exit {
        let confirmed = async {
            loop {
                match self.engine.exit_status(id).await {
                    Ok(ended) => break ended.unwrap_or(exit),
                    Err(_) if awaits_engine => sleep(RETRY_PAUSE).await,
                    Err(_) => break Exit::Lost,
                }
            }
        };
        timeout(CALL_TIMEOUT, confirmed).await.unwrap_or(Exit::Lost)
    }
}
