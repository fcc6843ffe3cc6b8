//! The cluster as a guest of its hosts: their bans hold, and their networks stay reachable.

use dunlin_tests::https::{FLOATING, can_run, wait_for};
use dunlin_tests::site::{Machine, Site};

use super::support::server;

const HOW_TO: &str = include_str!("../../../docs/src/howto/bans.md");

/// Unpacks Debian's packages on one host. Installing them would start them on the test machine.
fn unpack(site: &Site, host: &Machine, packages: &str) {
    let mut download = std::process::Command::new("apt-get");
    download.args(["download", "-qq"]).args(packages.split(' ')).current_dir(site.shared_folder());
    assert!(download.status().expect("apt-get starts").success(), "cannot download {packages}");
    host.sh("for file in /shared/*.deb; do dpkg --fsys-tarfile $file | tar -x --keep-directory-symlink -C /; done");
}

/// Waits until the laptop gets an answer from each of the URLs, or from none.
fn expect_answers(site: &Site, urls: &[String], is_answered: bool) {
    for url in urls {
        let script = format!("curl -sk -m 2 -o /dev/null {url} && echo answered || echo closed");
        wait_for(&site.laptop, &script, if is_answered { "answered" } else { "closed" });
    }
}

#[test]
#[ignore = "nightly: downloads fail2ban and ufw"]
fn fail2ban_with_the_manuals_jail_bans_a_client_on_each_path_and_ufws_policy_closes_none() {
    if !can_run("fail2ban_with_the_manuals_jail_bans_a_client_on_each_path", &["apt-get", "python3"]) {
        return;
    }
    let site = Site::new(2);
    let host = &site.hosts[0];
    // A port opens only in the subnets of its replica's host.
    for (machine, number) in [(host, 1), (&site.hosts[1], 2), (&site.laptop, 100)] {
        machine.sh(&format!("ip address add fd79::{number}/64 dev eth0 nodad"));
    }
    site.form_cluster();
    unpack(&site, host, "fail2ban ufw");
    host.sh("cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw; ufw logging off; ufw --force enable");
    let routes = "[wiki.internal, {host: closed.internal, basic_auth: ['ada:{SHA}zNktil/Z2OZYj1TuhevHHchq4k8=']}]";
    let far = server("far", "h2", &format!("ports: ['8080:80'], x-dunlin: {{http: {routes}}}"));
    let bound = server("bound", "h1", "ports: [{published: 8081, target: 80, mode: host}]");
    host.deploy("shop", &format!("services:\n{far}{bound}"));
    // Only the first host runs fail2ban, so it has to own the address.
    host.sh(&format!("dunlin address add {FLOATING} --on node.hostname==h1"));

    let addresses = [host.address.to_string(), FLOATING.to_string(), "[fd79::1]".to_owned()];
    let routes = addresses.each_ref().map(|at| format!("--connect-to '::{at}:' https://wiki.internal"));
    let mut ports = addresses.each_ref().map(|at| format!("'http://{at}:8080'")).to_vec();
    ports.push(format!("http://{}:8081", host.address));
    expect_answers(&site, &routes, true);
    expect_answers(&site, &ports, true);
    assert!(!host.sh("dunlin doctor | grep firewall").contains("fail"));

    for block in HOW_TO.split("```ini\n# ").skip(1) {
        let (path, rest) = block.split_once('\n').expect("a file's name");
        host.write(path, rest.split("```").next().expect("a file"));
    }
    for action in ["iptables-multiport", "nftables", "ufw"] {
        let settings = format!("[DEFAULT]\nbanaction = {action}\n[sshd]\nenabled = false\n");
        host.write("/etc/fail2ban/jail.d/zz.local", settings);
        host.sh("mkdir -p /run/fail2ban; fail2ban-client start");
        for at in [&addresses[0], &addresses[2]] {
            let knock =
                format!("curl -sk -m 2 -u ada:x --connect-to '::{at}:' 'https://closed.internal/[1-5]' || echo banned");
            wait_for(&site.laptop, &knock, "banned");
        }
        expect_answers(&site, &routes, false);
        // The action `ufw` bans at all ports.
        expect_answers(&site, &ports, action != "ufw");

        host.sh("fail2ban-client unban --all; fail2ban-client stop");
        expect_answers(&site, &routes, true);
        expect_answers(&site, &ports, true);
        wait_for(host, "nft list tables | grep -c bans || :", "0");
    }
}

#[test]
#[ignore = "nightly: starts a site"]
fn office_inside_the_pool_stays_reachable_and_doctor_names_a_hidden_name_server() {
    if !can_run("office_inside_the_pool_stays_reachable_and_doctor_names_a_hidden_name_server", &[]) {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!("there are two hosts") };
    first
        .deploy("shop", &format!("services:\n{}{}", server("near", "h1", ""), server("far", "h2", "ports: ['80:80']")));
    let subnets = site.hosts.iter().map(|host| host.sh("ip -4 -o address show label 'dunlin-*'")).collect::<String>();
    // The site's own network overlaps the first default range, so the cluster has taken the second.
    let mut candidates = (0..3).map(|third| format!("10.170.{third}."));
    let office = candidates.find(|start| !subnets.contains(start)).expect("a free subnet") + "53";
    site.switch.sh(&format!("ip address add {office}/32 dev lo; echo office >index.html"));
    site.switch.start_daemon("office", &["busybox", "httpd", "-f", "-h", "/root"]);

    wait_for(first, &format!("curl -sS -m 2 http://{office}"), "office");
    wait_for(&site.switch, &format!("curl -sS -m 2 --interface {office} http://{}", first.address), "far");
    wait_for(&site.switch, &format!("curl -sS -m 2 --interface {office} http://{}", second.address), "far");
    wait_for(first, "dunlin exec shop/near -- busybox wget -qO- http://far", "far");
    wait_for(first, &format!("! dunlin exec shop/near -- busybox wget -qO- http://{office}"), "refused");

    first.write("/etc/resolv.conf", format!("nameserver {office}\n"));
    wait_for(first, "dunlin doctor || :", &format!("the name server {office} is in the pool 10.160.0.0/12"));
    let hidden = first.sh("ip route show root 10.160.0.0/12 proto static | sed 's|0/24.*|53|'");
    first.write("/etc/resolv.conf", format!("nameserver {hidden}\n"));
    wait_for(first, "dunlin doctor || :", &format!("hides the name server {hidden}"));
}
