//! The program's files: binary, units, manual pages and completions.
//!
//! An installation lists the files and folders that it has created in a manifest. So a later version can remove exactly
//! those, including the pages of commands that it no longer has.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use clap_complete::Shell;
use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};

use super::layout::{AGENT_UNIT, Layout, PROCESSES_UNIT};
use crate::failure::Failure;
use crate::manual;
use crate::saved_text;

/// The prefix of an installation without a package. The unit files name the binary below it.
const LOCAL: &str = "/usr/local";
/// The manifest, below the prefix. Each line is a path below the prefix, and those of folders end with a slash.
const MANIFEST: &str = "share/dunlin/manifest";
const BINARY: &str = "bin/dunlin";
const OWN_BINARY: &str = "/proc/self/exe";

const UNITS: [(&str, &str); 3] = [
    (AGENT_UNIT, include_str!("../../../../packaging/systemd/dunlin.service")),
    (PROCESSES_UNIT, include_str!("../../../../packaging/systemd/dunlin-processes.service")),
    ("dunlin-shutdown.target", include_str!("../../../../packaging/systemd/dunlin-shutdown.target")),
];

/// The drop-in that makes a unit stop after the agent.
const SHUTDOWN_DROP_IN: &str = include_str!("../../../../packaging/systemd/dunlin-shutdown.conf");
/// The units that get [`SHUTDOWN_DROP_IN`]: all mounts, and all instances of these VPNs.
const NEEDED_AT_SHUTDOWN: [&str; 7] = [
    "mount",
    "wg-quick@.service",
    "openvpn@.service",
    "openvpn-client@.service",
    "openvpn-server@.service",
    "tinc@.service",
    "nebula@.service",
];

/// The units, manual pages and completions for a prefix, each with its path below that prefix.
fn generate(prefix: &str) -> Result<Vec<(String, Vec<u8>)>, Failure> {
    let binary = |prefix| format!("{prefix}/{BINARY}");
    let unit = |(name, text): (&str, &str)| {
        (format!("lib/systemd/system/{name}"), text.replace(&binary(LOCAL), &binary(prefix)).into_bytes())
    };
    let drop_ins = NEEDED_AT_SHUTDOWN
        .map(|name| (format!("lib/systemd/system/{name}.d/dunlin.conf"), SHUTDOWN_DROP_IN.as_bytes().to_vec()));
    // Debian's zsh searches `site-functions` only below /usr/local.
    let zsh = if prefix == LOCAL { "site-functions" } else { "vendor-completions" };
    let completions = [
        ("share/bash-completion/completions/dunlin".to_owned(), manual::completions(Shell::Bash)),
        ("share/fish/vendor_completions.d/dunlin.fish".to_owned(), manual::completions(Shell::Fish)),
        (format!("share/zsh/{zsh}/_dunlin"), manual::completions(Shell::Zsh)),
    ];
    let pages = manual::pages().map_err(|error| Failure::failed(format!("cannot render the manual: {error}")))?;
    let pages = pages.into_iter().map(|(name, page)| (format!("share/man/man1/{name}"), page));
    Ok(UNITS.into_iter().map(unit).chain(drop_ins).chain(completions).chain(pages).collect())
}

/// Writes the files that a package has besides the binary.
pub(crate) fn write_package_files(root: &Path) -> Result<(), Failure> {
    for (path, content) in generate("/usr")? {
        write_if_changed(&root.join("usr").join(path), &content, 0o644)?;
    }
    Ok(())
}

/// Fails if a hand-written unit would hide the installed one. It may run a node in another data directory.
pub(super) fn reject_overriding_units(layout: &Layout) -> Result<(), Failure> {
    let Some(unit) = UNITS.iter().map(|(name, _)| layout.admin_unit(name)).find(|unit| unit.exists()) else {
        return Ok(());
    };
    let remedy = "delete it, and keep your own settings in a drop-in (`systemctl edit dunlin`)";
    Err(Failure::usage(format!("{} is a unit that `dunlin install` did not write", unit.display()), remedy))
}

/// True if `dunlin install` has put files below `/usr/local`.
pub(super) fn has_manifest(layout: &Layout) -> bool {
    layout.path(LOCAL).join(MANIFEST).exists()
}

