//! Helpers for tests of `dunlin upgrade`: binaries that a test may replace, and HTTP load on the replicas.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::{Cluster, TIMEOUT, processes_in};

/// The pause between two rounds of requests.
const LOAD_PAUSE: Duration = Duration::from_millis(10);

/// A program that passes the checks of an upgrade. `FAILURE` is what it does as an agent.
const BROKEN_PROGRAM: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
    if (count > 1 && !strcmp(words[1], "agent")) { FAILURE; }
    puts("dunlin VERSION");
}
"#;

/// A directory with an installed binary for each host. An upgrade replaces those, and never the original.
#[derive(Debug)]
pub struct Binaries {
    dir: TempDir,
    /// The path from which each host's agent starts.
    pub installed: Vec<PathBuf>,
}

impl Binaries {
    /// Installs `program` for this many hosts, as hard links to one copy without symbols.
    ///
    /// # Panics
    /// If the files cannot be written.
    #[must_use]
    pub fn install(program: &Path, hosts: usize) -> Self {
        let dir = TempDir::with_prefix("dunlin-binaries-").expect("a temporary directory");
        let mut binaries = Self { dir, installed: Vec::new() };
        let old = binaries.copy_of(program, "old");
        for host in 1..=hosts {
            let path = binaries.path(&format!("n{host}/dunlin"));
            fs::create_dir(binaries.path(&format!("n{host}"))).expect("a directory");
            fs::hard_link(&old, &path).expect("a link");
            binaries.installed.push(path);
        }
        binaries
    }

    /// A path in the directory. The file `old` is the binary that was installed first.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a cluster with one node for each installed binary.
    #[must_use]
    pub fn start_cluster(&self) -> Cluster {
        Cluster::with_programs(&self.installed.iter().map(PathBuf::as_path).collect::<Vec<_>>())
    }

    /// Copies a program without its symbols. The name is appended to the content, so each copy has its own digest.
    ///
    /// # Panics
    /// If `strip` fails.
    #[must_use]
    pub fn copy_of(&self, program: &Path, name: &str) -> PathBuf {
        let path = self.path(name);
        // Other processes write the file. If this one did, its concurrent forks would make the file busy.
        let script = r#"strip -o "$1" "$0" && printf %s "$2" >> "$1""#;
        let status = Command::new("sh").args(["-c", script]).args([program, &path]).arg(name).status();
        assert!(status.expect("sh").success(), "strip fails for {}", program.display());
        path
    }

    /// Compiles a program that passes the checks of an upgrade, but runs this C statement instead of an agent.
    ///
    /// # Panics
    /// If the C compiler fails.
    #[must_use]
    pub fn broken(&self, name: &str, failure: &str) -> PathBuf {
        self.compile(name, failure, env!("CARGO_PKG_VERSION"))
    }

    /// Compiles a program that claims to be dunlin 0.4.0.
    ///
    /// # Panics
    /// If the C compiler fails.
    #[must_use]
    pub fn too_old(&self) -> PathBuf {
        self.compile("too-old", "abort()", "0.4.0")
    }

    fn compile(&self, name: &str, failure: &str, version: &str) -> PathBuf {
        let path = self.path(name);
        let source = self.path(&format!("{name}.c"));
        fs::write(&source, BROKEN_PROGRAM.replace("FAILURE", failure).replace("VERSION", version))
            .expect("a source file");
        assert!(Command::new("cc").arg("-o").args([&path, &source]).status().expect("cc").success());
        path
    }
}

/// True if two files end with the same bytes. That tells the copies of [`Binaries`] apart.
///
/// # Panics
/// If a file cannot be read.
#[must_use]
pub fn is_same_binary(first: &Path, second: &Path) -> bool {
    let tail = |path: &Path| {
        let mut file = File::open(path)?;
        let mut tail = Vec::new();
        io::Seek::seek(&mut file, io::SeekFrom::End(-256))?;
        file.read_to_end(&mut tail).map(|_| tail)
    };
    tail(first).expect("the first file") == tail(second).expect("the second file")
}

/// The keepers and workloads of all nodes.
#[must_use]
pub fn workload_processes(cluster: &Cluster) -> BTreeSet<u32> {
    let all = cluster.nodes.iter().flat_map(|node| processes_in(&node.dir.join("allocs")));
    all.collect()
}

fn request(address: SocketAddr) -> io::Result<()> {
    let mut socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
    let mut response = String::new();
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
    socket.read_to_string(&mut response)?;
    if response.contains(" 200 ") { Ok(()) } else { Err(io::Error::other(response)) }
}

/// Runs `work` while a client keeps sending requests to these rows of `dunlin ps`. Returns the number of requests.
///
/// # Panics
/// If a request fails.
pub fn under_load(replicas: &[Value], work: impl FnOnce()) -> usize {
    let address = |row: &Value| row["endpoint"][0].as_str()?.split('/').next()?.parse::<SocketAddr>().ok();
    let addresses: Vec<SocketAddr> = replicas.iter().map(|row| address(row).expect("an endpoint")).collect();
    let (working, done) = mpsc::channel::<()>();
    let client = thread::spawn(move || {
        let mut results = Vec::new();
        while done.recv_timeout(LOAD_PAUSE) == Err(RecvTimeoutError::Timeout) {
            results.extend(addresses.iter().map(|address| request(*address).map_err(|e| format!("{address}: {e}"))));
        }
        results
    });
    work();
    drop(working);
    let results = client.join().expect("the client");
    let failed: Vec<&String> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert!(failed.is_empty(), "{} of {} requests failed: {:?}", failed.len(), results.len(), failed.first());
    assert!(!results.is_empty(), "no request was sent");
    results.len()
}
