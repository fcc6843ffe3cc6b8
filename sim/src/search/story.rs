//! Stories: scenarios written as short builder chains that read like an incident report. `cluster` starts one.
//! `deploy`, `scale`, `remove`, `crash`, `restart`, `cut`, `heal` and `inject` add steps. `settle` runs it and checks
//! the invariants. Methods such as `at`, `seed`, `start`, `network` and `service` set times and options.
//!
//! A story can express only what a scenario file can. [`tell`] prints a shrunk failure as a story, ready to be added to
//! the tests. A story must not depend on the machine that runs it.

use std::sync::Arc;

use dunlin_gossip::model::Resources;
pub use dunlin_gossip::model::TaintEffect;
use dunlin_gossip::rng::{Ratio, Seed};
pub use dunlin_gossip::wire::WireVersion;

use crate::scenario::{
    Action, Count, Files, Limits, Recorded, Scenario, Step, Zones, conditions_text, read_conditions, read_limits,
    read_node, read_service, read_service_network, read_sites, read_time, read_waves, read_zones, service_line, time,
};
pub use crate::scenario::{Crash, Cut, DiskState, HostFault, Order, PoisonStage, RolloutCommand, Start, Target};
use crate::world::World;
use crate::world::net::{Conditions, HostNo};
use crate::world::queue::{MS, Nanos, SECOND};

/// A run continues this long after it must have settled, to catch invariants that break again.
const AFTER: Nanos = 10 * SECOND;

/// Converts milliseconds to nanoseconds.
#[must_use]
pub const fn ms(number: u64) -> u64 {
    number * MS
}

/// A percentage as a ratio.
#[must_use]
pub const fn percent(number: u32) -> Ratio {
    Ratio::percent(number)
}

/// A target of `number` hosts or processes, picked at random when the step runs.
#[must_use]
pub const fn some(number: u32) -> Target {
    Target::Count(Count::Fixed(number))
}

impl<const N: usize> From<[HostNo; N]> for Target {
    fn from(hosts: [HostNo; N]) -> Self {
        Self::Hosts(hosts.to_vec())
    }
}

/// The nodes that receive a deploy. Each gets a different version, unless they are wrapped in [`Same`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deployment(Vec<HostNo>, Files);

/// Deploys the same file at each of these nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Same<const N: usize>(pub [HostNo; N]);

impl<const N: usize> From<[HostNo; N]> for Deployment {
    fn from(hosts: [HostNo; N]) -> Self {
        Self(hosts.to_vec(), Files::Different)
    }
}

impl<const N: usize> From<Same<N>> for Deployment {
    fn from(same: Same<N>) -> Self {
        Self(same.0.to_vec(), Files::Same)
    }
}

/// A scenario builder. Times and services are written as in scenario files. `settle` reports any parse error.
#[derive(Clone, Debug)]
pub struct Story {
    scenario: Scenario,
    seed: u64,
    now: Nanos,
    wrong: Option<String>,
}

impl Story {
    /// Starts a story with this many admitted hosts, which boot at about the same time.
    #[must_use]
    pub fn cluster(hosts: u32) -> Self {
        let scenario = Scenario {
            name: "story".to_owned(),
            about: "told by a test".to_owned(),
            hosts,
            start: Start::Warm,
            zones: Zones::default(),
            capacity: Resources { cpu_milli: 8_000, memory_bytes: 16 << 30 },
            nodes: Vec::new(),
            skew_ms: 0,
            drift_ppm: 0,
            forget: None,
            rebalance: 0,
            service_network: None,
            sites: None,
            waves: None,
            network: Conditions::default(),
            services: Vec::new(),
            timeline: Vec::new(),
            churn: None,
            load: Vec::new(),
            settle: 0,
            end: 0,
            limits: Limits::default(),
            may_miss: false,
            recorded: None,
        };
        Self { scenario, seed: 1, now: 0, wrong: None }
    }

    fn ok_or_record<T>(&mut self, read: Result<T, String>) -> Option<T> {
        read.map_err(|text| self.wrong.get_or_insert(text).clone()).ok()
    }

    /// Sets the seed.
    #[must_use]
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Sets how the cluster starts.
    #[must_use]
    pub const fn start(mut self, start: Start) -> Self {
        self.scenario.start = start;
        self
    }

