//! Measures the resource usage of allocations. It comes from control groups or, without them, from the keeper's
//! descendants or the container engine. Only this node's core receives it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_data::ControlGroup;
use dunlin_gossip::model::{AllocId, DriverKind, Resources};
use futures_util::{StreamExt as _, stream};

use crate::container::main_process::WatchedContainer;
use crate::files::AllocDirs;
use crate::keeper::record::{self, STARTED, StartRecord};
use crate::{Drivers, Shared};

/// The unit of process times in `/proc`. It is part of the kernel's interface and the same on every Linux.
const TICKS_PER_SECOND: u64 = 100;
/// The most containers about which the engine is asked at once.
const MAX_SAMPLING: usize = 4;

/// One measurement of a workload's usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sample {
    /// Total CPU time since the workload started, in microseconds.
    pub(crate) cpu_us: u64,
    /// Bytes of memory that the kernel cannot reclaim immediately.
    pub(crate) memory_bytes: u64,
}

/// Computes mean CPU usage from cumulative samples.
#[derive(Debug, Default)]
pub struct Meter {
    before: BTreeMap<AllocId, (u64, Instant)>,
}

impl Meter {
    /// Returns the usage since the last sample. None for the first sample and after a restart.
    pub(crate) fn add_sample(&mut self, alloc: AllocId, sample: Sample, now: Instant) -> Option<Resources> {
        let (cpu_us, at) = self.before.insert(alloc, (sample.cpu_us, now))?;
        let elapsed = u64::try_from(now.duration_since(at).as_micros()).ok().filter(|us| *us > 0)?;
        let cpu_milli = sample.cpu_us.checked_sub(cpu_us)?.saturating_mul(1_000) / elapsed;
        Some(Resources { cpu_milli, memory_bytes: sample.memory_bytes })
    }

    /// Drops the samples of all allocations that are not in `known`.
    pub(crate) fn retain(&mut self, known: &BTreeSet<AllocId>) {
        self.before.retain(|alloc, _| known.contains(alloc));
    }
}

impl Drivers {
    /// The mean usage of some allocations since the last call with this meter. It lacks the containers about which the
    /// engine has not answered in time.
    pub async fn measure(
        &self,
        meter: &mut Meter,
        allocs: &BTreeSet<AllocId>,
        timeout: Duration,
    ) -> Vec<(AllocId, Resources)> {
        self.shared.measure(meter, |alloc| allocs.contains(alloc), timeout).await
    }
}

impl Shared {
    pub(crate) async fn measure(
        &self,
        meter: &mut Meter,
        is_wanted: impl Fn(&AllocId) -> bool,
        timeout: Duration,
    ) -> Vec<(AllocId, Resources)> {
        let mut known = self.table.lock().all();
        known.retain(|(alloc, _)| is_wanted(alloc));
        meter.retain(&known.iter().map(|(alloc, _)| *alloc).collect());
        let processes = known.iter().filter(|(_, kind)| *kind == DriverKind::Exec).map(|(alloc, _)| *alloc).collect();
        let mut containers = self.engine.watches.list();
        containers.retain(|container| is_wanted(&container.alloc));

        let dirs = self.exec.dirs.clone();
        let read = move || {
            let mut samples = sample_processes(&dirs, processes);
            let mut hidden = Vec::new();
            for container in containers {
                match find_groups(&container) {
                    Some(groups) => samples.extend(sample_groups(&groups).map(|sample| (container.alloc, sample))),
                    None => hidden.push(container),
                }
            }
            (samples, hidden)
        };
        let (sampled, hidden) = tokio::task::spawn_blocking(read).await.unwrap_or_default();

        let mut add = |(alloc, sample)| Some((alloc, meter.add_sample(alloc, sample, Instant::now())?));
        let mut used: Vec<_> = sampled.into_iter().filter_map(&mut add).collect();
        let samples = stream::iter(hidden)
            .map(|container| async move { Some((container.alloc, self.engine.sample_usage(&container.id).await?)) })
            .buffer_unordered(MAX_SAMPLING)
            .take_until(tokio::time::sleep(timeout));
        used.append(&mut samples.filter_map(|sample| std::future::ready(sample.and_then(&mut add))).collect().await);
        used
    }
}

