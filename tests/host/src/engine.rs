//! Access to this machine's container engine through the `docker` command, and a test image that needs no registry.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;

/// The busybox applets that the image contains.
const PROGRAMS: [&str; 11] = ["sh", "sleep", "echo", "env", "httpd", "touch", "cat", "pwd", "ls", "nslookup", "grep"];

/// A counter that makes image names unique within a test process.
static IMAGES: AtomicU32 = AtomicU32::new(0);

/// An image built from Debian's `busybox-static`. Dropping it removes the image.
#[derive(Debug)]
pub struct Image {
    /// The value for `image:` in a Compose file.
    pub name: String,
}

impl Image {
    /// Builds the image. `changes` are Dockerfile instructions such as `CMD ["/bin/sh"]`.
    ///
    /// # Errors
    /// A one-line description of what this machine lacks.
    ///
    /// # Panics
    /// If an engine is running but rejects the image.
    pub fn make(changes: &[&str]) -> Result<Self, String> {
        if crate::is_quick_run() {
            return Err("tests with Docker: `.ci/test --full` runs them".into());
        }
        let tar = busybox_tree()?;
        if !docker(&["version", "--format", "{{.Server.Version}}"]).is_ok_and(|version| !version.is_empty()) {
            return Err("no container engine answers here".into());
        }
        let serial = IMAGES.fetch_add(1, Ordering::Relaxed);
        let name = format!("dunlin-test/busybox:{}-{serial}", std::process::id());
        let mut import = Command::new("docker");
        import.arg("import");
        for change in changes {
            import.args(["--change", change]);
        }
        let mut import =
            import.args(["-", &name]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("docker import");
        import.stdin.take().expect("its input").write_all(&tar).expect("docker import reads the archive");
        assert!(import.wait().expect("its exit status").success(), "docker import failed");
        Ok(Self { name })
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let _gone = docker(&["rmi", "--force", &self.name]);
    }
}

/// Builds a tar archive of a file tree with a static busybox, for use as an image's only layer.
///
/// # Errors
/// A one-line description of what this machine lacks.
///
/// # Panics
/// If the temporary files cannot be written.
pub fn busybox_tree() -> Result<Vec<u8>, String> {
    let is_static = |path: &&str| {
        // Only a static binary runs in an image without libraries.
        let libraries = Command::new("ldd").arg(path).output();
        Path::new(path).exists() && libraries.is_ok_and(|output| !output.status.success())
    };
    let Some(busybox) = ["/bin/busybox", "/usr/bin/busybox"].into_iter().find(is_static) else {
        return Err("there is no static busybox (apt-get install busybox-static)".into());
    };
    let tree = TempDir::new().expect("a temporary directory");
    let bin = tree.path().join("bin");
    for folder in ["bin", "tmp"] {
        std::fs::create_dir_all(tree.path().join(folder)).expect("a folder");
    }
    std::fs::copy(busybox, bin.join("busybox")).expect("a copy of busybox");
    for name in PROGRAMS {
        std::os::unix::fs::symlink("busybox", bin.join(name)).expect("a link");
    }
    let tar = Command::new("tar").arg("-C").arg(tree.path()).args(["-c", "."]).output().expect("tar");
    assert!(tar.status.success(), "tar failed");
    Ok(tar.stdout)
}

/// Runs the `docker` command.
///
/// # Errors
/// The error output, if the command fails or is not installed.
pub fn docker(args: &[&str]) -> Result<String, String> {
    let output = Command::new("docker").args(args).stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Lists the containers with this label (`name=value`), running or not.
///
/// # Panics
/// If `docker ps` fails.
#[must_use]
pub fn containers(label: &str) -> Vec<String> {
    let listed = docker(&["ps", "--all", "--quiet", "--no-trunc", "--filter", &format!("label={label}")]);
    listed.expect("docker ps").lines().map(str::to_owned).collect()
}

/// Removes every container and volume with the label when dropped, so that a failed test leaves none behind.
#[derive(Debug)]
pub struct ContainerCleanup(pub String);

impl Drop for ContainerCleanup {
    fn drop(&mut self) {
        for id in containers(&self.0) {
            let _gone = docker(&["rm", "--force", "--volumes", &id]);
        }
        let volumes = docker(&["volume", "ls", "--quiet", "--filter", &format!("label={}", self.0)]);
        for name in volumes.unwrap_or_default().lines() {
            let _gone = docker(&["volume", "rm", name]);
        }
    }
}

/// A second engine with its own images and volumes, standing in for another host. Its containers have no outside
/// network. It needs root.
#[derive(Debug)]
pub struct SecondEngine {
    /// The engine's address, for `DOCKER_HOST`.
    pub host: String,
    daemon: Child,
    _files: TempDir,
}

impl SecondEngine {
    /// Starts the engine and loads a copy of `image` into it.
    ///
    /// # Panics
    /// If the engine does not start.
    #[must_use]
    pub fn start(image: &Image) -> Self {
        let files = TempDir::new().expect("a temporary directory");
        let path = |name: &str| files.path().join(name).display().to_string();
        std::fs::write(path("daemon.json"), "{}").expect("its settings");
        let host = format!("unix://{}", path("docker.sock"));
        // The engine's mounts and bridge disappear with its namespaces.
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "dockerd", "--host", &host, "--config-file", &path("daemon.json")]);
        command.args(["--data-root", &path("data"), "--exec-root", &path("exec"), "--pidfile", &path("pid")]);
        let log = std::fs::File::create(path("log")).expect("its log");
        let daemon = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().expect("dockerd");
        let saved = path("image.tar");
        let log = path("log");
        let engine = Self { host, daemon, _files: files };
        crate::wait::until("the second engine", std::time::Duration::from_secs(60), || {
            engine.docker(&["version"]).map_err(|_| std::fs::read_to_string(&log).unwrap_or_default())
        });
        docker(&["save", "--output", &saved, &image.name]).expect("docker save");
        engine.docker(&["load", "--input", &saved]).expect("docker load");
        engine
    }

    /// Hides a folder from this engine, as the confinement of a snap does.
    ///
    /// # Panics
    /// If the mount fails.
    pub fn hide(&self, folder: &Path) {
        let mut command = Command::new("nsenter");
        command.args([
            "--mount",
            "--target",
            &self.daemon.id().to_string(),
            "mount",
            "-t",
            "tmpfs",
            "-o",
            "ro",
            "none",
        ]);
        assert!(command.arg(folder).status().expect("nsenter").success());
    }

    /// Runs the `docker` command against this engine.
    ///
    /// # Errors
    /// The error output, if the command fails.
    pub fn docker(&self, args: &[&str]) -> Result<String, String> {
        docker(&[&["--host", &self.host], args].concat())
    }
}

impl Drop for SecondEngine {
    fn drop(&mut self) {
        for id in self.docker(&["ps", "--all", "--quiet"]).unwrap_or_default().lines() {
            let _gone = self.docker(&["rm", "--force", id]);
        }
        let _signalled = Command::new("kill").arg(self.daemon.id().to_string()).status();
        let _ended = self.daemon.wait();
    }
}
