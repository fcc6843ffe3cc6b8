//! Tests of lookups and of the first contact, against a mock of each kind of engine and a mock registry.

use std::assert_matches;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixListener;

use dunlin_core::engines::Limit;
use dunlin_core::images::{LocalImage, Lookup, Resolved};
use dunlin_gossip::model::AgentFault;
use dunlin_gossip::time::Wall;
use futures_util::FutureExt as _;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::Login;
use crate::container::calls::CALL_TIMEOUT;
use crate::tests::adoption::{container_spec, start};
use crate::{Drivers, EngineObstacle};

/// `ann:secret`.
const ANN: &str = "Basic YW5uOnNlY3JldA==";

/// The status, the headers and the body of an answer.
type Answer = (u16, String, Value);
type Log = Arc<Mutex<Vec<String>>>;

fn digest(digit: char) -> String {
    format!("sha256:{}", digit.to_string().repeat(64))
}

/// Answers one request per connection, and logs its first line.
fn serve<S: Read + Write + Send + 'static>(
    accept: impl Fn() -> io::Result<S> + Send + 'static,
    answer: impl Fn(&str) -> Answer + Send + 'static,
) -> Log {
    let log = Log::default();
    let requests = Arc::clone(&log);
    std::thread::spawn(move || {
        while let Ok(mut stream) = accept() {
            let mut reader = BufReader::new(&mut stream);
            // A TLS handshake gets no answer.
            if !reader.fill_buf().is_ok_and(|start| start.first().is_some_and(u8::is_ascii_uppercase)) {
                continue;
            }
            let lines: Vec<String> =
                (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            // Closing a socket with unread bytes would reset the connection.
            let length = lines.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _client_left = io::copy(&mut reader.take(length.unwrap_or(0)), &mut io::sink());
            requests.lock().push(lines[0].clone());
            let (status, headers, body) = answer(&lines.join("\n"));
            let body = body.to_string();
            let head =
                format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n{headers}", body.len());
            let _client_left = write!(stream, "{head}\r\n{}", if lines[0].starts_with("HEAD") { "" } else { &body });
        }
    });
    log
}

/// A registry with the index `aaa...` under every tag, and its manifest `bbb...`. `private` is only for Ann.
fn serve_registry() -> (String, Log) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let challenge = format!("www-authenticate: Bearer realm=\"http://{address}/token\",service=\"test\"\r\n");
    let answer = move |request: &str| {
        let manifest = |digit, kind| format!("docker-content-digest: {}\r\ncontent-type: {kind}\r\n", digest(digit));
        let needed = if request.contains("/private/") { "Bearer ann" } else { "Bearer " };
        let (status, headers) = match request {
            _ if request.starts_with("GET /token") => {
                return (200, String::new(), json!({"token": if request.contains(ANN) { "ann" } else { "anybody" }}));
            }
            _ if !request.contains(needed) => (401, challenge.clone()),
            _ if request.contains("/limited/") => (429, String::new()),
            _ if request.contains(&digest('b')) => (200, manifest('b', "application/vnd.oci.image.manifest.v1+json")),
            _ if request.contains("sha256:") && !request.contains(&digest('a')) => (404, String::new()),
            _ => (200, manifest('a', "application/vnd.oci.image.index.v1+json")),
        };
        (status, headers, Value::Null)
    };
    (address, serve(move || Ok(listener.accept()?.0), answer))
}

#[derive(Clone, Copy, PartialEq)]
enum Product {
    Docker,
    Podman,
}

struct Fixture {
    drivers: Drivers,
    registry: String,
    registry_log: Log,
    engine_log: Log,
    _dir: TempDir,
}

