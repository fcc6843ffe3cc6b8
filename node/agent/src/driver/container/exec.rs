//! What happens inside a running container: commands, as health checks and of people (`dunlin exec`), and what it uses.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::exec::{ResizeExecOptions, StartExecOptions, StartExecResults};
use bollard::models::ExecConfig;
use bollard::query_parameters::StatsOptionsBuilder;
use dunlin_core::contract::EXEC_START_PATIENCE;
use dunlin_gossip::model::AllocId;
use futures_util::{Stream, StreamExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep, timeout_at};

use super::engine::{Engine, State, call, unanswered};
use crate::api::session::{ExecBody, Frame, Size};
use crate::driver::session::{self, Client, GONE, Input};
use crate::driver::usage::Seen;
use crate::driver::{AROUND_PROBE, probe};

/// What is kept of a command's output, to say what went wrong.
const MAX_OUTPUT: usize = 4_096;
/// Between two looks at whether a command whose output has ended has ended itself: at first, and at most.
const LOOK: Duration = Duration::from_millis(20);
const LAST_LOOK: Duration = Duration::from_secs(1);
/// Before the first look at whether a health check has started. Most have ended by then, which saves the call.
const FIRST_START_LOOK: Duration = Duration::from_millis(200);
/// The exit code of what was killed.
const KILLED: i64 = 137;
/// Docker cannot turn detaching off: it holds back the sequence's first key until the next one comes, and the default
/// begins with Ctrl-P. Nobody types this sequence, and few programs use its first key.
const DETACH_KEYS: &str = "ctrl-^,ctrl-@,ctrl-_,ctrl-],ctrl-@,ctrl-],ctrl-_,ctrl-@";
pub(in crate::driver) const SILENT: &str = "the container engine does not answer";

/// What a command says, piece by piece.
type Said = Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>;

impl Engine {
    /// Runs the command of a health check inside the container of an allocation, and kills it after `patience`. That
    /// time counts from the command's start: a slow engine says nothing about the container's health.
    pub(in crate::driver) async fn check_inside(
        &self,
        alloc: AllocId,
        argv: &[String],
        patience: Duration,
    ) -> Result<(), String> {
        let start_by = Instant::now() + EXEC_START_PATIENCE;
        let not_started = || format!("the container engine did not start the command within {EXEC_START_PATIENCE:?}");
        let docker = self.client().map_err(|_| SILENT)?;
        let create = async {
            let turn = self.checks.acquire().await;
            let container = self.running(alloc).await?.ok_or("its container does not run")?;
            let config = ExecConfig {
                attach_stdout: Some(true),
                attach_stderr: Some(true),
                cmd: Some(argv.to_vec()),
                ..ExecConfig::default()
            };
            let made = docker.create_exec(&container, config).await.map_err(|error| unanswered(&error))?;
            Ok::<_, String>((turn, container, made.id))
        };
        let (_turn, container, exec) = timeout_at(start_by, create).await.map_err(|_| not_started())??;
        let too_late = async {
            if timeout_at(start_by, wait_for_start(&docker, &exec)).await.is_err() {
                return not_started();
            }
            sleep(patience).await;
            format!("no answer within {patience:?}")
        };
        let mut run = std::pin::pin!(self.run(&exec, "the command"));
        let why = tokio::select! {
            ended = &mut run => return ended,
            why = too_late => why,
        };
        // The command may have ended in time, and only the engine is late with the news.
        let last_look = async {
            let state = docker.inspect_exec(&exec).await.ok()?;
            if state.running == Some(false) && state.exit_code.is_some() {
                return Some(run.await);
            }
            self.kill_inside(&exec, &container).await;
            None
        };
        timeout_at(start_by + patience + AROUND_PROBE, last_look).await.ok().flatten().unwrap_or(Err(why))
    }

    /// The container of an allocation that runs.
    async fn running(&self, alloc: AllocId) -> Result<Option<String>, String> {
        let found = self.list(Some(alloc)).await.map_err(|failure| format!("{failure:?}"))?;
        Ok(found.last().filter(|found| found.state == State::Running).map(|found| found.id.clone()))
    }

    /// Runs a command that was created, to its end. The error has its name, exit code and last output.
    pub(in crate::driver) async fn run(&self, exec: &str, name: &str) -> Result<(), String> {
        let docker = self.client().map_err(|_| SILENT)?;
        let started = docker.start_exec(exec, None::<StartExecOptions>).await.map_err(|error| unanswered(&error))?;
        let mut said = Vec::new();
        if let StartExecResults::Attached { mut output, .. } = started {
            while let Some(Ok(piece)) = output.next().await {
                said.extend_from_slice(&piece.into_bytes());
                let surplus = said.len().saturating_sub(MAX_OUTPUT);
                said.drain(..surplus);
            }
        }
        let code = code(&docker, exec).await?;
        if code == 0 {
            return Ok(());
        }
        Err(probe::with_last_line(&format!("{name} exited with code {code}"), &said))
    }