    /// Sets the maximum clock skew in milliseconds, and the maximum drift in parts per million.
    #[must_use]
    pub const fn clocks(mut self, skew_ms: u64, drift_ppm: u64) -> Self {
        self.scenario.skew_ms = skew_ms;
        self.scenario.drift_ppm = drift_ppm;
        self
    }

    /// Sets how many replicas per minute a new or returned host takes from fuller ones.
    #[must_use]
    pub const fn rebalance(mut self, a_minute: u32) -> Self {
        self.scenario.rebalance = a_minute;
        self
    }

    /// Sets how long a node may be absent before it is forgotten.
    #[must_use]
    pub fn forget(mut self, after: &str) -> Self {
        if let Some(after) = self.ok_or_record(read_time(after)) {
            self.scenario.forget = Some(after);
        }
        self
    }

    /// Sets the zones, as in a scenario file: `{count: 3, latency: metro}`.
    #[must_use]
    pub fn zones(mut self, text: &str) -> Self {
        if let Some(zones) = self.ok_or_record(read_zones(text)) {
            self.scenario.zones = zones;
        }
        self
    }

    /// Sets the capacity of each host.
    #[must_use]
    pub const fn capacity(mut self, cpu_milli: u64, memory_mib: u64) -> Self {
        self.scenario.capacity = Resources { cpu_milli, memory_bytes: memory_mib << 20 };
        self
    }

    /// Adds a group of hosts, as in a scenario file: `{count: 3, zone: a}`.
    #[must_use]
    pub fn node(mut self, line: &str) -> Self {
        if let Some(node) = self.ok_or_record(read_node(line, self.scenario.capacity)) {
            self.scenario.nodes.push(node);
        }
        self
    }

    /// Adds a service to the stack, as in a scenario file: `{name: web, replicas: 3}`.
    #[must_use]
    pub fn service(mut self, line: &str) -> Self {
        if let Some(service) = self.ok_or_record(read_service(line)) {
            self.scenario.services.push(service);
        }
        self
    }

    /// Sets the limits, as in a scenario file: `{left-out: 2}`.
    #[must_use]
    pub fn limits(mut self, text: &str) -> Self {
        if let Some(limits) = self.ok_or_record(read_limits(text)) {
            self.scenario.limits = limits;
        }
        self
    }

    /// Allows faults without effect, for stories that test a refusal.
    #[must_use]
    pub fn faults_may_miss(mut self) -> Self {
        self.scenario.may_miss = true;
        self
    }

    /// Deploys in waves, such as `{first: 2, wait: 5s}`: to `first` hosts, then to the rest after a healthy `wait`.
    #[must_use]
    pub fn waves(mut self, text: &str) -> Self {
        let waves = read_waves(text);
        self.scenario.waves = self.ok_or_record(waves);
        self
    }

    /// Turns the service network on: `{lans: 2, public: [0]}`.
    #[must_use]
    pub fn service_network(mut self, text: &str) -> Self {
        let network = read_service_network(text);
        self.scenario.service_network = self.ok_or_record(network);
        self
    }

    /// Puts the hosts at sites: `{list: [{kind: public, hosts: [0]}, {kind: nat}]}`.
    #[must_use]
    pub fn sites(mut self, text: &str) -> Self {
        let sites = read_sites(text);
        self.scenario.sites = self.ok_or_record(sites);
        self
    }

    /// Sets the network conditions from the current time on: `{latency: metro, loss: 10%}`.
    #[must_use]
    pub fn network(mut self, text: &str) -> Self {
        let Some(conditions) = self.ok_or_record(read_conditions(text, &Conditions::default())) else { return self };
        if self.scenario.timeline.is_empty() && self.now == 0 {
            self.scenario.network = conditions;
            return self;
        }
        self.add_step(Action::Network(conditions))
    }

    /// Sets the time of the following steps.
    #[must_use]
    pub fn at(mut self, moment: &str) -> Self {
        if let Some(now) = self.ok_or_record(read_time(moment)) {
            self.now = now;
        }
        self
    }

    fn add_step(mut self, action: Action) -> Self {
        self.scenario.timeline.push(Step { at: self.now, action });
        self
    }

    /// Deploys the stack at these nodes.
    #[must_use]
    pub fn deploy(self, deployment: impl Into<Deployment>) -> Self {
        let Deployment(hosts, files) = deployment.into();
        self.add_step(Action::Deploy { at: Target::Hosts(hosts), files })
    }