impl Fixture {
    /// Starts drivers whose engine has the registry as its mirror of Docker Hub, and has this image under every name.
    /// Its proxy for all other hosts is that registry too.
    async fn new(product: Product, image: Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (registry, registry_log) = serve_registry();
        let config = json!({"InsecureRegistryCIDRs": ["127.0.0.0/8"], "Mirrors": [format!("http://{registry}")]});
        let info = json!({"RegistryConfig": config, "HttpsProxy": registry, "MemoryLimit": false, "CpuCfsQuota": true});
        let image: Value = image.to_string().replace("REGISTRY", &registry).parse().unwrap();
        let answer = move |request: &str| {
            let podman = if product == Product::Podman { "libpod-api-version: 5.8.2\r\n" } else { "" };
            let (status, body) = match request {
                _ if request.contains("/_ping") => (200, Value::Null),
                _ if request.contains("/auth ") => (401, json!({"message": "wrong password"})),
                _ if request.contains("/info") => (200, info.clone()),
                _ if request.contains("/containers/json") => (200, json!([])),
                _ if request.contains("/containers/0f/json") => (200, json!({"Id": "0f"})),
                _ if request.contains("/containers/create") => {
                    (201, json!({"Id": "0f", "Warnings": ["Limitation discarded."]}))
                }
                _ if request.contains("/images/") && !image.is_null() => (200, image.clone()),
                _ if request.contains("/distribution/") && request.contains("limited") => {
                    (429, json!({"message": "toomanyrequests: \u{1b}[31myour\nlimit is reached"}))
                }
                _ if request.contains("/distribution/127.0.0.1:1/") => {
                    (200, json!({"Descriptor": {"digest": digest('e')}, "Platforms": []}))
                }
                _ => (404, json!({"message": "not found"})),
            };
            (status, format!("api-version: 1.44\r\n{podman}"), body)
        };
        let socket = dir.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let engine_log = serve(move || Ok(listener.accept()?.0), answer);
        let (drivers, _events) = start(dir.path(), format!("unix://{}", socket.display())).await;
        assert!(drivers.shared.engine.ping(CALL_TIMEOUT).await);
        Self { drivers, registry, registry_log, engine_log, _dir: dir }
    }

    async fn resolve(&self, image: &str, local: LocalImage) -> Resolved {
        self.drivers.resolve_image(&Lookup { image: image.replace("REGISTRY", &self.registry), local }).await
    }
}

fn login(registry: &str) -> Login {
    Login { registry: registry.to_owned(), username: "ann".to_owned(), password: "secret".to_owned(), since: Wall(1) }
}

fn count(log: &Log, start: &str, part: &str) -> usize {
    log.lock().iter().filter(|line| line.starts_with(start) && line.contains(part)).count()
}

#[tokio::test]
async fn lookup_sends_no_get_of_a_manifest_with_either_engine() {
    for product in [Product::Docker, Product::Podman] {
        let fixture = Fixture::new(product, Value::Null).await;
        assert_eq!(fixture.resolve("REGISTRY/app:1", LocalImage::Ignored).await, Resolved::Digest(digest('a')));
        assert_eq!(fixture.resolve("app:1", LocalImage::IfBuilt).await, Resolved::Digest(digest('a')));
        assert_eq!(count(&fixture.registry_log, "GET", "/manifests/"), 0);
        assert_eq!(count(&fixture.engine_log, "GET", "/distribution/"), 0);
    }
}

#[tokio::test]
async fn login_goes_to_its_registry_and_not_to_a_mirror() {
    let fixture = Fixture::new(Product::Podman, Value::Null).await;
    let refused = fixture.resolve("REGISTRY/private:1", LocalImage::Ignored).await;
    assert_matches!(&refused, Resolved::Failed { reason, is_absent: true, .. } if reason.contains("401"));
    fixture.drivers.set_logins(vec![login(&fixture.registry), login("docker.io")]);
    assert_eq!(fixture.resolve("REGISTRY/private:1", LocalImage::Ignored).await, Resolved::Digest(digest('a')));
    assert_matches!(fixture.resolve("private:1", LocalImage::Ignored).await, Resolved::Failed { .. });
}

