//! A site of machines with their own disks and power switches, for tests of data and of faults.
//!
//! ```text
//! h1 10.79.0.1, h2 10.79.0.2, ... --- switch 10.79.0.254 --- laptop 10.79.0.100
//! ```
//!
//! Each host runs an engine and an agent, at their default paths. The laptop runs neither. The switch is the default
//! gateway and has no way out. All machines end with the test process, even if it is killed.

mod clients;
mod daemons;
mod internet;
mod machine;
mod systemd;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

pub use clients::{Tally, get_over};
pub use internet::{HOME_ROUTER, Uplink, public_address};
pub use machine::Machine;
pub(crate) use systemd::find_engine;
pub use systemd::{Init, can_run_systemd};
use tempfile::TempDir;

use crate::cluster::TIMEOUT;
use crate::env::{dunlin, has_program, skip_test};
use crate::hosts::{GATEWAY, check_all_have_engines};
use crate::netns::run_checked;
use crate::wait::until;

/// The last octet of the laptop's address.
const LAPTOP: u8 = 100;
/// The address of the switch for a laptop outside the site.
const ROUTER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// True if this machine can run a [`Site`]. If not, it records the test as skipped.
#[must_use]
pub fn can_run(test: &str) -> bool {
    if !(["mke2fs", "losetup", "sshd"].into_iter().all(has_program) && Path::new("/dev/loop-control").exists()) {
        skip_test(test, "it needs root, loop devices, e2fsprogs and openssh-server");
        return false;
    }
    crate::hosts::can_run(test)
}

/// Hosts, a laptop and the switch between them. Dropping it kills their processes and removes their disks.
#[derive(Debug)]
pub struct Site {
    /// The hosts, named `h1`, `h2` and so on.
    pub hosts: Vec<Machine>,
    /// A machine without an agent. See [`Self::allow_ssh`].
    pub laptop: Machine,
    /// The switch and default gateway. Each other machine has a port there, under its name.
    pub switch: Machine,
    root: TempDir,
}

impl Site {
    /// Starts a cluster of this many hosts. Each engine has the image `busybox`.
    #[must_use]
    pub fn start(count: u8) -> Self {
        let site = Self::new(count);
        site.form_cluster();
        site
    }

    /// Boots the machines and starts nothing on them. A test can then change a host's binary, files or arguments, and
    /// call [`Self::form_cluster`].
    #[must_use]
    pub fn new(count: u8) -> Self {
        Self::with_init(count, Init::from_env())
    }

    /// Boots the machines, with this init on the hosts. systemd starts the engine by itself.
    ///
    /// # Panics
    /// If a machine does not boot.
    #[must_use]
    pub fn with_init(count: u8, init: Init) -> Self {
        Self::with_uplinks(&vec![Uplink::Home; count.into()], Uplink::Home, init)
    }

    fn with_uplinks(hosts: &[Uplink], laptop: Uplink, init: Init) -> Self {
        let root = TempDir::with_prefix("dunlin-site-").expect("a temporary directory");
        let programs = root.path().join("programs");
        let binary = programs.join("local/bin/dunlin");
        fs::create_dir_all(programs.join("local/bin")).expect("a folder");
        fs::create_dir(root.path().join("shared")).expect("a folder");
        if fs::hard_link(fs::canonicalize(dunlin()).expect("the binary"), &binary).is_err() {
            fs::copy(dunlin(), &binary).expect("a copy of the binary");
        }
        let boot = |name: &str, number: u8, uplink: Uplink, init| {
            let mut machine = Machine::new(name, uplink, number, root.path(), init);
            machine.power_on(root.path());
            machine
        };
        let hosts =
            (1..).zip(hosts).map(|(number, uplink)| boot(&format!("h{number}"), number, *uplink, init)).collect();
        let laptop = boot("laptop", LAPTOP, laptop, Init::Script);
        let switch = boot("switch", GATEWAY.octets()[3], Uplink::Home, Init::Script);
        let site = Self { hosts, laptop, switch, root };
        // A bridge without an address takes that of a port, so a boot would outdate the other hosts' ARP caches.
        site.switch.sh("ip link add br0 up address 02:00:00:00:00:fe type bridge");
        site.switch.sh(&format!("ip address add {GATEWAY}/24 dev br0"));
        for machine in site.hosts.iter().chain([&site.laptop]) {
            site.connect(machine);
        }
        site
    }

