//! Tests `dunlin install` and `uninstall` below `--root`, with real agents in place of systemd. `.ci/install` covers
//! systemd and the Debian package.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dunlin_tests::cluster::{Cluster, TIMEOUT, kill9, processes_in, text};
use dunlin_tests::env::{dunlin, is_root, skip_test};
use dunlin_tests::wait::until;
use tempfile::TempDir;

const NO_ENGINE: &str = "unix:///nonexistent";
/// The folders that a system has before an installation.
const SYSTEM_FOLDERS: [&str; 4] = ["etc", "usr/local/bin", "usr/local/share", "var/lib"];

/// A staged system. Dropping it kills its agent and workloads.
struct Host {
    root: TempDir,
    agent: Option<Child>,
}

impl Host {
    fn new() -> Self {
        let root = TempDir::with_prefix("dunlin-root-").expect("a folder");
        SYSTEM_FOLDERS.iter().for_each(|folder| fs::create_dir_all(root.path().join(folder)).expect("a folder"));
        Self { root, agent: None }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    /// Runs `install` or `uninstall`, checks the exit code, and returns both outputs.
    fn run(&self, words: &str, code: i32) -> String {
        let mut command = Command::new(dunlin());
        command.args(words.split(' ')).arg("--root").arg(self.root.path());
        command.env("DOCKER_HOST", NO_ENGINE).env_remove("DUNLIN_DATA_DIR").env_remove("DUNLIN_TOKEN");
        let output = command.stdin(Stdio::null()).output().expect("the binary starts");
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{words}: {printed}");
        printed
    }

    /// Joins a cluster as the node `staged`, and starts the agent as the unit would.
    fn join(&mut self, cluster: &Cluster) {
        let seed = cluster.nodes[0].address;
        let own = seed.to_string().rsplit_once('.').map(|(network, _)| format!("{network}.99")).expect("an address");
        let config =
            format!("bind = \"{own}:7400\"\ndns = [\"{own}:7453\"]\nnetwork = \"off\"\nworkload-dns = \"off\"");
        fs::write(self.path("etc/dunlin.toml"), config).expect("a configuration");
        let token = cluster.nodes[0].json(&["token", "create"]).expect("a token");
        self.run(&format!("install --name staged --join {seed} --token {}", token["token"].as_str().expect("text")), 0);

        let mut agent = Command::new(self.path("usr/local/bin/dunlin"));
        agent.arg("agent").arg("--config").arg(self.path("etc/dunlin.toml"));
        agent.arg("--data-dir").arg(self.path("var/lib/dunlin")).env("DOCKER_HOST", NO_ENGINE);
        self.agent = Some(agent.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("an agent"));
        wait_for_live_nodes(cluster, 2);
    }

    fn kill_agent(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            let _has_exited = agent.kill();
            agent.wait().expect("an exit status");
        }
    }

    /// All files and folders, relative to the root.
    fn list(&self) -> Vec<String> {
        let found = Command::new("find").arg(self.root.path()).args(["-printf", "%P\n"]).output().expect("find");
        let mut paths: Vec<String> = text(&found.stdout).lines().map(str::to_owned).collect();
        paths.sort();
        paths
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill_agent();
        processes_in(self.root.path()).into_iter().for_each(kill9);
    }
}

fn start_cluster() -> Cluster {
    Cluster::start(1)
}

fn wait_for_live_nodes(cluster: &Cluster, count: usize) {
    until("the list of nodes", TIMEOUT, || {
        let rows = cluster.nodes[0].json(&["nodes"])?;
        let is_complete = |rows: &Vec<_>| rows.len() == count;
        let is_alive = rows.as_array().into_iter().flatten().all(|row| row["state"] == "alive");
        if is_alive && rows.as_array().is_some_and(is_complete) { Ok(()) } else { Err(rows.to_string()) }
    });
}

