//! Runs the commands of the tutorial as they stand there, on three fresh hosts with systemd. Their engines are
//! empty, and a slow registry stands for Docker Hub.

use std::process::Command;
use std::time::Instant;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::https::{FLOATING, wait_for};
use dunlin_tests::site::{Init, Machine, Site, can_run_systemd};
use dunlin_tests::wait::until;
use serde_json::{Value, json};

const PAGE: &str = include_str!("../../docs/src/tutorial.md");
/// The speed of the registry's line. The images then take longer than the default timeout of a deploy.
const LINE: &str = "25mbit";
/// WordPress's installer, which a reader fills in with a browser.
const SET_TITLE: &str = "curl -fsS --cacert dunlin.crt https://blog.internal/wp-admin/install.php?step=2 \
    -d 'weblog_title=Shorebirds&user_name=ada&admin_email=ada@example.org&admin_password=x&admin_password2=x&pw_weak=on'";

fn list_blocks(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language))
}

/// Serves a registry on the laptop, makes it each engine's mirror of Docker Hub, and returns its address.
fn start_registry(site: &Site) -> String {
    let address = format!("{}:5000", site.laptop.address);
    let storage = "storage: {filesystem: {rootdirectory: /root/registry}}";
    site.laptop.write("/root/registry.yml", format!("version: 0.1\n{storage}\nhttp: {{addr: '{address}'}}\n"));
    site.laptop.start_daemon("registry", &["docker-registry", "serve", "/root/registry.yml"]);
    until("the registry", TIMEOUT, || site.laptop.run("curl", &["-fsS", &format!("http://{address}/v2/")]));
    for host in &site.hosts {
        let mut settings: Value = host.sh("cat /etc/docker/daemon.json").parse().unwrap();
        settings["registry-mirrors"] = json!([format!("http://{address}")]);
        settings["insecure-registries"] = json!([address]);
        host.write("/etc/docker/daemon.json", settings.to_string());
        host.sh("systemctl restart docker");
    }
    address
}

/// The source of the tutorial's two images.
enum Images {
    /// The file trees of `.ci/debian-apps`, from which the test builds stand-ins.
    Debian { blog: String, mariadb: String },
    /// A folder with `wordpress` and `mariadb` from Docker Hub, each in the format `dir:` of skopeo.
    Official(String),
}

fn find_images() -> Option<Images> {
    if let Ok(folder) = std::env::var("DUNLIN_OFFICIAL_IMAGES") {
        return Some(Images::Official(folder));
    }
    let blog = std::env::var("DUNLIN_BLOG_IMAGE").ok()?;
    let mariadb = std::env::var("DUNLIN_MARIADB_IMAGE").ok()?;
    Some(Images::Debian { blog, mariadb })
}

fn share_folder(site: &Site, folder: &str, name: &str) {
    let copied = Command::new("cp").args(["-r", folder]).arg(site.shared_folder().join(name)).status();
    assert!(copied.unwrap().success(), "cannot copy {folder}");
}

fn push_debian_images(site: &Site, registry: &str, blog: &str, mariadb: &str) {
    share_folder(site, concat!(env!("CARGO_MANIFEST_DIR"), "/apps/tutorial"), "tutorial");
    let builder = &site.hosts[0];
    builder.import_image("debian-blog", blog);
    builder.import_image("debian-mariadb", mariadb);
    builder.sh(&format!(
        "cd /shared/tutorial; export DOCKER_BUILDKIT=0
         for image in mariadb:11 wordpress:latest; do
           docker build --target ${{image%:*}} -t {registry}/library/$image .; docker push {registry}/library/$image
         done
         docker image prune --all --force; test -z \"$(docker images --all --quiet)\""
    ));
}

fn push_official_images(site: &Site, registry: &str, folder: &str) {
    share_folder(site, folder, "official");
    site.laptop.sh(&format!(
        "for image in mariadb:11 wordpress:latest; do
           skopeo --insecure-policy copy --dest-tls-verify=false \
             dir:/shared/official/${{image%:*}} docker://{registry}/library/$image
         done"
    ));
}

