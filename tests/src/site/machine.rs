//! One machine of a site: its disk, its power, and the commands that run on it.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::internet::Uplink;
use super::systemd::{Init, find_engine};
use crate::cluster::{TIMEOUT, text};
use crate::hosts::{Container, GATEWAY, list_cgroups, output_of, thaw};
use crate::netns::{run_checked, tun};
use crate::wait::until;

/// The size of each disk. The file is sparse.
const DISK_BYTES: u64 = 8 << 30;
/// The file that [`Machine::fill_disk`] writes.
const FILLER: &str = "/filler";
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: neither the journal nor any data is written first.
const WITHOUT_FLUSH: u32 = 2;
const BOOT_SCRIPT: &str = concat!(include_str!("systemd.sh"), include_str!("init.sh"));

nix::ioctl_read!(
    /// `EXT4_IOC_SHUTDOWN` of linux/ext4.h. Despite its direction, the kernel reads the argument.
    ext4_shutdown,
    b'X',
    125,
    u32
);

/// A machine with its own ext4 disk, processes, network and boot id. Of the test machine's files it sees only `/usr`
/// and the site's [shared folder](super::Site::shared_folder). Dropping it kills everything on it.
#[derive(Debug)]
pub struct Machine {
    /// The host name, which is also the name of its node.
    pub name: String,
    /// The address of `eth0`.
    pub address: Ipv4Addr,
    /// The agent's arguments. Change them before the cluster forms.
    pub agent_args: Vec<String>,
    pub(super) init: Init,
    /// How it is connected to the switch.
    pub uplink: Uplink,
    /// The name of the control group that holds its containers.
    pub(super) cgroup: String,
    /// A folder of the test machine with the disk and the logs.
    dir: PathBuf,
    /// The process that holds the namespaces, and the id of process 1, while the power is on.
    power: Option<(Child, u32)>,
}

impl Machine {
    /// Formats the disk. The machine is off.
    pub(super) fn new(name: &str, uplink: Uplink, number: u8, site: &Path, init: Init) -> Self {
        let dir = site.join(name);
        fs::create_dir_all(dir.join("root")).expect("a folder");
        let disk = dir.join("disk");
        File::create(&disk).and_then(|file| file.set_len(DISK_BYTES)).expect("a disk");
        run_checked(
            "mke2fs",
            &["-qt", "ext4", "-N", "1000000", "-E", "lazy_journal_init=1", &disk.display().to_string()],
        );
        let cgroup = format!("{}-{name}", site.file_name().expect("a folder's name").display());
        let agent_args = ["--cpus", "8", "--memory", "8G"].map(str::to_owned).to_vec();
        Self {
            name: name.to_owned(),
            address: uplink.address(number),
            agent_args,
            init,
            uplink,
            cgroup,
            dir,
            power: None,
        }
    }

    /// Boots the machine, without a network. The files in the site's folder `programs` overlay `/usr`.
    pub(super) fn power_on(&mut self, site: &Path) {
        self.kill_everything();
        let disk = self.dir.join("disk");
        until("the last boot to release the disk", TIMEOUT, || {
            let loops = run_checked("losetup", &["--associated", &disk.display().to_string()]);
            if loops.is_empty() { Ok(()) } else { Err(loops) }
        });

        let mut command = Command::new("unshare");
        let mut engine = None;
        if self.init == Init::Systemd {
            self.remove_cgroups();
            engine = Some(find_engine().expect("the folder of `.ci/new-engine` in DUNLIN_NEW_ENGINE"));
            // systemd does not watch its input, so it runs inside the namespace of a process that does.
            command.args(["--pid", "--fork", "bash", "-c", r#"{ unshare "$@"; echo; } & read -r _"#, "power"]);
        }
        command.args(["--mount", "--net", "--uts", "--ipc", "--pid", "--fork"]);
        command.args(["bash", "-c", BOOT_SCRIPT, "init", &self.name]);
        command.arg(disk).arg(site).arg(self.dir.join("root")).arg(GATEWAY.to_string()).arg(&self.cgroup).args(engine);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(self.open_log("init"));
        let mut init = command.spawn().expect("unshare starts");
        let mut line = String::new();
        BufReader::new(init.stdout.take().expect("its output")).read_line(&mut line).expect("a line");
        let pid = line.trim().parse().unwrap_or_else(|_| panic!("{} did not boot: {}", self.name, self.log("init")));
        self.power = Some((init, pid));
    }

    /// Stops all writes to the disk at once, then kills everything. Data that was not synced is lost.
    pub(super) fn power_off(&mut self) {
        let folder = File::open(self.path("/etc")).expect("a folder on the disk");
        let mut flags = WITHOUT_FLUSH;
        // SAFETY: `flags` is a valid `u32` that outlives the call.
        unsafe { ext4_shutdown(folder.as_raw_fd(), &raw mut flags) }.expect("the file system shuts down");
        drop(folder);
        self.kill_everything();
    }

    /// Turns the machine off, and moves an image of ext4 into the place of its disk.
    pub(super) fn replace_disk(&mut self, image: &Path) {
        self.kill_everything();
        fs::rename(image, self.dir.join("disk")).expect("an image in the temporary directory");
    }

    fn kill_everything(&mut self) {
        if let Some((mut init, _)) = self.power.take() {
            // Process 1 exits at the end of its input.
            drop(init.stdin.take());
            while matches!(init.try_wait(), Ok(None)) {
                thaw(&self.cgroup);
                std::thread::park_timeout(Duration::from_millis(10));
            }
        }
    }

    fn remove_cgroups(&self) {
        for group in list_cgroups(&self.cgroup) {
            let _best_effort = fs::remove_dir(group);
        }
    }

    /// True from a boot until a power cut or the end of a shutdown.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.power.is_some() && self.path("/").exists()
    }

    pub(super) fn pid(&self) -> u32 {
        self.power.as_ref().unwrap_or_else(|| panic!("{} is off", self.name)).1
    }

    /// The path under which the test sees an absolute path of this machine, until the next power cut.
    #[must_use]
    pub fn path(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.pid()).into()
    }

