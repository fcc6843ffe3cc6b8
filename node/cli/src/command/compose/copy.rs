//! `dunlin compose cp`: copies files between this machine and containers, by the rules of `docker cp`.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use dunlin_api::session::{Operation, PathKind, PathStatus};

use super::containers::{self, Container};
use super::operation;
use super::stack::Stack;
use crate::args::compose::{Cp, ProjectChoice};
use crate::client::Client;
use crate::failure::Failure;

/// The name of a tar archive on standard input or output.
const STREAM: &str = "-";

pub(super) fn run(client: &Client, choice: &ProjectChoice, args: &Cp) -> Result<(), Failure> {
    let open = |service: &str| Stack::open(client, choice, &[service.to_owned()]);
    match (split(&args.source), split(&args.destination)) {
        (Some((service, path)), None) => {
            let container = containers::find_running(&open(service)?, args.index)?;
            download(client, &container, path, args)
        }
        (None, Some((service, path))) => {
            let stack = open(service)?;
            let all = containers::list_running(&stack, args.index)?;
            if args.source == STREAM && all.len() > 1 {
                return Err(Failure::usage("standard input can go to only one container", "choose it with --index N"));
            }
            if args.index.is_none() {
                containers::warn_of_absent(&containers::list(&stack)?);
            }
            for container in all {
                upload(client, &container, path, args)?;
                stack.report(&format!("copied {} to {}:{path}", args.source, container.name()));
            }
            Ok(())
        }
        (None, None) | (Some(_), Some(_)) => {
            Err(Failure::usage("exactly one of the two paths must be in a container", "write it as SERVICE:PATH"))
        }
    }
}

/// Splits `SERVICE:PATH`. A path that begins with `/` or `.` is local, even if it has a colon.
fn split(argument: &str) -> Option<(&str, &str)> {
    argument.split_once(':').filter(|_| !argument.starts_with(['/', '.']))
}

/// True if a path stands for the content of a folder, without the folder itself.
fn means_content(path: &str) -> bool {
    let last = path.trim_end_matches('/').rsplit('/').next();
    matches!(last, Some("." | ""))
}

/// Finds a path in a container. With `follows_link`, the result is that of a link's target.
fn stat(
    client: &Client,
    container: &Container,
    path: &str,
    follows_link: bool,
) -> Result<(String, Option<PathKind>), Failure> {
    match operation::ask(client, container, Operation::Stat(path.to_owned()))? {
        Some(PathStatus { link_target: Some(target), .. }) if follows_link => stat(client, container, &target, false),
        found => Ok((path.to_owned(), found.map(|status| status.kind))),
    }
}

fn download(client: &Client, container: &Container, source: &str, args: &Cp) -> Result<(), Failure> {
    let (path, kind) = stat(client, container, source, args.follow_link)?;
    let kind = kind.ok_or_else(|| operation::describe(container, format!("there is no {path}")))?;
    let (mut archive, _input) = operation::open(client, container, Operation::Download(path))?;
    let copied = if args.destination == STREAM {
        io::copy(&mut archive, &mut io::stdout().lock()).and_then(|_| io::stdout().flush())
    } else {
        unpack(archive, source, kind, &args.destination, args.archive)
    };
    copied.map_err(|error| Failure::failed(format!("cannot copy {} to {}: {error}", args.source, args.destination)))
}

/// Unpacks the archive of `source` beside its destination, and moves it there once it is whole.
fn unpack(archive: impl Read, source: &str, kind: PathKind, destination: &str, keeps_owners: bool) -> io::Result<()> {
    let mut target = PathBuf::from(destination);
    if let Ok(found) = target.metadata() {
        if !found.is_dir() && !found.is_file() {
            return Err(io::Error::other("the destination is neither a file nor a folder; `-` prints a tar archive"));
        }
        target = target.canonicalize()?;
    }
    let is_folder = target.is_dir();
    let folder = if is_folder { target.clone() } else { target.parent().unwrap_or(&target).join(".") };
    if !folder.is_dir() || (!is_folder && kind == PathKind::Other && destination.ends_with('/')) {
        return Err(io::Error::other("the destination's folder does not exist"));
    }
    if is_folder && !means_content(source) {
        target.extend(Path::new(source).file_name());
    }
    let staging = tempfile::Builder::new().prefix(".dunlin-cp-").tempdir_in(folder)?;
    let mut root = staging.path().join("files");
    let mut archive = tar::Archive::new(archive);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(keeps_owners);
    // A container must not plant a set-user-id program on this machine.
    archive.set_mask(if keeps_owners { 0 } else { 0o6000 });
    // The library reports an error of the stream only as the source of its own.
    archive.unpack(&root).map_err(|error| io::Error::other(describe_chain(&error)))?;
    // An operation reports its failure after the last byte.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    if !means_content(source) {
        let only = fs::read_dir(&root)?.next().ok_or_else(|| io::Error::other("the archive is empty"))?;
        root = only?.path();
    }
    merge(&root, &target)
}

fn describe_chain(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.last().unwrap_or(error).to_string()
}