#[tokio::test]
async fn rejected_login_is_a_fault_and_is_withheld_until_it_is_replaced() {
    let fixture = Fixture::new(Product::Docker, Value::Null).await;
    let wrong = Login { password: "expired".to_owned(), ..login(&fixture.registry) };
    fixture.drivers.set_logins(vec![wrong.clone()]);
    let answer = fixture.resolve("REGISTRY/private:1", LocalImage::Ignored).await;
    assert_matches!(answer, Resolved::Failed { is_login_rejected: true, .. });
    assert_eq!(fixture.drivers.faults().list_lasting()[0].detail, "wrong password");

    // A failed pull does not try the password again.
    let logins = &fixture.drivers.shared.engine.logins;
    let image = format!("{}/private", fixture.registry);
    logins.doubt(&image);
    assert!(logins.is_rejected(&image).await);
    assert_eq!(count(&fixture.engine_log, "POST", "/auth"), 1);

    fixture.drivers.set_logins(vec![wrong]);
    assert_eq!(logins.find(&image), None);
    logins.retry(&image).await;
    assert_eq!(count(&fixture.engine_log, "POST", "/auth"), 2, "a deploy tries it");
    assert_eq!(fixture.resolve("REGISTRY/public:1", LocalImage::Ignored).await, Resolved::Digest(digest('a')));

    fixture.drivers.set_logins(vec![login(&fixture.registry)]);
    assert_eq!(fixture.drivers.faults().list_lasting(), []);
    assert_eq!(fixture.resolve("REGISTRY/private:1", LocalImage::Ignored).await, Resolved::Digest(digest('a')));
}

#[tokio::test]
async fn rejection_of_the_previous_agent_lasts_as_long_as_its_login() {
    let fault =
        AgentFault { kind: FaultKind::LOGIN_REJECTED, subject: "a.io".into(), detail: "b".into(), since: Wall(5) };
    let newer = Login { since: Wall(6), ..login("a.io") };
    for (logins, lasts) in [(vec![login("a.io")], true), (vec![newer], false), (Vec::new(), false)] {
        let drivers = Fixture::new(Product::Docker, Value::Null).await.drivers;
        drivers.faults().resume(vec![fault.clone()]);
        drivers.set_logins(logins);
        assert_eq!(drivers.faults().list_lasting().contains(&fault), lasts);
    }
}

#[test]
fn login_does_not_follow_a_redirect_to_another_host() {
    let (other, other_log) = serve_registry();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let registry = listener.local_addr().unwrap().to_string();
    let location = format!("location: http://{other}/v2/private/manifests/1\r\n");
    serve(move || Ok(listener.accept()?.0), move |_| (307, location.clone(), Value::Null));
    let info = json!({"RegistryConfig": {"InsecureRegistryCIDRs": ["127.0.0.0/8"]}});
    let image = format!("{registry}/private:1");
    let login = login(&registry);
    let found = head::look_up(&routes::RegistrySettings::read(&info), &image, Some(&login), CALL_TIMEOUT);
    assert_eq!(count(&other_log, "GET", "/token"), 0);
    assert!(found.unwrap_err().to_string().contains("redirects to another host"));
}

#[tokio::test]
async fn refusal_has_the_registry_s_reason_in_one_line() {
    let fixture = Fixture::new(Product::Docker, Value::Null).await;
    let reason = "toomanyrequests: [31myour limit is reached".to_owned();
    assert_eq!(
        fixture.resolve("REGISTRY/limited:1", LocalImage::Ignored).await,
        Resolved::Failed { reason, is_absent: false, is_login_rejected: false }
    );
}

#[test]
fn self_signed_registry_is_accepted_only_if_insecure_or_trusted() {
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let own = params.self_signed(&key).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(dunlin_certs::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.der().clone()], key);
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let accept =
        move || Ok(StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), listener.accept()?.0));
    serve(accept, |_| (200, format!("docker-content-digest: {}\r\n", digest('a')), Value::Null));
    let look_up = |is_secure: bool| {
        let info = json!({"RegistryConfig": {"IndexConfigs": {&host: {"Secure": is_secure}}}});
        head::look_up(&routes::RegistrySettings::read(&info), &format!("{host}/app:1"), None, CALL_TIMEOUT)
    };
    assert_eq!(look_up(false).unwrap().digest, digest('a'));
    assert!(look_up(true).unwrap_err().to_string().contains("certificate"));

    let folder = TempDir::new().unwrap();
    std::fs::write(folder.path().join("ca.crt"), own.pem()).unwrap();
    let client = head::build_client(ureq::Agent::config_builder().proxy(None).build(), &[folder.path().to_owned()]);
    assert_eq!(client.head(format!("https://{host}/v2/")).call().unwrap().status(), 200);
}

#[tokio::test]
async fn docker_is_asked_if_the_agent_cannot_reach_the_registry() {
    let fixture = Fixture::new(Product::Docker, Value::Null).await;
    assert_eq!(fixture.resolve("127.0.0.1:1/app:1", LocalImage::Ignored).await, Resolved::Digest(digest('e')));
}

