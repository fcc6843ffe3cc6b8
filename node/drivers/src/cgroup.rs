//! Control groups enforce a workload's limits and track all of its processes.
//!
//! Each allocation has one group, `dunlin/<cluster>/<node>/<alloc>`. If the unified hierarchy (v2) has the needed
//! controllers, the group is created there, as high up as the agent is allowed. Otherwise it is created below the
//! agent's own groups in the cpu, memory and pids hierarchies of v1.
//!
//! If no group can be created (an ordinary user, a read-only mount), workloads run without one and the agent warns
//! once. The module uses plain synchronous file I/O, because keepers use it too.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{AllocId, Resources};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Microseconds of one accounting period, the kernel's default.
pub(crate) const PERIOD_US: u64 = 100_000;
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// A workload's resource limits. Zero means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Bounds {
    pub(crate) limits: Resources,
    /// Processes and threads.
    pub(crate) pids: u64,
}

impl Bounds {
    /// The controllers that are needed to enforce these limits.
    fn needs(&self) -> impl Iterator<Item = &'static str> {
        let needed = [self.limits.cpu_milli > 0, self.limits.memory_bytes > 0, self.pids > 0];
        CONTROLLERS.into_iter().zip(needed).filter(|(_, is_needed)| *is_needed).map(|(controller, _)| controller)
    }
}

