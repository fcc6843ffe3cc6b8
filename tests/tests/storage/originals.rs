//! The host of a mounted file gives its containers that file, and the other hosts follow it.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{IDLE, run, until_shown};

/// Runs a script in the container of `shop/web` on a host.
fn exec(host: &Machine, script: &str) -> Result<String, String> {
    let id = host.run("docker", &["ps", "--quiet", "--filter", "label=dunlin.replica"])?;
    host.run("docker", &["exec", id.trim(), "sh", "-c", script])
}

fn wait_for(host: &Machine, script: &str, wanted: &str) {
    until(&format!("{script} to print {wanted} on {}", host.name), 2 * TIMEOUT, || {
        let printed = exec(host, &format!("echo $({script})"))?;
        if printed.trim() == wanted { Ok(()) } else { Err(printed) }
    });
}

#[test]
fn edits_reach_the_containers_of_all_hosts_and_outlive_their_own() {
    if !can_run("edits_reach_the_containers_of_all_hosts_and_outlive_their_own") {
        return;
    }
    let mut site = Site::start(2);
    let [own, other] = &site.hosts[..] else { unreachable!() };
    own.sh("mkdir -p shop/certs shop/site /srv/motd; cd shop; echo bob | tee users app.conf key site/old /srv/motd/a");
    let mounts = "'./users:/users:ro', './app.conf:/app.conf', './certs:/certs:ro', './site:/site:ro'";
    let web = format!("image: busybox, {IDLE}, secrets: [key], volumes: [{mounts}, '/srv/motd:/motd:ro']");
    let spread = "deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}";
    own.deploy("shop", &format!("services: {{web: {{{web}, {spread}}}}}\nsecrets: {{key: {{file: ./key}}}}"));
    let list_containers = || [own, other].map(|host| host.sh("docker ps --quiet --filter label=dunlin.replica"));
    let containers = list_containers();

    own.sh("cd shop; echo ann | tee users app.conf certs/new key.new /srv/motd/a; mv key.new key");
    own.sh("cd shop; rm site/old; head -c 200000 /dev/urandom >site/large");
    let read = "cat /users /app.conf /certs/new /motd/a; ls /site";
    assert_eq!(exec(own, read).unwrap(), "ann\nann\nann\nann\nlarge", "its host has the files themselves");
    for host in [own, other] {
        wait_for(host, &format!("cat /run/secrets/key; {read}"), "ann ann ann ann ann large");
    }
    assert_eq!(list_containers(), containers);

    // An edit on the host is no write of a container, however often the agent has looked since.
    own.sh("cd shop; echo cat >users.new; mv users.new users; echo cat >app.conf");
    wait_for(other, "cat /users /app.conf", "cat cat");
    assert_eq!(own.json(&["volume", "ls"]), Ok(serde_json::json!([])));

    // The empty folder that an absent disk leaves is not published, and a user's link to root's file is not followed.
    own.sh("cd shop; mv certs certs.away; mkdir certs; echo root >private; ln -sf private key; chown -h 1000 key");
    own.sh("rm shop/users; dunlin restart shop --wait");
    wait_for(other, "cat /certs/new /run/secrets/key", "ann ann");
    wait_for(own, "cat /users", "cat");

    // The last content outlives a deleted file, and its host.
    site.cut_power(0);
    let other = &site.hosts[1];
    other.sh("docker rm --force $(docker ps --quiet --filter label=dunlin.replica)");
    wait_for(other, &format!("cat /run/secrets/key; {read}"), "ann cat cat ann ann large");
}

#[test]
fn container_writes_to_its_hosts_file_which_becomes_data_and_is_never_deleted() {
    if !can_run("container_writes_to_its_hosts_file_which_becomes_data_and_is_never_deleted") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    host.sh("mkdir shop; echo default | tee shop/app.conf shop/unwritten");
    let web = format!("image: busybox, {IDLE}, volumes: ['./app.conf:/app.conf', './unwritten:/unwritten']");
    host.deploy("shop", &format!("services: {{web: {{{web}}}}}"));

    exec(host, "echo saved >/app.conf").unwrap();
    assert_eq!(host.sh("cat shop/app.conf"), "saved");
    until_shown(host, &["volume", "ls"], "/root/shop/app.conf");
    let planned = run(host, "/root/shop", &["plan"]).unwrap();
    assert!(planned.contains("nothing would change") && !planned.contains("warning"), "{planned}");

    host.sh("dunlin rm shop");
    until("the agent to forget the unwritten file", 2 * TIMEOUT, || {
        let watched = host.sh("ls /var/lib/dunlin/watched");
        if watched.is_empty() { Ok(()) } else { Err(watched) }
    });
    assert_eq!(host.sh("cat shop/unwritten"), "default");
    host.sh("cd shop; dunlin deploy --wait");
    wait_for(host, "cat /app.conf", "saved");
}
