//! Project rules as tests: the size of files and functions, no I/O in pure packages, the licences of dependencies, and
//! docs that match the code.

mod layers;
mod row_words;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The most lines that a file may have, without its test module.
const MAX_FILE: usize = 600;
/// The most lines that a function may have, from its signature to its closing brace.
const MAX_FUNCTION: usize = 100;

/// Exceptions, each with its reason: (file, what, lines allowed).
const LONGER: &[(&str, &str, usize)] = &[];

/// Packages that may do no I/O, by folder.
const PURE: [&str; 8] = [
    "gossip/core",
    "node/http/routes",
    "dns/names",
    "node/network/plan",
    "node/placement",
    "node/core",
    "node/compose",
    "node/docker",
];

/// Crates that must not be in a pure package's dependency tree: runtimes, sockets, entropy.
const FORBIDDEN: [&str; 6] = ["tokio", "mio", "socket2", "quinn", "getrandom", "hickory-proto"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_path_buf()
}

/// Every Rust file of the workspace.
fn sources() -> Vec<PathBuf> {
    let mut open: Vec<PathBuf> =
        ["gossip", "dns", "node", "sim", "tests"].iter().map(|folder| root().join(folder)).collect();
    let mut files = Vec::new();
    while let Some(path) = open.pop() {
        for entry in fs::read_dir(&path).expect("a readable folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() && path.file_name().is_none_or(|name| name != "target") {
                open.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    assert!(files.len() > 50, "the search for sources found only {}", files.len());
    files
}

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).expect("inside the workspace").display().to_string()
}

fn allowed(file: &str, what: &str, default: usize) -> usize {
    LONGER.iter().find(|(f, w, _)| *f == file && *w == what).map_or(default, |(_, _, lines)| *lines)
}

/// The part before the test module.
fn without_tests(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    // A plain `mod tests;` declaration does not start the test module.
    let begins = |pair: &[&str]| pair[0] == "#[cfg(test)]" && pair[1].contains("mod ") && pair[1].ends_with('{');
    if let Some(end) = lines.windows(2).position(begins) {
        lines.truncate(end);
    }
    lines
}

fn is_test_file(file: &str) -> bool {
    file.contains("/tests/") || file.ends_with("/tests.rs")
}

#[test]
fn files_stay_within_line_limit() {
    let mut long = Vec::new();
    for path in sources() {
        let file = relative(&path);
        let lines = without_tests(&fs::read_to_string(&path).expect("text")).len();
        if !is_test_file(&file) && lines > allowed(&file, "file", MAX_FILE) {
            long.push(format!("{file}: {lines} lines"));
        }
    }
    assert!(long.is_empty(), "over {MAX_FILE} lines:\n{}", long.join("\n"));
}

/// The name and length of each function. In rustfmt's output, one runs from `fn` to the brace at the same indent.
fn functions(lines: &[&str]) -> Vec<(String, usize)> {
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let trimmed = line.trim_start();
        // The brackets of `pub(crate)` are not those of the arguments.
        let Some((before, after)) = trimmed.split_once("fn ") else { continue };
        if !(before.is_empty() || before.ends_with(' ')) {
            continue;
        }
        let name = after.split(['(', '<']).next().unwrap_or_default();
        if trimmed.starts_with("//") || trimmed.starts_with('"') {
            continue;
        }
        let indent = line.len() - trimmed.len();
        let close = format!("{}}}", " ".repeat(indent));
        let end = lines.iter().skip(start).position(|l| *l == close);
        found.push((name.to_owned(), end.map_or(1, |n| n + 1)));
    }
    found
}

#[test]
fn functions_stay_within_line_limit() {
    let mut long = Vec::new();
    for path in sources() {
        let file = relative(&path);
        let text = fs::read_to_string(&path).expect("text");
        for (name, lines) in functions(&without_tests(&text)) {
            if lines > allowed(&file, &name, MAX_FUNCTION) {
                long.push(format!("{file}: {name}: {lines} lines"));
            }
        }
    }
    assert!(long.is_empty(), "over {MAX_FUNCTION} lines:\n{}", long.join("\n"));
}