/// Moves a file, or the content of a folder, to `target`. It follows no link of either side below the target.
fn merge(source: &Path, target: &Path) -> io::Result<()> {
    let named = |error: io::Error| io::Error::other(format!("{}: {error}", target.display()));
    let is_folder = |path: &Path| path.symlink_metadata().is_ok_and(|found| found.is_dir());
    if !is_folder(source) || !is_folder(&target.join("")) {
        return fs::rename(source, target).map_err(named);
    }
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let inner = target.join(entry.file_name());
        if is_folder(&inner) {
            merge(&entry.path(), &inner)?
        } else {
            fs::rename(entry.path(), &inner).map_err(named)?
        }
    }
    Ok(())
}

fn upload(client: &Client, container: &Container, destination: &str, args: &Cp) -> Result<(), Failure> {
    let failure = |why: &dyn std::fmt::Display| {
        Failure::failed(format!("cannot copy {} to {}:{destination}: {why}", args.source, container.name()))
    };
    let unreadable = |error| Failure::failed(format!("cannot read {} on this machine: {error}", args.source));
    let mut source = PathBuf::from(&args.source);
    if args.follow_link && args.source != STREAM {
        source = source.canonicalize().map_err(unreadable)?;
    }
    let is_folder = args.source == STREAM || source.symlink_metadata().map_err(unreadable)?.is_dir();
    let (path, kind) = stat(client, container, destination, true)?;
    let path = Path::new("/").join(path);
    let (folder, name) = match kind {
        Some(PathKind::Folder) if means_content(&args.source) => (&*path, OsStr::new(".")),
        Some(PathKind::Folder) => (&*path, Path::new(&args.source).file_name().unwrap_or_else(|| OsStr::new("."))),
        Some(PathKind::Other) if is_folder => return Err(failure(&"the destination is a file")),
        None if args.source == STREAM || (!is_folder && destination.ends_with('/')) => {
            return Err(failure(&"there is no such folder"));
        }
        Some(PathKind::Other) | None => path.parent().zip(path.file_name()).ok_or_else(|| failure(&"invalid path"))?,
    };
    let upload = Operation::Upload { folder: folder.display().to_string(), is_for_user: args.archive };
    let (mut output, mut input) = operation::open(client, container, upload)?;
    let sent = if args.source == STREAM {
        io::copy(&mut io::stdin().lock(), &mut input).map(drop)
    } else {
        pack(&source, Path::new(name), &mut input)
    };
    // If the connection is closed, the output says why.
    match sent.and_then(|()| input.finish()) {
        Err(error) if !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
            Err(failure(&error))
        }
        Ok(()) | Err(_) => io::copy(&mut output, &mut io::sink()).map(drop).map_err(|error| failure(&error)),
    }
}

/// Writes a file or folder as a tar archive in which it has this name.
fn pack(source: &Path, name: &Path, to: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(BufWriter::with_capacity(64 * 1024, to));
    archive.follow_symlinks(false);
    // Docker's engine does not read this form of sparse files in every version.
    archive.sparse(false);
    if source.symlink_metadata()?.is_dir() {
        archive.append_dir_all(name, source)?;
    } else {
        archive.append_path_with_name(source, name)?;
    }
    archive.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// The archive of a folder `site` with the file `sub/page`, under this name.
    fn site_as(name: &str) -> Vec<u8> {
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir(dir.path().join("sub")).expect("a folder");
        fs::write(dir.path().join("sub/page"), "new").expect("a file");
        let mut archive = Vec::new();
        pack(dir.path(), Path::new(name), &mut archive).expect("an archive");
        archive
    }

    fn unpack_to(archive: &[u8], source: &str, destination: &Path) -> io::Result<()> {
        unpack(archive, source, PathKind::Folder, destination.to_str().expect("text"), false)
    }

    #[test]
    fn folder_goes_into_an_existing_destination_and_becomes_a_new_one() {
        for (source, name, destination, expected) in [
            ("/site", "site", "", "site/sub/page"),
            ("/site", "site", "copy", "copy/sub/page"),
            ("/site/.", ".", "", "sub/page"),
            ("/site/.", ".", "copy", "copy/sub/page"),
        ] {
            let dir = tempfile::tempdir().expect("a folder");
            unpack_to(&site_as(name), source, &dir.path().join(destination)).expect(source);
            assert_eq!(fs::read_to_string(dir.path().join(expected)).expect(expected), "new");
            assert_eq!(fs::read_dir(dir.path()).expect("a folder").count(), 1, "nothing else is left");
        }
    }

    #[test]
    fn broken_archive_leaves_the_destination_unchanged() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir(dir.path().join("sub")).expect("a folder");
        fs::write(dir.path().join("sub/page"), "old").expect("a file");
        assert!(unpack_to(&site_as(".")[..3 * 512 + 1], "/site/.", dir.path()).is_err());
        assert_eq!(fs::read_to_string(dir.path().join("sub/page")).expect("a file"), "old");
    }

    #[test]
    fn special_file_is_not_replaced() {
        let dir = tempfile::tempdir().expect("a folder");
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let refused = unpack_to(&site_as("site"), "/site", &pipe).expect_err("it is a pipe");
        assert!(refused.to_string().contains("neither a file nor a folder"), "{refused}");
    }

    #[test]
    fn link_in_the_destination_is_not_followed() {
        let dir = tempfile::tempdir().expect("a folder");
        let outside = tempfile::tempdir().expect("a folder");
        symlink(outside.path(), dir.path().join("sub")).expect("a link");
        assert!(unpack_to(&site_as("."), "/site/.", dir.path()).is_err());
        assert!(!outside.path().join("page").exists());
    }
}
