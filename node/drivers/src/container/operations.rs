//! Carries out the [`Operation`]s of `dunlin compose` on a container: signals, copies of files, and descriptions.

use std::pin::pin;
use std::sync::Arc;

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::{
    ContainerArchiveInfoOptions, DownloadFromContainerOptions, KillContainerOptions, UploadToContainerOptions,
};
use bytes::Bytes;
use dunlin_core::contract::{ContainerImage, Operation, PathKind, PathStatus, ProcessList};
use dunlin_gossip::model::AllocId;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};

use super::calls::{call, describe_error, inspect_image, status};
use super::engine::Engine;
use super::exec::ENGINE_UNAVAILABLE;
use crate::ExecOutput;
use crate::session::{Client, Input, NOT_RUNNING};

/// The most bytes in one piece of input or output.
const CHUNK: usize = 64 * 1024;
/// The bit of a directory in Go's file modes, which the engine's API uses.
const MODE_DIRECTORY: u32 = 1 << 31;

impl Engine {
    /// Starts an operation, and returns its input. Its failure is its exit code 1.
    pub(crate) fn operate(self: &Arc<Self>, alloc: AllocId, operation: Operation, client: Client) -> Input {
        let (input, from) = duplex(CHUNK);
        let engine = Arc::clone(self);
        tokio::spawn(async move {
            let (code, why) = match engine.carry_out(alloc, operation, from, &client).await {
                Ok(()) => (0, String::new()),
                Err(why) => (1, why),
            };
            let _gone = client.frames.send(ExecOutput::Ended { code, why }).await;
        });
        Box::pin(input)
    }

    async fn carry_out(
        &self,
        alloc: AllocId,
        operation: Operation,
        input: DuplexStream,
        client: &Client,
    ) -> Result<(), String> {
        let docker = &self.client().map_err(|_| ENGINE_UNAVAILABLE)?;
        // Between two runs, the files of the container that has exited are still there.
        let newest = async || {
            let found = self.list(Some(alloc)).await.map_err(|_| ENGINE_UNAVAILABLE)?.pop();
            found.map(|container| container.id).ok_or(NOT_RUNNING)
        };
        let running = async || self.running_container(alloc).await?.ok_or_else(|| NOT_RUNNING.to_owned());
        let done = match operation {
            Operation::Attach => return self.relay_attached(alloc, input, client).await,
            Operation::Signal(signal) => {
                call(docker.kill_container(&running().await?, Some(KillContainerOptions { signal }))).await
            }
            Operation::Stat(path) => print_json(client, stat(docker, &newest().await?, path).await).await,
            Operation::Download(path) => download(docker, &newest().await?, path, client).await,
            Operation::Upload { folder, is_for_user } => {
                upload(docker, &running().await?, folder, is_for_user, input).await
            }
            Operation::Processes => print_json(client, list_processes(docker, &running().await?).await).await,
            Operation::Image => print_json(client, self.describe_image(docker, &newest().await?).await).await,
        };
        done.map_err(|error| describe_error(&error))
    }

    async fn describe_image(&self, docker: &Docker, container: &str) -> Result<ContainerImage, Error> {
        let id = call(self.inspect(docker, container)).await?.image.unwrap_or_default();
        let image = inspect_image(docker, &id).await?;
        let platform = format!("{}/{}", image.os.unwrap_or_default(), image.architecture.unwrap_or_default());
        Ok(ContainerImage { id, platform, bytes: image.size.unwrap_or_default().unsigned_abs() })
    }
}

/// Sends output. A client that has disconnected loses it.
async fn print(client: &Client, bytes: &[u8]) {
    for piece in bytes.chunks(CHUNK) {
        let _gone = client.frames.send(ExecOutput::Stdout(piece.to_vec())).await;
    }
}

async fn print_json(client: &Client, value: Result<impl Serialize, Error>) -> Result<(), Error> {
    let text = serde_json::to_vec(&value?)?;
    print(client, &text).await;
    Ok(())
}

async fn stat(docker: &Docker, container: &str, path: String) -> Result<Option<PathStatus>, Error> {
    match call(docker.get_container_archive_info(container, Some(ContainerArchiveInfoOptions { path }))).await {
        Ok(found) => {
            let kind = if found.file_mode & MODE_DIRECTORY == 0 { PathKind::Other } else { PathKind::Folder };
            Ok(Some(PathStatus { kind, link_target: Some(found.link_target).filter(|target| !target.is_empty()) }))
        }
        Err(error) if status(&error) == Some(404) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn download(docker: &Docker, container: &str, path: String, client: &Client) -> Result<(), Error> {
    let archive = docker.download_from_container(container, Some(DownloadFromContainerOptions { path }));
    let mut archive = pin!(archive.take_until(client.frames.closed()));
    while let Some(piece) = archive.next().await {
        print(client, &piece?).await;
    }
    Ok(())
}

async fn upload(
    docker: &Docker,
    container: &str,
    path: String,
    is_for_user: bool,
    input: DuplexStream,
) -> Result<(), Error> {
    let pieces = stream::unfold(input, async |mut input| {
        let mut piece = Vec::with_capacity(CHUNK);
        let count = input.read_buf(&mut piece).await.ok()?;
        (count > 0).then(|| (Bytes::from(piece), input))
    });
    let options = UploadToContainerOptions {
        path,
        no_overwrite_dir_non_dir: Some("true".to_owned()),
        copy_uidgid: is_for_user.then(|| "true".to_owned()),
    };
    docker.upload_to_container(container, Some(options), bollard::body_stream(pieces)).await
}

async fn list_processes(docker: &Docker, container: &str) -> Result<ProcessList, Error> {
    let list = call(docker.top_processes(container, None)).await?;
    Ok(ProcessList { titles: list.titles.unwrap_or_default(), processes: list.processes.unwrap_or_default() })
}
