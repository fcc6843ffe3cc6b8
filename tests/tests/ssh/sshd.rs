//! A real `sshd` on loopback, with its own keys, configuration and users, and the laptop that logs in to it.

use std::fs::{self, File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::{dunlin, has_namespaces, has_program, skip_test};
use dunlin_tests::wait::until;
use tempfile::TempDir;

const SSHD: &str = "/usr/sbin/sshd";
/// The password of the user `ann`.
pub(crate) const PASSWORD: &str = "open sesame";
const PASSWORD_HASH: &str =
    "$6$dunlintest$4iqhd/qejltrLvSgIFPLzEWl7Tn4S1rOCRRHxsUv7FhDsLXU.GxzmukMhPkovdMmT4FSiJFqiLjMHH2c4KOyR0";

/// Starts the server in a mount namespace, so that its users and its folder in `/run` are not the machine's.
const START: &str = r#"set -e; mount -t tmpfs -o mode=755 tmpfs /run; mkdir /run/sshd
mount --bind passwd /etc/passwd; mount --bind shadow /etc/shadow; mount --bind "$1" server/dunlin
exec "$0" -D -e -f "$PWD/sshd_config""#;

/// The port of the next server. It is below the ephemeral range, so the kernel gives it to no other socket.
static NEXT_PORT: AtomicU16 = AtomicU16::new(12_200);

/// The loopback address of this process's servers.
pub(crate) fn ip_address() -> Ipv4Addr {
    let [.., high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 99, high, low)
}

/// True if this machine can run [`Sshd`]. If not, it records the test as skipped.
pub(crate) fn can_run(test: &str) -> bool {
    let can = has_namespaces() && Path::new(SSHD).exists() && has_program("ssh");
    if !can {
        skip_test(test, "it needs root and openssh-server");
    }
    can
}

/// A server that forwards nothing and allows one session per connection. `root` and `ann` log in with a key, and `ann`
/// also with [`PASSWORD`]. The laptop knows it as `oslo`.
pub(crate) struct Sshd {
    server: Child,
    dir: TempDir,
}

impl Sshd {
    pub(crate) fn start() -> Self {
        let dir = TempDir::with_prefix("dunlin-sshd-").expect("a folder");
        let path = |name: &str| dir.path().join(name);
        let at = dir.path().display();
        let write = |name: &str, text: String| fs::write(path(name), text).expect("a file");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("a mode");
        for name in ["server", "laptop"] {
            fs::create_dir(path(name)).expect("a folder");
        }
        for key in ["host_key", "user_key"] {
            let made = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(path(key)).status();
            assert!(made.expect("ssh-keygen").success());
        }
        let ip = ip_address();
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        let server = format!(
            "ListenAddress {ip}:{port}\nHostKey {at}/host_key\nAuthorizedKeysFile {at}/user_key.pub\n\
             PidFile none\nStrictModes no\nUsePAM no\nPermitRootLogin yes\nDisableForwarding yes\nMaxSessions 1\n\
             SetEnv PATH={at}/server\n"
        );
        // The cheap key exchange saves a second of processor time per test.
        let client = format!(
            "HostName {ip}\nPort {port}\nUser root\nIdentityFile {at}/user_key\nIdentitiesOnly yes\n\
             IdentityAgent none\nUserKnownHostsFile {at}/known_hosts\nGlobalKnownHostsFile /dev/null\n\
             HostKeyAlias oslo\nKexAlgorithms curve25519-sha256\nRequestTTY force\nRemoteCommand false\n"
        );
        write("sshd_config", server);
        write("ssh_config", client);
        write("known_hosts", format!("oslo {}", fs::read_to_string(path("host_key.pub")).expect("a key")));
        let users = [("root", 0), ("sshd", 60_001), ("ann", 60_002)];
        write("passwd", users.map(|(name, id)| format!("{name}:x:{id}:{id}::{at}:/bin/sh\n")).concat());
        write("shadow", format!("root:*:::::::\nann:{PASSWORD_HASH}:::::::\n"));
        write("server/dunlin", String::new());
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", START, SSHD]).arg(dunlin()).current_dir(&dir);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(path("log")).expect("a log"));
        let sshd = Self { server: command.spawn().expect("sshd"), dir };
        sshd.write_ssh_wrapper("");
        until("sshd", TIMEOUT, || if sshd.log().contains("Server listening") { Ok(()) } else { Err(sshd.log()) });
        sshd
    }

    /// A path in the server's folder. The folders `server` and `laptop` are on the `PATH` of those machines.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes the laptop's `ssh`, which puts these options before those of its caller.
    pub(crate) fn write_ssh_wrapper(&self, options: &str) {
        // `ssh` finds its configuration through the password file, not through `HOME`.
        let config = self.path("ssh_config");
        self.write_script("laptop/ssh", &format!("exec /usr/bin/ssh -F {} {options} \"$@\"", config.display()));
    }

    pub(crate) fn write_script(&self, name: &str, script: &str) {
        // A child writes it. If this process did, a concurrent fork would hold the file open and make it busy.
        let line = r#"printf '#!/bin/sh\n%s\n' "$1" > "$0" && chmod 755 "$0""#;
        assert!(Command::new("sh").args(["-c", line]).arg(self.path(name)).arg(script).status().expect("sh").success());
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    /// The number of logins so far.
    pub(crate) fn logins(&self) -> usize {
        self.log().lines().filter(|line| line.starts_with("Accepted ")).count()
    }

    /// Builds a command that runs on the laptop, which has no agent and no container engine.
    pub(crate) fn on_laptop(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let path = format!("{}:{}", self.path("laptop").display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command.env_clear().env("PATH", path).env("HOME", self.path("laptop"));
        command.env("DOCKER_HOST", "unix:///nonexistent").stdin(Stdio::null());
        command
    }
}

impl Drop for Sshd {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- sshd\n{}", self.log());
        }
        let _ended = self.server.kill().and_then(|()| self.server.wait());
    }
}
