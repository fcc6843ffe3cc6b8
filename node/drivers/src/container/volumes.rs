//! Converts a container's mounts to the engine's API, and checks them before a start.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, HostConfig, Mount as ApiMount, MountBindOptions, MountTmpfsOptions, MountType,
    MountVolumeOptions, MountVolumeOptionsDriverConfig, SystemInfo, Volume as ApiVolume,
};
use dunlin_core::access::folders;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_data::CopyId;
use dunlin_gossip::model::{
    AllocId, ContainerOption, HostPath, Mount, MountSource, StackName, Volume, VolumeName, Workload,
};

use super::arrivals::Arrival;
use super::bound_volumes::{has_stale_mount, with_host_paths};
use super::calls::{call, describe_error, status};
use super::engine::{Engine, with_default_tag};
use super::implicit::is_made_by_holder;
use super::offers::locate;
use super::old_data::check_old_copies;
use super::report::is_local;
use crate::blocking::blocking;
use crate::memory_folders;
use crate::mount_points::find_bare;

/// The engine's built-in volume driver, which is the default.
const LOCAL_DRIVER: &str = "local";
/// A secret shorter than this may be part of an unrelated word. A guess.
const SHORT_VALUE_LEN: usize = 8;
/// The first version of the API with subpaths. An older engine would ignore them and mount the whole volume.
const SUBPATH_API: (usize, usize) = (1, 45);

/// Volumes that starts in progress are creating, each with the allocations that use it.
pub(crate) type NewVolumes = BTreeMap<String, BTreeSet<AllocId>>;

/// Adds the mounts to a container's host configuration.
pub(crate) fn set(mounts: Vec<Mount>, stack: &StackName, host: &mut HostConfig) {
    for Mount { target, read_only, source } in mounts {
        let wanted = match source {
            MountSource::Host(path) if path.create || !path.relabel.is_empty() => {
                host.binds.get_or_insert_default().push(bind_spec(&path, &target, read_only));
                continue;
            }
            MountSource::Host(HostPath { path, propagation, .. }) => ApiMount {
                typ: Some(MountType::BIND),
                source: Some(path),
                bind_options: Some(MountBindOptions {
                    propagation: propagation.parse().ok().filter(|_| !propagation.is_empty()),
                    ..MountBindOptions::default()
                }),
                ..ApiMount::default()
            },
            MountSource::Volume(volume) => ApiMount {
                typ: Some(MountType::VOLUME),
                source: volume.name.as_ref().map(|name| VolumeName::resolve(name, stack).0),
                volume_options: Some(volume_options(volume)),
                ..ApiMount::default()
            },
            MountSource::Memory { bytes, mode } => ApiMount {
                typ: Some(MountType::TMPFS),
                tmpfs_options: Some(MountTmpfsOptions {
                    size_bytes: i64::try_from(bytes).ok().filter(|bytes| *bytes > 0),
                    mode: (mode > 0).then(|| mode.into()),
                    ..MountTmpfsOptions::default()
                }),
                ..ApiMount::default()
            },
        };
        let wanted = ApiMount { target: Some(target), read_only: Some(read_only), ..wanted };
        host.mounts.get_or_insert_default().push(wanted);
    }
}

/// Formats a mount in the older `Binds` syntax. Only there do engines create a missing folder or relabel one.
fn bind_spec(path: &HostPath, target: &str, read_only: bool) -> String {
    let access = if read_only { "ro" } else { "rw" };
    let words = [access, &path.relabel, &path.propagation].into_iter().filter(|word| !word.is_empty());
    format!("{}:{target}:{}", path.path, words.collect::<Vec<_>>().join(","))
}

fn volume_options(volume: Volume) -> MountVolumeOptions {
    let Volume { no_copy, driver, options, labels, .. } = volume;
    let is_configured = driver.is_some() || !options.is_empty();
    let driver = MountVolumeOptionsDriverConfig { name: driver, options: Some(options.into_iter().collect()) };
    MountVolumeOptions {
        no_copy: Some(no_copy),
        labels: Some(labels.into_iter().collect()),
        driver_config: is_configured.then_some(driver),
        ..MountVolumeOptions::default()
    }
}

