//! The store's OCI distribution API on a loopback port. The engine pulls from it, and tools such as `skopeo` push.
//!
//! The port opens at its first use. Every request needs a password that is new at each boot; without it, every user of
//! the host and every container with the host's network could read and replace images.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dunlin_api::status_of;
use dunlin_core::contract::{ImageRejection, Rejection, RejectionKind};
use dunlin_core::images::stored::store_name;
use dunlin_drivers::RegistryEndpoint;
use dunlin_images::{BlobWriter, Digest, MAX_MANIFEST, Manifest, Password};
use futures_util::TryStreamExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::http::response::Builder;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::store::{ImageStore, STALL, parse_digest, read_pieces};

/// Maximum number of connections. Further clients wait.
const MAX_CONNECTIONS: usize = 64;
/// Maximum number of unfinished uploads. A new one replaces the oldest, which is most likely abandoned.
const MAX_UPLOADS: usize = 64;
const DIGEST_HEADER: &str = "docker-content-digest";

type Answer = Response<UnsyncBoxBody<Bytes, io::Error>>;

struct Registry {
    store: Arc<ImageStore>,
    password: Arc<Password>,
    uploads: Mutex<BTreeMap<u64, BlobWriter>>,
    next_upload: AtomicU64,
}

impl ImageStore {
    /// The API's endpoint. The first call opens it.
    pub(crate) async fn endpoint(self: &Arc<Self>) -> Result<&RegistryEndpoint, Rejection> {
        let opened = self.endpoint.get_or_try_init(|| open(Arc::clone(self))).await;
        opened.map_err(|error| ImageRejection::StoreFailed { error: format!("no loopback port: {error}") }.into())
    }
}

/// Serves the API on a free loopback port, with a new password.
async fn open(store: Arc<ImageStore>) -> io::Result<RegistryEndpoint> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let endpoint = RegistryEndpoint { address: listener.local_addr()?, password: Arc::new(Password::generate()?) };
    let password = Arc::clone(&endpoint.password);
    let registry = Registry { store, password, uploads: Mutex::default(), next_upload: AtomicU64::new(0) };
    tokio::spawn(accept(listener, Arc::new(registry)));
    Ok(endpoint)
}