    /// Scales a service at these nodes.
    #[must_use]
    pub fn scale(self, service: &str, replicas: u32, at: impl Into<Vec<HostNo>>) -> Self {
        let service = service.to_owned();
        let replicas = Count::Fixed(replicas);
        self.add_step(Action::Scale { service, replicas, at: Target::Hosts(at.into()) })
    }

    /// Sends a rollout command for a service to these nodes.
    #[must_use]
    pub fn rollout(self, service: &str, order: RolloutCommand, at: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::Rollout { service: service.to_owned(), order, at: Target::Hosts(at.into()) })
    }

    /// Removes the stack at these nodes.
    #[must_use]
    pub fn remove(self, at: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::Remove { at: Target::Hosts(at.into()) })
    }

    /// Deploys a stack that makes handlers panic, at these nodes.
    #[must_use]
    pub fn poison(self, place: PoisonStage, at: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::Poison { at: Target::Hosts(at.into()), place, first: None })
    }

    /// Deploys a stack that makes handlers panic, with a first wave of `first` nodes.
    #[must_use]
    pub fn poison_in_waves(self, place: PoisonStage, first: u32, at: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::Poison { at: Target::Hosts(at.into()), place, first: Some(first) })
    }

    /// Starts a program at each of these nodes that writes `kib` KiB in a loop.
    #[must_use]
    pub fn write_loop(self, at: impl Into<Vec<HostNo>>, time: Nanos, every: Nanos, kib: u32) -> Self {
        self.add_step(Action::WriteLoop { at: Target::Hosts(at.into()), time, every, kib })
    }

    /// Gives these nodes an order, such as a drain or a taint.
    #[must_use]
    pub fn order(self, how: Order, hosts: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::Order { how, hosts: Target::Hosts(hosts.into()) })
    }

    /// Crashes these hosts, their agents or their processes. With [`some`], it crashes random processes anywhere.
    #[must_use]
    pub fn crash(self, what: Crash, hosts: impl Into<Target>) -> Self {
        self.add_step(Action::Crash { what, hosts: hosts.into() })
    }

    /// Restarts crashed hosts or agents.
    #[must_use]
    pub fn restart(self, disk: DiskState, hosts: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::Restart { hosts: Some(Target::Hosts(hosts.into())), disk, version: None })
    }

    /// Restarts crashed hosts or agents with their disks intact, at this wire version.
    #[must_use]
    pub fn restart_as(self, version: WireVersion, hosts: impl Into<Vec<HostNo>>) -> Self {
        let hosts = Some(Target::Hosts(hosts.into()));
        self.add_step(Action::Restart { hosts, disk: DiskState::Kept, version: Some(version) })
    }

    /// Applies a network fault to these hosts.
    #[must_use]
    pub fn cut(self, how: Cut, hosts: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::Cut { how, hosts: Target::Hosts(hosts.into()) })
    }

    /// Ends the cuts of these hosts, or all cuts if the list is empty.
    #[must_use]
    pub fn heal(self, hosts: impl Into<Vec<HostNo>>) -> Self {
        let hosts = hosts.into();
        self.add_step(Action::Heal((!hosts.is_empty()).then_some(Target::Hosts(hosts))))
    }

    /// Applies a disk, clock, CPU or driver fault to these hosts.
    #[must_use]
    pub fn inject(self, how: HostFault, hosts: impl Into<Vec<HostNo>>) -> Self {
        self.add_step(Action::HostFault { how, hosts: Target::Hosts(hosts.into()) })
    }

    /// Runs the story. From the current time on, only the `core` hosts run; an empty list means all hosts. They must
    /// satisfy every invariant within the given time, and from then on.
    ///
    /// # Errors
    /// The violations of the run, or a parse error in the story.
    pub fn settle(self, within: &str, core: impl Into<Vec<HostNo>>) -> Result<(), String> {
        finish(self.create_world(within, core.into())?)
    }

    /// Runs the story as [`Self::settle`] does, and shows the world to `watch` every `pause`.
    #[cfg(test)]
    pub(crate) fn settle_watched(
        self,
        within: &str,
        core: Vec<HostNo>,
        pause: Nanos,
        mut watch: impl FnMut(&World) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut world = self.create_world(within, core)?;
        while world.now + pause < world.scenario.end {
            world.advance(pause);
            watch(&world)?;
        }
        finish(world)
    }

    fn create_world(mut self, within: &str, core: Vec<HostNo>) -> Result<World, String> {
        if !core.is_empty() {
            self = self.add_step(Action::Calm { core: Target::Hosts(core) });
        }
        let Some(within) = self.ok_or_record(read_time(within)) else { return Err(self.wrong.unwrap_or_default()) };
        if let Some(wrong) = self.wrong {
            return Err(wrong);
        }
        self.scenario.settle = within;
        self.scenario.end = self.scenario.quiet_from().max(self.now) + within + AFTER;
        Ok(World::new(Arc::new(self.scenario), Seed(self.seed)))
    }

    /// Runs the story up to its present time, for a test that looks at the world then.
    #[cfg(test)]
    pub(crate) fn run_so_far(mut self) -> World {
        assert_eq!(self.wrong, None);
        self.scenario.settle = self.now;
        self.scenario.end = self.now;
        let mut world = World::new(Arc::new(self.scenario), Seed(self.seed));
        world.run();
        world
    }
}