/// The control group hierarchies that this host provides.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Cgroups {
    /// The unified hierarchy, below this directory.
    V2(PathBuf),
    /// One hierarchy per controller: the controller's name, and the directory below which groups are created.
    V1(Vec<(&'static str, PathBuf)>),
    /// Control groups are unavailable, for this reason.
    None(String),
}

impl Cgroups {
    /// Detects the hierarchies that this process can use, by creating a test directory.
    #[must_use]
    pub(crate) fn detect() -> Self {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::find(&mounts, &own).prepare(&own).unwrap_or_else(Self::None)
    }

    fn find(mounts: &str, own: &str) -> Self {
        let mut v1 = Vec::new();
        let mut v2 = None;
        for line in mounts.lines() {
            let mut fields = line.split(' ').skip(1);
            let (Some(mount), Some(kind), Some(options)) = (fields.next(), fields.next(), fields.next()) else {
                continue;
            };
            match kind {
                "cgroup2" => v2 = Some(PathBuf::from(mount)),
                "cgroup" => {
                    for controller in CONTROLLERS {
                        if options.split(',').any(|option| option == controller) {
                            v1.push((controller, below(mount, own_path(own, controller))));
                        }
                    }
                }
                _ => {}
            }
        }
        let unified = v2.filter(|mount| {
            fs::read_to_string(mount.join("cgroup.controllers"))
                .is_ok_and(|list| CONTROLLERS.iter().all(|wanted| list.split_whitespace().any(|has| has == *wanted)))
        });
        match unified {
            Some(mount) => Self::V2(mount),
            None if v1.is_empty() => {
                Self::None("no control group hierarchy with cpu, memory and pids is mounted".into())
            }
            None => Self::V1(v1),
        }
    }

    /// Finds the base directory in the unified hierarchy, and checks that each base directory is writable.
    fn prepare(self, own: &str) -> Result<Self, String> {
        match self {
            Self::V2(mount) => find_base(&mount, &below(&mount, own_path(own, ""))).map(Self::V2),
            Self::V1(bases) => {
                for (_, base) in &bases {
                    try_dir(base).map_err(|error| format!("{}: {error}", base.display()))?;
                }
                Ok(Self::V1(bases))
            }
            Self::None(reason) => Err(reason),
        }
    }

    /// Creates an allocation's group and sets its limits. Returns its directories, one per hierarchy.
    pub(crate) fn make(
        &self,
        cluster: ClusterId,
        node: NodeId,
        alloc: AllocId,
        bounds: &Bounds,
    ) -> Result<Vec<PathBuf>, String> {
        let relative = PathBuf::from("dunlin").join(cluster.to_string()).join(node.to_string());
        let leaf = self.leaf(&relative, alloc);
        let with_path = |path: &Path| {
            let path = path.to_owned();
            move |error: io::Error| format!("control group {}: {error}", path.display())
        };
        match self {
            Self::V2(base) => {
                // Enable the controllers again: systemd disables one when the last unit that needs it stops.
                enable(base).map_err(with_path(base))?;
                let dir = base.join(&leaf);
                make_dir(&dir).map_err(with_path(&dir))?;
                for ancestor in ["dunlin".into(), PathBuf::from("dunlin").join(cluster.to_string()), relative] {
                    enable(&base.join(&ancestor)).map_err(with_path(&ancestor))?;
                }
                bound_v2(&dir, bounds).map_err(with_path(&dir))?;
                Ok(vec![dir])
            }
            Self::V1(bases) => {
                let missing = bounds.needs().find(|needed| bases.iter().all(|(controller, _)| controller != needed));
                if let Some(controller) = missing {
                    return Err(format!("the control group hierarchy {controller} is not mounted"));
                }
                let mut dirs = Vec::new();
                for (controller, base) in bases {
                    let dir = base.join(&leaf);
                    make_dir(&dir).map_err(with_path(&dir))?;
                    bound_v1(controller, &dir, bounds).map_err(with_path(&dir))?;
                    dirs.push(dir);
                }
                Ok(dirs)
            }
            Self::None(reason) => Err(reason.clone()),
        }
    }

    /// The path of an allocation's group below `below`. The allocation has not started yet, so a populated group
    /// belongs to a duplicate node on this host. Then another name is used, because stopping a workload kills its whole
    /// group.
    fn leaf(&self, below: &Path, alloc: AllocId) -> PathBuf {
        let leaf = below.join(alloc.to_string());
        let groups: Vec<PathBuf> = match self {
            Self::V2(base) => vec![base.join(&leaf)],
            Self::V1(bases) => bases.iter().map(|(_, base)| base.join(&leaf)).collect(),
            Self::None(_) => Vec::new(),
        };
        if is_populated(&groups) { below.join(format!("{alloc}.{}", std::process::id())) } else { leaf }
    }
}

/// Open `cgroup.procs` files for joining groups between fork and exec, where only system calls are allowed.
#[derive(Debug)]
pub(crate) struct CgroupJoiner {
    procs_files: Vec<fs::File>,
    /// True if a process that cannot join must not run.
    required: bool,
}

impl CgroupJoiner {
    /// Opens these groups. One that cannot be opened is skipped, or is an error if `required` is set.
    pub(crate) fn open(groups: &[PathBuf], required: bool) -> Result<Self, String> {
        let mut procs_files = Vec::new();
        for group in groups {
            match fs::OpenOptions::new().write(true).open(group.join("cgroup.procs")) {
                Ok(file) => procs_files.push(file),
                Err(error) if required => {
                    return Err(format!("its limits cannot be enforced: {}: {error}", group.display()));
                }
                Err(_) => {}
            }
        }
        Ok(Self { procs_files, required })
    }

    /// Moves the calling process into the groups.
    pub(crate) fn enter(&self) -> io::Result<()> {
        for mut file in &self.procs_files {
            // "0" means the writing process.
            if let Err(error) = file.write_all(b"0")
                && self.required
            {
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Sends SIGKILL to everything in these groups.
pub(crate) fn kill_all(groups: &[PathBuf]) {
    for group in groups {
        if fs::write(group.join("cgroup.kill"), "1").is_ok() {
            continue;
        }
        for pid in members(group) {
            // The process may have exited already.
            let _gone = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// True if a process is in one of these groups.
#[must_use]
pub(crate) fn is_populated(groups: &[PathBuf]) -> bool {
    groups.iter().any(|group| !members(group).is_empty())
}

/// True if the kernel has killed a process of these groups for lack of memory.
#[must_use]
pub(crate) fn has_oom_kill(groups: &[PathBuf]) -> bool {
    // Versions 2 and 1 have the same counter in different files.
    let files = groups.iter().flat_map(|group| ["memory.events", "memory.oom_control"].map(|name| group.join(name)));
    let counts_kill = |line: &str| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0");
    files.filter_map(|file| fs::read_to_string(file).ok()).any(|text| text.lines().any(counts_kill))
}

/// Removes empty groups, and their parent directories if those become empty.
pub(crate) fn remove(groups: &[PathBuf]) {
    for group in groups {
        if fs::remove_dir(group).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            continue;
        }
        // Remove the parents `<node>`, `<cluster>` and `dunlin`. The kernel refuses if one is not empty.
        for above in group.ancestors().skip(1).take(3) {
            if fs::remove_dir(above).is_err() {
                break;
            }
        }
    }
}

fn members(group: &Path) -> Vec<i32> {
    let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

// Retries, because an exiting keeper may remove an empty parent directory at the same time.
fn make_dir(dir: &Path) -> io::Result<()> {
    let mut last = Ok(());
    for _ in 0..5 {
        last = fs::create_dir_all(dir);
        if last.is_ok() {
            break;
        }
    }
    last
}

/// Checks that groups can be created here, and removes the test directory.
fn try_dir(base: &Path) -> io::Result<()> {
    let dir = base.join("dunlin");
    // Another user may own that directory, so only a new one inside it is a proof.
    let probe = dir.join(format!("probe-{}", std::process::id()));
    make_dir(&probe)?;
    let _gone = fs::remove_dir(probe);
    // Another agent on this host may have groups in it.
    let _in_use = fs::remove_dir(dir);
    Ok(())
}

/// Finds the highest ancestor of this process's group that can enable controllers for its children.
///
/// The agent's own group is not used: a group that has enabled controllers for children accepts no process, so a
/// service manager could not restart the agent in it while workloads run. If the own group is the root, as in a
/// container, this process moves into a leaf group instead.
fn find_base(mount: &Path, own: &Path) -> Result<PathBuf, String> {
    let usable = |dir: &Path| enable(dir).and_then(|()| try_dir(dir));
    if own == mount {
        let tried = usable(mount).or_else(|_| move_to_leaf(mount).and_then(|()| usable(mount)));
        return tried.map(|()| mount.to_owned()).map_err(|error| format!("{}: {error}", mount.display()));
    }
    let above: Vec<&Path> = own.ancestors().skip(1).take_while(|dir| dir.starts_with(mount)).collect();
    let mut refused = Vec::new();
    for dir in above.into_iter().rev() {
        match usable(dir) {
            Ok(()) => return Ok(dir.to_owned()),
            Err(error) => refused.push(format!("{}: {error}", dir.display())),
        }
    }
    Err(format!("no group above the agent's own can be used ({})", refused.join("; ")))
}

fn enable(dir: &Path) -> io::Result<()> {
    fs::write(dir.join("cgroup.subtree_control"), "+cpu +memory +pids")
}

fn move_to_leaf(base: &Path) -> io::Result<()> {
    let leaf = base.join("dunlin-agent");
    make_dir(&leaf)?;
    fs::write(leaf.join("cgroup.procs"), std::process::id().to_string())
}

fn bound_v2(dir: &Path, Bounds { limits, pids }: &Bounds) -> io::Result<()> {
    if limits.cpu_milli > 0 {
        fs::write(dir.join("cpu.max"), format!("{} {PERIOD_US}", quota(limits.cpu_milli)))?;
    }
    if limits.memory_bytes > 0 {
        fs::write(dir.join("memory.max"), limits.memory_bytes.to_string())?;
    }
    if *pids > 0 {
        fs::write(dir.join("pids.max"), pids.to_string())?;
    }
    Ok(())
}

fn bound_v1(controller: &str, dir: &Path, Bounds { limits, pids }: &Bounds) -> io::Result<()> {
    match controller {
        "cpu" if limits.cpu_milli > 0 => {
            fs::write(dir.join("cpu.cfs_period_us"), PERIOD_US.to_string())?;
            fs::write(dir.join("cpu.cfs_quota_us"), quota(limits.cpu_milli).to_string())
        }
        "memory" if limits.memory_bytes > 0 => {
            fs::write(dir.join("memory.limit_in_bytes"), limits.memory_bytes.to_string())
        }
        "pids" if *pids > 0 => fs::write(dir.join("pids.max"), pids.to_string()),
        _ => Ok(()),
    }
}

/// The CPU quota in microseconds per period. The kernel accepts none below a millisecond.
pub(crate) fn quota(cpu_milli: u64) -> u64 {
    cpu_milli.saturating_mul(PERIOD_US / 1_000).max(1_000)
}

/// This process's path in the hierarchy of this controller. The empty name selects the unified hierarchy.
fn own_path<'a>(own: &'a str, controller: &str) -> &'a str {
    own.lines()
        .find_map(|line| {
            let (_, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            controllers.split(',').any(|has| has == controller).then_some(path)
        })
        .unwrap_or("/")
}

fn below(mount: impl AsRef<Path>, path: &str) -> PathBuf {
    mount.as_ref().join(path.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const OWN: &str = "9:name=systemd:/\n8:pids:/\n4:memory:/slice/x\n1:cpu,cpuacct:/\n0::/unit\n";

    #[test]
    fn each_controller_has_its_own_path() {
        assert_eq!(own_path(OWN, "memory"), "/slice/x");
        assert_eq!(own_path(OWN, "cpu"), "/");
        assert_eq!(own_path(OWN, ""), "/unit");
        assert_eq!(own_path("", "cpu"), "/");
    }

    #[test]
    fn hybrid_host_uses_v1_hierarchies() {
        let mounts = "cgroup /nowhere/cpu cgroup rw,cpu,cpuacct 0 0\ncgroup /nowhere/memory cgroup rw,memory 0 0\n\
                      cgroup2 /nowhere/unified cgroup2 rw 0 0\n";
        let expected = vec![("cpu", "/nowhere/cpu".into()), ("memory", "/nowhere/memory/slice/x".into())];
        assert_eq!(Cgroups::find(mounts, OWN), Cgroups::V1(expected));
        assert_matches!(Cgroups::find("proc /proc proc rw 0 0\n", OWN), Cgroups::None(_));
    }

    #[test]
    fn v1_hierarchy_is_unusable_if_the_group_of_dunlin_is_not_writable() {
        use std::os::unix::fs::PermissionsExt as _;

        let base = tempfile::tempdir().unwrap();
        let group = base.path().join("dunlin");
        fs::create_dir(&group).unwrap();
        fs::set_permissions(&base, fs::Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&group, fs::Permissions::from_mode(0o555)).unwrap();

        // Root may write anywhere. This call affects only the present thread.
        let user = nix::unistd::setfsuid(65_534.into());
        let prepared = Cgroups::V1(vec![("cpu", base.path().into())]).prepare(OWN);
        nix::unistd::setfsuid(user);
        assert!(prepared.is_err(), "{prepared:?}");
    }

    /// A mock unified hierarchy, in which the `refusing` groups cannot enable controllers.
    fn hierarchy(groups: &str, refusing: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join(groups)).unwrap();
        fs::write(dir.path().join("cgroup.controllers"), "cpuset cpu io memory pids\n").unwrap();
        for group in refusing {
            fs::create_dir(dir.path().join(group).join("cgroup.subtree_control")).unwrap();
        }
        dir
    }

    fn detected(root: &tempfile::TempDir, own: &str) -> Cgroups {
        let mounts = format!("cgroup2 {} cgroup2 rw 0 0\n", root.path().display());
        let own = format!("0::{own}\n");
        Cgroups::find(&mounts, &own).prepare(&own).unwrap_or_else(Cgroups::None)
    }

    #[test]
    fn base_is_highest_usable_ancestor_and_never_own_group() {
        const UNIT: &str = "system.slice/dunlin.service";
        let host = hierarchy(UNIT, &[]);
        for own in ["/system.slice/dunlin.service", "/system.slice/dunlin.service/dunlin-agent", "/dunlin-agent"] {
            assert_eq!(detected(&host, own), Cgroups::V2(host.path().into()), "{own}");
        }
        let user = hierarchy("user.slice/app", &[""]);
        assert_eq!(detected(&user, "/user.slice/app"), Cgroups::V2(user.path().join("user.slice")));
        let delegated = hierarchy(UNIT, &["", "system.slice"]);
        let Cgroups::None(reason) = detected(&delegated, "/system.slice/dunlin.service") else { panic!("a place") };
        assert!(reason.contains("above the agent's own") && reason.contains("system.slice: "), "{reason}");
        assert_eq!(fs::read_dir(delegated.path().join(UNIT)).unwrap().count(), 0, "the unit's group is unchanged");
    }

    #[test]
    fn agent_moves_to_leaf_only_if_own_group_is_root() {
        let open = hierarchy("", &[]);
        let closed = hierarchy("", &[""]);
        assert_eq!(detected(&open, "/"), Cgroups::V2(open.path().into()));
        assert!(!open.path().join("dunlin-agent").exists());
        assert_matches!(detected(&closed, "/"), Cgroups::None(_));
        let moved = fs::read_to_string(closed.path().join("dunlin-agent/cgroup.procs")).unwrap();
        assert_eq!(moved, std::process::id().to_string());
    }

    #[test]
    fn disabled_controllers_are_enabled_again_for_next_group() {
        let host = hierarchy("system.slice/dunlin.service", &[]);
        let groups = detected(&host, "/system.slice/dunlin.service");
        let control = host.path().join("cgroup.subtree_control");
        fs::write(&control, "").unwrap();
        groups.make(ClusterId([1; 16]), NodeId([2; 16]), AllocId(7), &Bounds::default()).unwrap();
        assert_eq!(fs::read_to_string(control).unwrap(), "+cpu +memory +pids");
    }

    #[test]
    fn duplicate_node_gets_separate_group() {
        let host = hierarchy("system.slice/dunlin.service", &[]);
        let groups = detected(&host, "/system.slice/dunlin.service");
        let make = || groups.make(ClusterId([1; 16]), NodeId([2; 16]), AllocId(7), &Bounds::default()).unwrap();
        let first = make();
        assert_eq!(make(), first, "an empty group is reused");
        fs::write(first[0].join("cgroup.procs"), "4242\n").unwrap();
        assert_ne!(make(), first);
    }

    #[test]
    fn limits_are_written_for_v1_and_v2_or_rejected_without_controller() {
        let dir = tempfile::tempdir().unwrap();
        let bounds = Bounds { limits: Resources { cpu_milli: 500, memory_bytes: 4_096 }, pids: 9 };
        bound_v2(dir.path(), &bounds).unwrap();
        let file = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!([file("cpu.max"), file("memory.max"), file("pids.max")], ["50000 100000", "4096", "9"]);
        let old = Cgroups::V1(vec![("cpu", dir.path().join("cpu")), ("pids", dir.path().join("pids"))]);
        let make = |bounds: &Bounds| old.make(ClusterId([1; 16]), NodeId([2; 16]), AllocId(7), bounds);
        let refused = make(&bounds).unwrap_err();
        assert!(refused.contains("hierarchy memory is not mounted"), "{refused}");
        let made = make(&Bounds { pids: 9, ..Bounds::default() }).unwrap();
        assert_eq!(fs::read_to_string(made[1].join("pids.max")).unwrap(), "9");
    }

    #[test]
    fn quota_is_at_least_kernel_minimum() {
        assert_eq!(quota(1_500), 150_000);
        assert_eq!(quota(1), 1_000);
    }
}
