//! Generates an ordinary application and a small cluster from a seed, and pulls the plugs of two hosts in turn. The
//! checker of [forecasts](crate::check::forecasts) compares each loss with what `whatif` has said about it.

use dunlin_gossip::rng::{Ratio, Rng, Seed};

use crate::scenario::{Scenario, parse};

/// The name of the scenario.
pub(crate) const NAME: &str = "random-stacks";
/// The description in scenario listings.
pub(crate) const ABOUT: &str =
    "every seed draws a Compose file and a few hosts; each loss of a host must end as `whatif` said";

const SERVICE_NAMES: [&str; 6] = ["one", "two", "three", "four", "five", "six"];

/// The part that a service plays in its application.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// One or more replicas without data.
    Stateless,
    /// One replica with a volume.
    Database,
    Global,
    /// A service with `restart: no` that ends by itself.
    OneShot,
    Job,
}

impl Kind {
    const fn ends(self) -> bool {
        matches!(self, Self::OneShot | Self::Job)
    }
}

/// The choices of one seed.
struct Draw {
    rng: Rng,
    /// True if reservations can fill the hosts.
    is_tight: bool,
    /// True if each host is a site of its own with a public address, so that routes have public names.
    is_public: bool,
    /// The services that have been drawn so far.
    services: Vec<(&'static str, Kind)>,
}

/// Generates the scenario of a seed. It has two to five hosts, and no more than `most_hosts` unless that is one.
#[must_use]
pub(crate) fn draw(seed: u64, most_hosts: u32) -> Scenario {
    let mut rng = Seed(seed).split(NAME).rng();
    let is_tight = rng.chance(Ratio::percent(60));
    let is_public = rng.chance(Ratio::percent(25));
    let mut draw = Draw { rng, is_tight, is_public, services: Vec::new() };
    let hosts = draw.pick(&[2, 3, 3, 3, 4, 5]).min(most_hosts.max(2));

    let mut lines = vec![format!("name: {NAME}"), format!("about: drawn by seed {seed}"), "start: joined".to_owned()];
    lines.extend(draw.hosts(hosts));
    lines.extend(draw.compose());
    lines.extend(draw.timeline(hosts));
    let text = lines.join("\n");
    parse(NAME, &text).unwrap_or_else(|error| unreachable!("each drawn scenario is valid: {error}\n{text}"))
}

impl Draw {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *self.rng.pick(from).unwrap_or_else(|| unreachable!("each list of choices has one"))
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.chance(Ratio::percent(percent))
    }

    /// Picks one of the services so far whose kind passes a test.
    fn pick_earlier(&mut self, is_wanted: impl Fn(Kind) -> bool) -> Option<(&'static str, Kind)> {
        let wanted: Vec<(&str, Kind)> = self.services.iter().copied().filter(|(_, kind)| is_wanted(*kind)).collect();
        self.rng.pick(&wanted).copied()
    }

    fn hosts(&mut self, hosts: u32) -> Vec<String> {
        let mut lines = vec!["nodes:".to_owned()];
        for no in 0..hosts {
            let cpu = if self.is_tight { self.pick(&[1_500, 2_000, 3_000]) } else { 16_000 };
            let disk = if no == 0 { "ssd" } else { self.pick(&["ssd", "hdd"]) };
            let rack = no % 2;
            lines.push(format!("  - {{count: 1, cpu-milli: {cpu}, labels: {{disk: {disk}, rack: r{rack}}}}}"));
        }
        if self.is_public {
            let sites: Vec<String> = (0..hosts).map(|no| format!("{{kind: public, hosts: [{no}]}}")).collect();
            lines.push(format!("sites: {{latency: [15ms], list: [{}]}}", sites.join(", ")));
            lines.push("service-network: {}".to_owned());
        }
        lines
    }

    fn compose(&mut self) -> Vec<String> {
        use Kind::{Database, Global, Job, OneShot, Stateless};
        let mut lines = ["compose:", "  text: |", "    services:"].map(str::to_owned).to_vec();
        let count = self.pick(&[2, 3, 4, 5, 6]);
        for name in SERVICE_NAMES.into_iter().take(count) {
            let kind =
                self.pick(&[Stateless, Stateless, Stateless, Stateless, Database, Database, Global, OneShot, Job]);
            lines.push(format!("      {name}: {{{}}}", self.service(name, kind).join(", ")));
            self.services.push((name, kind));
        }

        let databases = self.services.iter().filter(|(_, kind)| *kind == Database);
        let volumes: Vec<String> = databases.map(|(name, _)| format!("{name}: {{}}")).collect();
        lines.push(format!("    volumes: {{{}}}", volumes.join(", ")));
        let ending = self.services.iter().filter(|(_, kind)| kind.ends());
        let processes: Vec<String> = ending.map(|(name, _)| format!("{name}: {{finish-after: 2s}}")).collect();
        lines.push(format!("  processes: {{{}}}", processes.join(", ")));
        lines
    }

