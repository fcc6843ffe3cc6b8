//! Runs commands inside a container, for health checks and `dunlin exec`, and samples its resource usage.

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
use dunlin_core::contract::{EXEC_START_PATIENCE, StartFailure};
use dunlin_gossip::model::{AllocId, HostFault};
use futures_util::{Stream, StreamExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep, timeout_at};

use super::calls::{call, describe_error};
use super::engine::{Engine, State};
use crate::session::{self, Client, Input, NOT_RUNNING};
use crate::usage::Sample;
use crate::{ExecCommand, ExecOutput, TerminalSize};
use crate::{PROBE_MARGIN, probe};

/// How long the start of a command may delay a freeze.
const MAX_HOLD_OFF: Duration = Duration::from_secs(5);
/// Bytes of a command's output that are kept for the failure message.
const MAX_OUTPUT: usize = 4_096;
/// The first and the longest interval of polling for a command's exit after its output has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before checking whether a health check has started. Most have finished by then, which saves the call.
const START_CHECK_DELAY: Duration = Duration::from_millis(200);
/// The exit code after SIGKILL.
const KILLED: i64 = 137;
/// The detach keys. Docker cannot turn detaching off, and delays the sequence's first key (Ctrl-P by default) until the
/// next key arrives. Nobody types this sequence, and few programs use its first key.
pub(super) const DETACH_KEYS: &str = "ctrl-^,ctrl-@,ctrl-_,ctrl-],ctrl-@,ctrl-],ctrl-_,ctrl-@";
pub(crate) const ENGINE_UNAVAILABLE: &str = "the container engine does not answer";

/// A command's output stream.
type OutputStream = Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>;

impl Engine {
    /// Runs a health check command inside an allocation's container, and kills it after `time_limit`. That time counts
    /// from the command's start, so that a slow engine does not fail the check.
    pub(crate) async fn check_inside(
        &self,
        alloc: AllocId,
        argv: &[String],
        time_limit: Duration,
    ) -> Result<(), String> {
        let start_by = Instant::now() + EXEC_START_PATIENCE;
        let not_started = || format!("the container engine did not start the command within {EXEC_START_PATIENCE:?}");
        let docker = self.client().map_err(|_| ENGINE_UNAVAILABLE)?;
        let create = async {
            let turn = self.checks.acquire().await;
            let container = self.running_container(alloc).await?.ok_or("its container does not run")?;
            let config = ExecConfig {
                attach_stdout: Some(true),
                attach_stderr: Some(true),
                cmd: Some(argv.to_vec()),
                ..ExecConfig::default()
            };
            let made = docker.create_exec(&container, config).await.map_err(|error| describe_error(&error))?;
            Ok::<_, String>((turn, container, made.id))
        };
        let (_turn, container, exec) = timeout_at(start_by, create).await.map_err(|_| not_started())??;
        let too_late = async {
            if timeout_at(start_by, wait_for_start(&docker, &exec)).await.is_err() {
                return not_started();
            }
            sleep(time_limit).await;
            format!("no answer within {time_limit:?}")
        };
        let mut run = std::pin::pin!(self.run(&exec, "the command"));
        let why = tokio::select! {
            ended = &mut run => return ended,
            why = too_late => why,
        };
        // The command may have exited in time, with the engine reporting it late.
        let last_check = async {
            let state = docker.inspect_exec(&exec).await.ok()?;
            if state.running == Some(false) && state.exit_code.is_some() {
                return Some(run.await);
            }
            self.kill_inside(&exec, &container).await;
            None
        };
        timeout_at(start_by + time_limit + PROBE_MARGIN, last_check).await.ok().flatten().unwrap_or(Err(why))
    }

    /// The id of an allocation's running container.
    pub(super) async fn running_container(&self, alloc: AllocId) -> Result<Option<String>, String> {
        let found = self.list(Some(alloc)).await.map_err(|failure| match failure {
            StartFailure::Other(text) => text,
            StartFailure::NoDriver | StartFailure::PortTaken(..) => HostFault::EngineDown.to_string(),
        })?;
        Ok(found.last().filter(|found| found.state == State::Running).map(|found| found.id.clone()))
    }

