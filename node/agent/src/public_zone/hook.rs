//! Runs the hook of a public name on a thread, with the retries and the rate limit of a floating address's hook.

use std::io;
use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

use dunlin_drivers::Faults;
use dunlin_gossip::model::FaultKind;
use dunlin_host::clock;
use dunlin_host::hook::HookRun;
use dunlin_ingress::floating::HOOK_TIMEOUT;
use dunlin_network::floating::HookSchedule;
use tokio::sync::watch;

/// How often the thread looks for a new task, and for the end of a run.
const POLL: Duration = Duration::from_millis(100);

/// A program, and the list that it has to write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HookTask {
    pub(super) program: String,
    pub(super) name: String,
    pub(super) addresses: Vec<IpAddr>,
    /// The name of this node.
    pub(super) node: String,
}

impl HookTask {
    fn build_command(&self) -> Command {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let mut command = Command::new(&self.program);
        command.env("DUNLIN_PUBLIC_NAME", &self.name).env("DUNLIN_ENTRIES", addresses.join(" "));
        command.env("DUNLIN_NODE", &self.node);
        command
    }
}

/// The handle of the thread. Dropping it ends the thread, and kills a hook that runs.
#[derive(Debug)]
pub(super) struct HookThread(watch::Sender<HookTask>);

impl HookThread {
    /// Starts the thread, which runs the hook at once.
    pub(super) fn start(task: HookTask, faults: Faults) -> io::Result<Self> {
        let (sender, tasks) = watch::channel(task);
        std::thread::Builder::new().name("zone-hook".to_owned()).spawn(move || run(tasks, &faults))?;
        Ok(Self(sender))
    }

    /// Asks for another run if the task has changed.
    pub(super) fn follow(&self, task: HookTask) {
        if *self.0.borrow() != task {
            self.0.send_replace(task);
        }
    }
}

fn run(mut tasks: watch::Receiver<HookTask>, faults: &Faults) {
    let mut task = tasks.borrow_and_update().clone();
    let mut schedule = HookSchedule::default();
    schedule.request(clock::now());
    let mut running: Option<HookRun> = None;
    while let Ok(has_changed) = tasks.has_changed() {
        if has_changed {
            task = tasks.borrow_and_update().clone();
            schedule.request(clock::now());
        }

        let mut result = running.as_mut().and_then(HookRun::poll);
        if schedule.start(clock::now()) {
            tracing::info!(name = task.name, addresses = ?task.addresses, "running the hook of the public name");
            match HookRun::start(task.build_command(), HOOK_TIMEOUT) {
                Ok(started) => running = Some(started),
                Err(error) => result = Some(Err(format!("cannot run {}: {error}", task.program))),
            }
        }
        if let Some(result) = result {
            running = None;
            if let Err(error) = &result {
                tracing::warn!(name = task.name, %error, "the hook of the public name has failed");
            }
            faults.record(FaultKind::ZONE_HOOK_FAILED, "", result.as_ref().err());
            schedule.finish(result, clock::now());
        }
        std::thread::sleep(POLL);
    }
    faults.clear(FaultKind::ZONE_HOOK_FAILED, "");
}

#[cfg(test)]
mod tests {
    use dunlin_test_host::wait::until;

    use super::*;

    fn task(program: &str) -> HookTask {
        let addresses = vec![IpAddr::from([198, 51, 100, 1]), IpAddr::from([198, 51, 100, 2])];
        HookTask { program: program.to_owned(), name: "example.com".to_owned(), addresses, node: "oslo".to_owned() }
    }

    fn wait_for_faults(faults: &Faults, count: usize) {
        until("the faults", Duration::from_secs(30), || {
            let lasting = faults.list_lasting();
            if lasting.len() == count { Ok(()) } else { Err(format!("{lasting:?}")) }
        });
    }

    #[test]
    fn hook_gets_the_name_the_entries_and_the_node() {
        let mut command = task("printenv").build_command();
        let output = command.args(["DUNLIN_PUBLIC_NAME", "DUNLIN_ENTRIES", "DUNLIN_NODE"]).output().unwrap();
        assert_eq!(output.stdout, b"example.com\n198.51.100.1 198.51.100.2\noslo\n");
    }

    #[test]
    fn failing_hook_is_a_fault_until_a_run_succeeds() {
        let faults = Faults::default();
        let thread = HookThread::start(task("false"), faults.clone()).unwrap();
        wait_for_faults(&faults, 1);
        thread.follow(task("true"));
        wait_for_faults(&faults, 0);
    }
}
