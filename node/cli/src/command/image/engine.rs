//! Sends requests to the local container engine through its unix socket, and reads its images.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use dunlin_api::{LocalImageBody, percent_encode};
use dunlin_core::images::BUILT_LABEL;
use dunlin_core::images::origin::Origin;
use dunlin_drivers::read_origin;
use jiff::Timestamp;
use serde_json::Value;

/// The timeout for inspecting an image.
const INSPECT: Duration = Duration::from_secs(5);
/// The timeout for reading a container's file, for which the engine sets up all its mounts.
const READ_FILE: Duration = Duration::from_secs(60);
/// The longest description, file or error that is read.
const MAX_ANSWER: u64 = 4 << 20;

/// An image in the local engine.
pub(in crate::command) struct LocalImage {
    pub(in crate::command) body: LocalImageBody,
    pub(in crate::command) origin: Origin,
    /// True if a deploy built it under this name.
    pub(super) is_built_by_deploy: bool,
    /// When it was last built, imported or tagged, in milliseconds since 1970. None if the engine does not say.
    pub(super) changed_ms: Option<u64>,
    /// When it was built or imported, in milliseconds since 1970. None if the engine does not say.
    pub(super) created_ms: Option<u64>,
}

/// A running container of a service, in the local engine.
pub(super) struct RunningReplica {
    /// `STACK/SERVICE`.
    pub(super) service: String,
    /// `sha256:HEX`.
    pub(super) image_id: String,
}

pub(super) fn list_running_replicas() -> io::Result<Vec<RunningReplica>> {
    let containers = call("GET", "containers/json", "", INSPECT)?;
    let read = |container: &Value| {
        let (service, _slot) = container["Labels"]["dunlin.replica"].as_str()?.rsplit_once('.')?;
        // Podman leaves out the algorithm.
        let image_id = format!("sha256:{}", container["ImageID"].as_str()?.trim_start_matches("sha256:"));
        Some(RunningReplica { service: service.to_owned(), image_id })
    };
    Ok(containers.as_array().into_iter().flatten().filter_map(read).collect())
}

pub(super) fn inspect(name: &str) -> io::Result<LocalImage> {
    inspect_as(name, name)
}

/// Inspects the image with a name or an id, and judges its origin by the repository of `name`.
pub(in crate::command) fn inspect_as(image: &str, name: &str) -> io::Result<LocalImage> {
    let Answer { body, is_podman } = send("GET", &format!("images/{}/json", percent_encode(image)), "", Some(INSPECT))?;
    let image: Value = serde_json::from_reader(body.take(MAX_ANSWER))?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let origin = read_origin(image.clone(), name, is_podman)?;
    let body = LocalImageBody {
        name: name.to_owned(),
        // Podman leaves out the algorithm.
        id: format!("sha256:{}", text(&image["Id"]).trim_start_matches("sha256:")),
        architecture: text(&image["Architecture"]),
        diff_ids: image["RootFS"]["Layers"].as_array().into_iter().flatten().map(text).collect(),
        unverified_digests: match &origin {
            Origin::Unknown(digests) => digests.clone(),
            Origin::Built | Origin::Pulled(_) => Vec::new(),
        },
    };
    let read_ms = |time: &Value| u64::try_from(time.as_str()?.parse::<Timestamp>().ok()?.as_millisecond()).ok();
    let created_ms = read_ms(&image["Created"]);
    let changed_ms = created_ms.max(read_ms(&image["Metadata"]["LastTagTime"]));
    let is_built_by_deploy = image["Config"]["Labels"][BUILT_LABEL] == name;
    Ok(LocalImage { body, origin, is_built_by_deploy, changed_ms, created_ms })
}

/// Streams the archive of `docker save`. There is no timeout: the engine may be silent for minutes while it exports.
pub(super) fn save(id: &str) -> io::Result<impl Read + use<>> {
    Ok(send("GET", &format!("images/{id}/get"), "", None)?.body)
}

/// Sends a request with a JSON body, which may be empty. An answer without a body is `Value::Null`.
pub(in crate::command) fn call(method: &str, path: &str, body: &str, within: Duration) -> io::Result<Value> {
    let mut answer = send(method, path, body, Some(within))?.body;
    let mut bytes = Vec::new();
    answer.read_to_end(&mut bytes)?;
    if bytes.is_empty() { Ok(Value::Null) } else { Ok(serde_json::from_slice(&bytes)?) }
}

/// Reads the one file in the archive that the engine sends for a path of a container.
pub(in crate::command) fn read_file(container: &str, path: &str) -> io::Result<Vec<u8>> {
    let request = format!("containers/{container}/archive?path={}", percent_encode(path));
    let mut archive = tar::Archive::new(send("GET", &request, "", Some(READ_FILE))?.body);
    let mut content = Vec::new();
    archive.entries()?.next().ok_or(io::ErrorKind::NotFound)??.take(MAX_ANSWER).read_to_end(&mut content)?;
    Ok(content)
}

/// Unpacks a tar archive at the root of a container.
pub(in crate::command) fn write_files(container: &str, archive: &[u8]) -> io::Result<()> {
    send("PUT", &format!("containers/{container}/archive?path=/"), archive, Some(READ_FILE)).map(drop)
}

struct Answer {
    body: BufReader<UnixStream>,
    is_podman: bool,
}

/// Sends a request. It uses HTTP/1.0, so that the body is not chunked and ends with the connection.
fn send(method: &str, path: &str, body: impl AsRef<[u8]>, within: Option<Duration>) -> io::Result<Answer> {
    let body = body.as_ref();
    let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    let host = host.as_deref().unwrap_or("unix:///var/run/docker.sock");
    let socket =
        host.strip_prefix("unix://").ok_or_else(|| io::Error::other(format!("{host} is not a unix socket")))?;
    let mut stream = UnixStream::connect(socket).map_err(|error| io::Error::other(format!("{socket}: {error}")))?;
    stream.set_read_timeout(within)?;
    let head = format!("host: docker\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());
    stream.write_all(&[format!("{method} /{path} HTTP/1.0\r\n{head}\r\n\r\n").as_bytes(), body].concat())?;
    let mut answer = BufReader::new(stream);
    let mut status = String::new();
    answer.read_line(&mut status)?;
    let mut headers = String::new();
    while answer.read_line(&mut headers)? > "\r\n".len() {}
    // 304 answers the start of a running container, and the stop of a stopped one.
    if matches!(status.split(' ').nth(1), Some("200" | "201" | "204" | "304")) {
        return Ok(Answer { body: answer, is_podman: headers.to_ascii_lowercase().contains("libpod-api-version:") });
    }
    let error: Value = serde_json::from_reader(answer.take(MAX_ANSWER)).unwrap_or_default();
    Err(io::Error::other(error["message"].as_str().unwrap_or_else(|| status.trim()).to_owned()))
}