#[tokio::test]
async fn local_build_with_a_digest_is_not_replaced_by_the_registry_s_image() {
    let digests = json!([format!("REGISTRY/app@{}", digest('c'))]);
    for (product, image) in [
        (Product::Docker, json!({"Id": digest('c'), "RepoDigests": digests, "Identity": {"Build": [{"Ref": "x"}]}})),
        (Product::Docker, json!({"Id": digest('c'), "RepoDigests": digests})),
        (Product::Podman, json!({"Id": digest('d'), "RepoDigests": digests})),
    ] {
        let fixture = Fixture::new(product, image.clone()).await;
        assert_eq!(fixture.resolve("REGISTRY/app:1", LocalImage::IfBuilt).await, Resolved::Built, "{image}");
    }
}

#[tokio::test]
async fn image_that_podman_pulled_resolves_to_its_index() {
    let digests = ['a', 'b'].map(|digit| format!("docker.io/library/app@{}", digest(digit)));
    let fixture = Fixture::new(Product::Podman, json!({"Id": digest('d'), "RepoDigests": digests})).await;
    assert_eq!(fixture.resolve("app:1", LocalImage::Preferred).await, Resolved::Digest(digest('a')));
}

#[tokio::test]
async fn podman_is_recognised_without_its_slow_version_call() {
    let fixture = Fixture::new(Product::Podman, Value::Null).await;
    assert_matches!(fixture.drivers.check_engine_for_network().await, Err(EngineObstacle::Podman));
    assert_eq!(count(&fixture.engine_log, "GET", "/version"), 0);
}

#[tokio::test]
async fn engine_that_is_upgraded_between_two_pings_gets_its_new_version_of_the_api() {
    let dir = tempfile::tempdir().unwrap();
    let version = Arc::new(Mutex::new("1.41"));
    let offered = Arc::clone(&version);
    let answer = move |request: &str| {
        let version = *offered.lock();
        let is_refused = request.starts_with("GET /v1.") && !request.contains(version);
        (if is_refused { 400 } else { 200 }, format!("api-version: {version}\r\n"), json!({"DockerRootDir": version}))
    };
    let socket = dir.path().join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    serve(move || Ok(listener.accept()?.0), answer);
    let dirs = AllocDirs::new(dir.path(), ClusterId([1; 16]), NodeId([2; 16])).unwrap();
    let host = format!("unix://{}", socket.display());
    let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
    let engine = Engine::new(ClusterId([1; 16]), NodeId([2; 16]), host, Vec::new(), resolvers, dirs, PublishOn::Auto);

    for next in ["1.41", "1.44", "1.43"] {
        *version.lock() = next;
        assert!(engine.ping(CALL_TIMEOUT).await);
        assert_eq!(engine.describe().await.unwrap().root_dir.as_deref(), Some(next));
    }
}

#[tokio::test]
async fn only_the_bridge_of_root_s_podman_is_expected_later() {
    let is_expected =
        async |product| Fixture::new(product, Value::Null).await.drivers.shared.resolvers.is_bridge_expected();
    assert_eq!(is_expected(Product::Podman).await, nix::unistd::geteuid().is_root());
    assert!(!is_expected(Product::Docker).await);
}

#[tokio::test]
async fn engine_without_memory_limits_is_detected() {
    let fixture = Fixture::new(Product::Docker, Value::Null).await;
    assert_eq!(fixture.drivers.list_unenforced_limits().await, Some(vec![Limit::Memory]));
}

#[tokio::test]
async fn warning_about_a_new_container_becomes_an_event() {
    let fixture = Fixture::new(Product::Docker, json!({"Id": digest('c')})).await;
    fixture.drivers.shared.engine.create_container(&container_spec(AllocId(1))).await.unwrap();
    let event = fixture.drivers.next_engine_warning().now_or_never().unwrap();
    assert_eq!(event.to_string(), "the container engine warns about t/sum: Limitation discarded.");
}

/// Each caller's future contains this one, and an unoptimised build copies them all on the stack.
#[tokio::test]
async fn future_that_creates_a_container_is_small() {
    let fixture = Fixture::new(Product::Docker, Value::Null).await;
    let bytes = size_of_val(&fixture.drivers.shared.engine.create_container(&container_spec(AllocId(1))));
    assert!(bytes < 24 << 10, "{bytes} bytes");
}

