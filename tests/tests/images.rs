//! Images without a registry, on hosts with a real container engine each. A cluster takes long to set up, so one test
//! makes all checks, and each check is a function that names what it proves.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use dunlin_images::{Descriptor, Digest, Manifest};
use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::hosts::{Host, Hosts, can_run, write_random};
use dunlin_tests::wait::until;
use nix::mount::{MntFlags, MsFlags};
use serde_json::{Value, json};
use tempfile::TempDir;

const MIB: u64 = 1 << 20;
/// The lines of a page that is too large for a specification.
const PAGE_LINES: usize = 500_000;
const NO_NETWORK: [&str; 2] = ["--network", "off"];
const DOCKERFILE: &str = r#"
FROM scratch
ADD busybox.tar /
COPY large /
COPY small /
CMD ["/bin/sleep", "1000"]
"#;
const COMPOSE: &str = "
services:
  web:
    build: .
    stop_signal: KILL
    volumes: [./html:/html:ro]
    deploy: {mode: global, update_config: {monitor: 100ms}}
  worker:
    build: {context: ., dockerfile: Dockerfile.worker}
    stop_signal: KILL
    deploy: {update_config: {monitor: 100ms}, placement: {constraints: [node.hostname != h1, node.hostname != h3]}}
";

#[test]
fn built_images_reach_all_hosts_without_a_registry() {
    let test = "built_images_reach_all_hosts_without_a_registry";
    if !can_run(test) {
        return;
    }
    if !has_program("skopeo") {
        return skip_test(test, "no skopeo here");
    }
    let mut hosts = Hosts::new(4);
    let late = hosts.all.pop().expect("four hosts");
    hosts.form_cluster(&[], &NO_NETWORK);
    let project = write_project();

    hide_store_from_engine(&hosts.all[2]);
    deploy(&hosts.all[1], &project.path().join("compose.yaml"));
    hosts.all.iter().for_each(|host| _ = until("web", TIMEOUT, || find_container(host, "shop/web")));
    assert!(hosts.all[2].log().contains("whole archive"), "h3 loads");
    assert!(!hosts.all[0].log().contains("whole archive"), "h1 pulls");
    hosts.all.iter().for_each(large_folder_was_shipped);
    small_change_moves_only_its_layer(&hosts.all, project.path());
    local_image_is_pushed_by_a_deploy(&hosts, project.path());
    skopeo_copies_from_and_to_the_store(&hosts.all, project.path());
    blob_with_a_wrong_digest_is_not_stored(&hosts.all, project.path());
    image_for_another_architecture_is_refused(&hosts.all[0], project.path());

    hosts.cut_power(1);
    expect_holders(&hosts.all[0], "shop-worker:latest", &["h1", "h3"]);
    hosts.all.push(late);
    hosts.start_agent(3, &NO_NETWORK);
    for service in ["shop/web", "shop/worker"] {
        until(service, TIMEOUT, || find_container(&hosts.all[3], service));
    }
    large_folder_was_shipped(&hosts.all[3]);
}

