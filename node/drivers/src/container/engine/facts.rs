//! Finds the [`ContainerFacts`]: the health check that a container's image brings, and whether its data is empty.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bollard::errors::Error;
use bollard::models::{ContainerConfig, HealthConfig, ImageConfig, MountPoint};
use dunlin_core::contract::{ContainerFacts, ImageCheck, StartFailure, StartSpec};
use dunlin_core::view::mounts::{is_cache, is_within};
use dunlin_gossip::model::{CheckOverrides, HealthCheck, Image, Probe};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{Engine, PING_TIMEOUT};
use crate::container::calls::{call, describe_error, inspect_image, status};

/// Docker's defaults for a `HEALTHCHECK`.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_RETRIES: u32 = 3;
/// A mount with more folders and links than this is not empty.
const MAX_EMPTY_ENTRIES: usize = 32;
/// The files that people put into an empty folder for Git, and the folder that each ext4 file system has.
const NO_DATA: [&str; 4] = [".gitkeep", ".keep", ".gitignore", "lost+found"];
/// How long a start waits for a look into its mounts, which may lie on a share that hangs.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

impl Engine {
    /// The facts about a container that has been created, and has not started yet.
    pub(crate) async fn inspect_new(&self, id: &str, spec: &StartSpec) -> Result<ContainerFacts, StartFailure> {
        let docker = self.client()?;
        let found = call(self.inspect(&docker, id)).await;
        let container = found.map_err(|error| StartFailure::Other(describe_error(&error)))?;
        let config = container.config.unwrap_or_default();
        let (empty_mounts, filled_mounts) = count_mounts(container.mounts.unwrap_or_default(), spec).await;

        let mut server_ports = Vec::new();
        if empty_mounts > 0
            && let Some((id, written)) = container.image.zip(spec.workload.image())
        {
            let image = inspect_image(&docker, &id).await.ok().and_then(|image| image.config);
            if runs_server(image.as_ref(), written) {
                let exposed = config.exposed_ports.iter().flatten();
                server_ports = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
            }
        }
        Ok(ContainerFacts { image_check: read_check(config), empty_mounts, filled_mounts, server_ports })
    }

    /// True if a container still runs, and its program is the server for which its image exposes a port.
    pub(crate) async fn runs_server_of_image(&self, id: &str, written: &Image) -> bool {
        let Ok(docker) = self.client() else { return false };
        let Ok(container) = call(self.inspect(&docker, id)).await else { return false };
        if container.state.is_none_or(|state| state.running != Some(true)) {
            return false;
        }
        let Some(image) = container.image else { return false };
        let config = inspect_image(&docker, &image).await.ok().and_then(|image| image.config);
        config.is_some_and(|config| runs_server(Some(&config), written))
    }

    /// The facts about a container that runs already. Waits for as long as the engine does not answer.
    pub(crate) async fn inspect_running(&self, id: &str) -> ContainerFacts {
        loop {
            let found = match self.client() {
                Ok(docker) => call(self.inspect(&docker, id)).await,
                Err(_) => Err(Error::RequestTimeoutError),
            };
            match found {
                Ok(container) => {
                    let image_check = container.config.and_then(read_check);
                    return ContainerFacts { image_check, ..ContainerFacts::default() };
                }
                Err(error) if status(&error) == Some(404) => return ContainerFacts::default(),
                Err(_) => sleep(PING_TIMEOUT).await,
            }
        }
    }
}

/// Counts the writable volumes and folders without files. If there are some, also counts those with files.
async fn count_mounts(mounts: Vec<MountPoint>, spec: &StartSpec) -> (u32, u32) {
    let mut folders = Vec::new();
    for MountPoint { typ, name, source, destination, driver, rw, .. } in mounts {
        let is_bind = typ.as_deref() == Some("bind");
        let is_cache = destination.is_some_and(|target| is_cache(&spec.implicit.caches, &target));
        let origin = if is_bind { source.as_deref() } else { name.as_deref() };
        let is_memory = origin.is_some_and(|it| spec.memory.keys().any(|memory| is_within(it, &memory.0)));
        if rw == Some(true) && !is_cache && !is_memory && (is_bind || driver.as_deref() == Some("local")) {
            folders.extend(source.map(|source| (PathBuf::from(source), is_bind)));
        }
    }
    if folders.is_empty() || spec.implicit.is_job {
        return (0, 0);
    }

    let look = spawn_blocking(move || {
        let mut empty = 0;
        let mut filled = 0;
        for (path, is_bind) in folders {
            match has_no_files(&path) {
                Ok(true) => empty += 1,
                Ok(false) => filled += 1,
                // The engine creates the missing folder of a bind mount at the start.
                Err(error) if is_bind && error.kind() == io::ErrorKind::NotFound => empty += 1,
                // It is a single file, or this agent cannot see it.
                Err(_) => {}
            }
        }
        if empty > 0 { (empty, filled) } else { (0, 0) }
    });
    timeout(LOOK_TIMEOUT, look).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// True if a folder has nothing but other such folders and symbolic links.
fn has_no_files(folder: &Path) -> io::Result<bool> {
    let mut open = vec![folder.to_owned()];
    let mut entries = 0;
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if NO_DATA.iter().any(|name| entry.file_name() == *name) {
                continue;
            }
            entries += 1;
            if entries > MAX_EMPTY_ENTRIES || !(kind.is_dir() || kind.is_symlink()) {
                return Ok(false);
            }
            open.extend(kind.is_dir().then(|| entry.path()));
        }
    }
    Ok(true)
}