#[tokio::test]
async fn volume_that_is_deleted_while_it_gets_its_holder_does_not_come_back_empty() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("_data");
    std::fs::create_dir(&folder).unwrap();
    let is_made_anew = AtomicBool::new(false);
    let answer = move |request: &str| {
        let (status, body) = match request {
            _ if request.contains("/_ping") || request.starts_with("DELETE") => (200, Value::Null),
            _ if request.contains("/containers/json") => (200, json!([])),
            _ if request.contains("/containers/create") => {
                is_made_anew.store(true, Ordering::Relaxed);
                (201, json!({"Id": "0f", "Warnings": []}))
            }
            _ if request.contains("/volumes/shop_data") => {
                let labels = if is_made_anew.load(Ordering::Relaxed) {
                    json!({"dunlin.made-by-holder": "true"})
                } else {
                    json!({})
                };
                let volume = json!({
                    "Name": "shop_data", "Driver": "local", "Scope": "local", "Options": {},
                    "Mountpoint": folder, "Labels": labels,
                });
                (200, volume)
            }
            _ => (404, json!({"message": "not found"})),
        };
        (status, "api-version: 1.44\r\n".to_owned(), body)
    };
    let socket = dir.path().join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let log = serve(move || Ok(listener.accept()?.0), answer);
    let (drivers, _events) = start(dir.path(), format!("unix://{}", socket.display())).await;
    let engine = &drivers.shared.engine;
    assert!(engine.ping(CALL_TIMEOUT).await);

    engine.implicit.protect([dunlin_gossip::model::VolumeName("shop_data".to_owned())].into());
    engine.clean_up_volumes().await;
    assert!(count(&log, "DELETE", "/volumes/shop_data") > 0, "{log:?}");
}

#[tokio::test]
async fn new_unnamed_volume_is_removed_if_the_creation_of_its_container_is_interrupted() {
    let fixture =
        Fixture::new(Product::Docker, json!({"Id": digest('c'), "Config": {"Volumes": {"/cache": {}}}})).await;
    let engine = &fixture.drivers.shared.engine;
    let log = &fixture.engine_log;
    // The mock creates the container, but then cannot describe its volume.
    assert!(engine.create_container(&container_spec(AllocId(1))).await.is_err());
    assert_eq!(count(log, "POST", "/containers/create"), 1, "{log:?}");

    // The cleanup in the background may hold the lock.
    while !engine.clean_up_volumes().await {}
    assert!(count(log, "DELETE", "_cache_") > 0, "{log:?}");
}

#[tokio::test]
async fn future_that_pulls_an_image_is_small() {
    let fixture = Fixture::new(Product::Docker, Value::Null).await;
    let bytes = size_of_val(&fixture.drivers.shared.engine.pull("app:1", true));
    assert!(bytes < 8 << 10, "{bytes} bytes");
}

/// Starts drivers in `dir` with an engine that has no containers, and gives other requests to `answer`.
async fn start_with_images(dir: &TempDir, answer: impl Fn(&str) -> (u16, Value) + Send + 'static) -> (Drivers, Log) {
    let answer = move |request: &str| {
        let (status, body) = match request {
            _ if request.contains("/_ping") => (200, Value::Null),
            _ if request.contains("/containers/json") => (200, json!([])),
            _ if request.contains("/images/") => answer(request),
            _ => (404, json!({"message": "not found"})),
        };
        (status, "api-version: 1.44\r\n".to_owned(), body)
    };
    let socket = dir.path().join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let log = serve(move || Ok(listener.accept()?.0), answer);
    let (drivers, _events) = start(dir.path(), format!("unix://{}", socket.display())).await;
    assert!(drivers.shared.engine.ping(CALL_TIMEOUT).await);
    (drivers, log)
}