/// Redacts volume driver options, such as a file server's password, from an engine's error message.
pub(crate) fn redact_options(text: String, mounts: &[Mount]) -> String {
    let mut hidden = Vec::new();
    for mount in mounts {
        let MountSource::Volume(volume) = &mount.source else { continue };
        for (key, value) in &volume.options {
            match key.as_str() {
                // These show where the data is, which is needed for troubleshooting.
                "type" | "device" => {}
                // Engines drop flags and resolve names, so the value never appears as a whole. A comma inside a
                // password is written twice.
                "o" => {
                    let parts = value.replace(",,", "\0");
                    let parts = parts.split(',').filter(|part| part.contains('='));
                    hidden.extend(parts.map(|part| part.replace('\0', ",,")));
                }
                _ => hidden.push(value.clone()),
            }
        }
    }
    hidden.retain(|value| !value.is_empty());
    // Longest first: redacting a substring of another value would leave the rest of that value visible.
    hidden.sort_by_key(|value| Reverse(value.len()));
    hidden.iter().fold(text, |text, value| redact(&text, value))
}

/// Replaces a value in a text by `***`. A short value matches only as a whole word: `1` does not match in `10.0.0.1`.
fn redact(text: &str, value: &str) -> String {
    let is_one = |before: &str, after: &str| {
        before.trim_end_matches('.').ends_with(char::is_alphanumeric)
            && after.trim_start_matches('.').starts_with(char::is_alphanumeric)
    };
    let mut redacted = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(value) {
        redacted.push_str(before);
        let is_part = value.len() < SHORT_VALUE_LEN && (is_one(&redacted, value) || is_one(value, after));
        redacted.push_str(if is_part { value } else { "***" });
        rest = after;
    }
    redacted + rest
}

fn missing_message(what: &str) -> String {
    format!("its host has no {what}, which is to be mounted")
}

fn has_subpaths(workload: &Workload) -> bool {
    let is_subpaths = |option: &ContainerOption| matches!(option, ContainerOption::Subpaths(_));
    matches!(workload, Workload::Docker(image) if image.options.iter().any(is_subpaths))
}

/// Narrows mounts of volumes to a path inside the volume, by target. The mounts have to be [`set`] already.
pub(crate) fn set_subpaths(mut subpaths: BTreeMap<String, String>, host: &mut HostConfig) {
    for mount in host.mounts.iter_mut().flatten() {
        if let (Some(target), Some(options)) = (&mount.target, &mut mount.volume_options) {
            options.subpath = subpaths.remove(target);
        }
    }
}

/// True if an existing volume's driver or options differ from the Compose file's, as far as the engine knows.
fn differs(found: &ApiVolume, volume: &Volume) -> bool {
    if with_default_tag(&found.driver) != with_default_tag(volume.driver.as_deref().unwrap_or(LOCAL_DRIVER)) {
        return true;
    }
    // For a plugin's cluster-wide volume, only the engine that created it knows the options.
    if found.driver != LOCAL_DRIVER && found.options.is_empty() {
        return false;
    }
    // Podman adds the values that it parsed from `o`, with upper-case keys.
    let is_added = |key: &String| key.bytes().all(|b| b.is_ascii_uppercase()) && !volume.options.contains_key(key);
    let options: BTreeMap<_, _> = found.options.iter().filter(|(key, _)| !is_added(key)).collect();
    let wanted: BTreeMap<_, _> = volume.options.iter().collect();
    options != wanted
}

/// True if the host lacks this path. False if the agent cannot tell, because it does not see the host's files.
async fn is_missing(docker: &Docker, path: &str) -> bool {
    if !is_absent(path).await {
        return false;
    }
    match call(docker.info()).await {
        Ok(info) => sees_host(&info).await,
        Err(_) => true,
    }
}