    /// Writes a file at an absolute path, and creates its folders.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("a folder")).expect("the folders");
        fs::write(path, content).expect("a file");
    }

    /// Builds a command that runs on this machine as root, in the folder `dir`, with a clean environment.
    #[must_use]
    pub fn command(&self, dir: &str, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid().to_string(), "--mount", "--net", "--uts", "--ipc", "--pid", "--cgroup"]);
        command.args(["env", "--chdir", dir, program]).stdin(Stdio::null());
        command.env_clear().env("HOME", "/root").env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin");
        command.envs([crate::env::NO_MIN_UPTIME]);
        command
    }

    /// Runs a program in `/root` and returns its output.
    ///
    /// # Errors
    /// The program's output, if it failed.
    pub fn run(&self, program: &str, args: &[&str]) -> Result<String, String> {
        output_of(self.command("/root", program).args(args))
    }

    /// Runs a shell script in `/root` and returns its output.
    ///
    /// # Panics
    /// If a command of the script fails.
    pub fn sh(&self, script: &str) -> String {
        self.run("sh", &["-ec", script]).unwrap_or_else(|output| panic!("{}: {script}: {output}", self.name))
    }

    /// Runs a `dunlin` command in the folder `dir`.
    ///
    /// # Panics
    /// If `nsenter` cannot be started.
    #[must_use]
    pub fn dunlin(&self, dir: &str, args: &[&str]) -> Output {
        self.command(dir, "dunlin").args(args).output().expect("nsenter starts")
    }

    /// Runs a `dunlin` command with `--json` and parses its output, whatever its exit code.
    ///
    /// # Errors
    /// The command's error output.
    pub fn json(&self, args: &[&str]) -> Result<Value, String> {
        let output = self.dunlin("/root", &[args, &["--json"]].concat());
        serde_json::from_slice(&output.stdout).map_err(|_| format!("{}: {args:?}: {}", self.name, text(&output.stderr)))
    }

    /// Writes `/root/STACK/compose.yaml`, deploys it, and waits until it is ready. Returns what the command printed.
    ///
    /// # Panics
    /// If the deploy fails.
    pub fn deploy(&self, stack: &str, compose: &str) -> String {
        self.write(&format!("/root/{stack}/compose.yaml"), compose);
        let output = self.dunlin(&format!("/root/{stack}"), &["deploy", "--wait", "--timeout", "240"]);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success(), "{printed}\n{:?}", self.run("dunlin", &["ps"]));
        printed
    }

    /// Imports a tar archive of the test machine as an image, which then survives a power cut.
    ///
    /// # Panics
    /// If the engine rejects the archive.
    pub fn import_image(&self, name: &str, tree: impl AsRef<Path>) {
        let tree = File::open(tree).expect("an archive");
        output_of(self.command("/", "docker").args(["import", "-", name]).stdin(tree)).expect("docker import");
        self.sh("sync -f /");
    }

    /// The running container of a replica such as `shop/web.1`, as the engine reports it.
    ///
    /// # Errors
    /// The replica is not running on this machine.
    pub fn container(&self, replica: &str) -> Result<Container, String> {
        Container::find(replica, &self.path("/proc"), |args| self.run("docker", args))
            .map_err(|why| format!("{}: {why}", self.name))
    }

    /// The running containers according to the process table. The engine is not asked, and may be dead.
    #[must_use]
    pub fn list_containers(&self) -> Vec<Container> {
        let processes = fs::read_dir(self.path("/proc")).into_iter().flatten().flatten();
        processes.filter_map(|process| Container::of_process(process.path())).collect()
    }

    /// Fetches a JSON document such as `problems` from the agent's API.
    ///
    /// # Errors
    /// The agent does not reply, or the reply is not JSON.
    pub fn query(&self, path: &str) -> Result<Value, String> {
        crate::query::agent_at(&self.path("/var/lib/dunlin/dunlin.sock"), path)
    }

    /// Runs `work` in this machine's network. Sockets that it opens stay there.
    ///
    /// # Errors
    /// Any error of `work`.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        tun::within_file(&format!("/proc/{}/ns/net", self.pid()), work)
    }

    /// Uses up all free space, including root's reserve.
    pub fn fill_disk(&self) {
        // Syncing releases space that ext4 has set aside for delayed writes. `dd` takes the last blocks.
        self.sh(&format!(
            "sync -f /; fallocate -l {DISK_BYTES} {FILLER} || true
             for _ in 1 2; do dd if=/dev/zero of={FILLER} bs=1k oflag=append conv=notrunc || sync -f /; done"
        ));
    }

    /// Frees the space that [`Self::fill_disk`] took.
    pub fn free_disk(&self) {
        self.sh(&format!("rm {FILLER}; sync -f /"));
    }

    /// Logs are kept off the machine's disk, so they survive power cuts and a full disk.
    pub(super) fn open_log(&self, name: &str) -> File {
        File::options().create(true).append(true).open(self.dir.join(format!("{name}.log"))).expect("a log")
    }

    /// The output of a daemon such as `agent` or `engine`, from all boots.
    #[must_use]
    pub fn log(&self, daemon: &str) -> String {
        text(&fs::read(self.dir.join(format!("{daemon}.log"))).unwrap_or_default())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill_everything();
        self.remove_cgroups();
    }
}