/// Boots hosts that have Docker without any image, and the binary in their home folder.
fn prepare_site(images: &Images) -> Site {
    let site = Site::with_init(3, Init::Systemd);
    let registry = start_registry(&site);
    for host in &site.hosts {
        host.start_engine();
        host.sh("mv /usr/local/bin/dunlin .; sync -f /");
    }

    match images {
        Images::Debian { blog, mariadb } => push_debian_images(&site, &registry, blog, mariadb),
        Images::Official(folder) => push_official_images(&site, &registry, folder),
    }
    site.laptop.sh(&format!("tc qdisc add dev eth0 root tbf rate {LINE} burst 64kb latency 100ms"));
    site
}

fn run(machine: &Machine, block: &str) -> String {
    let script = block.replace("sudo ", "").replace("192.168.1.50", &FLOATING.to_string());
    let output = machine.sh(&format!("exec 2>&1{}", script.replace("192.168.1.11", "10.79.0.1")));
    println!("{block}{output}");
    output
}

#[test]
fn readme_has_the_file_and_the_commands_of_the_tutorial() {
    let readme = include_str!("../../README.md");
    let file = list_blocks("yaml").next().unwrap();
    let (_, after_file) = readme.split_once(file).expect("the README has the tutorial's file");
    for line in after_file.split("```sh\n").nth(1).unwrap().lines().take_while(|line| *line != "```") {
        assert!(PAGE.contains(line.split('#').next().unwrap().trim()), "{line}");
    }
}

#[test]
fn blog_answers_by_https_and_keeps_its_title_through_a_power_cut() {
    let test = "blog_answers_by_https_and_keeps_its_title_through_a_power_cut";
    let Some(images) = find_images() else {
        return skip_test(test, "DUNLIN_BLOG_IMAGE or DUNLIN_MARIADB_IMAGE names no image; .ci/debian-apps makes them");
    };
    if !has_program("docker-registry") {
        return skip_test(test, "no docker-registry here");
    }
    if !can_run_systemd(test) {
        return;
    }

    let blocks: Vec<&str> = list_blocks("sh").collect();
    let [create, join, protect, deploy, export_ca, open, ask, reopen, look] = blocks.try_into().expect("nine steps");
    let mut site = prepare_site(&images);
    let oslo = &site.hosts[0];
    let printed = run(oslo, create);
    assert!(printed.contains("sudo ./dunlin install --join"));
    let token = printed.split_whitespace().find(|word| word.starts_with("dunlin1.")).expect("a token");
    for host in &site.hosts[1..] {
        run(host, &join.replace("dunlin1....", token));
    }
    run(oslo, protect);
    oslo.write("/root/compose.yaml", list_blocks("yaml").next().unwrap());
    assert!(run(oslo, deploy).contains("of image wordpress"), "the deploy shows the pull");
    run(oslo, export_ca);
    site.laptop.write("/root/dunlin.crt", oslo.sh("cat dunlin.crt"));
    assert!(run(&site.laptop, open).contains("Installation"));
    assert!(site.laptop.sh(SET_TITLE).contains("WordPress has been installed"));

    // A reader needs some seconds to reach the plug. This waits until the copy has the title instead.
    wait_for(oslo, "dunlin volume check blog_db", "");
    assert!(run(oslo, ask).contains("each application would survive"));
    let home = oslo.sh(r#"dunlin volume ls --json | jq -r '.[] | select(.volume == "blog_db") | .node'"#);
    let home = site.hosts.iter().position(|host| host.name == home).expect("a home");
    let began = Instant::now();
    site.cut_power(home);
    assert!(run(&site.laptop, reopen).contains("<title>Shorebirds"));
    println!("the blog is back after {:.1?}", began.elapsed());
    run(&site.hosts[(home + 1) % 3], look);

    site.boot(home);
    wait_for(&site.hosts[(home + 1) % 3], "dunlin whatif --lose-any", "each application would survive");
    site.hosts[home].sh("dunlin rm blog --volumes");
}
