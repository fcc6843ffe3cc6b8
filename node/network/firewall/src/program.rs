//! Runs external programs such as `nft` and `iptables`.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::Error;

/// The folders to search after `PATH`. Cron and some service managers leave these folders out of `PATH`.
const SYSTEM_FOLDERS: [&str; 3] = ["/usr/sbin", "/sbin", "/usr/bin"];

#[cfg(test)]
thread_local! {
    /// The arguments and the input of each program that this thread has run.
    pub(crate) static RUNS: std::cell::RefCell<Vec<String>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// A program that is installed on this host.
#[derive(Debug)]
pub(crate) struct Program {
    name: &'static str,
    path: PathBuf,
}

impl Program {
    pub(crate) fn find(name: &'static str) -> Option<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::env::split_paths(&path).chain(SYSTEM_FOLDERS.map(PathBuf::from));
        let mut candidates = folders.filter(|folder| folder.is_absolute()).map(|folder| folder.join(name));
        candidates.find(|path| path.is_file()).map(|path| Self { name, path })
    }

    pub(crate) fn nft() -> Result<Self, Error> {
        Self::find("nft").ok_or(Error::NoNft)
    }

    /// Runs the program with `input` on its standard input, and returns its standard output.
    pub(crate) fn run(&self, arguments: &[&str], input: &str) -> Result<String, Error> {
        #[cfg(test)]
        RUNS.with_borrow_mut(|runs| runs.push(format!("{} {}\n{input}", self.name, arguments.join(" "))));
        let failed = |message: String| Error::Program { program: self.name, message };
        let mut command = Command::new(&self.path);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
        let stdin = child.stdin.take();
        // A second thread writes, since the program may fill its output pipes before it has read everything.
        let output = std::thread::scope(|scope| {
            let write = || stdin.map(|mut stdin| stdin.write_all(input.as_bytes()));
            let writer = std::thread::Builder::new().spawn_scoped(scope, write);
            // Without that thread, the program sees an empty input and exits.
            let output = child.wait_with_output();
            writer.and(output)
        });
        let output = output.map_err(|error| failed(error.to_string()))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let complaint = String::from_utf8_lossy(&output.stderr);
        let start = complaint.lines().take(2).collect::<Vec<_>>().join(": ");
        Err(failed(if start.is_empty() { output.status.to_string() } else { start.chars().take(300).collect() }))
    }
}
