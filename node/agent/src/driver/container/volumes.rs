//! Volumes in the words of the engine's API: what a container has at paths of its own, and the end of one's data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{MutexGuard, PoisonError};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    HostConfig, Mount as Asked, MountBindOptions, MountTmpfsOptions, MountType, MountVolumeOptions,
    MountVolumeOptionsDriverConfig, SystemInfo, Volume as Found,
};
use bollard::query_parameters::RemoveVolumeOptions;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{
    AllocId, ContainerOption, HostPath, Mount, MountSource, StackName, Volume, VolumeName, Workload,
};

use super::engine::{Engine, call, reference, status, unanswered};

/// The driver of volumes for which none is named: the engine itself.
const OWN: &str = "local";
/// A value with fewer bytes than this may be a part of any other word. A guess.
const SHORT: usize = 8;
/// The first version of the API with subpaths. An older engine would ignore them and mount the whole volume.
const SUBPATH_API: (usize, usize) = (1, 45);

/// Volumes that were not there before starts which are under way, and the allocations of these.
pub(in crate::driver) type Fresh = BTreeMap<String, BTreeSet<AllocId>>;

/// Says it to the engine.
pub(in crate::driver) fn set(mounts: Vec<Mount>, stack: &StackName, host: &mut HostConfig) {
    for Mount { target, read_only, source } in mounts {
        let asked = match source {
            MountSource::Host(path) if path.create || !path.relabel.is_empty() => {
                host.binds.get_or_insert_default().push(line(&path, &target, read_only));
                continue;
            }
            MountSource::Host(HostPath { path, propagation, .. }) => Asked {
                typ: Some(MountType::BIND),
                source: Some(path),
                bind_options: Some(MountBindOptions {
                    propagation: propagation.parse().ok().filter(|_| !propagation.is_empty()),
                    ..MountBindOptions::default()
                }),
                ..Asked::default()
            },
            MountSource::Volume(volume) => Asked {
                typ: Some(MountType::VOLUME),
                source: volume.name.as_ref().map(|name| VolumeName::meant(name, stack).0),
                volume_options: Some(of_volume(volume)),
                ..Asked::default()
            },
            MountSource::Memory { bytes, mode } => Asked {
                typ: Some(MountType::TMPFS),
                tmpfs_options: Some(MountTmpfsOptions {
                    size_bytes: i64::try_from(bytes).ok().filter(|bytes| *bytes > 0),
                    mode: (mode > 0).then(|| mode.into()),
                    ..MountTmpfsOptions::default()
                }),
                ..Asked::default()
            },
        };
        let asked = Asked { target: Some(target), read_only: Some(read_only), ..asked };
        host.mounts.get_or_insert_default().push(asked);
    }
}

/// The older form: only in it engines make a folder that is missing, and give a label.
fn line(path: &HostPath, target: &str, read_only: bool) -> String {
    let access = if read_only { "ro" } else { "rw" };
    let words = [access, &path.relabel, &path.propagation].into_iter().filter(|word| !word.is_empty());
    format!("{}:{target}:{}", path.path, words.collect::<Vec<_>>().join(","))
}

fn of_volume(volume: Volume) -> MountVolumeOptions {
    let Volume { no_copy, driver, options, labels, .. } = volume;
    let is_said = driver.is_some() || !options.is_empty();
    let driver = MountVolumeOptionsDriverConfig { name: driver, options: Some(options.into_iter().collect()) };
    MountVolumeOptions {
        no_copy: Some(no_copy),
        labels: Some(labels.into_iter().collect()),
        driver_config: is_said.then_some(driver),
        ..MountVolumeOptions::default()
    }
}