/// True if the file exists and its content differs from the running binary.
pub(super) fn is_other_binary(path: &Path) -> Result<bool, Failure> {
    if !path.exists() {
        return Ok(false);
    }
    let own = Path::new(OWN_BINARY);
    Ok(fs::read(path).map_err(io_failure("read", path))? != fs::read(own).map_err(io_failure("read", own))?)
}

/// Installs this binary and its files. Returns true if the binary or a unit has changed.
pub(super) fn install(layout: &Layout) -> Result<bool, Failure> {
    let prefix = layout.path(LOCAL);
    let own = Path::new(OWN_BINARY);
    let mut files = generate(LOCAL)?;
    files.push((BINARY.to_owned(), fs::read(own).map_err(io_failure("read", own))?));

    let mut manifest: BTreeSet<String> = files.iter().map(|(path, _)| path.clone()).collect();
    let parents =
        manifest.iter().map(String::as_str).chain([MANIFEST]).flat_map(|path| Path::new(path).ancestors().skip(1));
    let missing = parents.filter(|folder| !folder.as_os_str().is_empty() && !prefix.join(folder).exists());
    let new_folders: Vec<String> = missing.map(|folder| format!("{}/", folder.display())).collect();
    manifest.extend(new_folders);
    for path in read_manifest(&prefix)? {
        if path.ends_with('/') {
            manifest.insert(path);
        } else if !manifest.contains(&path) {
            remove_file(&prefix.join(path))?;
        }
    }
    // The manifest comes first, so that an interrupted installation can be removed too.
    let lines: String = manifest.iter().flat_map(|path| [path, "\n"]).collect();
    write_if_changed(&prefix.join(MANIFEST), lines.as_bytes(), 0o644)?;

    let mut needs_restart = false;
    for (path, content) in &files {
        let has_changed = write_if_changed(&prefix.join(path), content, if path == BINARY { 0o755 } else { 0o644 })?;
        needs_restart |= has_changed && !path.starts_with("share/");
    }
    Ok(needs_restart)
}

/// Removes the files of the manifest, and its folders unless something else is in them by now.
pub(super) fn remove(layout: &Layout) -> Result<(), Failure> {
    let prefix = layout.path(LOCAL);
    let (folders, files): (Vec<String>, Vec<String>) =
        read_manifest(&prefix)?.into_iter().partition(|path| path.ends_with('/'));
    for path in files.iter().map(String::as_str).chain([MANIFEST]) {
        remove_file(&prefix.join(path))?;
    }
    // An interrupted `dunlin upgrade` leaves `.dunlin.<node>.new` beside the binary.
    for entry in fs::read_dir(prefix.join("bin")).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(".dunlin.") && name.contains(".new")) {
            remove_file(&entry.path())?;
        }
    }
    // The manifest is sorted, so a folder comes after its parent.
    for folder in folders.iter().rev() {
        let _in_use = fs::remove_dir(prefix.join(folder));
    }
    Ok(())
}

fn read_manifest(prefix: &Path) -> Result<Vec<String>, Failure> {
    let text = read_if_present(&prefix.join(MANIFEST))?.unwrap_or_default();
    Ok(text.lines().map(str::to_owned).collect())
}

pub(super) fn read_if_present(path: &Path) -> Result<Option<String>, Failure> {
    match saved_text::read_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(io_failure("read", path)),
    }
}

/// Replaces a file atomically, which also works for a running binary. Returns false if it had this content already.
pub(super) fn write_if_changed(path: &Path, content: &[u8], mode: u32) -> Result<bool, Failure> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    let write = || {
        path.parent().map_or(Ok(()), |folder| DirBuilder::new().recursive(true).mode(0o755).create(folder))?;
        AtomicFile::new(path).mode(mode).write(content, Durability::OldOrNew)
    };
    write().map(|()| true).map_err(io_failure("write", path))
}

/// Removes a file, if it exists.
pub(super) fn remove_file(path: &Path) -> Result<(), Failure> {
    ignore_missing(fs::remove_file(path)).map_err(io_failure("remove", path))
}

pub(super) fn io_failure(verb: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot {verb} {}: {error}", path.display()))
}