/// True if the agent sees the engine's root folder. An agent in a container does not: its paths are not the host's.
pub(crate) async fn sees_host(info: &SystemInfo) -> bool {
    match &info.docker_root_dir {
        Some(folder) => !is_absent(folder).await,
        None => true,
    }
}

async fn is_absent(path: &str) -> bool {
    matches!(tokio::fs::try_exists(path).await, Ok(false))
}

/// Keeps the host's users out of the folders of the role `deploy`. A container can put a setuid program there.
async fn close_stack_folders(spec: &StartSpec) -> std::io::Result<()> {
    let is_inside =
        |mount: &Mount| matches!(&mount.source, MountSource::Host(it) if it.path.starts_with(folders::ROOT));
    if !spec.workload.mounts().iter().any(is_inside) {
        return Ok(());
    }
    tokio::fs::create_dir_all(folders::ROOT).await?;
    tokio::fs::set_permissions(folders::ROOT, std::os::unix::fs::PermissionsExt::from_mode(0o700)).await
}

/// Creates a start's missing folders in memory with their owners. The engine creates those that are still missing.
async fn create_memory_folders(spec: &StartSpec) {
    for (folder, owner) in spec.memory.iter().filter(|(name, _)| name.is_folder()) {
        let Some(owner) = *owner else { continue };
        let path = PathBuf::from(&folder.0);
        if let Err(error) = blocking(move || memory_folders::create(&path, owner)).await {
            tracing::warn!(%folder, %error, "cannot create a folder in memory with its owner");
        }
    }
}

/// The folder of a volume with data, as a start has found it.
pub(crate) struct FoundVolume {
    name: VolumeName,
    folder: PathBuf,
    id: CopyId,
    has_files: bool,
}

/// Identifies those of a start's volumes with data whose folders the agent can see.
pub(crate) async fn identify_volumes(docker: &Docker, spec: &StartSpec) -> Vec<FoundVolume> {
    let mut found = Vec::new();
    for name in spec.data.iter().filter(|name| !name.is_folder()) {
        if let Ok(Some((folder, Some(volume)))) = locate(docker, name).await
            && is_local(&volume)
            && let Ok(metadata) = tokio::fs::metadata(&folder).await
            && let Ok(mut entries) = tokio::fs::read_dir(&folder).await
        {
            let has_files = matches!(entries.next_entry().await, Ok(Some(_)));
            found.push(FoundVolume { name: name.clone(), folder, id: CopyId::of(&metadata), has_files });
        }
    }
    found
}

/// Keeps the image's files out of the volumes that have their own. If the engine makes such a volume anew, it stays
/// empty, so the next start does not take it for restored.
pub(crate) fn forbid_image_files(volumes: &[FoundVolume], body: &mut ContainerCreateBody) {
    for mount in body.host_config.iter_mut().flat_map(|config| config.mounts.iter_mut().flatten()) {
        if volumes.iter().any(|volume| volume.has_files && mount.source.as_ref() == Some(&volume.name.0)) {
            let options = mount.volume_options.get_or_insert_default();
            // An empty subpath still gets the image's files.
            if options.subpath.is_none() {
                options.no_copy = Some(true);
            }
        }
    }
}

impl Engine {
    /// Refuses a volume that somebody has removed during the creation of a container. The engine has made it anew.
    pub(crate) async fn check_same_volumes(&self, before: Vec<FoundVolume>) -> Result<(), StartFailure> {
        for FoundVolume { name, folder, id, .. } in before {
            if !tokio::fs::metadata(folder).await.is_ok_and(|metadata| CopyId::of(&metadata) == id) {
                return Err(StartFailure::Other(self.mark_missing(&name).await));
            }
        }
        Ok(())
    }