/// Runs a world to its end, and returns its violations.
fn finish(mut world: World) -> Result<(), String> {
    world.run();
    let broken: Vec<String> = world.checks.violations.iter().map(|v| format!("{} {}", v.invariant, v.detail)).collect();
    if broken.is_empty() { Ok(()) } else { Err(broken.join("\n")) }
}

/// Prints a scenario as a story, in the form of a test function.
#[must_use]
pub fn tell(scenario: &Scenario) -> String {
    let mut lines = vec![format!("Story::cluster({})", scenario.hosts)];
    let mut say = |line: String| lines.push(format!("    .{line}"));
    if let Some(Recorded { seed, .. }) = &scenario.recorded {
        say(format!("seed({seed})"));
    }
    match scenario.start {
        Start::Warm => {}
        plain @ (Start::Joined | Start::Running) => say(format!("start(Start::{plain:?})")),
        Start::Cold { within } => say(format!("start(Start::Cold {{ within: ms({}) }})", within / MS)),
    }
    if (scenario.skew_ms, scenario.drift_ppm) != (0, 0) {
        say(format!("clocks({}, {})", scenario.skew_ms, scenario.drift_ppm));
    }
    if scenario.zones != Zones::default() {
        say(format!("zones({:?})", scenario.zones.text()));
    }
    let usual = Resources { cpu_milli: 8_000, memory_bytes: 16 << 30 };
    if scenario.capacity != usual {
        say(format!("capacity({}, {})", scenario.capacity.cpu_milli, scenario.capacity.memory_bytes >> 20));
    }
    scenario.nodes.iter().for_each(|line| say(format!("node({:?})", line.text())));
    scenario.services.iter().for_each(|line| say(format!("service({:?})", service_line(line))));
    if let Some(network) = &scenario.service_network {
        say(format!("service_network({:?})", network.text()));
    }
    if let Some(sites) = &scenario.sites {
        say(format!("sites({:?})", sites.text()));
    }
    if let Some(waves) = &scenario.waves {
        say(format!("waves({:?})", waves.text()));
    }
    if scenario.limits != Limits::default() {
        say(format!("limits({:?})", scenario.limits.text()));
    }
    if scenario.network != Conditions::default() {
        say(format!("network({:?})", conditions_text(&scenario.network)));
    }
    let mut core = Vec::new();
    for Step { at, action } in &scenario.timeline {
        let words = match action {
            Action::Calm { core: Target::Hosts(hosts) } => {
                core.clone_from(hosts);
                say(format!("at({:?})", time(*at)));
                continue;
            }
            action => verb(action),
        };
        say(format!("at({:?}).{words}", time(*at)));
    }
    say(format!("settle({:?}, {core:?})", time(scenario.settle)));
    let body: String = lines.iter().map(|line| format!("    {line}\n")).collect();
    let breaks = scenario.recorded.as_ref().map_or_else(Vec::new, |recorded| recorded.breaks.clone());
    let name = breaks.first().map_or("holds", String::as_str).replace('-', "_");
    format!("#[test]\nfn story_of_{name}() -> Result<(), String> {{\n{body}}}\n")
}