#[test]
fn local_image_replaces_containers_only_if_it_is_new() {
    if !can_run("local_image_replaces_containers_only_if_it_is_new") {
        return;
    }
    let mut hosts = Hosts::new(2);
    hosts.form_cluster(&[], &NO_NETWORK);
    let project = write_project();
    let tree = project.path().join("busybox.tar").display().to_string();
    let import = |host: &Host, version: u32| {
        host.docker(&["import", "--change", &format!("ENV VERSION={version}"), &tree, "local:1"]).expect("an image");
    };
    let host = &hosts.all[0];
    let keys = "deploy: {update_config: {monitor: 100ms}, placement: {constraints: [node.hostname == h1]}}";
    let compose = format!("services: {{app: {{image: 'local:1', command: sleep 1000, stop_signal: KILL, {keys}}}}}");
    let deploy_for_digest = || {
        hosts.deploy("shop", &compose);
        host.json(&["services"]).expect("services")[0]["digest"].clone()
    };

    hosts.all.iter().for_each(|host| import(host, 1));
    assert!(deploy_for_digest().is_null(), "each host has the image");
    hosts.all[1].docker(&["rmi", "local:1"]).expect("docker rmi");
    assert!(deploy_for_digest().is_null(), "the answer of another host replaces no container");

    import(host, 2);
    let second = deploy_for_digest();
    assert!(second.is_string());
    import(host, 3);
    let third = deploy_for_digest();
    assert_ne!(third, second);

    run(host, &["rollback", "shop/app", "--wait"]).expect("a rollback");
    assert_eq!(deploy_for_digest(), second, "the image that was rolled back stays away");
    run(host, &["image", "push", "local:1"]).expect("a push");
    assert_eq!(deploy_for_digest(), third);
    run(host, &["rollback", "shop/app", "--wait"]).expect("a rollback");
    assert_eq!(deploy_for_digest(), second, "a push by hand counts once");
}

fn write_project() -> TempDir {
    let project = TempDir::new().expect("a folder");
    let write = |name: &str, content: &[u8]| fs::write(project.path().join(name), content).expect("a file");
    write("busybox.tar", &dunlin_test_host::engine::busybox_tree().expect("busybox"));
    write("Dockerfile", DOCKERFILE.as_bytes());
    write("Dockerfile.worker", DOCKERFILE.replace("COPY large /\nCOPY small /", "ENV ROLE=worker").as_bytes());
    write("compose.yaml", COMPOSE.as_bytes());
    fs::create_dir_all(project.path().join("html/pages")).expect("a folder");
    write("html/pages/index.html", &b"hello\n".repeat(PAGE_LINES));
    write_random(&project.path().join("large"), 8 * MIB);
    write_random(&project.path().join("small"), MIB);
    project
}

/// Runs the command line, and returns all that it printed.
fn run(host: &Host, args: &[&str]) -> Result<String, String> {
    let output = host.dunlin(args);
    let printed = text(&output.stdout) + &text(&output.stderr);
    if output.status.success() { Ok(printed) } else { Err(printed) }
}

fn deploy(host: &Host, file: &Path) -> String {
    let stack = if file.ends_with("compose.yaml") { "shop" } else { "other" };
    let file = file.display().to_string();
    let printed = run(host, &["deploy", "--stack", stack, "--build", "--wait", "--timeout", "200", "-f", &file]);
    printed.unwrap_or_else(|printed| panic!("{printed}\n{:?}", run(host, &["ps"])))
}