/// True if an image exposes a port, and the file gives its program at most other arguments. A worker that shares the
/// image of a web server never listens. If the engine cannot describe the image, the file alone decides.
fn runs_server(image: Option<&ImageConfig>, written: &Image) -> bool {
    let program = image.and_then(|image| image.cmd.as_ref()?.first());
    let first_word = written.command.as_ref().and_then(|words| words.first());
    image.is_none_or(|image| image.exposed_ports.as_ref().is_some_and(|ports| !ports.is_empty()))
        && written.entrypoint.is_none()
        && first_word.is_none_or(|word| word.starts_with('-') || Some(word) == program)
}

/// The check that the engine runs in a container.
pub(crate) fn read_check(config: ContainerConfig) -> Option<ImageCheck> {
    let HealthConfig { test, interval, timeout, retries, start_period, start_interval } = config.healthcheck?;
    let test = test?;
    let (kind, words) = test.split_first().filter(|(_, words)| !words.is_empty())?;
    let mut argv = match kind.as_str() {
        "CMD" => Vec::new(),
        "CMD-SHELL" => {
            config.shell.filter(|shell| !shell.is_empty()).unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()])
        }
        _ => return None,
    };
    argv.extend_from_slice(words);

    // Zero stands for the default.
    let time = |nanos: Option<i64>| u64::try_from(nanos?).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos);
    let check = HealthCheck {
        probe: Probe::Command(argv),
        interval: time(interval).unwrap_or(DEFAULT_INTERVAL),
        timeout: time(timeout).unwrap_or(DEFAULT_TIMEOUT),
        retries: retries
            .and_then(|count| u32::try_from(count).ok())
            .filter(|count| *count > 0)
            .unwrap_or(DEFAULT_RETRIES),
        start_period: time(start_period).unwrap_or_default(),
    };
    Some(ImageCheck { check, start_interval: time(start_interval) })
}

/// The file's settings for the image's check. The engine merges them with the image's.
pub(crate) fn override_check(overrides: CheckOverrides) -> HealthConfig {
    let CheckOverrides { disable, interval_ms, timeout_ms, retries, start_period_ms } = overrides;
    let nanos = |ms: u64| Some(i64::try_from(ms.saturating_mul(1_000_000)).unwrap_or(i64::MAX));
    HealthConfig {
        test: disable.then(|| vec!["NONE".to_owned()]),
        interval: nanos(interval_ms),
        timeout: nanos(timeout_ms),
        retries: Some(retries.into()),
        start_period: nanos(start_period_ms),
        start_interval: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn check_of_an_image_gets_the_defaults_and_the_shell_of_docker() {
        let read = |check| read_check(serde_json::from_value(json!({"Healthcheck": check})).unwrap());
        let found =
            read(json!({"Test": ["CMD-SHELL", "a || b"], "Interval": 2_000_000_000_u64, "Retries": 0})).unwrap();
        assert_eq!(found.check.probe, Probe::Command(["/bin/sh", "-c", "a || b"].map(String::from).into()));
        assert_eq!(found.check.interval, Duration::from_secs(2));
        assert_eq!((found.check.timeout, found.check.retries), (DEFAULT_TIMEOUT, DEFAULT_RETRIES));
        assert_eq!(read(json!({"Test": ["NONE"]})), None);
        assert_eq!(read(json!({"Interval": 1})), None);
    }

    #[test]
    fn folder_is_empty_until_it_has_a_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("18/docker")).unwrap();
        fs::write(dir.path().join(".gitkeep"), "").unwrap();
        std::os::unix::fs::symlink(".", dir.path().join("data")).unwrap();
        assert!(has_no_files(dir.path()).unwrap());
        fs::write(dir.path().join("18/docker/PG_VERSION"), "18").unwrap();
        assert!(!has_no_files(dir.path()).unwrap());
    }

    #[test]
    fn other_program_in_the_image_of_a_server_is_no_server() {
        let image = serde_json::from_value(json!({"Cmd": ["postgres"], "ExposedPorts": {"5432/tcp": {}}})).unwrap();
        let with = |word: &str| {
            let command = Some(vec![word.to_owned()]);
            Image { image: "db".into(), entrypoint: None, command, working_dir: None, options: Vec::new() }
        };
        let words = ["postgres", "-c", "pg_dump"];
        assert_eq!(words.map(|word| runs_server(Some(&image), &with(word))), [true, true, false]);
        assert_eq!(words.map(|word| runs_server(None, &with(word))), [false, true, false]);
    }
}