    /// Runs a command inside the container of an allocation for a client.
    pub(in crate::driver) async fn exec(
        self: &Arc<Self>,
        alloc: AllocId,
        asked: ExecBody,
        mut client: Client,
    ) -> Result<Input, String> {
        let container = self.running(alloc).await?.ok_or(GONE)?;
        let docker = self.client().map_err(|_| SILENT)?;
        let tty = asked.terminal.is_some();
        let config = ExecConfig {
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(tty),
            detach_keys: Some(DETACH_KEYS.to_owned()),
            console_size: asked.terminal.map(|size| vec![size.rows.into(), size.columns.into()]),
            env: Some(asked.environment.iter().map(|(key, value)| format!("{key}={value}")).collect()),
            cmd: Some(asked.command),
            user: asked.user,
            working_dir: asked.working_dir,
            ..ExecConfig::default()
        };
        let made = call(docker.create_exec(&container, config)).await.map_err(|error| unanswered(&error))?;
        let options = StartExecOptions { tty, ..StartExecOptions::default() };
        let started = call(docker.start_exec(&made.id, Some(options))).await.map_err(|error| unanswered(&error))?;
        let StartExecResults::Attached { output, input } = started else { return Err(SILENT.to_owned()) };
        let engine = Arc::clone(self);
        tokio::spawn(async move {
            match attend(&docker, &made.id, output, &mut client, tty).await {
                Some(Ok(code)) => {
                    let with_replica = code == KILLED && matches!(engine.running(alloc).await, Ok(None));
                    let _gone = client.says.send(session::ended(Some(code), with_replica)).await;
                }
                Some(Err(why)) => drop(client.says.send(Frame::Ended { code: 1, why }).await),
                None => engine.kill_inside(&made.id, &container).await,
            }
        });
        Ok(input)
    }

    /// The engine has no way to end what it runs inside a container, so the kernel is asked, where it is the same one's.
    async fn kill_inside(&self, exec: &str, container: &str) {
        let Ok(docker) = self.client() else { return };
        let Ok(state) = call(docker.inspect_exec(exec)).await else { return };
        let pid = state.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1);
        let Some(pid) = pid.filter(|_| state.running == Some(true)) else { return };
        // Engines in other namespaces count differently: only what the kernel says is this container's is touched.
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        if groups.contains(container) {
            // With what it has begun: runc gives each command a session, and so a group, of its own.
            let group = kill(Pid::from_raw(-pid), Signal::SIGKILL);
            let _gone = group.or_else(|_| kill(Pid::from_raw(pid), Signal::SIGKILL));
        }
    }

    /// What the running container of an allocation has used so far.
    pub(in crate::driver) async fn used(&self, alloc: AllocId) -> Option<Seen> {
        let docker = self.client().ok()?;
        let found = self.list(Some(alloc)).await.ok()?;
        let running = found.last().filter(|found| found.state == State::Running)?;
        let options = StatsOptionsBuilder::default().stream(false).one_shot(true).build();
        let mut answers = std::pin::pin!(docker.stats(&running.id, Some(options)));
        let first = async { answers.next().await.unwrap_or(Err(Error::RequestTimeoutError)) };
        let stats = call(first).await.ok()?;
        let cpu_ns = stats.cpu_stats?.cpu_usage?.total_usage?;
        let memory = stats.memory_stats?;
        let detail = memory.stats.unwrap_or_default();
        let cache = detail.get("inactive_file").or_else(|| detail.get("total_inactive_file")).copied().unwrap_or(0);
        Some(Seen { cpu_us: cpu_ns / 1_000, memory_bytes: memory.usage?.saturating_sub(cache) })
    }
}

/// Returns once a command has a process, or has ended. The engine answers the request to start it before that.
async fn wait_for_start(docker: &Docker, exec: &str) {
    let mut pause = FIRST_START_LOOK;
    loop {
        sleep(pause).await;
        let state = docker.inspect_exec(exec).await.unwrap_or_default();
        if state.pid.is_some_and(|pid| pid > 0) || (state.running == Some(false) && state.exit_code.is_some()) {
            return;
        }
        pause = (pause * 2).min(LAST_LOOK);
    }
}

/// The exit code of a command, once it has ended.
async fn code(docker: &Docker, exec: &str) -> Result<i64, String> {
    let mut pause = LOOK;
    loop {
        let state = docker.inspect_exec(exec).await.map_err(|error| unanswered(&error))?;
        if let (Some(false), Some(code)) = (state.running, state.exit_code) {
            return Ok(code);
        }
        sleep(pause).await;
        pause = (pause * 2).min(LAST_LOOK);
    }
}

/// Passes on what a command says, up to its exit code; none if its client has gone.
async fn attend(
    docker: &Docker,
    exec: &str,
    mut said: Said,
    client: &mut Client,
    mut is_new: bool,
) -> Option<Result<i64, String>> {
    loop {
        tokio::select! {
            piece = said.next() => match piece {
                Some(Ok(piece)) => {
                    client.says.send(frame(piece)).await.ok()?;
                    // Older engines take no size with a command, and none before it runs.
                    if mem::take(&mut is_new) {
                        client.size.mark_changed();
                    }
                }
                // The engine has the last word on how it ended.
                Some(Err(_)) | None => break,
            },
            Ok(()) = client.size.changed() => {
                let Size { columns, rows } = *client.size.borrow_and_update();
                let size = ResizeExecOptions { height: rows, width: columns };
                // One that has just ended needs none.
                let _gone = call(docker.resize_exec(exec, size)).await;
            }
            () = client.says.closed() => return None,
        }
    }
    tokio::select! {
        code = code(docker, exec) => Some(code),
        () = client.says.closed() => None,
    }
}

fn frame(piece: LogOutput) -> Frame {
    match piece {
        LogOutput::StdErr { message } => Frame::Errors(message.into()),
        LogOutput::StdOut { message } | LogOutput::StdIn { message } | LogOutput::Console { message } => {
            Frame::Output(message.into())
        }
    }
}