    /// Runs a created exec instance to completion. The error has `name`, the exit code and the last line of output.
    pub(crate) async fn run(&self, exec: &str, name: &str) -> Result<(), String> {
        let docker = self.client().map_err(|_| ENGINE_UNAVAILABLE)?;
        self.hold_off_freezes(&docker, exec).await;
        let started =
            docker.start_exec(exec, None::<StartExecOptions>).await.map_err(|error| describe_error(&error))?;
        let mut chunks = Vec::new();
        if let StartExecResults::Attached { mut output, .. } = started {
            while let Some(Ok(piece)) = output.next().await {
                chunks.extend_from_slice(&piece.into_bytes());
                let surplus = chunks.len().saturating_sub(MAX_OUTPUT);
                chunks.drain(..surplus);
            }
        }
        let code = wait_for_exit_code(&docker, exec).await?;
        if code == 0 {
            return Ok(());
        }
        Err(probe::with_last_line(&format!("{name} exited with code {code}"), &chunks))
    }

    /// Runs a command inside the container of an allocation for a client.
    pub(crate) async fn exec(
        self: &Arc<Self>,
        alloc: AllocId,
        request: ExecCommand,
        mut client: Client,
    ) -> Result<Input, String> {
        let container = self.running_container(alloc).await?.ok_or(NOT_RUNNING)?;
        let docker = self.client().map_err(|_| ENGINE_UNAVAILABLE)?;
        let tty = request.terminal.is_some();
        let config = ExecConfig {
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(tty),
            detach_keys: Some(DETACH_KEYS.to_owned()),
            console_size: request.terminal.map(|size| vec![size.rows.into(), size.columns.into()]),
            env: Some(request.environment.iter().map(|(key, value)| format!("{key}={value}")).collect()),
            cmd: Some(request.command),
            user: request.user,
            working_dir: request.working_dir,
            ..ExecConfig::default()
        };
        let made = call(docker.create_exec(&container, config)).await.map_err(|error| describe_error(&error))?;
        let options = StartExecOptions { tty, ..StartExecOptions::default() };
        self.hold_off_freezes(&docker, &made.id).await;
        let started = call(docker.start_exec(&made.id, Some(options))).await.map_err(|error| describe_error(&error))?;
        let StartExecResults::Attached { output, input } = started else { return Err(ENGINE_UNAVAILABLE.to_owned()) };
        let engine = Arc::clone(self);
        tokio::spawn(async move {
            match forward_output(&docker, &made.id, output, &mut client, tty).await {
                Some(Ok(code)) => {
                    let with_replica = code == KILLED && matches!(engine.running_container(alloc).await, Ok(None));
                    let _gone = client.frames.send(session::exit_frame(Some(code), with_replica)).await;
                }
                Some(Err(why)) => {
                    let _gone = client.frames.send(ExecOutput::Ended { code: 1, why }).await;
                }
                None => engine.kill_inside(&made.id, &container).await,
            }
        });
        Ok(input)
    }

    /// Waits for the end of a freeze, and lets no other begin before a command has its process.
    async fn hold_off_freezes(&self, docker: &Docker, exec: &str) {
        let Some(turn) = self.freezes.hold_off().await else { return };
        let docker = docker.clone();
        let exec = exec.to_owned();
        tokio::spawn(async move {
            let _in_time = timeout_at(Instant::now() + MAX_HOLD_OFF, wait_for_start(&docker, &exec)).await;
            drop(turn);
        });
    }