fn verb(action: &Action) -> String {
    let hosts = |target: &Target| match target {
        Target::Hosts(hosts) => format!("{hosts:?}"),
        Target::Count(Count::Fixed(number)) => format!("some({number})"),
        drawn => format!("{drawn:?}"),
    };
    match action {
        Action::Deploy { at, files: Files::Different } => format!("deploy({})", hosts(at)),
        Action::Deploy { at, files: Files::Same } => format!("deploy(Same({}))", hosts(at)),
        Action::Scale { service, replicas, at } => {
            let Count::Fixed(replicas) = replicas else { return format!("scale({service:?}, {replicas:?})") };
            format!("scale({service:?}, {replicas}, {})", hosts(at))
        }
        Action::Rollout { service, order, at } => {
            format!("rollout({service:?}, RolloutCommand::{order:?}, {})", hosts(at))
        }
        Action::Remove { at } => format!("remove({})", hosts(at)),
        Action::Order { how, hosts: of } => format!("order({}, {})", order(how), hosts(of)),
        Action::Poison { at, place, first: None } => format!("poison(PoisonStage::{place:?}, {})", hosts(at)),
        Action::Poison { at, place, first: Some(first) } => {
            format!("poison_in_waves(PoisonStage::{place:?}, {first}, {})", hosts(at))
        }
        Action::WriteLoop { at, time, every, kib } => {
            format!("write_loop({}, ms({}), ms({}), {kib})", hosts(at), time / MS, every / MS)
        }
        Action::Crash { what: Crash::Rolling { within, down, version }, hosts: of } => {
            let within = within / MS;
            let down = down / MS;
            let hosts = hosts(of);
            let version = version.map_or_else(|| "None".to_owned(), |version| format!("Some({})", wire(version)));
            format!("crash(Crash::Rolling {{ within: ms({within}), down: ms({down}), version: {version} }}, {hosts})")
        }
        Action::Crash { what, hosts: of } => format!("crash(Crash::{what:?}, {})", hosts(of)),
        Action::Restart { hosts: of, disk: DiskState::Kept, version: Some(version) } => {
            format!("restart_as({}, {})", wire(*version), of.as_ref().map_or_else(|| "[]".to_owned(), hosts))
        }
        Action::Restart { hosts: of, disk, version: _ } => {
            format!("restart(DiskState::{disk:?}, {})", of.as_ref().map_or_else(|| "[]".to_owned(), hosts))
        }
        Action::Cut { how, hosts: of } => format!("cut({}, {})", cut(*how), hosts(of)),
        Action::Heal(of) => format!("heal({})", of.as_ref().map_or_else(|| "[]".to_owned(), hosts)),
        Action::Network(conditions) => format!("network({:?})", conditions_text(conditions)),
        Action::HostFault { how, hosts: of } => format!("inject({}, {})", host_fault(*how), hosts(of)),
        Action::Calm { core } => format!("settle({})", hosts(core)),
    }
}

fn order(how: &Order) -> String {
    match how {
        Order::Drain(Some(deadline)) => format!("Order::Drain(Some(ms({})))", deadline / MS),
        Order::Taint(effect) => format!("Order::Taint(TaintEffect::{effect:?})"),
        Order::Label(label) => format!("Order::Label({label:?}.to_owned())"),
        Order::Data(how) => format!("Order::Data(crate::scenario::DataOrder::{how:?})"),
        plain => format!("Order::{plain:?}"),
    }
}

const fn wire(version: WireVersion) -> &'static str {
    if version.0 == WireVersion::NEXT.0 { "WireVersion::NEXT" } else { "WireVersion::CURRENT" }
}

fn cut(how: Cut) -> String {
    match how {
        Cut::Lossy(loss) => format!("Cut::Lossy(percent({}))", u64::from(loss.num) * 100 / u64::from(loss.den.max(1))),
        Cut::FlipFlop { on, off, times } => {
            format!("Cut::FlipFlop {{ on: ms({}), off: ms({}), times: {times} }}", on / MS, off / MS)
        }
        Cut::Swizzle { within } => format!("Cut::Swizzle {{ within: ms({}) }}", within / MS),
        plain => format!("Cut::{plain:?}"),
    }
}

fn host_fault(how: HostFault) -> String {
    match how {
        HostFault::SlowDisk(by) => format!("HostFault::SlowDisk(ms({}))", by / MS),
        HostFault::Pause(time) => format!("HostFault::Pause(ms({}))", time / MS),
        HostFault::Suspend(time) => format!("HostFault::Suspend(ms({}))", time / MS),
        HostFault::HangDrivers(time) => format!("HostFault::HangDrivers(ms({}))", time / MS),
        HostFault::LoseCommands(time) => format!("HostFault::LoseCommands(ms({}))", time / MS),
        plain => format!("HostFault::{plain:?}"),
    }
}