    /// A folder that every machine sees as `/shared`. Power cuts and full disks do not affect it.
    #[must_use]
    pub fn shared_folder(&self) -> PathBuf {
        self.root.path().join("shared")
    }

    /// Gives a freshly booted machine its cable. The MAC address is the same in every boot.
    fn connect(&self, machine: &Machine) {
        let port = &machine.name;
        let mac = format!("02:00:00:00:00:{:02x}", machine.address.octets()[3]);
        // The port of the last boot disappears some time after the power cut.
        self.switch.sh(&format!("ip link delete {port} || true"));
        let switch = self.switch.pid();
        let own = machine.pid();
        let link = format!("link add {port} netns {switch} type veth peer name eth0 address {mac} netns {own}");
        run_checked("ip", &link.split(' ').collect::<Vec<_>>());
        if machine.uplink != Uplink::Home {
            return self.route(machine);
        }

        self.switch.sh(&format!("ip link set {port} up master br0"));
        let address = machine.address;
        machine.sh(&format!("ip address add {address}/24 dev eth0; ip link set eth0 up"));
        machine.sh(&format!("ip route add default via {GATEWAY}"));
    }

    /// Starts each host's engine with the image `busybox`, and its agent. Waits until all nodes see each other.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn form_cluster(&self) {
        self.form_cluster_with_engines(self.hosts.len());
    }

    /// Forms a cluster of all hosts, of which only the first `count` get an engine. The others need [`Init::Script`],
    /// because systemd starts the engine by itself.
    ///
    /// # Panics
    /// If some node does not see exactly that many engines in time.
    pub fn form_cluster_with_engines(&self, count: usize) {
        self.start_engines(count);
        let token = self.hosts[0].create_cluster();
        for host in &self.hosts[1..] {
            host.join_cluster(&self.hosts[0], &token);
        }
        self.wait_for_engine_count(count);
    }

    /// Starts the engines of the first `count` hosts, each with the image `busybox`.
    ///
    /// # Panics
    /// If an engine does not start.
    pub fn start_engines(&self, count: usize) {
        let busybox = dunlin_test_host::engine::busybox_tree().expect("busybox");
        std::thread::scope(|scope| {
            for host in &self.hosts[..count] {
                scope.spawn(|| {
                    host.start_engine();
                    host.write("/run/busybox.tar", &busybox);
                    host.sh("docker import /run/busybox.tar busybox; sync -f /");
                });
            }
        });
    }

    /// Imports a tar archive of a file tree as an image into every engine.
    pub fn import_image(&self, name: &str, tree: impl AsRef<Path>) {
        let tree = tree.as_ref();
        std::thread::scope(|scope| {
            for host in &self.hosts {
                scope.spawn(|| host.import_image(name, tree));
            }
        });
    }

    /// Waits until every node sees all nodes alive and with an engine.
    pub fn wait_for_engines(&self) {
        self.wait_for_engine_count(self.hosts.len());
    }

    fn wait_for_engine_count(&self, count: usize) {
        for host in &self.hosts {
            until("all nodes alive", TIMEOUT, || check_all_have_engines(&host.json(&["nodes"])?, count));
        }
    }

    /// Lets the laptop log in to the host at this index, until that host's next power cut. Returns the value for
    /// `dunlin -H`.
    ///
    /// # Panics
    /// If the server does not start.
    #[must_use]
    pub fn allow_ssh(&self, n: usize) -> String {
        let host = &self.hosts[n];
        self.laptop.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\nLogLevel ERROR\n");
        let key = self.laptop.sh("cd .ssh; [ -e id_ed25519 ] || ssh-keygen -qt ed25519 -N '' -f id_ed25519; cat *.pub");
        host.write("/root/.ssh/authorized_keys", key);
        host.write("/etc/ssh/sshd_config", "UsePAM no\nPidFile none\nPasswordAuthentication no\n");
        host.sh("mkdir -p /run/sshd; cd /etc/ssh; [ -e key ] || ssh-keygen -qt ed25519 -N '' -f key; sync -f /");
        host.start_daemon("sshd", &["/usr/sbin/sshd", "-D", "-e", "-h", "/etc/ssh/key"]);
        let login = format!("root@{}", host.address);
        until("sshd", TIMEOUT, || self.laptop.run("ssh", &[&login, "true"]).map_err(|why| why + &host.log("sshd")));
        format!("ssh://{login}")
    }

    /// Moves the laptop behind the switch, which then forwards a port as a router does. Returns the outer address.
    #[must_use]
    pub fn move_laptop_outside(&self, forwarded_to: SocketAddr) -> SocketAddr {
        self.laptop.sh("ip address flush dev eth0; ip address add 203.0.113.7/24 dev eth0");
        self.switch.sh(&format!(
            "ip link set laptop nomaster; ip address add {ROUTER}/24 dev laptop; echo 1 >/proc/sys/net/ipv4/ip_forward
             nft 'add table ip router; add chain ip router ports {{ type nat hook prerouting priority -100; }}'
             nft add rule ip router ports ip daddr {ROUTER} tcp dport 80 dnat to {forwarded_to}"
        ));
        SocketAddr::from((ROUTER, 80))
    }

    /// Plugs a host's cable in, or pulls it at the switch. In the home's LAN, the host's own link stays up.
    pub fn set_link(&self, n: usize, is_up: bool) {
        let host = &self.hosts[n];
        self.switch.sh(&match (host.uplink, is_up) {
            (Uplink::Home, true) => format!("ip link set {} master br0", host.name),
            (Uplink::Home, false) => format!("ip link set {} nomaster", host.name),
            (_, true) => format!("ip link set {0} up; ip route add {1} dev {0}", host.name, host.address),
            (_, false) => format!("ip link set {} down", host.name),
        });
    }

    /// Drops the packets from one host to another, in that direction only, until [`Self::heal`].
    pub fn drop_packets(&self, from: usize, to: usize) {
        let from = self.hosts[from].address;
        let to = self.hosts[to].address;
        self.drop_matching(&format!("ip saddr {from} ip daddr {to}"));
    }

    /// Drops this share of all IP packets at random, until [`Self::heal`].
    pub fn lose_packets(&self, percent: u8) {
        self.drop_matching(&format!("ether type ip numgen random mod 100 lt {percent}"));
    }

    fn drop_matching(&self, condition: &str) {
        self.switch.sh(&format!(
            "nft 'add table bridge faults; add chain bridge faults drops {{ type filter hook forward priority 0; }}'
             nft add rule bridge faults drops {condition} drop"
        ));
    }

    /// Ends every [`Self::drop_packets`] and [`Self::lose_packets`].
    pub fn heal(&self) {
        self.switch.sh("nft flush ruleset bridge");
    }

    /// Mounts a new disk with this file system on a host, until that goes down.
    pub fn add_disk(&self, n: usize, folder: &str, file_system: &str, bytes: u64) {
        let disk = tempfile::NamedTempFile::new_in(self.root.path()).expect("a disk");
        disk.as_file().set_len(bytes).expect("a disk");
        let path = disk.path().display().to_string();
        run_checked(&format!("mkfs.{file_system}"), &[&path]);

        let host = &self.hosts[n];
        let attached = run_checked("losetup", &["--find", "--show", &path]);
        let device = attached.trim();
        run_checked("cp", &["-a", device, &host.path("/dev").display().to_string()]);
        let mounted = host.run("mount", &["--mkdir", device, folder]);
        // The kernel frees the device once its mount has gone.
        run_checked("losetup", &["--detach", device]);
        mounted.expect("a mount");
    }

    /// Cuts a host's power. Its peers get no last packet, and data that was not synced to its disk is lost.
    pub fn cut_power(&mut self, n: usize) {
        self.set_link(n, false);
        self.hosts[n].power_off();
    }

    /// Boots a host from an image of ext4, which it takes over. Starts nothing on it.
    pub fn boot_from(&mut self, n: usize, image: &Path) {
        self.hosts[n].replace_disk(image);
        self.hosts[n].power_on(self.root.path());
        self.connect(&self.hosts[n]);
    }

    /// Boots a host that is off, with the same disk and a new boot id. Starts its engine, then its agent.
    pub fn boot(&mut self, n: usize) {
        self.boot_without_agent(n);
        self.hosts[n].start_agent();
    }

    /// Boots a host that is off and belongs to no cluster, and starts its engine.
    pub fn boot_without_agent(&mut self, n: usize) {
        self.hosts[n].power_on(self.root.path());
        self.connect(&self.hosts[n]);
        self.hosts[n].start_engine();
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for host in &self.hosts {
                let log = host.log("agent");
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("--- the agent of {}\n{}", host.name, lines[lines.len().saturating_sub(40)..].join("\n"));
            }
        }
    }
}