/// The id of a running container of a service.
fn find_container(host: &Host, service: &str) -> Result<String, String> {
    let listed = host.docker(&["ps", "--format", r#"{{.ID}} {{.Label "dunlin.replica"}}"#])?;
    let mut rows = listed.lines().filter_map(|line| line.split_once(' '));
    rows.find(|(_, replica)| replica.starts_with(service)).map(|(id, _)| id.to_owned()).ok_or_else(|| host.log())
}

/// Makes a host like one with a rootless engine, which cannot reach the agent's loopback port.
fn hide_store_from_engine(host: &Host) {
    let (address, _) = host.store_endpoint();
    let rule = format!("-A OUTPUT -o lo -p tcp --dport {} -j REJECT", address.trim_start_matches("127.0.0.1:"));
    host.run("iptables", &rule.split(' ').collect::<Vec<_>>()).expect("a rule");
}

fn list_blobs(host: &Host) -> BTreeSet<PathBuf> {
    fs::read_dir(host.data.join("images/blobs")).into_iter().flatten().flatten().map(|file| file.path()).collect()
}

/// The current image of a name, as `image ls` shows it.
fn find_image(host: &Host, name: &str) -> Result<Value, String> {
    let rows = host.json(&["image", "ls"])?;
    let found = rows.as_array().into_iter().flatten().find(|row| row["name"] == name && row["current"] == true);
    found.cloned().ok_or_else(|| rows.to_string())
}

fn expect_holders(host: &Host, name: &str, nodes: &[&str]) {
    until("the nodes that have the image", TIMEOUT, || {
        find_image(host, name)
            .and_then(|row| if row["nodes"] == Value::from(nodes) { Ok(()) } else { Err(row.to_string()) })
    });
}

/// The hosts share one file system, so this also checks that the container mounts a copy and not the original.
fn large_folder_was_shipped(host: &Host) {
    let web = find_container(host, "shop/web").expect("a container");
    let lines = host.docker(&["exec", &web, "grep", "-c", "hello", "/html/pages/index.html"]).expect("the page");
    assert_eq!(lines.trim(), PAGE_LINES.to_string());
    let mounts = host.docker(&["inspect", "--format", "{{json .Mounts}}", &web]).expect("its mounts");
    let is_own = mounts.contains(r#"/html","Destination"#);
    assert!(is_own == (host.name == "h2") && is_own != mounts.contains("/shipments/"), "{mounts}");
}

fn small_change_moves_only_its_layer(hosts: &[Host], project: &Path) {
    let builder = &hosts[1];
    let other = &hosts[0];
    let container = find_container(other, "shop/web");
    let received = other.count_received_bytes();
    write_random(&project.join("small"), MIB);
    let printed = deploy(builder, &project.join("compose.yaml"));
    assert!(printed.contains(": 1 of 3 layers were new"), "{printed}");
    assert_ne!(find_container(other, "shop/web"), container, "the rebuilt tag replaces the container");
    let received = other.count_received_bytes() - received;
    assert!(received < 3 * MIB, "{received}");
}

fn local_image_is_pushed_by_a_deploy(hosts: &Hosts, project: &Path) {
    let tree = project.join("busybox.tar").display().to_string();
    hosts.all[0].docker(&["import", &tree, "local:1"]).expect("docker import");
    let deploy_keys = "deploy: {update_config: {monitor: 100ms}, placement: {constraints: [node.hostname == h2]}}";
    let compose =
        format!("services: {{app: {{image: 'local:1', command: sleep 1000, stop_signal: KILL, {deploy_keys}}}}}");
    deploy(&hosts.all[0], &hosts.write_file("other", &compose));
    assert!(find_container(&hosts.all[1], "other/app").is_ok());
    let refusal = run(&hosts.all[0], &["image", "rm", "local:1"]).expect_err("a service runs it");
    assert!(refusal.contains("needs local:1"), "{refusal}");
}

fn copy_from_store(host: &Host, name: &str, to: &str) -> Result<String, String> {
    let (address, credentials) = host.store_endpoint();
    let from = format!("docker://{address}/{name}");
    host.run("skopeo", &["--insecure-policy", "copy", "--src-tls-verify=false", "--src-creds", &credentials, &from, to])
}

fn skopeo_copies_from_and_to_the_store(hosts: &[Host], project: &Path) {
    let layout = format!("oci:{}:worker", project.join("layout").display());
    copy_from_store(&hosts[0], "shop-worker:latest", &layout).expect("a copy from the store");
    let (address, credentials) = hosts[1].store_endpoint();
    let to = format!("docker://{address}/team/copy:1");
    let copy = |credentials: &str| {
        let options = ["--insecure-policy", "copy", "--dest-tls-verify=false", "--dest-creds", credentials];
        hosts[1].run("skopeo", &[&options[..], &[&layout, &to]].concat())
    };
    assert!(copy("dunlin:wrong").is_err());
    copy(&credentials).expect("a copy to the store");
    assert_eq!(find_image(&hosts[0], "team/copy:1").expect("it is listed")["nodes"].as_array().map(Vec::len), Some(2));
    run(&hosts[0], &["image", "rm", "team/copy:1"]).expect("nothing uses it");
    assert!(find_image(&hosts[1], "team/copy:1").is_err());
}

/// Packs files of the project into a tar archive, and returns its path.
fn pack(host: &Host, project: &Path, files: &[&str]) -> String {
    let folder = project.display().to_string();
    let archive = project.join("packed.tar").display().to_string();
    host.run("tar", &[&["-C", &folder, "-cf", &archive], files].concat()).expect("tar");
    archive
}

fn blob_with_a_wrong_digest_is_not_stored(hosts: &[Host], project: &Path) {
    write_random(&project.join("unique"), MIB);
    hosts[2].docker(&["import", &pack(&hosts[2], project, &["unique"]), "damaged:1"]).expect("docker import");
    let before = list_blobs(&hosts[2]);
    let pushed = hosts[2].json(&["image", "push", "damaged:1"]).expect("a push");
    let (keeper, asker) = if pushed["copy_on"] == "h1" { (&hosts[0], &hosts[1]) } else { (&hosts[1], &hosts[0]) };
    let size = |blob: &&PathBuf| fs::metadata(blob).expect("a blob").len();
    let layer = list_blobs(&hosts[2]).difference(&before).max_by_key(size).expect("a new layer").clone();
    let path_on = |host: &Host| host.data.join("images/blobs").join(layer.file_name().expect("a name"));
    let length = size(&&layer);
    for host in [keeper, &hosts[2]] {
        write_random(&path_on(host), length);
    }

    let layout = format!("oci:{}:damaged", project.join("layout").display());
    let refusal = copy_from_store(asker, "damaged:1", &layout).expect_err("both copies are damaged");
    assert!(refusal.contains("intact"), "{refusal}");
    assert!(!path_on(asker).exists());
    let events = asker.json(&["events"]).expect("events").to_string();
    assert!(events.contains("wrong-digest") && events.contains("h3 sent a damaged"), "{events}");
    until("the damaged copies to go", TIMEOUT, || {
        find_image(asker, "damaged:1").map_or(Ok(()), |row| Err(row.to_string()))
    });
    run(&hosts[2], &["image", "push", "damaged:1"]).expect("a second push");
    copy_from_store(asker, "damaged:1", &layout).expect("the second push has repaired it");
}

fn image_for_another_architecture_is_refused(host: &Host, project: &Path) {
    let config = r#"{"architecture": "s390x", "os": "linux", "rootfs": {"type": "layers", "diff_ids": []}}"#;
    let manifest = r#"[{"Config": "config.json", "RepoTags": ["foreign:1"], "Layers": []}]"#;
    fs::write(project.join("config.json"), config).expect("a file");
    fs::write(project.join("manifest.json"), manifest).expect("a file");
    host.docker(&["load", "-i", &pack(host, project, &["config.json", "manifest.json"])]).expect("docker load");
    let before = list_blobs(host);
    let refusal = run(host, &["image", "push", "foreign:1"]).expect_err("no node can run it");
    assert!(refusal.contains("is for s390x, not for"), "{refusal}");
    assert_eq!(list_blobs(host), before);
}

/// A small file system in memory, until this is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf, bytes: u64) -> Self {
        fs::create_dir_all(&path).expect("a folder");
        let size = format!("size={bytes}");
        nix::mount::mount(Some("none"), &path, Some("tmpfs"), MsFlags::empty(), Some(size.as_str())).expect("a mount");
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _gone = nix::mount::umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

#[test]
fn old_builds_make_room_for_new_ones() {
    if !can_run("old_builds_make_room_for_new_ones") {
        return;
    }
    let mut hosts = Hosts::new(1);
    hosts.form_cluster(&[], &NO_NETWORK);
    let host = &hosts.all[0];
    let _disk = SmallDisk::mount(host.data.join("images"), 12 * MIB);
    let project = TempDir::new().expect("a folder");
    let file = hosts.write_file("shop", "services: {web: {image: 'web:1', deploy: {replicas: 0}}}");
    let mut digests = Vec::new();
    for _ in 0..6 {
        write_random(&project.path().join("assets"), 3 * MIB);
        host.docker(&["import", &pack(host, project.path(), &["assets"]), "web:1"]).expect("docker import");
        run(host, &["image", "push", "web:1"]).expect("the store has room");
        run(host, &["deploy", "--stack", "shop", "-f", &file.display().to_string()]).expect("a deploy");
        digests.push(find_image(host, "web:1").expect("it is listed")["digest"].to_string());
    }
    let listed = host.json(&["image", "ls"]).expect("images").to_string();
    assert!(digests[4..].iter().all(|digest| listed.contains(digest)), "the last two builds stay: {listed}");
    upload_outlasts_the_other_uploads_of_its_deploy(host, project.path());
}

/// Pushes as a deploy does whose first image has changed, and whose second is another tag of that repository.
fn upload_outlasts_the_other_uploads_of_its_deploy(host: &Host, project: &Path) {
    for name in ["web:worker", "tool:1"] {
        write_random(&project.join("assets"), 1_000);
        host.docker(&["import", &pack(host, project, &["assets"]), name]).expect("docker import");
    }
    for name in ["web:worker", "web:1", "tool:1"] {
        run(host, &["image", "push", name]).expect("the store has room");
    }
    find_image(host, "web:worker").expect("the first upload is still there");
}

/// Serves an image whose layer stalls after its headers. Returns the registry's address, and the layer's connections.
fn serve_stalled_image(host: &Host) -> (SocketAddr, mpsc::Receiver<TcpStream>) {
    let describe = |content: &[u8]| Descriptor { digest: Digest::of(content), size: content.len() as u64 };
    let layer = describe(&vec![0; 1_000_000]);
    let config = json!({"os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer.digest]}}).to_string();
    let manifest = Manifest::write(&describe(config.as_bytes()), std::slice::from_ref(&layer));
    let kind = Manifest::parse(&manifest).expect("a manifest").media_type().to_owned();
    let listener = host.within(|| TcpListener::bind("127.0.0.1:0")).expect("a socket");
    let address = listener.local_addr().expect("an address");
    let (sender, stalled) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            // A TLS handshake gets no answer.
            if !reader.fill_buf().is_ok_and(|start| start.first().is_some_and(u8::is_ascii_uppercase)) {
                continue;
            }
            let request: String = reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            if request.contains(layer.digest.as_str()) {
                let _client_left = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\n");
                let _test_has_ended = sender.send(stream);
                continue;
            }
            let body = if request.contains("/manifests/") { manifest.as_slice() } else { config.as_bytes() };
            let Descriptor { digest, size } = describe(body);
            let head = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: {kind}\r\ncontent-length: {size}\r\n\
                 docker-content-digest: {digest}\r\n\r\n"
            );
            let body = if request.starts_with("HEAD") { &[] } else { body };
            let _client_left = stream.write_all(&[head.as_bytes(), body].concat());
        }
    });
    (address, stalled)
}

#[test]
fn stalled_pull_ends_when_its_stack_is_removed() {
    if !can_run("stalled_pull_ends_when_its_stack_is_removed") {
        return;
    }
    let mut hosts = Hosts::new(1);
    hosts.form_cluster(&[], &NO_NETWORK);
    let host = &hosts.all[0];
    let (registry, stalled) = serve_stalled_image(host);
    let file = hosts.write_file("shop", &format!("services: {{web: {{image: '{registry}/web:1'}}}}"));
    run(host, &["deploy", "--stack", "shop", "-f", &file.display().to_string()]).expect("a deploy");
    let mut download = stalled.recv_timeout(TIMEOUT).expect("the engine asks for the layer");

    run(host, &["rm", "shop"]).expect("the stack is removed");
    // Docker closes the connection of a cancelled download only when the next byte arrives.
    until("the engine to hang up", TIMEOUT, || match download.write_all(&[0]) {
        Ok(()) => Err("it still downloads".to_owned()),
        Err(_) => Ok(()),
    });
}