/// An engine's words without what files say to drivers of volumes, such as the password of a file server.
pub(in crate::driver) fn without_options(said: String, mounts: &[Mount]) -> String {
    let mut hidden = Vec::new();
    for mount in mounts {
        let MountSource::Volume(volume) = &mount.source else { continue };
        for (key, value) in &volume.options {
            match key.as_str() {
                // Where the data is: whoever looks for the fault needs it.
                "type" | "device" => {}
                // Engines leave flags out and resolve names, so that it is never said as a whole. Of a password with a comma
                // that is there twice.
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
    // What is a part of another would leave the rest of that.
    hidden.sort_by_key(|value| Reverse(value.len()));
    hidden.iter().fold(said, |said, value| hide(&said, value))
}

/// A text without a value; without a short one as a whole word only: `1` is no part of `10.0.0.1`.
fn hide(said: &str, value: &str) -> String {
    let is_one = |before: &str, after: &str| {
        before.trim_end_matches('.').ends_with(char::is_alphanumeric)
            && after.trim_start_matches('.').starts_with(char::is_alphanumeric)
    };
    let (mut told, mut rest) = (String::new(), said);
    while let Some((before, after)) = rest.split_once(value) {
        told.push_str(before);
        let is_part = value.len() < SHORT && (is_one(&told, value) || is_one(value, after));
        told.push_str(if is_part { value } else { "***" });
        rest = after;
    }
    told + rest
}

fn lacking(what: &str) -> String {
    format!("its host has no {what}, which is to be mounted")
}

fn has_subpaths(workload: &Workload) -> bool {
    let is_subpaths = |option: &ContainerOption| matches!(option, ContainerOption::Subpaths(_));
    matches!(workload, Workload::Docker(image) if image.options.iter().any(is_subpaths))
}

/// Narrows mounts of volumes to a path inside the volume, by target. The mounts have to be [`set`] already.
pub(in crate::driver) fn set_subpaths(mut subpaths: BTreeMap<String, String>, host: &mut HostConfig) {
    for mount in host.mounts.iter_mut().flatten() {
        if let (Some(target), Some(options)) = (&mount.target, &mut mount.volume_options) {
            options.subpath = subpaths.remove(target);
        }
    }
}

/// True if a volume was made otherwise than a file says by now, as far as its engine knows.
fn is_other(found: &Found, volume: &Volume) -> bool {
    if reference(&found.driver) != reference(volume.driver.as_deref().unwrap_or(OWN)) {
        return true;
    }
    // Of what a plugin has for all hosts only the engine that had it made knows the options.
    if found.driver != OWN && found.options.is_empty() {
        return false;
    }
    // Podman adds what it read out of `o`, in capitals.
    let is_added = |key: &String| key.bytes().all(|b| b.is_ascii_uppercase()) && !volume.options.contains_key(key);
    let options: BTreeMap<_, _> = found.options.iter().filter(|(key, _)| !is_added(key)).collect();
    let said: BTreeMap<_, _> = volume.options.iter().collect();
    options != said
}

/// True if this host has no such path, and this agent can know.
async fn is_missing(docker: &Docker, path: &str) -> bool {
    if !is_absent(path).await {
        return false;
    }
    match call(docker.info()).await {
        Ok(info) => sees_host(&info).await,
        Err(_) => true,
    }
}

/// False if this agent does not find its engine's own folder, as in a container: its paths are not the host's.
pub(in crate::driver) async fn sees_host(info: &SystemInfo) -> bool {
    match &info.docker_root_dir {
        Some(folder) => !is_absent(folder).await,
        None => true,
    }
}

async fn is_absent(path: &str) -> bool {
    matches!(tokio::fs::try_exists(path).await, Ok(false))
}

impl Engine {
    fn fresh(&self) -> MutexGuard<'_, Fresh> {
        // Each volume is right by itself.
        self.fresh.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks what a start mounts, and writes the files that travel with it. Returns the start as the engine gets it.
    pub(in crate::driver) async fn prepare_mounts(
        &self,
        docker: &Docker,
        spec: &StartSpec,
    ) -> Result<StartSpec, StartFailure> {
        for folder in spec.data.iter().filter(|name| name.is_folder()) {
            if is_missing(docker, &folder.0).await {
                return Err(StartFailure::Other(self.lost(folder).await));
            }
        }
        let version = docker.client_version();
        if has_subpaths(&spec.workload) && (version.major_version, version.minor_version) < SUBPATH_API {
            return Err(StartFailure::Other("volume.subpath needs Docker Engine 26 or later".to_owned()));
        }
        self.await_arrivals(docker, spec).await?;
        let spec = self.unpack(spec).await?;
        self.provided(docker, &spec).await?;
        Ok(spec)
    }

    /// Notes that data is missing, so that a restore is awaited. Returns what to tell.
    async fn lost(&self, name: &VolumeName) -> String {
        self.set_arriving(name, true).await;
        format!(
            "its host has no {}, whose data is said to be there: bring it back, or give it up by \
             `dunlin volume rm {name} --forget`",
            name.described()
        )
    }

    /// Refuses what an engine would make up, though somebody else has to provide it, or has used it: data that is elsewhere would
    /// seem lost. And a volume that was made otherwise than the file says by now, which an engine would take as it is.
    async fn provided(&self, docker: &Docker, spec: &StartSpec) -> Result<(), StartFailure> {
        for mount in spec.workload.mounts() {
            let wrong = match &mount.source {
                MountSource::Host(path) if !path.create && !path.relabel.is_empty() => {
                    is_missing(docker, &path.path).await.then(|| lacking(&path.path))
                }
                MountSource::Volume(volume @ Volume { name: Some(name), .. }) => {
                    let name = VolumeName::meant(name, &spec.replica.service.stack);
                    self.look_at(docker, name, volume, spec).await
                }
                MountSource::Host(_) | MountSource::Volume(_) | MountSource::Memory { .. } => None,
            };
            if let Some(why) = wrong {
                return Err(StartFailure::Other(why));
            }
        }
        Ok(())
    }

    /// What is wrong with a volume that an allocation is to start with.
    async fn look_at(&self, docker: &Docker, name: VolumeName, volume: &Volume, spec: &StartSpec) -> Option<String> {
        let is_own = volume.driver.as_deref().is_none_or(|driver| driver == OWN);
        // The data of one with a device is there, and not in the engine's folder.
        let has_data = is_own && !volume.options.contains_key("device") && spec.data.contains(&name);
        match call(docker.inspect_volume(&name.0)).await {
            Ok(found) => {
                if let Some(starts) = self.fresh().get_mut(&name.0) {
                    starts.insert(spec.alloc);
                }
                (!volume.external && is_other(&found, volume)).then(|| {
                    format!(
                        "volume {name} was made with another driver or driver_opts on its host: say those in the file, \
                         or end it and its data by `dunlin volume rm {name}`, or `docker volume rm` if it has no home"
                    )
                })
            }
            // There is one, of which the engine says more than can be read here.
            Err(Error::JsonDataError { .. }) => None,
            Err(error) if status(&error) != Some(404) => has_data.then(|| unanswered(&error)),
            Err(_) if volume.external => Some(lacking(&format!("volume {name}"))),
            Err(_) if has_data => Some(self.lost(&name).await),
            Err(_) => {
                // Other drivers may end data with it that was there before, on a server.
                if is_own {
                    self.fresh().entry(name.0).or_default().insert(spec.alloc);
                }
                None
            }
        }
    }

    /// An allocation does not start for now. The volumes that it made, if anybody did: no other start has them.
    pub(in crate::driver) fn let_go(&self, alloc: AllocId) -> Vec<String> {
        let mut vacant = Vec::new();
        self.fresh().retain(|name, starts| {
            let was_last = starts.remove(&alloc) && starts.is_empty();
            if was_last {
                vacant.push(name.clone());
            }
            !was_last
        });
        vacant
    }

    /// A start is over. Volumes with which nothing has run go again: their home is given up as well, and nobody would find them.
    pub(in crate::driver) async fn launched(&self, alloc: AllocId, runs: bool) {
        if runs {
            self.fresh().retain(|_, starts| !starts.contains(&alloc));
        }
        for volume in self.let_go(alloc) {
            if let Err(why) = self.remove_volume(&volume).await {
                tracing::warn!(volume, why, "a volume with which nothing has started is left here");
            }
        }
    }

    /// Removes a volume with its data; one that is not there is gone as well.
    pub(in crate::driver) async fn remove_volume(&self, name: &str) -> Result<(), String> {
        let docker = self.client().map_err(|_| "no container engine answers there".to_owned())?;
        match call(docker.remove_volume(name, None::<RemoveVolumeOptions>)).await {
            Err(error) if status(&error) != Some(404) => Err(unanswered(&error)),
            _ => Ok(()),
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
    fn what_drivers_are_told_is_not_repeated() {
        let mount = |volume| Mount { target: "/a".to_owned(), read_only: false, source: MountSource::Volume(volume) };
        let other = Volume { options: [("key".to_owned(), "abc".to_owned())].into(), ..Volume::default() };
        let mounts = [share("rw,user=a,password=x"), share("rw,addr=nas,password=x,,y"), other].map(mount);
        // As Docker 20.10 says it.
        let said = "failed to mount local volume: mount //nas/data:/v, data: addr=10.0.0.9,password=x,,y: abc";
        let told = "failed to mount local volume: mount //nas/data:/v, data: addr=10.0.0.9,***: ***";
        assert_eq!(without_options(said.to_owned(), &mounts), told);
    }

    #[test]
    fn what_is_hidden_leaves_other_words_whole() {
        let said = "create x1: replicas=1: dial 10.0.0.1:9: only 1.";
        assert_eq!(hide(said, "1"), "create x1: replicas=***: dial 10.0.0.1:9: only ***.");
        assert_eq!(hide(r#"said "no\nhunter2hunter2""#, "hunter2hunter2"), r#"said "no\n***""#, "a long one always");
    }

    #[test]
    fn a_volume_is_another_if_it_was_made_otherwise() {
        let asked = share("uid=7");
        let mut found =
            Found { driver: OWN.to_owned(), options: asked.options.clone().into_iter().collect(), ..Found::default() };
        found.options.insert("UID".to_owned(), "7".to_owned());
        assert!(!is_other(&found, &asked));
        assert!(is_other(&found, &share("uid=8")) && is_other(&found, &Volume::default()));
        let plugin = |driver: &str| Volume { driver: Some(driver.to_owned()), ..asked.clone() };
        assert!(is_other(&found, &plugin("vieux/sshfs")));
        found.driver = "vieux/sshfs:latest".to_owned();
        assert!(!is_other(&found, &plugin("vieux/sshfs")) && is_other(&found, &asked));
        assert!(is_other(&found, &Volume { options: BTreeMap::new(), ..plugin("vieux/sshfs") }));
        // As an engine tells it that has not made it.
        found.options.clear();
        assert!(!is_other(&found, &plugin("vieux/sshfs")));
        found.driver = OWN.to_owned();
        assert!(is_other(&found, &asked));
    }

    /// An engine with its own files in this folder.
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
    async fn who_does_not_see_the_engine_s_files_misses_none() {
        for (folder, is_seen) in [("/", true), ("/nonexistent/docker", false)] {
            let dir = tempfile::tempdir().unwrap();
            assert_eq!(is_missing(&engine(dir.path(), folder), "/nonexistent/srv").await, is_seen, "{folder}");
        }
    }

    /// What every engine can show is in the driver's own tests.
    #[test]
    fn labels_and_folders_that_are_missing_are_asked_for() {
        let stack = StackName::new("shop").unwrap();
        let path = |create, relabel: &str| {
            let (path, relabel) = ("/srv".to_owned(), relabel.to_owned());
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
