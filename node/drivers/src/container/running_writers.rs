//! Finds the running containers that can write to data which is about to be moved or replaced.

use std::collections::BTreeSet;

use bollard::Docker;
use bollard::models::ContainerSummary;
use bollard::query_parameters::InspectContainerOptions;
use dunlin_core::contract::MoveFailure;
use dunlin_core::view::mounts::is_within;
use dunlin_gossip::model::{AllocId, VolumeName};

use super::bound_volumes::list_with_folders;
use super::calls::{call, status};
use super::offers::{engine_failure, permanent};
use super::report::{OURS, container_name, label, writes};

/// The containers that must not write to data.
#[derive(Clone, Copy)]
pub(super) enum Writers<'a> {
    /// Those that dunlin did not start, and those that these allocations have created.
    ForeignAnd(&'a BTreeSet<AllocId>),
    All,
}

impl Writers<'_> {
    fn includes(self, container: &ContainerSummary) -> bool {
        let Self::ForeignAnd(allocs) = self else { return true };
        label(container, OURS).and_then(AllocId::parse).is_none_or(|id| allocs.contains(&id))
    }
}

/// True if a container can write to a volume or folder. Monitors mount the host's root, and do not count.
pub(super) fn can_write(container: &ContainerSummary, name: &VolumeName) -> bool {
    let writable = container.mounts.iter().flatten().filter(|mount| mount.rw == Some(true));
    let mut sources = writable.filter_map(|mount| mount.source.as_ref());
    writes(container, name) || sources.any(|source| source.len() > 1 && is_within(&name.0, source))
}

/// Docker reports the end of a container before it updates its list. An inspection waits for that update.
async fn is_running(docker: &Docker, listed: &ContainerSummary) -> Result<bool, MoveFailure> {
    let id = listed.id.as_deref().unwrap_or_default();
    match call(docker.inspect_container(id, None::<InspectContainerOptions>)).await {
        Ok(found) => Ok(found.state.and_then(|state| state.running) != Some(false)),
        Err(error) if status(&error) == Some(404) => Ok(false),
        Err(error) => Err(engine_failure(error)),
    }
}

/// Fails if one of these containers runs, and can write to one of these volumes or folders.
pub(super) async fn check_writers(
    docker: &Docker,
    names: &BTreeSet<VolumeName>,
    which: Writers<'_>,
) -> Result<(), MoveFailure> {
    let running = list_with_folders(docker, None).await.map_err(engine_failure)?;
    for container in running.iter().filter(|it| which.includes(it)) {
        if let Some(name) = names.iter().find(|name| can_write(container, name))
            && is_running(docker, container).await?
        {
            return Err(permanent(format!("container {} writes to {}", container_name(container), name.describe())));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bollard::API_DEFAULT_VERSION;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn listed_container_is_a_writer_only_while_it_runs() {
        for is_running in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let socket = folder.path().join("engine.sock");
            let listener = UnixListener::bind(&socket).unwrap();
            let list = r#"[{"Id": "1", "Mounts": [{"Source": "/srv", "RW": true}]}]"#.to_owned();
            let details = format!(r#"{{"State": {{"Running": {is_running}}}}}"#);
            tokio::spawn(async move {
                for body in [list, details] {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                    let answer = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
                    stream.write_all(answer.as_bytes()).await.unwrap();
                }
            });

            let docker = Docker::connect_with_unix(socket.to_str().unwrap(), 30, API_DEFAULT_VERSION).unwrap();
            let checked = check_writers(&docker, &[VolumeName("/srv".to_owned())].into(), Writers::All).await;
            assert_eq!(checked.is_err(), is_running, "{checked:?}");
        }
    }
}