    /// Checks a start's mounts and writes its shipped files. Returns the spec with the mounts that the engine gets.
    pub(crate) async fn prepare_mounts(&self, docker: &Docker, spec: &StartSpec) -> Result<StartSpec, StartFailure> {
        for name in &spec.data {
            self.check_installed(name).await.map_err(StartFailure::Other)?;
        }
        self.reopen_old_copies(spec.data.iter()).await.map_err(|error| StartFailure::Other(error.to_string()))?;
        for mount in spec.workload.mounts() {
            let name = match &mount.source {
                MountSource::Host(host) => VolumeName(host.path.clone()),
                MountSource::Volume(Volume { name: Some(name), .. }) => {
                    VolumeName::resolve(name, &spec.replica.service.stack)
                }
                MountSource::Volume(_) | MountSource::Memory { .. } => continue,
            };
            // Data that has not been in use at this home begins anew.
            if !spec.data.contains(&name) && !mount.read_only {
                self.forget_mark(&name).await;
            }
        }
        for folder in spec.data.iter().filter(|name| name.is_folder()) {
            if is_missing(docker, &folder.0).await {
                return Err(StartFailure::Other(self.mark_missing(folder).await));
            }
        }
        let version = docker.client_version();
        if has_subpaths(&spec.workload) && (version.major_version, version.minor_version) < SUBPATH_API {
            return Err(StartFailure::Other("volume.subpath needs Docker Engine 26 or later".to_owned()));
        }
        for name in &spec.data {
            self.check_mark(docker, name).await.map_err(StartFailure::Other)?;
            self.await_arrival(docker, name).await.map_err(StartFailure::Other)?;
        }
        let on_host = with_host_paths(spec);
        if on_host.workload.mounts().iter().any(|mount| matches!(mount.source, MountSource::Host(_))) {
            let spec = on_host;
            let checked = blocking(move || match find_bare(&spec.mount_points) {
                Some(path) => Err(std::io::Error::other(format!("its host has not mounted {path}; mount it there"))),
                None => check_old_copies(&spec),
            });
            checked.await.map_err(|error| StartFailure::Other(error.to_string()))?;
        }
        create_memory_folders(spec).await;
        let mut spec = self.unpack(spec).await?;
        close_stack_folders(&spec).await.map_err(|error| StartFailure::Other(format!("{}: {error}", folders::ROOT)))?;
        self.mount_cluster_socket(&mut spec).await?;
        self.check_mounts(docker, &spec).await?;
        Ok(spec)
    }

    /// Marks missing data as arriving, so that starts wait for a restore. Returns the failure message.
    async fn mark_missing(&self, name: &VolumeName) -> String {
        self.set_arriving(name, Some(Arrival::Restore)).await;
        let mount = if name.is_folder() { "mount its disk, " } else { "" };
        format!(
            "its host has no {}; {mount}restore it, or give it up: `dunlin volume rm {name} --forget`",
            name.describe()
        )
    }

    /// Rejects mounts that the engine would silently get wrong. It would create a missing source that is external or
    /// has held data, so the data would seem lost. And it would reuse a volume whose options differ from the file's.
    async fn check_mounts(&self, docker: &Docker, spec: &StartSpec) -> Result<(), StartFailure> {
        for mount in spec.workload.mounts() {
            let wrong = match &mount.source {
                MountSource::Host(path) if !path.create && !path.relabel.is_empty() => {
                    is_missing(docker, &path.path).await.then(|| missing_message(&path.path))
                }
                MountSource::Volume(volume @ Volume { name: Some(name), .. }) => {
                    let name = VolumeName::resolve(name, &spec.replica.service.stack);
                    self.check_volume(docker, name, volume, spec).await
                }
                MountSource::Host(_) | MountSource::Volume(_) | MountSource::Memory { .. } => None,
            };
            if let Some(why) = wrong {
                return Err(StartFailure::Other(why));
            }
        }
        Ok(())
    }