#[test]
fn every_module_starts_with_doc_comment() {
    let silent: Vec<String> = sources()
        .iter()
        .filter(|path| !is_test_file(&relative(path)))
        .filter(|path| !fs::read_to_string(path).expect("text").starts_with("//!"))
        .map(|path| relative(path))
        .collect();
    assert!(silent.is_empty(), "no `//!` at the top:\n{}", silent.join("\n"));
}

#[test]
fn every_end_to_end_file_is_compiled() {
    let folder = root().join("tests/tests");
    let modules = fs::read_to_string(folder.join("main.rs")).expect("main.rs");
    for path in sources().iter().filter(|path| path.parent() == Some(&folder) && !path.ends_with("main.rs")) {
        let line = format!("mod {};\n", path.file_stem().expect("a name").display());
        assert!(modules.contains(&line), "tests/tests/main.rs lacks {line}");
    }
}

#[test]
fn pure_packages_depend_on_nothing_that_does_io() {
    for package in PURE {
        let manifest = root().join(package).join("Cargo.toml");
        let output = Command::new(env!("CARGO"))
            .args(["tree", "--offline", "--edges", "normal", "--prefix", "none", "--manifest-path"])
            .arg(&manifest)
            .output()
            .expect("cargo tree runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let tree = String::from_utf8_lossy(&output.stdout).into_owned();
        let names: BTreeSet<&str> = tree.lines().filter_map(|line| line.split_whitespace().next()).collect();
        assert!(names.len() > 3, "{package}: cargo tree printed {names:?}");
        let found: Vec<_> = FORBIDDEN.iter().filter(|bad| names.contains(**bad)).collect();
        assert!(found.is_empty(), "{package} depends on {found:?}");
        let lib = fs::read_to_string(root().join(package).join("src/lib.rs")).expect("lib.rs");
        let is_no_std = lib.contains("#![no_std]") || lib.contains("#![cfg_attr(not(test), no_std)]");
        assert!(is_no_std, "{package} is not no_std");
        assert!(lib.contains("#![forbid(unsafe_code)]"), "{package} does not forbid unsafe code");
    }
}

/// Each package of the workspace's dependency tree along these kinds of edges, with its features.
fn packages_with_features(edges: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--workspace", "--prefix", "none", "--format", "{p} {f}", "--edges", edges])
        .current_dir(root())
        .output()
        .expect("cargo tree runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

/// A feature that only the tests enable makes cargo compile that package, and all that use it, a second time.
#[test]
fn binaries_and_tests_share_one_build() {
    let for_binaries = packages_with_features("normal,build");
    let for_tests = packages_with_features("normal,build,dev");
    assert!(for_binaries.len() > 100, "cargo tree listed only {}", for_binaries.len());
    let built_twice: Vec<_> = for_binaries.difference(&for_tests).collect();
    assert!(built_twice.is_empty(), "enable the tests' features in tests/host/Cargo.toml too: {built_twice:?}");
}

/// True if each `AND` part of a licence has an allowed `OR` choice (`/` is an older spelling of `OR`). For nested
/// expressions this is stricter than SPDX, never laxer.
fn may_be_used(licence: &str, allowed: &BTreeSet<&str>) -> bool {
    let is_allowed = |choice: &str| allowed.contains(choice.trim_matches([' ', '(', ')']));
    licence.split(" AND ").all(|part| part.replace('/', " OR ").split(" OR ").any(is_allowed))
}

/// Checks licences, sources and versions as `cargo deny` does, without having to build that tool. The nightly run uses
/// `cargo deny` itself, which also checks for known vulnerabilities.
#[test]
fn dependencies_come_from_crates_io_under_allowed_licences() {
    let rules = fs::read_to_string(root().join(".cargo/deny.toml")).expect(".cargo/deny.toml");
    let list = rules.split("\nallow = [").nth(1).and_then(|rest| rest.split(']').next()).expect("the allowed licences");
    let allowed: BTreeSet<&str> = list.split('"').skip(1).step_by(2).collect();
    assert!(allowed.contains("MIT") && !may_be_used("(MIT OR ISC) AND GPL-3.0", &allowed), "{allowed:?}");
    for target in ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"] {
        let output = Command::new(env!("CARGO"))
            .args(["metadata", "--locked", "--all-features", "--format-version", "1", "--filter-platform", target])
            .current_dir(root())
            .output()
            .expect("cargo metadata runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let metadata: Value = serde_json::from_slice(&output.stdout).expect("a document");
        let packages = metadata["packages"].as_array().expect("packages");
        assert!(packages.len() > 100, "cargo metadata listed only {}", packages.len());
        for package in packages {
            let name = &package["name"];
            let Some(source) = package["source"].as_str() else {
                let needs = package["dependencies"].as_array().expect("dependencies");
                let any = needs.iter().find(|need| need["req"] == "*" && need["path"].is_null());
                assert!(any.is_none(), "{name} takes any version: {any:?}");
                continue;
            };
            assert_eq!(source, "registry+https://github.com/rust-lang/crates.io-index", "{name}");
            let licence = package["license"].as_str().unwrap_or_default();
            assert!(may_be_used(licence, &allowed), "{name} is under {licence:?}; .cargo/deny.toml allows {allowed:?}");
        }
    }
}

#[test]
fn architecture_page_names_every_package() {
    let page = fs::read_to_string(root().join("docs/src/design/architecture.md")).expect("the architecture page");
    let workspace = fs::read_to_string(root().join("Cargo.toml")).expect("Cargo.toml");
    let members = workspace.split("members = [").nth(1).and_then(|rest| rest.split(']').next()).expect("members");
    for member in members.split(',').map(|m| m.trim().trim_matches('"')).filter(|m| !m.is_empty()) {
        assert!(page.contains(&format!("`{member}`")), "docs/src/design/architecture.md does not name `{member}`");
    }
}

/// The page writes each place as `` `file` (`name`) ``.
#[test]
fn page_on_common_changes_names_only_places_that_exist() {
    let page = fs::read_to_string(root().join("docs/src/design/changing.md")).expect("the page on common changes");
    let quoted: Vec<&str> = page.split('`').skip(1).step_by(2).collect();
    let places: Vec<&[&str]> = quoted.windows(2).filter(|pair| pair[0].ends_with(".rs")).collect();
    assert!(!places.is_empty());
    for place in places {
        let file = place[0];
        let name = place[1];
        let source = fs::read_to_string(root().join(file)).unwrap_or_default();
        assert!(source.contains(name), "docs/src/design/changing.md: `{name}` is not in {file}");
    }
}

fn read_unit(name: &str) -> String {
    fs::read_to_string(root().join("node/packaging/systemd").join(name)).expect("a unit")
}

/// A unit's own mount namespace would hide the host's files from workloads, and the binary from upgrades.
#[test]
fn systemd_unit_has_no_mount_namespace() {
    let unit = read_unit("dunlin.service");
    let needs_namespace = |line: &&str| ["Protect", "Private", "ReadOnly"].iter().any(|key| line.starts_with(key));
    assert_eq!(unit.lines().find(needs_namespace), None);
}

#[test]
fn package_purge_deletes_the_same_files_as_uninstall() {
    let script = fs::read_to_string(root().join("node/packaging/debian/postrm")).expect("postrm");
    let line = format!("for name in {}; do", dunlin_agent::uninstall::STATE_FILES.join(" "));
    assert!(script.contains(&line), "node/packaging/debian/postrm lacks: {line}");
}

/// Peers wait one second before they take over a dead agent's replicas. The agent needs up to half of that to start.
#[test]
fn systemd_restarts_agent_before_takeover() {
    let unit = read_unit("dunlin.service");
    let pause = unit.lines().find_map(|line| line.strip_prefix("RestartSec=")?.strip_suffix("ms")?.parse::<u32>().ok());
    assert!(pause.is_some_and(|ms| ms <= 250), "dunlin.service: RestartSec is {pause:?} ms");
    assert!(unit.contains("\nStartLimitIntervalSec=0\n"), "systemd would give up after five crashes in ten seconds");
}

#[test]
fn systemd_units_stop_processes_before_the_network_and_keep_their_hard_limit() {
    let units = read_unit("dunlin.service") + &read_unit("dunlin-processes.service");
    let has = |key: &str, value: &str| units.lines().any(|line| line.starts_with(key) && line.contains(value));
    assert!(has("Requires=", "dunlin-processes.service") && has("After=", "dunlin-processes.service"));
    assert!(has("ExecStop=", "dunlin node stop-processes") && has("After=", "remote-fs.target"));
    assert!(!has("LimitNOFILE=", ""), "it would lower the hard limit of workloads");
}

#[test]
fn systemd_unit_leaves_time_links_and_engine_for_a_handover() {
    let unit = read_unit("dunlin.service");
    assert!(unit.contains("\nTimeoutStopSec=90\n"), "Fedora would abort the agent after 45 s");
    for other in ["tailscaled.service", "snap.docker.dockerd.service"] {
        assert!(unit.lines().any(|line| line.starts_with("After=") && line.contains(other)), "{other}");
    }
}

/// The rows of the limits page, each with the constant that it documents: (file, definition, row).
const LIMITS: [(&str, &str, &str); 40] = [
    (
        "gossip/transport/src/message.rs",
        "MAX_ANSWER: usize = 64 * 1024 * 1024;",
        "| admissions and removals sent to a joining node | 64 MiB |",
    ),
    ("gossip/core/src/limits.rs", "MAX_SERVICES: usize = 1_000;", "| services of a stack | 1,000 |"),
    ("gossip/core/src/limits.rs", "MAX_REPLICAS: u32 = 10_000;", "| replicas of a service, slots of a job | 10,000 |"),
    ("gossip/core/src/limits.rs", "MAX_BATCH: usize = 5 * MAX_SERVICES;", "| values in one batch (a deploy) | 5,000 |"),
    ("gossip/core/src/limits.rs", "MAX_NAME: usize = 63;", "| name of a stack, service, node | 63 characters |"),
    ("gossip/core/src/limits.rs", "MAX_RECORD: usize = 128 * 1024;", "| record | 128 KiB |"),
    ("gossip/core/src/limits.rs", "MAX_KEY: usize = 512;", "| key of a record | 512 bytes |"),
    ("gossip/core/src/limits.rs", "MAX_SIBLINGS: usize = 16;", "| concurrent values of one key | 16 |"),
    ("gossip/core/src/limits.rs", "MAX_DATAGRAM: usize = 1_200;", "| UDP payload | 1,200 bytes |"),
    ("gossip/core/src/limits.rs", "MAX_FRAME: usize = 256 * 1024;", "| frame | 256 KiB |"),
    ("gossip/core/src/limits.rs", "MAX_LINK_QUEUE: usize = 4 * 1024 * 1024;", "| queue of a link | 4 MiB |"),
    ("gossip/core/src/limits.rs", "WRITE_RATE: u64 = 128 * 1024;", "| 128 KiB per second, bursts"),
    ("gossip/core/src/limits.rs", "MAX_RIDER: usize = 600;", "on membership packets | 600 bytes;"),
    ("gossip/core/src/limits.rs", "MAX_CLOCK_AHEAD: Duration = Duration::from_secs(300);", "refuses writes | 5 min |"),
    ("gossip/core/src/model/cron.rs", "MAX_HISTORY: u16 = 100;", "| kept results of a cron service | 100 |"),
    ("gossip/core/src/model/voters.rs", "MAX_VOTERS: usize = 7;", "| voters | 7 |"),
    ("gossip/core/src/engine/config.rs", "probe_period: Duration::from_millis(500),", "| probe period | 500 ms |"),
    ("gossip/core/src/engine/config.rs", "suspicion: Duration::from_millis(1_500),", "down to 1.5 s with more"),
    ("gossip/core/src/member/suspicion.rs", "LONGEST: u32 = 6;", "| 9 s with one accuser;"),
    (
        "gossip/core/src/engine/config.rs",
        "restart_window: Duration::from_secs(1),",
        "from a refused packet to down | 1 s |",
    ),
    (
        "gossip/core/src/engine/config.rs",
        "forget: Duration::from_secs(30 * 24 * 3_600),",
        "| 30 days of their running time |",
    ),
    ("gossip/transport/src/authority.rs", "AUTHORITY_YEARS: u64 = 10;", "| CA certificate | 10 years |"),
    (
        "gossip/transport/src/authority.rs",
        "CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3_600);",
        "lifetime`) | 90 days;",
    ),
    (
        "gossip/transport/src/endpoint.rs",
        "MAX_JOINS: (usize, usize) = (8, 2);",
        "| concurrent joins | 8; 2 from one address until their token is accepted |",
    ),
    (
        "gossip/transport/src/limits.rs",
        "MAX_WAITING: usize = 1_024;",
        "| joining nodes in a member's queue; the others try again | 1,024;",
    ),
    ("node/compose/src/fields/ports.rs", "MAX_SPAN: u16 = 256;", "| ports in one entry of `ports` | 256 |"),
    ("node/core/src/requests/ack.rs", "MAX_PENDING: usize = 1_024;", "| pending requests on one node | 1,024 |"),
    ("node/core/src/lease/voter.rs", "MAX_GRANTS: usize = 16_384;", "| leases that one voter grants | 16,384 |"),
    ("node/core/src/validate/contradictions.rs", "MAX_CONSTRAINTS: usize = 64;", "| constraints of a service | 64 |"),
    ("node/core/src/requests/some_services.rs", "KEPT_RUNS: usize = 100;", "that a stack keeps | 100 |"),
    ("node/core/src/view/cron.rs", "MOST_RUNS: usize = 64;", "| concurrent runs of a cron service | 64 |"),
    (
        "node/core/src/data/moves.rs",
        "MAX_MEMBERS: usize = 64;",
        "| volumes and folders that move or are copied together | 64 |",
    ),
    ("node/agent/src/api/context.rs", "MAX_READERS: usize = 512;", "or follow logs or events | 512 |"),
    ("node/agent/src/api/exec.rs", "MAX_COMMAND: usize = 48 * 1024;", "with its arguments and variables | 48 KiB |"),
    ("node/drivers/src/session.rs", "MAX_SESSIONS: usize = 64;", "`dunlin exec` on a node | 64 |"),
    ("node/drivers/src/process/mod.rs", "LOG_MAX_BYTES: u64 = 10 << 20;", "| log of an allocation | 10 MiB"),
    ("node/drivers/src/files.rs", "KEPT_LOGS: usize = 64;", "| kept logs of past allocations | 64 allocations |"),
    ("node/agent/src/status/events.rs", "KEPT: usize = 1_000;", "| events that a node keeps | 1,000 |"),
    ("node/agent/src/start.rs", "MAX_LEFT_OUT: usize = 64;", "| records that an agent skips after panics | 64 |"),
    ("sim/src/scenario/mod.rs", "MAX_HOSTS: u32 = 100_000;", "| simulated hosts | 100,000 |"),
];

#[test]
fn limits_page_matches_constants() {
    let page = fs::read_to_string(root().join("docs/src/reference/limits.md")).expect("the page of limits");
    for (file, definition, row) in LIMITS {
        let text = fs::read_to_string(root().join(file)).expect("a source");
        assert!(
            text.contains(definition),
            "{file} no longer has {definition:?}: update it here and in the row {row:?}"
        );
        assert!(page.contains(row), "docs/src/reference/limits.md has no {row:?}, which documents {definition:?}");
    }
}
