//! Lists and inspects containers also where the engine reports a state that Docker does not have.
//!
//! Podman has `stopped`, `initialized` and others. The client library fails on such a word, and loses the whole answer
//! with it. The answer is then fetched again as plain JSON, and the word is replaced by Docker's nearest.

use std::io;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerInspectResponse, ContainerSummary};
use bollard::query_parameters::{InspectContainerOptions, ListContainersOptionsBuilder};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::Request;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

use super::Engine;

impl Engine {
    /// All containers that have these labels, each given as `NAME=VALUE`.
    pub(super) async fn list_labelled(
        &self,
        docker: &Docker,
        labels: Vec<String>,
    ) -> Result<Vec<ContainerSummary>, Error> {
        let filters = [("label".to_owned(), labels.clone())].into();
        let options = ListContainersOptionsBuilder::default().all(true).filters(&filters).build();
        match docker.list_containers(Some(options)).await {
            Err(Error::JsonDataError { .. }) => {}
            answer => return answer,
        }
        let has = |container: &Value, label: &String| {
            label.split_once('=').is_some_and(|(name, value)| container["Labels"][name] == value)
        };
        let all: Vec<Value> = serde_json::from_value(self.get_json(docker, "containers/json?all=true").await?)?;
        let own = all.into_iter().filter(|container| labels.iter().all(|label| has(container, label)));
        own.map(|container| Ok(serde_json::from_value(with_known_state(container, "/State"))?)).collect()
    }

    /// Everything that the engine knows about a container.
    pub(in crate::driver) async fn inspect(
        &self,
        docker: &Docker,
        id: &str,
    ) -> Result<ContainerInspectResponse, Error> {
        match docker.inspect_container(id, None::<InspectContainerOptions>).await {
            Err(Error::JsonDataError { .. }) => {}
            answer => return answer,
        }
        let container = self.get_json(docker, &format!("containers/{id}/json")).await?;
        Ok(serde_json::from_value(with_known_state(container, "/State/Status"))?)
    }

    async fn get_json(&self, docker: &Docker, path: &str) -> Result<Value, Error> {
        let stream = UnixStream::connect(self.host.trim_start_matches("unix://")).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::get(format!("/v{}/{path}", docker.client_version())).header("host", "engine");
        let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
        let exchange = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            if head.status.is_success() {
                return Ok(serde_json::from_slice(&body)?);
            }
            let message = String::from_utf8_lossy(&body).into_owned();
            Err(Error::DockerResponseServerError { status_code: head.status.as_u16(), message })
        };
        // The connection ends when the exchange drops its sender.
        tokio::join!(exchange, connection).0
    }
}

/// Replaces the state at a JSON pointer by one that Docker has. An unknown state counts as running, which harms nothing.
fn with_known_state(mut container: Value, pointer: &str) -> Value {
    if let Some(state) = container.pointer_mut(pointer) {
        *state = match state.as_str().unwrap_or_default() {
            "created" | "configured" | "initialized" => "created",
            "exited" | "stopped" | "dead" | "removing" => "exited",
            _ => "running",
        }
        .into();
    }
    container
}