/// The control groups that count a container's usage. None if the agent does not see them.
fn find_groups(container: &WatchedContainer) -> Option<Vec<PathBuf>> {
    match ControlGroup::find(container.pid?, &container.id).ok()? {
        ControlGroup::V2(folder) => Some(vec![folder]),
        ControlGroup::V1(freezer) => {
            let root = Path::new("/sys/fs/cgroup");
            let name = freezer.strip_prefix(root.join("freezer")).ok()?;
            let groups = ["memory", "cpuacct"].map(|controller| root.join(controller).join(name));
            groups.iter().all(|group| group.is_dir()).then(|| groups.to_vec())
        }
    }
}

/// Samples these control groups. None if they do not report usage.
pub(crate) fn sample_groups(groups: &[PathBuf]) -> Option<Sample> {
    let number = |path: PathBuf| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let field = |text: &str, name: &str| {
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse::<u64>().ok())
    };
    let cpu = |dir: &PathBuf| {
        let new = || field(&fs::read_to_string(dir.join("cpu.stat")).ok()?, "usage_usec");
        new().or_else(|| number(dir.join("cpuacct.usage")).map(|ns| ns / 1_000))
    };
    let memory = |dir: &PathBuf| {
        let held = number(dir.join("memory.current")).or_else(|| number(dir.join("memory.usage_in_bytes")))?;
        let details = fs::read_to_string(dir.join("memory.stat")).unwrap_or_default();
        let cache = field(&details, "total_inactive_file").or_else(|| field(&details, "inactive_file")).unwrap_or(0);
        Some(held.saturating_sub(cache))
    };
    Some(Sample { cpu_us: groups.iter().find_map(cpu)?, memory_bytes: groups.iter().find_map(memory)? })
}

/// Samples each of these exec allocations. Blocks on disk I/O.
pub(crate) fn sample_processes(dirs: &AllocDirs, allocs: Vec<AllocId>) -> Vec<(AllocId, Sample)> {
    let mut processes = None;
    let mut of = |alloc: &AllocId| {
        let found = dirs.find(*alloc)?;
        sample_groups(&found.spec.cgroups).or_else(|| {
            let dir = dirs.attempt(*alloc, found.attempt);
            let started = record::read::<StartRecord>(&dir, STARTED).ok().flatten()?;
            let all = processes.get_or_insert_with(|| Processes::read(Path::new("/proc")));
            all.below(started.keeper.pid).filter(|_| started.keeper.is_alive())
        })
    };
    allocs.into_iter().filter_map(|alloc| Some((alloc, of(&alloc)?))).collect()
}

/// A snapshot of this host's processes.
#[derive(Debug)]
pub(crate) struct Processes {
    proc: PathBuf,
    /// The children of each process, as process id and CPU ticks.
    children: BTreeMap<u32, Vec<(u32, u64)>>,
}

