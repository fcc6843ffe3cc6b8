//! Reads images from the local container engine, through its unix socket.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use dunlin_agent::api::types::image::LocalImageBody;
use dunlin_core::images::{Reference, short_name};
use serde_json::Value;

use crate::client::percent_encode;

/// The timeout for inspecting an image.
const INSPECT: Duration = Duration::from_secs(5);
/// The longest description or error that is read.
const MAX_ANSWER: u64 = 4 << 20;

/// An image in the local engine.
pub(super) struct LocalImage {
    pub(super) body: LocalImageBody,
    /// True if the engine has neither pulled it from a registry under this name, nor pushed it there.
    pub(super) is_built: bool,
}

pub(super) fn inspect(name: &str) -> io::Result<LocalImage> {
    let answer = get(&format!("images/{}/json", percent_encode(name)), Some(INSPECT))?;
    let image: Value = serde_json::from_reader(answer.take(MAX_ANSWER))?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let texts = |value: &Value| value.as_array().into_iter().flatten().map(text).collect::<Vec<_>>();
    let repository = |image: &str| short_name(Reference::parse(image).repository).to_owned();
    let is_built = texts(&image["RepoDigests"]).iter().all(|pulled| repository(pulled) != repository(name));
    // Podman leaves out the algorithm.
    let id = format!("sha256:{}", text(&image["Id"]).trim_start_matches("sha256:"));
    let (architecture, diff_ids) = (text(&image["Architecture"]), texts(&image["RootFS"]["Layers"]));
    Ok(LocalImage { body: LocalImageBody { name: name.to_owned(), id, architecture, diff_ids }, is_built })
}

/// Streams the archive of `docker save`. There is no timeout: the engine may be silent for minutes while it exports.
pub(super) fn save(id: &str) -> io::Result<impl Read + use<>> {
    get(&format!("images/{id}/get"), None)
}

/// Sends a GET request. It uses HTTP/1.0, so that the body is not chunked and ends with the connection.
fn get(path: &str, within: Option<Duration>) -> io::Result<BufReader<UnixStream>> {
    let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    let host = host.as_deref().unwrap_or("unix:///var/run/docker.sock");
    let socket =
        host.strip_prefix("unix://").ok_or_else(|| io::Error::other(format!("{host} is not a unix socket")))?;
    let mut stream = UnixStream::connect(socket).map_err(|error| io::Error::other(format!("{socket}: {error}")))?;
    stream.set_read_timeout(within)?;
    stream.write_all(format!("GET /{path} HTTP/1.0\r\nhost: docker\r\n\r\n").as_bytes())?;
    let (mut answer, mut status) = (BufReader::new(stream), String::new());
    answer.read_line(&mut status)?;
    while answer.read_line(&mut String::new())? > "\r\n".len() {}
    if status.split(' ').nth(1) == Some("200") {
        return Ok(answer);
    }
    let error: Value = serde_json::from_reader(answer.take(MAX_ANSWER)).unwrap_or_default();
    Err(io::Error::other(error["message"].as_str().unwrap_or_else(|| status.trim()).to_owned()))
}
