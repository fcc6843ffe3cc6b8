//! Starts the workload's main process, or explains why it cannot start.

use std::io::{self, PipeReader};
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use dunlin_host::{open_files, pressure};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::SigSet;
use nix::unistd::setsid;

use super::RunAs;
use super::record::KeepSpec;
use crate::cgroup::CgroupJoiner;

/// Starts the workload in its own session. Standard output and error share one pipe, which preserves their order.
pub(super) fn launch(spec: &mut KeepSpec) -> Result<(u32, PipeReader), String> {
    let (program, arguments) = spec.argv.split_first().ok_or("there is no command to run: give at least a program")?;
    let broken = |error: io::Error| format!("the workload could not be prepared: {error}");
    let (output, input) = io::pipe().map_err(broken)?;
    if let Some(user) = &spec.user {
        // Otherwise the workload could write to its output, but not open it as /dev/stdout.
        fchown(&input, Some(user.uid), Some(user.gid)).map_err(broken)?;
    }
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(&spec.environment).current_dir(&spec.working_dir);
    command.stdin(Stdio::null()).stdout(input.try_clone().map_err(broken)?).stderr(input);
    let joiner = CgroupJoiner::open(&spec.cgroups, spec.cgroups_required)?;
    let switch_user = spec.user.as_ref().map(RunAs::switch_hook);
    let open_files = spec.open_files;
    // SAFETY: this process has one thread, and the closure makes only system calls, without allocating or locking. It
    // writes to open files, changes the signal mask, a limit, the OOM score and the user, and starts a session.
    unsafe {
        command.pre_exec(move || {
            SigSet::empty().thread_set_mask()?;
            setsid()?;
            joiner.enter()?;
            open_files::restore(open_files)?;
            pressure::drop_oom_protection();
            switch_user.as_ref().map_or(Ok(()), |switch| switch())
        });
    }
    let child = command.spawn().map_err(|error| {
        // The `work` link beside the log leads to the replica's own directory.
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        explain(&error, program, &real(&spec.working_dir), &real(&spec.log.with_file_name("work")))
    })?;
    fcntl(&output, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(|error| broken(error.into()))?;
    // Secrets need not stay in memory.
    spec.environment.clear();
    Ok((child.id(), output))
}

/// Explains why a program could not be started in a directory. The text omits the path of the replica's `own`
/// directory: that differs between nodes, and failures of several nodes are grouped by their text.
fn explain(error: &io::Error, program: &str, dir: &Path, own: &Path) -> String {
    if !dir.is_dir() {
        return format!(
            "there is no working directory {} on this node: create it, or leave out working_dir",
            dir.display()
        );
    }
    match error.kind() {
        io::ErrorKind::NotFound if program.contains('/') && !program.starts_with('/') => {
            let is_own = dir.starts_with(own);
            let place = if is_own { "its own directory".to_owned() } else { dir.display().to_string() };
            format!(
                "there is no program {program} in {place}, or no interpreter for it: write its whole path, or set \
                 working_dir (`dunlin run -w`)"
            )
        }
        io::ErrorKind::NotFound if program.contains('/') => {
            format!(
                "there is no program {program} on this node (or the interpreter that its first line names): install it"
            )
        }
        io::ErrorKind::NotFound => format!(
            "there is no program \"{program}\" on this node: install it, or write its whole path (PATH inside is the \
             service's own)"
        ),
        io::ErrorKind::PermissionDenied => {
            format!("{program} may not be run: make it executable (chmod +x) and its directories readable for its user")
        }
        _ => format!("{program} could not be started: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_relative_program_error_names_the_directory() {
        let explanation =
            |program, own| explain(&io::ErrorKind::NotFound.into(), program, Path::new("/"), Path::new(own));
        assert!(explanation("./migrate", "/own").contains("./migrate in /, "));
        assert!(explanation("./migrate", "/").contains("./migrate in its own directory, "));
        assert!(explanation("/migrate", "/").contains("/migrate on this node"));
    }
}
