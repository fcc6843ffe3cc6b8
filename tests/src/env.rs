//! Detects what this machine offers to cluster tests, and builds the binary under test.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

pub use dunlin_test_host::skip_test;

/// The variable that keeps `--wait` from watching each replica without a health check for seconds.
pub const NO_MIN_UPTIME: (&str, &str) = ("DUNLIN_MIN_UPTIME", "0");

/// True if the tests run as root.
#[must_use]
pub fn is_root() -> bool {
    let id = Command::new("id").arg("-u").output();
    id.is_ok_and(|out| out.stdout.trim_ascii() == b"0")
}

/// True if network namespaces can be created here. The check runs only once, because concurrent checks in one process
/// would collide on the name of the probe namespace.
#[must_use]
pub fn has_namespaces() -> bool {
    static TRIED: OnceLock<bool> = OnceLock::new();
    *TRIED.get_or_init(|| {
        let quiet = |args: &[&str]| {
            let status = Command::new("ip").args(args).stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.is_ok_and(|s| s.success())
        };
        let name = format!("dunlin-probe-{}", std::process::id());
        is_root() && quiet(&["netns", "add", &name]) && quiet(&["netns", "del", &name])
    })
}

/// True if the binary under test has fault injection compiled in.
///
/// # Panics
/// If `grep` cannot be started.
#[must_use]
pub fn has_faults() -> bool {
    let found = Command::new("grep").args(["-qaF", "DUNLIN_TEST_"]).arg(dunlin()).status();
    found.expect("grep").success()
}

/// True if a program is on `PATH`.
#[must_use]
pub fn has_program(name: &str) -> bool {
    std::env::var_os("PATH").is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(name).is_file()))
}

/// The `dunlin` binary under test. `DUNLIN_BINARY` overrides it; otherwise cargo builds it with this program's
/// profile, from the packages that the tests have compiled already. Only a debug build lets tests inject faults.
///
/// # Panics
/// If the build fails.
#[must_use]
pub fn dunlin() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(named) = std::env::var_os("DUNLIN_BINARY") {
            return PathBuf::from(named);
        }
        let mut command = Command::new(env!("CARGO"));
        command.args(["build", "--quiet", "--workspace", "--bin", "dunlin"]);
        command.args(["--message-format", "json-render-diagnostics"]);
        command.args(["--profile", if cfg!(debug_assertions) { "test" } else { "release" }]);
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        // The package variables that cargo sets for a test would rerun build scripts and rebuild their dependents.
        for (name, _) in std::env::vars_os() {
            let is_from_cargo =
                ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix));
            if is_from_cargo {
                command.env_remove(name);
            }
        }

        let output = command.stderr(Stdio::inherit()).output().expect("cargo runs");
        assert!(output.status.success(), "cargo build of the dunlin binary failed");
        serde_json::Deserializer::from_slice(&output.stdout)
            .into_iter::<serde_json::Value>()
            .find_map(|message| message.ok()?["executable"].as_str().map(PathBuf::from))
            .expect("cargo names the binary")
    })
}