impl Processes {
    /// Reads the snapshot from `proc`, which is `/proc` except in tests.
    pub(crate) fn read(proc: &Path) -> Self {
        let mut children: BTreeMap<u32, Vec<(u32, u64)>> = BTreeMap::new();
        for entry in fs::read_dir(proc).into_iter().flatten().flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
            let text = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            // The name is in parentheses and may itself contain parentheses.
            let Some((_, fields)) = text.rsplit_once(')') else { continue };
            let field = |number: usize| fields.split_whitespace().nth(number).and_then(|f| f.parse::<u64>().ok());
            let (Some(parent), Some(user), Some(system)) = (field(1), field(11), field(12)) else { continue };
            let Ok(parent) = u32::try_from(parent) else { continue };
            children.entry(parent).or_default().push((pid, user.saturating_add(system)));
        }
        Self { proc: proc.to_owned(), children }
    }

    /// Sums the usage of all descendants of a process. None if it has none.
    pub(crate) fn below(&self, root: u32) -> Option<Sample> {
        let mut sample = Sample { cpu_us: 0, memory_bytes: 0 };
        let mut open = vec![root];
        let mut visited = BTreeSet::new();
        while let Some(parent) = open.pop() {
            for (pid, ticks) in self.children.get(&parent).into_iter().flatten() {
                if visited.insert(*pid) {
                    sample.cpu_us = sample.cpu_us.saturating_add(ticks.saturating_mul(1_000_000 / TICKS_PER_SECOND));
                    sample.memory_bytes = sample.memory_bytes.saturating_add(self.resident(*pid));
                    open.push(*pid);
                }
            }
        }
        (!visited.is_empty()).then_some(sample)
    }

    fn resident(&self, pid: u32) -> u64 {
        let text = fs::read_to_string(self.proc.join(pid.to_string()).join("status")).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0).saturating_mul(1_024)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn put(path: PathBuf, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn cgroup_v1_and_v2_usage_excludes_inactive_cache() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("new");
        put(new.join("cpu.stat"), "usage_usec 2500\nuser_usec 2000\n");
        put(new.join("memory.current"), "9000\n");
        put(new.join("memory.stat"), "anon 1\ninactive_file 1000\n");
        assert_eq!(sample_groups(&[new]), Some(Sample { cpu_us: 2_500, memory_bytes: 8_000 }));
        let cpu = dir.path().join("cpu");
        let memory = dir.path().join("memory");
        put(cpu.join("cpuacct.usage"), "2500000\n");
        put(memory.join("memory.usage_in_bytes"), "9000\n");
        put(memory.join("memory.stat"), "inactive_file 7\ntotal_inactive_file 4000\n");
        assert_eq!(sample_groups(&[cpu.clone(), memory]), Some(Sample { cpu_us: 2_500, memory_bytes: 5_000 }));
        assert_eq!(sample_groups(&[cpu]), None);
        assert_eq!(sample_groups(&[]), None);
    }

    #[test]
    fn usage_of_keeper_descendants_is_summed() {
        let dir = tempfile::tempdir().unwrap();
        let process = |pid: u32, parent: u32, ticks: u64| {
            let folder = dir.path().join(pid.to_string());
            put(folder.join("stat"), &format!("{pid} (a) b) S {parent} 1 1 0 -1 0 0 0 0 0 {ticks} 1 0 0 20 0\n"));
            put(folder.join("status"), "Name:\ta\nVmRSS:\t    4 kB\n");
        };
        process(10, 1, 500);
        process(11, 10, 2);
        process(12, 11, 3);
        process(13, 1, 900);
        let processes = Processes::read(dir.path());
        assert_eq!(processes.below(10), Some(Sample { cpu_us: 70_000, memory_bytes: 8_192 }));
        assert_eq!(processes.below(12), None);
    }

    #[test]
    fn mean_usage_covers_time_between_two_samples() {
        let mut meter = Meter::default();
        let alloc = AllocId(7);
        let start = Instant::now();
        let look =
            |meter: &mut Meter, cpu_us, at| meter.add_sample(alloc, Sample { cpu_us, memory_bytes: 5 }, start + at);
        assert_eq!(look(&mut meter, 1_000, Duration::ZERO), None);
        let mean = Resources { cpu_milli: 250, memory_bytes: 5 };
        assert_eq!(look(&mut meter, 501_000, Duration::from_secs(2)), Some(mean));
        assert_eq!(look(&mut meter, 9, Duration::from_secs(3)), None, "the workload restarted");
        meter.retain(&BTreeSet::new());
        assert_eq!(look(&mut meter, 10, Duration::from_secs(4)), None);
    }
}
