//! Starts the user's browser at the one-time link.
//!
//! Every user can read a command line, so the browser gets the path of a private file that redirects to the link.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::command::logs::note;
use crate::render::now_ms;

/// How long the browser may take to read the file.
const FILE_LIFETIME: Duration = Duration::from_secs(60);

/// Starts `$BROWSER`, or `xdg-open` on a desktop. Without either, the user has the printed link.
pub(super) fn open(link: &str) {
    let has_desktop = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    let Some(program) = variable("BROWSER").or_else(|| has_desktop.then(|| "xdg-open".into())) else { return };
    let directory = variable("XDG_RUNTIME_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    let file = directory.join(format!("dunlin-ui-{}-{}.html", std::process::id(), now_ms()));
    let mut command = Command::new(&program);
    // In its own process group, the browser survives the Ctrl-C that stops this command.
    command.arg(&file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    let started = write_redirect(&file, link).and_then(|()| command.spawn());
    if let Err(error) = &started {
        note(&format!("cannot start {}: {error}; open the link yourself", program.display()));
    }
    std::thread::spawn(move || {
        std::thread::sleep(FILE_LIFETIME);
        let _ignored = std::fs::remove_file(file);
        started.and_then(|mut browser| browser.wait())
    });
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

fn write_redirect(path: &Path, link: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, r#"<!doctype html><meta http-equiv="refresh" content="0;url={link}"><a href="{link}">dunlin</a>"#)
}
