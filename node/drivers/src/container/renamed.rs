//! Finds the containers that write to a path which had another name when they started.
//!
//! A mount follows its folder through `mv shop store`, but the engine and the cluster know only the old name. So this
//! compares inodes: the one that the container sees, and those at the paths of the host.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::models::ContainerSummary;
use dunlin_core::data::deploy::RenamedMount;
use futures_util::future::join_all;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use tokio::time::timeout;

use super::engine::Engine;
use super::offers::on_thread;
use super::report::{PATH_TIMEOUT, container_name, label, list_written_paths};

impl Engine {
    /// Finds the renamed mounts that overlap one of `paths`. An agent that may not look into containers finds none.
    pub(super) async fn find_renamed(
        &self,
        docker: &Docker,
        running: &[ContainerSummary],
        paths: &BTreeSet<String>,
    ) -> Vec<RenamedMount> {
        let mut looks = Vec::new();
        for container in running {
            looks.push(timeout(PATH_TIMEOUT, self.find_renamed_of(docker, container, paths.clone())));
        }
        join_all(looks).await.into_iter().filter_map(|found| found.ok()?).flatten().collect()
    }

    async fn find_renamed_of(
        &self,
        docker: &Docker,
        container: &ContainerSummary,
        paths: BTreeSet<String>,
    ) -> Option<Vec<RenamedMount>> {
        let mut mounts = list_written_paths(container.mounts.as_deref()?);
        mounts.retain(|(source, _)| !self.dirs.is_of_one_run(source.as_ref()));
        if mounts.is_empty() || paths.is_empty() {
            return None;
        }

        let pid = self.inspect(docker, container.id.as_deref()?).await.ok()?.state?.pid?;
        let found = on_thread(move || match_mounts(&mounts, &paths, |target| stat_inside(pid, target))).await.ok()?;
        let stack = label(container, "dunlin.replica").and_then(|replica| Some(replica.split_once('/')?.0.to_owned()));
        let mut renamed = Vec::new();
        for (path, source) in found {
            renamed.push(RenamedMount { path, source, container: container_name(container), stack: stack.clone() });
        }
        Some(renamed)
    }
}

/// Pairs each path with the old source of each renamed mount that overlaps it. One match is not enough, because the
/// deploy ignores the paths that it ships as copies.
fn match_mounts(
    mounts: &[(String, String)],
    paths: &BTreeSet<String>,
    stat_target: impl Fn(&str) -> io::Result<Metadata>,
) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (source, target) in mounts {
        let Ok(metadata) = stat_target(target) else { continue };
        let renamed = paths.iter().filter(|path| is_renamed_to(&metadata, source.as_ref(), path.as_ref()));
        found.extend(renamed.map(|path| (path.clone(), source.clone())));
    }
    found
}

/// Describes the file or folder that a process sees at a path.
fn stat_inside(pid: i64, path: &str) -> io::Result<Metadata> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_IN_ROOT);
    File::from(openat2(&root, path, how)?).metadata()
}

/// True if a mounted file or folder has left `source`, and now is `path`, holds it, or lies in it.
fn is_renamed_to(mounted: &Metadata, source: &Path, path: &Path) -> bool {
    let is_at =
        |place: &Path| fs::metadata(place).is_ok_and(|it| (it.dev(), it.ino()) == (mounted.dev(), mounted.ino()));
    // If a folder above the source was renamed, the end of the source is unchanged.
    let inside = source.ancestors().filter_map(|above| Some(path.join(source.strip_prefix(above).ok()?)));
    !is_at(source) && path.ancestors().map(PathBuf::from).chain(inside).any(|place| is_at(&place))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_folder_is_found_at_above_and_below_a_path() {
        let root = tempfile::tempdir().unwrap();
        let source = root.path().join("shop/data");
        fs::create_dir_all(&source).unwrap();
        let mounted = fs::metadata(&source).unwrap();
        assert!(!is_renamed_to(&mounted, &source, &source), "stacks may share a folder under one name");

        fs::rename(root.path().join("shop"), root.path().join("store")).unwrap();
        fs::create_dir_all(&source).unwrap();
        for path in ["store", "store/data", "store/data/dumps"] {
            assert!(is_renamed_to(&mounted, &source, &root.path().join(path)), "{path}");
        }
        for path in ["shop/data", "store/logs"] {
            assert!(!is_renamed_to(&mounted, &source, &root.path().join(path)), "{path}");
        }
    }

    #[test]
    fn container_with_two_renamed_mounts_reports_both() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path).display().to_string();
        fs::create_dir_all(at("store/data")).unwrap();
        fs::write(at("store/config"), "").unwrap();

        let mounts = [(at("shop/config"), at("store/config")), (at("shop/data"), at("store/data"))];
        let paths = BTreeSet::from([at("store/config"), at("store/data")]);
        let found = match_mounts(&mounts, &paths, |target| fs::metadata(target));
        assert_eq!(found, [(at("store/config"), at("shop/config")), (at("store/data"), at("shop/data"))]);
    }
}