/// Deploys a process that prefers no node, or that must run on `staged`. It writes a file into its directory.
fn deploy(cluster: &Cluster, constraints: &str) {
    let compose = format!(
        "name: shop\nservices:\n  worker:\n    command: [sh, -c, 'echo data >result; exec sleep 600']\n    \
         deploy: {{placement: {{constraints: [{constraints}]}}}}\n"
    );
    let deployed = cluster.deploy(0, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn uninstall_removes_everything_that_install_wrote() {
    let host = Host::new();
    let before = host.list();
    let printed = host.run("install --advertise 127.0.0.1:7400", 0);
    assert!(printed.contains("dunlin install --join 127.0.0.1:7400 --token dunlin1."), "{printed}");
    for file in [
        "etc/dunlin.toml",
        "usr/local/bin/dunlin",
        "usr/local/lib/systemd/system/dunlin.service",
        "usr/local/lib/systemd/system/dunlin-processes.service",
        "usr/local/lib/systemd/system/dunlin-shutdown.target",
        "usr/local/lib/systemd/system/mount.d/dunlin.conf",
        "usr/local/share/bash-completion/completions/dunlin",
        "usr/local/share/man/man1/dunlin-node-drain.1",
        "var/lib/dunlin/keys/cluster",
    ] {
        assert!(host.path(file).is_file(), "{file}");
    }
    assert!(host.run("uninstall", 2).contains("--yes"), "without a terminal, nothing is confirmed");
    host.run("uninstall --yes", 0);
    assert_eq!(host.list(), before);
    host.run("uninstall --yes", 0);
}

#[test]
fn repeated_install_keeps_node_and_configuration() {
    let host = Host::new();
    let config = host.path("etc/dunlin.toml");
    fs::write(&config, "# mine\nadvertise = \"127.0.0.1:7400\"").expect("a configuration");
    host.run("install --zone cellar", 0);
    let inode = || fs::metadata(host.path("usr/local/bin/dunlin")).expect("the binary").ino();
    let first = inode();

    assert!(host.run("install --zone cellar", 0).contains("already"));
    assert_eq!(inode(), first, "an unchanged binary is not written again");
    assert!(host.run("install --zone attic", 2).contains("sets zone = \"cellar\""));
    host.run("uninstall --yes --keep-state", 0);
    assert!(host.run("install", 0).contains("already"), "the node resumes");
    assert_eq!(read(&config), "# mine\nadvertise = \"127.0.0.1:7400\"\nzone = \"cellar\"\n");
}

#[test]
fn repeated_install_keeps_an_upgraded_binary() {
    let host = Host::new();
    host.run("install --advertise 127.0.0.1:7400", 0);
    let binary = host.path("usr/local/bin/dunlin");
    fs::write(&binary, "a newer build").expect("a binary");

    let printed = host.run("install", 0);
    assert!(printed.contains("dunlin upgrade FILE"), "{printed}");
    assert_eq!(read(&binary), "a newer build");
}

#[test]
fn uninstall_with_hand_written_unit_fails_unless_it_keeps_state() {
    let host = Host::new();
    host.run("install --advertise 127.0.0.1:7400", 0);
    fs::create_dir_all(host.path("etc/systemd/system")).expect("a folder");
    fs::write(host.path("etc/systemd/system/dunlin.service"), "[Service]\n").expect("a unit");
    let before = host.list();

    assert!(host.run("uninstall --yes", 2).contains("did not write"));
    assert_eq!(host.list(), before);
    host.run("uninstall --yes --keep-state", 0);
}

#[test]
fn invalid_options_write_nothing() {
    let host = Host::new();
    let before = host.list();
    for (words, message) in [
        ("install --join 127.0.0.1:1", "needs --token"),
        ("install --token dunlin1.x", "needs --join"),
        ("install --label nonsense", "expected K=V"),
        ("install --data-dir /srv/dunlin", "keeps its data in /var/lib/dunlin"),
    ] {
        assert!(host.run(words, 2).contains(message), "{words}");
    }
    assert_eq!(host.list(), before);
}

#[test]
fn unprivileged_install_sets_the_user_of_both_units_and_refuses_upgrades() {
    let host = Host::new();
    host.run("install --advertise 127.0.0.1:7400 --unprivileged", 0);
    // A provisioning tool may repeat the command without the option.
    host.run("install", 0);
    for unit in ["dunlin", "dunlin-processes"] {
        let drop_in = read(&host.path(&format!("etc/systemd/system/{unit}.service.d/dunlin-user.conf")));
        assert!(drop_in.contains("\nUser=dunlin\n"), "{drop_in}");
    }
    assert!(read(&host.path("etc/dunlin.toml")).contains("upgrades = \"off\""));
    host.run("uninstall --yes", 0);
    assert!(!host.list().iter().any(|path| path.contains("dunlin")), "{:?}", host.list());
}

#[test]
fn unprivileged_install_fails_after_an_agent_has_run_as_root() {
    let host = Host::new();
    host.run("install --advertise 127.0.0.1:7400", 0);
    fs::write(host.path("var/lib/dunlin/state.redb"), "").expect("a file");
    assert!(host.run("install --unprivileged", 2).contains("has run as root"));
    assert!(!host.path("etc/systemd").exists());
}

#[test]
fn unprivileged_uninstall_follows_no_link_to_files_of_root() {
    if !is_root() {
        return skip_test("unprivileged_uninstall_follows_no_link_to_files_of_root", "changing users needs root");
    }
    let host = Host::new();
    fs::set_permissions(host.root.path(), fs::Permissions::from_mode(0o755)).expect("a mode");
    host.run("install --advertise 127.0.0.1:7400 --unprivileged", 0);
    fs::create_dir(host.path("precious")).expect("a folder");
    fs::write(host.path("precious/file"), "kept").expect("a file");
    std::os::unix::fs::symlink(host.path("precious"), host.path("var/lib/dunlin/allocs")).expect("a link");
    let chown = Command::new("chown").args(["--recursive", "65534"]).arg(host.path("var/lib/dunlin")).status();
    assert!(chown.expect("chown").success());

    assert!(host.run("uninstall --yes", 1).contains("Permission denied"));
    assert_eq!(read(&host.path("precious/file")), "kept");
    fs::remove_file(host.path("var/lib/dunlin/allocs")).expect("the link");
    host.run("uninstall --yes", 0);
    assert!(!host.path("var/lib/dunlin").exists());
}

#[test]
fn packaged_host_gets_no_second_copy_of_the_program() {
    let host = Host::new();
    let generated = Command::new(dunlin()).args(["generate", "package-files"]).arg(host.root.path()).status();
    assert!(generated.expect("the binary starts").success());
    let unit = host.path("usr/lib/systemd/system/dunlin.service");
    assert!(read(&unit).contains("\nExecStart=/usr/bin/dunlin agent"));
    let before = host.list();
    host.run("install --advertise 127.0.0.1:7400", 0);
    assert!(!host.path("usr/local/bin/dunlin").exists());
    assert!(host.run("uninstall --yes", 0).contains("apt purge dunlin"));
    assert_eq!(host.list(), before);
}

#[test]
fn uninstall_moves_replicas_and_leaves_the_cluster() {
    let cluster = start_cluster();
    let mut host = Host::new();
    host.join(&cluster);
    assert!(!read(&host.path("etc/dunlin.toml")).contains("dunlin1."), "the token is not stored");
    cluster.nodes[0].json(&["node", "cordon", "n1", "--ack", "all"]).expect("cordoned");
    deploy(&cluster, "");
    cluster.nodes[0].json(&["node", "uncordon", "n1", "--ack", "all"]).expect("uncordoned");

    let printed = host.run("uninstall --yes", 0);
    assert!(printed.contains("node staged has left the cluster") && !printed.contains("warning"), "{printed}");
    wait_for_live_nodes(&cluster, 1);
    assert_eq!(cluster.wait_ready(0, 1)[0]["node"], "n1");
    assert!(!host.path("var/lib/dunlin/keys").exists());
}

#[test]
fn uninstall_deletes_nothing_if_the_node_cannot_leave() {
    let mut cluster = start_cluster();
    let mut host = Host::new();
    host.join(&cluster);
    deploy(&cluster, "node.hostname==staged");
    cluster.kill_agent(0);
    until("the peer to be down", TIMEOUT, || {
        let mut nodes = Command::new(dunlin());
        let rows =
            text(&nodes.arg("nodes").arg("--data-dir").arg(host.path("var/lib/dunlin")).output().expect("rows").stdout);
        if rows.contains("down") { Ok(()) } else { Err(rows) }
    });

    assert!(host.run("uninstall --yes", 1).contains("no other node is up"));
    host.kill_agent();
    assert!(host.run("uninstall --yes", 1).contains("its agent is not running"));
    assert!(host.path("var/lib/dunlin/keys/cluster").exists() && host.path("var/lib/dunlin/state.redb").exists());
    assert_ne!(processes_in(host.root.path()), Vec::<u32>::new(), "its workload was stopped");
}

#[test]
fn uninstall_of_removed_node_needs_no_force() {
    let cluster = start_cluster();
    let mut host = Host::new();
    host.join(&cluster);
    assert!(cluster.nodes[0].run(&["node", "rm", "staged"]).status.success());
    let agent = host.agent.as_mut().expect("an agent");
    until("the agent to exit", TIMEOUT, || agent.try_wait().expect("its state").ok_or_else(String::new));

    host.run("uninstall --yes", 0);
    assert!(!host.path("var/lib/dunlin/keys").exists());
}

#[test]
fn forced_uninstall_without_agent_stops_processes_and_keeps_their_data() {
    let cluster = start_cluster();
    let mut host = Host::new();
    host.join(&cluster);
    deploy(&cluster, "node.hostname==staged");
    let data = host.path("var/lib/dunlin");
    let work = host.path("var/lib/dunlin/allocs/replicas/shop+worker.1");
    until("the workload's file", TIMEOUT, || fs::metadata(work.join("result")).map_err(|error| error.to_string()));
    fs::write(data.join("notes"), "mine").expect("a user's file");
    host.kill_agent();

    let printed = host.run("uninstall --yes --force", 0);
    assert!(printed.contains("dunlin node rm "), "{printed}");
    assert!(printed.contains(&format!("kept {}\n", work.display())), "{printed}");
    assert_eq!(processes_in(host.root.path()), Vec::<u32>::new());
    let left: Vec<String> =
        host.list().iter().filter_map(|path| Some(path.strip_prefix("var/lib/dunlin/")?.to_owned())).collect();
    let work = "allocs/replicas/shop+worker.1";
    assert_eq!(left, ["allocs", "allocs/replicas", work, &format!("{work}/result"), "notes"]);
}