    /// Checks a volume that an allocation mounts, and returns the problem, if any.
    pub(super) async fn check_volume(
        &self,
        docker: &Docker,
        name: VolumeName,
        volume: &Volume,
        spec: &StartSpec,
    ) -> Option<String> {
        let is_own = volume.driver.as_deref().is_none_or(|driver| driver == LOCAL_DRIVER);
        // A volume with a device keeps its data there, not in the engine's folder.
        let has_data = is_own && !volume.options.contains_key("device") && spec.data.contains(&name);
        match call(docker.inspect_volume(&name.0)).await {
            Ok(found) if has_data && is_made_by_holder(&found).await => Some(self.mark_missing(&name).await),
            Ok(found) => {
                if let Some(starts) = self.new_volumes.lock().get_mut(&name.0) {
                    starts.insert(spec.alloc);
                }
                let inspected = found.clone();
                if found.options.contains_key("device")
                    && blocking(move || Ok(has_stale_mount(&inspected))).await.unwrap_or(false)
                {
                    return Some(format!(
                        "volume {name} still shows a folder that was replaced; stop the containers in \
                         `docker ps --filter volume={name}` on its host"
                    ));
                }
                (!volume.external && differs(&found, volume)).then(|| {
                    let remove = match spec.data.contains(&name) {
                        true => format!("`dunlin volume rm {name}`"),
                        false => format!("`docker volume rm {name}` on its host"),
                    };
                    let service = &spec.replica.service;
                    format!(
                        "volume {name} was made with another driver or driver_opts: write those, or delete its data \
                         with `dunlin rm {service}` and {remove}"
                    )
                })
            }
            // The volume exists, but the client library cannot parse its description.
            Err(Error::JsonDataError { .. }) => None,
            Err(error) if status(&error) != Some(404) => has_data.then(|| describe_error(&error)),
            Err(_) if volume.external => Some(missing_message(&format!("volume {name}"))),
            Err(_) if has_data => Some(self.mark_missing(&name).await),
            Err(_) => {
                // Track only local volumes for cleanup. Removing another driver's may delete older data on a server.
                if is_own {
                    self.new_volumes.lock().entry(name.0).or_default().insert(spec.alloc);
                }
                None
            }
        }
    }

    /// Records that an allocation no longer uses its new volumes. Returns those that no other start uses.
    pub(crate) fn release_new_volumes(&self, alloc: AllocId) -> Vec<String> {
        let mut vacant = Vec::new();
        self.new_volumes.lock().retain(|name, starts| {
            let was_last = starts.remove(&alloc) && starts.is_empty();
            if was_last {
                vacant.push(name.clone());
            }
            !was_last
        });
        vacant
    }

