//! Measures one TCP stream between two network namespaces: without a tunnel, through dunlin's tunnel process, through
//! Debian's `wireguard-go`, and through the kernel's WireGuard if available. It needs root.
//!
//! dunlin's two kinds of device also carry the stream in VXLAN-GPE, like traffic to a published port through another
//! node.
//!
//! `cargo run --release -p dunlin-tunnel --example throughput [SECONDS]`

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use dunlin_tunnel::{Config, DEFAULT_MTU, Kind, Peer, PrivateKey, Tunnel, VXLAN_PORT};
use nix::sched::{CloneFlags, setns, unshare};
use tempfile::TempDir;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const DEVICE: &str = "dunlin0";
const PORT: u16 = 7401;
/// The unit of processor time in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// The second host's address on the veth link, in the tunnel, and in VXLAN inside the tunnel.
const BARE: [u8; 4] = [192, 168, 0, 2];
const PLAIN: [u8; 4] = [10, 176, 2, 1];
const WRAPPED: [u8; 4] = [172, 16, 0, 2];

/// A host in its own namespace. Host `n` has the addresses 192.168.0.`n`, 10.176.`n`.1 and 172.16.0.`n`.
struct Host {
    number: u8,
    namespace: File,
    directory: TempDir,
    key: PrivateKey,
}

impl Host {
    fn new(number: u8) -> Result<Self> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let directory = tempfile::tempdir()?;
        let key = PrivateKey::load_or_create(&directory.path().join("key"))?;
        Ok(Self { number, namespace: File::open("/proc/thread-self/ns/net")?, directory, key })
    }

    /// Moves the calling thread into this host.
    fn enter(&self) -> Result<()> {
        Ok(setns(&self.namespace, CloneFlags::CLONE_NEWNET)?)
    }

    fn run(&self, script: &str) -> Result<()> {
        self.enter()?;
        let output = Command::new("sh").args(["-ec", script]).current_dir(&self.directory).output()?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
    }

    fn start_tunnel(&self, other: &Self, force_user_space: bool) -> Result<Kind> {
        self.enter()?;
        let mut tunnel = Tunnel::open(Config {
            device: DEVICE.to_owned(),
            key: self.key.clone(),
            port: PORT,
            mtu: DEFAULT_MTU,
            directory: self.directory.path().join("tunnel"),
            command: vec![env::current_exe()?.into(), "serve".into()],
            force_user_space,
        })?;
        tunnel.set_routes(&[IpAddr::from([10, 176, self.number, 1])], &["10.176.0.0/12".parse()?], &[])?;
        tunnel.set_peers(&[Peer {
            public_key: other.key.public_key(),
            endpoints: vec![([192, 168, 0, other.number], PORT).into()],
            subnets: vec![format!("10.176.{}.0/24", other.number).parse()?],
            is_down: false,
            boot: 0,
        }])?;
        Ok(tunnel.kind())
    }

    fn stop_tunnel(&self) -> Result<()> {
        self.enter()?;
        Ok(dunlin_tunnel::remove(DEVICE, &self.directory.path().join("tunnel"))?)
    }

    fn add_vxlan(&self, other: &Self) -> Result<()> {
        let own = self.number;
        let far = other.number;
        let port = VXLAN_PORT;
        // The wrapping takes 36 bytes of the tunnel's MTU.
        let mtu = DEFAULT_MTU - 36;
        self.run(&format!(
            "ip link add wrap type vxlan external gpe dstport {port}
             ip address add 172.16.0.{own}/32 dev wrap; ip link set wrap mtu {mtu} up
             ip route add 172.16.0.{far} encap ip id 1 src 10.176.{own}.1 dst 10.176.{far}.1 dev wrap"
        ))
    }

    fn go_device(&self) -> String {
        format!("go{}-{}", std::process::id(), self.number)
    }

    fn start_wireguard_go(&self, other: &Self) -> Result<Child> {
        self.enter()?;
        let name = self.go_device();
        let own = self.number;
        let far = other.number;
        let key = other.key.public_key();
        let child = Command::new("wireguard-go")
            .args(["--foreground", &name])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        self.run(&format!(
            "for try in $(seq 100); do wg show {name} && break; sleep 0.1; done
             wg set {name} private-key key listen-port {PORT} \
                peer {key} endpoint 192.168.0.{far}:{PORT} allowed-ips 10.176.{far}.0/24
             ip address add 10.176.{own}.1/12 dev {name}; ip link set {name} mtu {DEFAULT_MTU} up"
        ))?;
        Ok(child)
    }
}

