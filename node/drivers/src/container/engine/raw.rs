//! Calls that the client library cannot always make, with plain JSON as the fallback.
//!
//! - Podman has the states `initialized`, `configured` and others, which make the library reject the whole answer. The
//!   answer is then fetched again, and the state is replaced by Docker's nearest.
//! - The library has no call that checks a registry login.
//! - Engines before Docker 25 read a MAC address from a field that the library no longer has.

mod mirror;

use std::io;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, ContainerCreateResponse, ContainerInspectResponse, ContainerSummary};
use bollard::query_parameters::{CreateContainerOptionsBuilder, InspectContainerOptions, ListContainersOptionsBuilder};
use bollard::{ClientVersion, Docker};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::http::request::Builder;
use hyper::http::response::Parts;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

use super::Engine;

/// The first version of the API that reads a MAC address from the network's endpoint.
const MAC_IN_ENDPOINT: ClientVersion = ClientVersion { major_version: 1, minor_version: 44 };

impl Engine {
    /// Creates a container with this name, and with its mounts as they are.
    async fn create_as_is(
        &self,
        docker: &Docker,
        name: &str,
        body: ContainerCreateBody,
    ) -> Result<ContainerCreateResponse, Error> {
        let endpoints = body.networking_config.as_ref().and_then(|config| config.endpoints_config.as_ref());
        let mac_address = endpoints.and_then(|all| all.values().find_map(|endpoint| endpoint.mac_address.clone()));
        let Some(mac_address) = mac_address.filter(|_| docker.client_version() < MAC_IN_ENDPOINT) else {
            let options = CreateContainerOptionsBuilder::default().name(name).build();
            return docker.create_container(Some(options), body).await;
        };
        // The endpoint on the default network is there only for the MAC address.
        let has_network = body.host_config.as_ref().is_some_and(|host| host.network_mode.is_some());
        let networking_config = body.networking_config.clone().filter(|_| has_network);
        let mut json = serde_json::to_value(ContainerCreateBody { networking_config, ..body })?;
        json["MacAddress"] = mac_address.into();
        let path = format!("containers/create?name={name}");
        Ok(serde_json::from_value(self.request(docker, Method::POST, &path, json.to_string()).await?)?)
    }

    /// All containers that have these labels, each given as `NAME=VALUE`.
    pub(crate) async fn list_labelled(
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
        let all: Vec<Value> = serde_json::from_value(
            self.request(docker, Method::GET, "containers/json?all=true", String::new()).await?,
        )?;
        let own = all.into_iter().filter(|container| labels.iter().all(|label| has(container, label)));
        own.map(|container| Ok(serde_json::from_value(with_known_state(container, "/State"))?)).collect()
    }

    /// Everything that the engine knows about a container.
    pub(crate) async fn inspect(&self, docker: &Docker, id: &str) -> Result<ContainerInspectResponse, Error> {
        match docker.inspect_container(id, None::<InspectContainerOptions>).await {
            Err(Error::JsonDataError { .. }) => {}
            answer => return answer,
        }
        let container = self.request(docker, Method::GET, &format!("containers/{id}/json"), String::new()).await?;
        Ok(serde_json::from_value(with_known_state(container, "/State/Status"))?)
    }

    /// Sends JSON to the engine, and reads its answer.
    pub(super) async fn request(
        &self,
        docker: &Docker,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Value, Error> {
        let (head, body) = self.exchange(method, &format!("/v{}/{path}", docker.client_version()), body).await?;
        let answer: Value = serde_json::from_slice(&body)?;
        if head.status.is_success() {
            return Ok(answer);
        }
        let message = answer["message"].as_str().unwrap_or_default().to_owned();
        Err(Error::DockerResponseServerError { status_code: head.status.as_u16(), message })
    }

    /// Sends one request to the engine.
    pub(super) async fn exchange(&self, method: Method, path: &str, body: String) -> Result<(Parts, Bytes), Error> {
        let stream = UnixStream::connect(self.host.trim_start_matches("unix://")).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::builder().method(method).uri(path);
        let request = request.header("host", "engine").header("content-type", "application/json");
        let request = request.body(Full::new(Bytes::from(body))).map_err(io::Error::other)?;
        let exchange = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            Ok((head, body.collect().await?.to_bytes()))
        };
        // The connection ends when the exchange drops its sender.
        tokio::join!(exchange, connection).0
    }

    /// Sends a request without a body. The answer's body may never end, and the connection ends when it is dropped.
    pub(super) async fn open_stream(&self, request: Builder) -> io::Result<Response<Incoming>> {
        let request = request.header("host", "engine").body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
        let stream = UnixStream::connect(self.host.trim_start_matches("unix://")).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        sender.send_request(request).await.map_err(io::Error::other)
    }
}

/// Replaces the state at a JSON pointer by one that Docker has. An unknown state counts as running, which is harmless.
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