    /// Finishes a start. If it failed, removes its new volumes: their home is released too, so they would be orphaned.
    pub(crate) async fn finish_start(&self, alloc: AllocId, runs: bool) {
        if runs {
            self.new_volumes.lock().retain(|_, starts| !starts.contains(&alloc));
        }
        for volume in self.release_new_volumes(alloc) {
            if let Err(why) = self.remove_volume(&volume).await {
                tracing::warn!(volume, why, "cannot remove the volume of a failed start");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bollard::API_DEFAULT_VERSION;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixListener;

    use super::*;

    #[test]
    fn subpath_reaches_the_mount_with_its_target() {
        let mount = |target: &str| Mount {
            target: target.to_owned(),
            read_only: false,
            source: MountSource::Volume(Volume::default()),
        };
        let mut host = HostConfig::default();
        set(vec![mount("/a"), mount("/b")], &StackName::new("shop").unwrap(), &mut host);
        set_subpaths([("/b".to_owned(), "part".to_owned())].into(), &mut host);
        let subpaths = host.mounts.unwrap().into_iter().map(|mount| mount.volume_options.unwrap().subpath);
        assert_eq!(subpaths.collect::<Vec<_>>(), [None, Some("part".to_owned())]);
    }

    fn share(options: &str) -> Volume {
        let options = [("type", "cifs"), ("device", "//nas/data"), ("o", options)];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Volume { name: Some("_data".to_owned()), options, ..Volume::default() }
    }

    #[test]
    fn volume_options_are_redacted_from_engine_errors() {
        let mount = |volume| Mount { target: "/a".to_owned(), read_only: false, source: MountSource::Volume(volume) };
        let other = Volume { options: [("key".to_owned(), "abc".to_owned())].into(), ..Volume::default() };
        let mounts = [share("rw,user=a,password=x"), share("rw,addr=nas,password=x,,y"), other].map(mount);
        // The error text of Docker 20.10.
        let text = "failed to mount local volume: mount //nas/data:/v, data: addr=10.0.0.9,password=x,,y: abc";
        let redacted = "failed to mount local volume: mount //nas/data:/v, data: addr=10.0.0.9,***: ***";
        assert_eq!(redact_options(text.to_owned(), &mounts), redacted);
    }

    #[test]
    fn short_value_is_redacted_only_as_whole_word() {
        let text = "create x1: replicas=1: dial 10.0.0.1:9: only 1.";
        assert_eq!(redact(text, "1"), "create x1: replicas=***: dial 10.0.0.1:9: only ***.");
        assert_eq!(
            redact(r#"said "no\nhunter2hunter2""#, "hunter2hunter2"),
            r#"said "no\n***""#,
            "long values always match"
        );
    }

    #[test]
    fn volume_with_other_driver_or_options_differs() {
        let wanted = share("uid=7");
        let mut found = ApiVolume {
            driver: LOCAL_DRIVER.to_owned(),
            options: wanted.options.clone().into_iter().collect(),
            ..ApiVolume::default()
        };
        found.options.insert("UID".to_owned(), "7".to_owned());
        assert!(!differs(&found, &wanted));
        assert!(differs(&found, &share("uid=8")) && differs(&found, &Volume::default()));
        let plugin = |driver: &str| Volume { driver: Some(driver.to_owned()), ..wanted.clone() };
        assert!(differs(&found, &plugin("vieux/sshfs")));
        found.driver = "vieux/sshfs:latest".to_owned();
        assert!(!differs(&found, &plugin("vieux/sshfs")) && differs(&found, &wanted));
        assert!(differs(&found, &Volume { options: BTreeMap::new(), ..plugin("vieux/sshfs") }));
        // An engine that did not create the volume reports no options.
        found.options.clear();
        assert!(!differs(&found, &plugin("vieux/sshfs")));
        found.driver = LOCAL_DRIVER.to_owned();
        assert!(differs(&found, &wanted));
    }

    /// A mock engine whose root directory is `folder`.
    fn engine(dir: &Path, folder: &str) -> Docker {
        let socket = dir.join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let info = format!(r#"{{"DockerRootDir":"{folder}"}}"#);
        let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{info}", info.len());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream.write_all(answer.as_bytes()).await.unwrap();
        });
        Docker::connect_with_unix(socket.to_str().unwrap(), 5, API_DEFAULT_VERSION).unwrap()
    }

    #[tokio::test]
    async fn path_is_missing_only_if_agent_sees_host_files() {
        for (folder, is_seen) in [("/", true), ("/nonexistent/docker", false)] {
            let dir = tempfile::tempdir().unwrap();
            assert_eq!(is_missing(&engine(dir.path(), folder), "/nonexistent/srv").await, is_seen, "{folder}");
        }
    }

    /// The tests in `tests/docker` cover the mounts that work with every engine.
    #[test]
    fn relabel_and_create_use_binds_syntax() {
        let stack = StackName::new("shop").unwrap();
        let path = |create, relabel: &str| {
            let path = "/srv".to_owned();
            let relabel = relabel.to_owned();
            MountSource::Host(HostPath { path, create, propagation: "rslave".to_owned(), relabel })
        };
        let mount = |target: &str, source| Mount { target: target.to_owned(), read_only: target == "/b", source };
        let mut host = HostConfig::default();
        set(
            vec![mount("/a", path(true, "")), mount("/b", path(false, "Z")), mount("/c", path(false, ""))],
            &stack,
            &mut host,
        );
        assert_eq!(host.binds, Some(vec!["/srv:/a:rw,rslave".to_owned(), "/srv:/b:ro,Z,rslave".to_owned()]));
        assert_eq!(host.mounts.map(|mounts| mounts.len()), Some(1));
    }
}