    /// Kills an exec command. The engine's API cannot do that, so this signals the process if it is on this host.
    async fn kill_inside(&self, exec: &str, container: &str) {
        let Ok(docker) = self.client() else { return };
        let Ok(state) = call(docker.inspect_exec(exec)).await else { return };
        let pid = state.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1);
        let Some(pid) = pid.filter(|_| state.running == Some(true)) else { return };
        // An engine in another pid namespace reports other ids, so check that the process is in this container.
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        if groups.contains(container) {
            // Kill its children too: runc gives each command its own session, and so its own process group.
            let group = kill(Pid::from_raw(-pid), Signal::SIGKILL);
            let _gone = group.or_else(|_| kill(Pid::from_raw(pid), Signal::SIGKILL));
        }
    }

    /// Asks the engine for the resource usage of a container.
    pub(crate) async fn sample_usage(&self, id: &str) -> Option<Sample> {
        let docker = self.client().ok()?;
        let options = StatsOptionsBuilder::default().stream(false).one_shot(true).build();
        let mut answers = std::pin::pin!(docker.stats(id, Some(options)));
        let first = async { answers.next().await.unwrap_or(Err(Error::RequestTimeoutError)) };
        let stats = call(first).await.ok()?;
        let cpu_ns = stats.cpu_stats?.cpu_usage?.total_usage?;
        let memory = stats.memory_stats?;
        let detail = memory.stats.unwrap_or_default();
        let cache = detail.get("inactive_file").or_else(|| detail.get("total_inactive_file")).copied().unwrap_or(0);
        Some(Sample { cpu_us: cpu_ns / 1_000, memory_bytes: memory.usage?.saturating_sub(cache) })
    }
}

/// True if a check failed because the engine or its runtime found no room to start the command. runc writes a temporary
/// file for that, and Docker reports its error like output of the command.
pub(crate) fn lacked_room_to_start(failure: &str) -> bool {
    let is_from_engine = failure.contains("OCI runtime") || failure.starts_with("the container engine refused");
    is_from_engine && failure.to_ascii_lowercase().contains("no space left on device")
}

/// Waits until a command has a process or has exited. The engine answers the start request before that.
async fn wait_for_start(docker: &Docker, exec: &str) {
    let mut pause = START_CHECK_DELAY;
    loop {
        sleep(pause).await;
        let state = docker.inspect_exec(exec).await.unwrap_or_default();
        if state.pid.is_some_and(|pid| pid > 0) || (state.running == Some(false) && state.exit_code.is_some()) {
            return;
        }
        pause = (pause * 2).min(MAX_POLL_INTERVAL);
    }
}

/// Waits for a command to exit and returns its exit code.
async fn wait_for_exit_code(docker: &Docker, exec: &str) -> Result<i64, String> {
    let mut pause = POLL_INTERVAL;
    loop {
        let state = docker.inspect_exec(exec).await.map_err(|error| describe_error(&error))?;
        if state.running == Some(false)
            && let Some(code) = state.exit_code
        {
            return Ok(code);
        }
        sleep(pause).await;
        pause = (pause * 2).min(MAX_POLL_INTERVAL);
    }
}

/// Forwards a command's output and returns its exit code. Returns none if the client has disconnected.
async fn forward_output(
    docker: &Docker,
    exec: &str,
    mut chunks: OutputStream,
    client: &mut Client,
    mut is_new: bool,
) -> Option<Result<i64, String>> {
    loop {
        tokio::select! {
            piece = chunks.next() => match piece {
                Some(Ok(piece)) => {
                    client.frames.send(frame(piece)).await.ok()?;
                    // Older engines accept a terminal size only once the command is running.
                    if mem::take(&mut is_new) {
                        client.size.mark_changed();
                    }
                }
                // The exit code comes from the engine, even if the stream failed.
                Some(Err(_)) | None => break,
            },
            Ok(()) = client.size.changed() => {
                let TerminalSize { columns, rows } = *client.size.borrow_and_update();
                let size = ResizeExecOptions { height: rows, width: columns };
                // Fails if the command has just exited, which is harmless.
                let _gone = call(docker.resize_exec(exec, size)).await;
            }
            () = client.frames.closed() => return None,
        }
    }
    tokio::select! {
        code = wait_for_exit_code(docker, exec) => Some(code),
        () = client.frames.closed() => None,
    }
}

pub(super) fn frame(piece: LogOutput) -> ExecOutput {
    match piece {
        LogOutput::StdErr { message } => ExecOutput::Stderr(message.into()),
        LogOutput::StdOut { message } | LogOutput::StdIn { message } | LogOutput::Console { message } => {
            ExecOutput::Stdout(message.into())
        }
    }
}
