//! Updates on a small disk evict the pulled images of old revisions, on both of Docker's image stores.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Machine, Site, can_run, can_run_systemd};
use dunlin_tests::wait::until;

const REGISTRY: &str = "127.0.0.1:5000";
/// The size of the disk of the engine's images. A tenth of what its file system offers is 27 MiB.
const DISK_MIB: u64 = 300;
const IMAGE_MIB: u64 = 20;

#[test]
#[ignore = "takes two minutes"]
fn updates_free_the_bytes_of_old_images_in_the_containerd_store() {
    if can_run_systemd("updates_free_the_bytes_of_old_images_in_the_containerd_store") {
        let site = Site::with_init(1, Init::Systemd);
        site.hosts[0].start_engine();
        site.hosts[0].sh("systemctl stop docker containerd");
        update_on_small_disk(&site, "/var/lib/containerd");
    }
}

#[test]
#[ignore = "takes two minutes"]
fn updates_free_the_bytes_of_old_images_in_the_classic_store() {
    if can_run("updates_free_the_bytes_of_old_images_in_the_classic_store") {
        update_on_small_disk(&Site::with_init(1, Init::Script), "/var/lib/docker");
    }
}

fn update_on_small_disk(site: &Site, folder: &str) {
    site.add_disk(0, folder, "ext4", DISK_MIB << 20);
    site.form_cluster();
    let host = &site.hosts[0];
    let storage = "storage: {filesystem: {rootdirectory: /srv}}";
    host.write("/root/registry.yml", format!("version: 0.1\n{storage}\nhttp: {{addr: '{REGISTRY}'}}"));
    host.start_daemon("registry", &["docker-registry", "serve", "/root/registry.yml"]);
    push(host, 10, 55);
    for version in 1..=9 {
        push(host, version, IMAGE_MIB);
    }
    host.sh(&format!("docker pull {REGISTRY}/app:1"));
    for version in 1..=8 {
        deploy(host, version);
    }

    leave_free(host, folder, 15);
    deploy(host, 9);
    assert!(measure_free(host, folder) >= 10, "the bytes of an old image have made room for the new one");
    assert!(!has_image(host, 2), "the oldest image that dunlin pulled goes first");
    assert!(has_image(host, 4), "eviction ends once there is room");

    // No image goes at this level, but the next one does not fit.
    leave_free(host, folder, 30);
    deploy(host, 10);
    assert!(has_image(host, 8), "a full disk does not take all images of rollbacks");
    assert!(has_image(host, 1), "the user has pulled this image");
}

/// Pushes a version of `app`, and removes it from the engine.
fn push(host: &Machine, version: u32, mib: u64) {
    let image = format!("{REGISTRY}/app:{version}");
    host.sh(&format!(
        "cp /run/busybox.tar app.tar; truncate -s {mib}M zeros-{version}; tar -rf app.tar zeros-{version}
         docker import app.tar {image}"
    ));
    until("the registry", TIMEOUT, || host.run("docker", &["push", &image]));
    host.sh(&format!("docker rmi {image}"));
}

fn deploy(host: &Machine, version: u32) {
    let keys = "command: [sleep, '9999'], stop_signal: KILL, deploy: {update_config: {monitor: 100ms}}";
    host.deploy("shop", &format!("services: {{app: {{image: '{REGISTRY}/app:{version}', {keys}}}}}"));
}

fn has_image(host: &Machine, version: u32) -> bool {
    host.run("docker", &["image", "inspect", &format!("{REGISTRY}/app:{version}")]).is_ok()
}

fn measure_free(host: &Machine, folder: &str) -> u64 {
    host.sh(&format!("sync -f {folder}; df -m --output=avail {folder} | tail -1")).trim().parse().expect("a number")
}

fn leave_free(host: &Machine, folder: &str, mib: u64) {
    host.sh(&format!("touch {folder}/ballast"));
    let taken = host.path(&format!("{folder}/ballast")).metadata().expect("the ballast").len() >> 20;
    let size = taken + measure_free(host, folder) - mib;
    host.sh(&format!("truncate -s {size}M {folder}/ballast; fallocate -l {size}M {folder}/ballast"));
}
