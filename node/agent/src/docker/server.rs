//! The HTTP server of one client's socket.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::Params;
use dunlin_docker::{API_VERSION, Catalog, Events, Output, Refusal, Route};
use dunlin_host::clock;
use futures_util::stream::{self, Stream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::peers::{Hosts, OutputRequest};

/// The most connections of one socket. Further ones wait. A log viewer opens one or two for each container.
const MAX_CONNECTIONS: usize = 512;
/// How long a request waits for the first catalog, and for the client's own container in it.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after `accept` fails, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const JSON: &str = "application/json";

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Answers from the catalog of one client.
#[derive(Clone)]
pub(super) struct Server {
    catalog: watch::Receiver<Option<Arc<Catalog>>>,
    hosts: Arc<Hosts>,
}

impl Server {
    pub(super) const fn new(catalog: watch::Receiver<Option<Arc<Catalog>>>, hosts: Arc<Hosts>) -> Self {
        Self { catalog, hosts }
    }

    /// Serves connections until it is dropped.
    pub(super) async fn accept(self, listener: UnixListener) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = connections.join_next() => {}
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    let Ok((stream, _)) = accepted else {
                        sleep(ACCEPT_PAUSE).await;
                        continue;
                    };
                    let server = self.clone();
                    let service = service_fn(move |request| server.clone().respond(request));
                    let mut http = http1::Builder::new();
                    connections.spawn(http.max_buf_size(64 * 1024).serve_connection(TokioIo::new(stream), service));
                }
            }
        }
    }

    async fn respond(self, request: Request<Incoming>) -> Result<Response<Body>, !> {
        let (head, _) = request.into_parts();
        let answer = self.answer(head.method.as_str(), head.uri.path(), head.uri.query().unwrap_or_default()).await;
        let mut response = answer.unwrap_or_else(|refusal| {
            respond_with(refusal.status(), JSON, full(json!({"message": refusal.to_string()}).to_string()))
        });
        response.headers_mut().insert("api-version", HeaderValue::from_static(API_VERSION));
        response.headers_mut().insert("ostype", HeaderValue::from_static("linux"));
        Ok(response)
    }

    async fn answer(mut self, method: &str, path: &str, query: &str) -> Result<Response<Body>, Refusal> {
        let route = Route::parse(method, path)?;
        let params = Params::parse(&query.replace('+', "%20"), "").map_err(|_| Refusal::BadFilters)?;
        let text = |name: &str| params.get::<Option<String>>(name).ok().flatten().unwrap_or_default();
        let document = match route {
            Route::Ping => return Ok(respond_with(200, "text/plain", full("OK".to_owned()))),
            Route::Version => dunlin_docker::version(),
            Route::Info => self.wait_for_catalog().await?.describe(),
            Route::Containers => {
                // Clients send 0 or -1 for no limit.
                let limit = text("limit").parse().ok();
                self.wait_for_catalog().await?.list_containers(&text("filters"), limit, clock::wall())?
            }
            Route::Container(name) => self.wait_for_catalog().await?.find(name)?.inspect(),
            Route::Networks => self.wait_for_catalog().await?.list_networks(&text("filters"))?,
            Route::Network(name) => self.wait_for_catalog().await?.inspect_network(name)?,
            Route::Output(name, output) => return self.relay(name, output, query).await,
            Route::Events => return self.stream_events(&text("filters"), &text("until")),
        };
        Ok(respond_with(200, JSON, full(document.to_string())))
    }

    async fn wait_for_catalog(&mut self) -> Result<Arc<Catalog>, Refusal> {
        let me = self.hosts.me;
        let has_client = |catalog: &Option<Arc<Catalog>>| catalog.as_ref().is_some_and(|it| it.has_client(me));
        let _is_late = timeout(CATALOG_TIMEOUT, self.catalog.wait_for(has_client)).await.is_err();
        self.catalog.borrow().clone().ok_or(Refusal::NotReady)
    }

    fn stream_events(mut self, filters: &str, until: &str) -> Result<Response<Body>, Refusal> {
        let events = Events::new(filters)?;
        let lifetime = match until.split('.').next().unwrap_or_default() {
            "" => Duration::MAX,
            seconds => {
                let end = Duration::from_secs(seconds.parse().map_err(|_| Refusal::BadTime)?);
                end.saturating_sub(Duration::from_millis(clock::wall().0))
            }
        };
        self.catalog.mark_changed();
        let batches = stream::unfold((self.catalog, events), async |(mut catalogs, mut events)| {
            catalogs.changed().await.ok()?;
            let catalog = catalogs.borrow_and_update().clone();
            let batch = catalog.map(|catalog| events.advance(&catalog, clock::wall())).unwrap_or_default();
            let lines: String = batch.iter().map(|event| format!("{event}\n")).collect();
            Some((Ok(Bytes::from(lines)), (catalogs, events)))
        });
        Ok(respond_with(200, JSON, streamed(batches.take_until(sleep(lifetime)))))
    }

    async fn relay(mut self, name: &str, output: Output, query: &str) -> Result<Response<Body>, Refusal> {
        let catalog = self.wait_for_catalog().await?;
        let container = catalog.find_for_output(name)?;
        let (node, alloc) = container.location();
        let request = OutputRequest { alloc: alloc.0, output, query: query.to_owned() };
        let failed = |error: io::Error| Refusal::HostFailed { host: container.host().into(), error: error.to_string() };
        let (head, mut pieces) = self.hosts.open(node, &request).await.map_err(failed)?;
        if output == Output::Stats && head.status == 200 {
            let name = format!("/{}", container.name());
            let mut pending = Vec::new();
            pieces = pieces.map_ok(move |piece| rename_samples(&mut pending, &piece, &name)).boxed();
        }
        Ok(respond_with(head.status, &head.content_type, streamed(pieces)))
    }
}

/// Returns the samples of statistics that `piece` completes, with the container's name in place of the engine's.
fn rename_samples(pending: &mut Vec<u8>, piece: &[u8], name: &str) -> Bytes {
    pending.extend_from_slice(piece);
    let mut samples = serde_json::Deserializer::from_slice(pending).into_iter::<serde_json::Map<String, Value>>();
    let mut renamed = String::new();
    while let Some(Ok(mut sample)) = samples.next() {
        sample.insert("name".to_owned(), name.into());
        renamed += &format!("{}\n", Value::Object(sample));
    }
    let read = samples.byte_offset();
    pending.drain(..read);
    renamed.into()
}

fn full(text: String) -> Body {
    Body::new(Full::new(Bytes::from(text)).map_err(|never| match never {}))
}

fn streamed(pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    Body::new(StreamBody::new(pieces.map_ok(Frame::data)))
}

fn respond_with(status: u16, content_type: &str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    response.headers_mut().extend(content_type.parse().ok().map(|value| (CONTENT_TYPE, value)));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_that_arrives_in_pieces_gets_the_containers_name() {
        let mut pending = Vec::new();
        assert_eq!(rename_samples(&mut pending, b"{\"name\":\"/x\"}\n{\"id\":1,\"na", "/a"), "{\"name\":\"/a\"}\n");
        assert_eq!(rename_samples(&mut pending, b"me\":\"/x\"}\n", "/a"), "{\"id\":1,\"name\":\"/a\"}\n");
    }
}