/// Engines ignore credentials in standard Base64, which has a `/` or `+` for this password.
#[tokio::test]
async fn engine_gets_credentials_in_url_safe_base64() {
    let dir = tempfile::tempdir().unwrap();
    let answer = |request: &str| match request.lines().find_map(|line| line.strip_prefix("x-registry-auth: ")) {
        Some(sent) if !sent.contains('_') || !sent.contains('-') => (401, json!({"message": sent})),
        _ => (200, json!({})),
    };
    let (drivers, log) = start_with_images(&dir, answer).await;
    drivers.set_logins(vec![Login { password: "???~~~".to_owned(), ..login("registry.test") }]);
    drivers.shared.engine.pull("registry.test/web:1", true).await.unwrap();
    assert_eq!(count(&log, "POST", "/images/create"), 1);
}

/// The client library knows `stopped`, but not `initialized`.
#[tokio::test]
async fn states_of_podman_count_as_the_nearest_of_docker() {
    for (name, state) in [("stopped", State::Exited), ("stopping", State::Running), ("initialized", State::Created)] {
        let container = json!({"Id": "0f", "State": name, "Labels": {"dunlin.alloc": AllocId(1).to_string(), "dunlin.attempt": "1"}});
        let answer = move |request: &str| {
            let body = if request.contains("/containers/json") { json!([container]) } else { Value::Null };
            (200, "api-version: 1.44\r\n".to_owned(), body)
        };
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        serve(move || Ok(listener.accept()?.0), answer);
        let (drivers, _events) = start(dir.path(), format!("unix://{}", socket.display())).await;
        let engine = &drivers.shared.engine;
        assert!(engine.ping(CALL_TIMEOUT).await);
        let listed = engine.list_labelled(&engine.client().unwrap(), Vec::new()).await.unwrap();
        assert_eq!(read_labels(&listed[0]).unwrap().state, state, "{name}");
    }
}

#[tokio::test]
async fn pull_that_finds_a_lost_blob_prunes_no_image_and_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let is_pruned = AtomicBool::new(false);
    let answer = move |request: &str| {
        is_pruned.fetch_or(request.contains("/images/prune"), Ordering::Relaxed);
        if is_pruned.load(Ordering::Relaxed) {
            return (200, json!({}));
        }
        (404, json!({"message": "blob sha256:0 expected at /blobs/sha256/0: blob not found: not found"}))
    };
    let (drivers, log) = start_with_images(&dir, answer).await;
    drivers.shared.engine.pull("web:1", true).await.unwrap();
    assert_eq!(count(&log, "POST", "/images/prune"), 1);
    assert_eq!(count(&log, "POST", release::NO_IMAGE_LABEL), 1);
}

#[tokio::test]
async fn unfinished_pull_is_recorded_only_if_its_name_has_a_digest() {
    const PINNED: &str = "db@sha256:1111111111111111111111111111111111111111111111111111111111111111";
    let dir = tempfile::tempdir().unwrap();
    let describe = |name: &str| {
        json!({
            "Id": name, "RepoTags": [name], "RepoDigests": [], "ParentId": "", "Labels": {},
            "Created": 0, "Size": 0, "SharedSize": 0, "Containers": 0,
        })
    };
    let is_listing = Arc::new(AtomicBool::new(false));
    let lists = Arc::clone(&is_listing);
    let answer = move |request: &str| match request {
        _ if request.contains("/images/json") && lists.load(Ordering::Relaxed) => {
            (200, json!([describe("web:0"), describe("web:1"), describe(PINNED)]))
        }
        _ if request.contains("/images/json") => (500, json!({"message": "shutting down"})),
        _ if request.contains("fromImage=web%3A0") => (500, json!({"message": "denied"})),
        _ => (200, json!({"Id": "web:1"})),
    };
    let (drivers, _log) = start_with_images(&dir, answer).await;
    let engine = &drivers.shared.engine;
    engine.pull("web:0", true).await.unwrap_err();
    engine.pull("web:1", true).await.unwrap();
    assert_eq!(pulled::PulledImages::load(&engine.dirs).list_unfinished().await, ["web:1"]);

    is_listing.store(true, Ordering::Relaxed);
    engine.pulled.begin(PINNED).await;
    // Without the worths, the release ends before it deletes an image.
    assert_eq!(drivers.release_images(async { None }, 0).await, None);
    let recorded: Vec<String> = engine.pulled.list().await.into_iter().map(|image| image.id).collect();
    assert_eq!(recorded, [PINNED]);
    assert!(engine.pulled.list_unfinished().await.is_empty());
}