/// Sends from the first host to `target` on the second. Returns gigabytes and seconds.
fn stream(hosts: &[Host; 2], target: [u8; 4], time: Duration) -> Result<(f64, f64)> {
    hosts[1].enter()?;
    let listener = TcpListener::bind((IpAddr::from(target), 0))?;
    hosts[0].enter()?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let mut server = io::BufReader::with_capacity(128 * 1024, listener.accept()?.0);
    let start = Instant::now();
    let receiver = thread::spawn(move || io::copy(&mut server, &mut io::sink()));
    let block = vec![7; 128 * 1024];
    while start.elapsed() < time {
        client.write_all(&block)?;
    }
    drop(client);
    let bytes = receiver.join().map_err(|_| "the receiver panicked")??;
    Ok((bytes as f64 / 1e9, start.elapsed().as_secs_f64()))
}

/// The CPU time that `processes` and the current process have used, in seconds.
fn processor_time(processes: &[u32]) -> Result<f64> {
    let mut ticks = 0.0;
    for pid in processes.iter().chain([&std::process::id()]) {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        for field in stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2) {
            ticks += field.parse::<f64>()?;
        }
    }
    Ok(ticks / TICKS_PER_SECOND)
}

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let time = match arguments.as_slice() {
        [verb, directory] if verb == "serve" => return Ok(dunlin_tunnel::run(directory.as_ref())?),
        [seconds] => Duration::from_secs(seconds.parse()?),
        _ => Duration::from_secs(5),
    };
    let hosts = [Host::new(1)?, Host::new(2)?];
    let [a, b] = &hosts;
    let far_end = format!("/proc/{}/fd/{}", std::process::id(), b.namespace.as_raw_fd());
    a.run(&format!("ip link add eth0 type veth peer name eth0 netns {far_end}"))?;
    for host in &hosts {
        host.run(&format!("ip address add 192.168.0.{}/24 dev eth0; ip link set eth0 up", host.number))?;
    }

    let has_vxlan =
        a.add_vxlan(b).and_then(|()| b.add_vxlan(a)).inspect_err(|error| eprintln!("no VXLAN: {error}")).is_ok();

    println!("| path | Gbit/s | of bare routes | processor seconds per GB, both hosts |\n|---|---|---|---|");
    let mut bare = None;
    let mut measure = |name: &str, target, processes: Option<&[u32]>| -> Result<()> {
        let before = processor_time(processes.unwrap_or_default())?;
        let (gigabytes, seconds) = stream(&hosts, target, time)?;
        let cost = (processor_time(processes.unwrap_or_default())? - before) / gigabytes;
        // The kernel's WireGuard runs in kernel threads, whose CPU time is not charged to any process.
        let cost = if processes.is_some() { format!("{cost:.2}") } else { String::new() };
        let speed = gigabytes * 8.0 / seconds;
        println!("| {name} | {speed:.2} | {:.2} | {cost} |", speed / *bare.get_or_insert(speed));
        Ok(())
    };
    measure("bare routes", BARE, Some(&[]))?;

    a.start_tunnel(b, true)?;
    b.start_tunnel(a, true)?;
    let process = |host: &Host| -> Result<u32> {
        Ok(fs::read_to_string(host.directory.path().join("tunnel/lock"))?.trim().parse()?)
    };
    let processes = [process(a)?, process(b)?];
    measure("dunlin in user space", PLAIN, Some(&processes))?;
    if has_vxlan {
        measure("dunlin in user space, wrapped", WRAPPED, Some(&processes))?;
    }
    hosts.iter().try_for_each(Host::stop_tunnel)?;

    if [a.start_tunnel(b, false)?, b.start_tunnel(a, false)?] == [Kind::Kernel; 2] {
        measure("the kernel's WireGuard", PLAIN, None)?;
        if has_vxlan {
            measure("the kernel's WireGuard, wrapped", WRAPPED, None)?;
        }
    }
    hosts.iter().try_for_each(Host::stop_tunnel)?;

    if a.run("command -v wireguard-go; command -v wg").is_ok() {
        let children = [a.start_wireguard_go(b)?, b.start_wireguard_go(a)?];
        let measured = measure("wireguard-go", PLAIN, Some(&children.each_ref().map(Child::id)));
        for (host, mut child) in hosts.iter().zip(children) {
            host.run(&format!("ip link delete {}", host.go_device()))?;
            child.wait()?;
        }
        measured?;
    }
    Ok(())
}