async fn accept(listener: TcpListener, registry: Arc<Registry>) {
    let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(place) = Arc::clone(&room).acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            // The process is out of descriptors.
            sleep(std::time::Duration::from_millis(100)).await;
            continue;
        };
        let registry = Arc::clone(&registry);
        tokio::spawn(async move {
            let _place = place;
            let service = service_fn(|request| async { Ok::<_, !>(registry.answer(request).await) });
            let mut server = http1::Builder::new();
            // Clients keep idle connections open, which would use up the connection limit.
            server.timer(TokioTimer::new()).keep_alive(false).max_buf_size(64 * 1024);
            let _client_left = server.serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

impl Registry {
    async fn answer(&self, request: Request<Incoming>) -> Answer {
        if !request.headers().get(header::AUTHORIZATION).is_some_and(|given| self.password.accepts(given.as_bytes())) {
            let head = head(StatusCode::UNAUTHORIZED).header(header::WWW_AUTHENTICATE, r#"Basic realm="dunlin""#);
            return refuse(head, "UNAUTHORIZED", "dunlin image endpoint prints the password");
        }
        let is_manifest = request.uri().path().rsplit('/').nth(1) == Some("manifests");
        self.route(request).await.unwrap_or_else(|rejection| {
            let code = match (rejection.kind(), is_manifest) {
                (RejectionKind::NotFound, true) => "MANIFEST_UNKNOWN",
                (RejectionKind::NotFound, false) => "BLOB_UNKNOWN",
                (RejectionKind::BadRequest, true) => "MANIFEST_INVALID",
                (RejectionKind::BadRequest, false) => "DIGEST_INVALID",
                _ => "UNKNOWN",
            };
            refuse(Response::builder().status(status_of(rejection.kind())), code, &rejection.to_string())
        })
    }

    async fn route(&self, request: Request<Incoming>) -> Result<Answer, Rejection> {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        if matches!(path, "/v2" | "/v2/") {
            return Ok(whole(head(StatusCode::OK), "{}"));
        }
        let mut words = path.strip_prefix("/v2/").unwrap_or_default().rsplitn(3, '/');
        let [last, kind, repository] = std::array::from_fn(|_| words.next().unwrap_or_default());
        let digest = parts.uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("digest="));
        let digest = digest.map(|text| parse_digest(&text.replace("%3A", ":").replace("%3a", ":"))).transpose()?;
        match (parts.method.clone(), kind) {
            (Method::GET | Method::HEAD, "manifests") => self.get_manifest(repository, last).await,
            (Method::PUT, "manifests") => self.put_manifest(repository, last, body).await,
            (Method::GET, "blobs") => self.get_blob(parse_digest(last)?).await,
            (Method::HEAD, "blobs") => {
                // A client that pushes asks first, and leaves out the blobs that are here.
                let digest = parse_digest(last)?;
                let reused = digest.clone();
                self.store.on_disk(move |disk| Ok(disk.reuse(&reused))).await?;
                self.get_blob(digest).await
            }
            (Method::GET, "tags") if last == "list" => self.list_tags(repository).await,
            (Method::POST, "uploads") => {
                let writer = self.store.create_blob().await?;
                let id = self.next_upload.fetch_add(1, Ordering::Relaxed);
                self.upload(repository, id, writer, digest, body).await
            }
            (method @ (Method::PATCH | Method::PUT | Method::DELETE), "uploads") => {
                let Some((id, writer)) = last.parse().ok().and_then(|id| self.uploads.lock().remove_entry(&id)) else {
                    return Ok(refuse(head(StatusCode::NOT_FOUND), "BLOB_UPLOAD_UNKNOWN", "there is no such upload"));
                };
                match method {
                    Method::DELETE => Ok(whole(head(StatusCode::NO_CONTENT), "")),
                    _ => self.upload(repository, id, writer, digest, body).await,
                }
            }
            _ => Ok(refuse(head(StatusCode::NOT_FOUND), "UNSUPPORTED", "the store does not have this operation")),
        }
    }

    /// Serves a manifest. A tag may name an image that only peers have, which is fetched first.
    async fn get_manifest(&self, repository: &str, reference: &str) -> Result<Answer, Rejection> {
        let digest = match Digest::parse(reference) {
            Some(digest) => digest,
            None => self.store.fetch_current(&store_name(&format!("{repository}:{reference}"))?).await?.digest,
        };
        let head = head(StatusCode::OK).header(DIGEST_HEADER, digest.as_str());
        let read = self.store.on_disk(move |disk| {
            let bytes = disk.read_small(&digest)?;
            Ok((Manifest::parse(&bytes)?, bytes))
        });
        let (manifest, bytes) = read.await?;
        let head = head.header(header::CONTENT_TYPE, manifest.media_type()).header(header::CONTENT_LENGTH, bytes.len());
        Ok(whole(head, bytes))
    }

    /// Stores a manifest. With a tag it becomes an image; with a digest it is part of an index that follows.
    async fn put_manifest(&self, repository: &str, reference: &str, body: Incoming) -> Result<Answer, Rejection> {
        let read = timeout(STALL, Limited::new(body, usize::try_from(MAX_MANIFEST).unwrap_or(usize::MAX)).collect());
        let bytes = read.await.ok().and_then(Result::ok).map(|body| body.to_bytes());
        let too_large = || ImageRejection::InvalidContent { error: "the manifest is too large or cut off".to_owned() };
        let bytes = bytes.ok_or_else(too_large)?;
        let expected = Digest::parse(reference);
        let name = expected.is_none().then(|| store_name(&format!("{repository}:{reference}"))).transpose()?;
        let stored = self.store.on_disk(move |disk| {
            Manifest::parse(&bytes)?;
            let mut writer = disk.create_blob(0)?;
            writer.append(&bytes)?;
            writer.commit(expected.as_ref())
        });
        let digest = stored.await?.digest;
        if let Some(name) = name
            && let Some(Err(why)) = self.store.publish(&name, &digest, true).await?
        {
            tracing::warn!(image = name, why, "no other node keeps a copy of an image");
        }
        Ok(created(&format!("/v2/{repository}/manifests/{digest}"), &digest))
    }

    async fn get_blob(&self, digest: Digest) -> Result<Answer, Rejection> {
        let head = head(StatusCode::OK).header(DIGEST_HEADER, digest.as_str());
        let (file, size) = self.store.on_disk(move |disk| disk.open_blob(&digest)).await?;
        let head = head.header(header::CONTENT_TYPE, "application/octet-stream").header(header::CONTENT_LENGTH, size);
        Ok(finish(head, UnsyncBoxBody::new(StreamBody::new(read_pieces(file).map_ok(Frame::data)))))
    }

    async fn list_tags(&self, repository: &str) -> Result<Answer, Rejection> {
        let entries = self.store.current_entries().await?;
        let tags: Vec<&str> =
            entries.keys().filter_map(|name| name.strip_prefix(repository)?.strip_prefix(':')).collect();
        let head = head(StatusCode::OK).header(header::CONTENT_TYPE, "application/json");
        Ok(whole(head, json!({"name": repository, "tags": tags}).to_string()))
    }

    /// Appends to an upload, and ends it if the request names the digest. `blobs` is `REPOSITORY/blobs`.
    async fn upload(
        &self,
        blobs: &str,
        id: u64,
        writer: BlobWriter,
        digest: Option<Digest>,
        body: Incoming,
    ) -> Result<Answer, Rejection> {
        let writer = self.store.append_body(writer, body).await?;
        if let Some(digest) = digest {
            let digest = self.store.on_disk(move |_| writer.commit(Some(&digest))).await?.digest;
            return Ok(created(&format!("/v2/{blobs}/{digest}"), &digest));
        }
        let head = head(StatusCode::ACCEPTED)
            .header(header::LOCATION, format!("/v2/{blobs}/uploads/{id}"))
            .header(header::RANGE, format!("0-{}", writer.size().saturating_sub(1)))
            .header("docker-upload-uuid", id);
        let mut uploads = self.uploads.lock();
        if uploads.len() >= MAX_UPLOADS {
            uploads.pop_first();
        }
        uploads.insert(id, writer);
        Ok(whole(head, ""))
    }
}

fn head(status: StatusCode) -> Builder {
    Response::builder().status(status).header("docker-distribution-api-version", "registry/2.0")
}

fn created(location: &str, digest: &Digest) -> Answer {
    whole(head(StatusCode::CREATED).header(header::LOCATION, location).header(DIGEST_HEADER, digest.as_str()), "")
}

fn refuse(head: Builder, code: &str, message: &str) -> Answer {
    let errors = json!({"errors": [{"code": code, "message": message}]});
    whole(head.header(header::CONTENT_TYPE, "application/json"), errors.to_string())
}

fn whole(head: Builder, body: impl Into<Bytes>) -> Answer {
    finish(head, UnsyncBoxBody::new(Full::new(body.into()).map_err(|never| match never {})))
}

/// A manifest's media type is foreign input, and may be no valid header.
fn finish(head: Builder, body: UnsyncBoxBody<Bytes, io::Error>) -> Answer {
    head.body(body).unwrap_or_else(|_| {
        let mut answer = Answer::default();
        *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        answer
    })
}