    /// The keys of a service in its Compose file.
    fn service(&mut self, name: &str, kind: Kind) -> Vec<String> {
        let mut keys = vec![format!("image: {name}"), format!("deploy: {{{}}}", self.deploy(kind).join(", "))];
        match kind {
            Kind::Database => keys.push(format!("volumes: ['{name}:/data']")),
            Kind::OneShot => keys.push("restart: 'no'".to_owned()),
            Kind::Stateless | Kind::Global | Kind::Job => {}
        }
        if !kind.ends() {
            keys.push("restart: always, healthcheck: {test: check, interval: 2s}".to_owned());
            keys.push(format!("x-dunlin: {{{}}}", self.extension(name, kind).join(", ")));
            if !self.is_public && self.chance(8) {
                keys.push("ports: ['8080:80']".to_owned());
            }
        } else if self.chance(50)
            && let Some((database, _)) = self.pick_earlier(|kind| kind == Kind::Database)
        {
            keys.push(format!("volumes: ['{database}:/data']"));
        }

        if self.chance(50)
            && let Some((first, kind)) = self.pick_earlier(|_| true)
        {
            let condition = if kind.ends() { "completed_successfully" } else { self.pick(&["started", "healthy"]) };
            keys.push(format!("depends_on: {{{first}: {{condition: service_{condition}}}}}"));
        }
        keys
    }

    /// The keys under a service's `deploy`.
    fn deploy(&mut self, kind: Kind) -> Vec<String> {
        let mut keys = Vec::new();
        match kind {
            Kind::Stateless => keys.push(format!("replicas: {}", self.pick(&[1, 1, 1, 2, 3]))),
            Kind::Global => keys.push("mode: global".to_owned()),
            Kind::Job => keys.push("mode: replicated-job".to_owned()),
            Kind::Database | Kind::OneShot => {}
        }
        let cpus = if kind.ends() || kind == Kind::Global { "0.25" } else { self.pick(&["0.25", "0.5", "1", "1"]) };
        keys.push(format!("resources: {{reservations: {{cpus: '{cpus}'}}}}"));

        if !kind.ends() && self.chance(15) {
            keys.push("placement: {constraints: [node.labels.disk == ssd]}".to_owned());
        } else if kind == Kind::Stateless && self.chance(15) {
            keys.push("placement: {max_replicas_per_node: 1}".to_owned());
        }
        keys
    }

    /// The keys under `x-dunlin` of a service that keeps running.
    fn extension(&mut self, name: &str, kind: Kind) -> Vec<String> {
        let mut keys = Vec::new();
        if self.chance(30)
            && let Some((other, _)) = self.pick_earlier(|kind| !kind.ends())
        {
            let rule = self.pick(&["", "", ", label: rack", ", anti: true", ", anti: true, label: rack"]);
            keys.push(format!("affinity: [{{service: {other}{rule}}}]"));
        }
        if kind == Kind::Stateless && self.chance(10) {
            keys.push("max_skew: {rack: 1}".to_owned());
        }
        if self.is_tight && self.chance(25) {
            keys.push(format!("priority: {}", self.pick(&[1, 2])));
        }
        if kind == Kind::Stateless && self.chance(10) {
            keys.push("partition: majority".to_owned());
        }
        if self.is_public && self.chance(40) {
            keys.push(format!("http: {{host: {name}.in.example.com, port: 80}}"));
        }
        keys
    }

    /// The second loss comes once the first host is no longer held down, and its copies are current again.
    fn timeline(&mut self, hosts: u32) -> Vec<String> {
        let mut steps = vec![(3, "deploy: ".to_owned())];
        if self.is_public {
            steps.push((4, "add-public-zone: [0]".to_owned()));
        }
        let protection = self.pick(&[None, Some("protect"), Some("fail-over"), Some("fail-over"), Some("fail-over")]);
        steps.extend(protection.map(|order| (20, format!("{order}: [0]"))));
        if self.chance(10) {
            steps.push((25, format!("cordon: [{}]", self.rng.below(u64::from(hosts)))));
        }
        for at in [70, 210] {
            steps.push((at, format!("pull-plug: [{}]", self.rng.below(u64::from(hosts)))));
            steps.push((at + 52, "restart: kept-disk".to_owned()));
        }
        // The end of a run demands that data with failover is armed, but a standby may lack the room for that.
        steps.extend(protection.map(|_| (265, "protect: [0]".to_owned())));

        let mut lines = vec!["timeline:".to_owned()];
        lines.extend(steps.into_iter().map(|(at, action)| format!("  - {{at: {at}s, {action}}}")));
        lines.extend(["settle: 70s", "end: 340s", "faults-may-miss: true"].map(str::to_owned));
        lines
    }
}
