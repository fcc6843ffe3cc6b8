//! Measures the things on a host that could grow with age, and limits their growth.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::until;

/// The highest value that a quantity may reach.
#[derive(Clone, Copy)]
enum Limit {
    /// A bound from the manual, which a short run does not reach.
    Fixed(u64),
    /// Its early value and this much more.
    Slack(u64),
    /// Its value once the agent's bounded tables are full, some KiB, and some more for each later update and job run.
    /// No run outlasts their audit entries and tombstones. A run that ends before the tables are full has no limit.
    Records { base: u64, each: u64 },
}

/// Something that could grow.
struct Quantity {
    name: &'static str,
    /// A script that prints its value.
    script: &'static str,
    limit: Limit,
}

/// How long the chores of the hosts get to bring them within the limits.
const SETTLE_WITHIN: Duration = Duration::from_secs(300);

/// Defines the functions of the scripts. A command that fails also fails its pipe, so that it cannot read as 0.
const FUNCTIONS: &str = r#"set -euo pipefail; shopt -s inherit_errexit
count() { awk "$1 { n++ } END { print n + 0 }"; }
replicas() { docker ps --all --format '{{.Label "dunlin.replica"}}'; }
processes() { pgrep --full '^[^ ]*dunlin '; }
"#;

const MEMORY: &str =
    "for id in $(processes); do cat /proc/$id/status; done | awk '/^RssAnon/ { n += $2 } END { print n }'";

/// Prints the KiB of each process of dunlin, and of the data directory.
const USAGE: &str = r#"for id in $(processes); do
  printf '%s %s, ' "$(tr '\0' '\n' </proc/$id/cmdline | sed -n 2p)" "$(awk '/^RssAnon/ { print $2 }' /proc/$id/status)"
done; echo data directory "$(du -sk /var/lib/dunlin | cut -f1)""#;

/// A slack is below the ten updates of one round, so that even a short run finds a leak of one object in each.
const QUANTITIES: [Quantity; 15] = [
    Quantity { name: "memory of dunlin, KiB", script: MEMORY, limit: Limit::Records { base: 4_096, each: 4 } },
    Quantity { name: "processes of dunlin", script: "processes | wc -l", limit: Limit::Slack(0) },
    Quantity {
        name: "open files of dunlin",
        script: "for id in $(processes); do ls /proc/$id/fd; done | wc -l",
        limit: Limit::Slack(6),
    },
    Quantity {
        name: "data directory, KiB",
        script: "du -sk /var/lib/dunlin | cut -f1",
        limit: Limit::Records { base: 1_024, each: 2 },
    },
    Quantity {
        name: "its files, without allocations",
        script: "find /var/lib/dunlin -name allocs -prune -o -print | wc -l",
        limit: Limit::Slack(2),
    },
    // The logs of 64 allocations stay.
    Quantity {
        name: "folders of removed containers",
        script: "ids=$(docker ps --all --format '{{.Label \"dunlin.alloc\"}}'); ls /var/lib/dunlin/allocs |
                 awk -v ids=\"$ids\" '!index(ids, $0)' | wc -l",
        limit: Limit::Fixed(64),
    },
    // Early on, the hosts do not have all the images and containers that they keep.
    Quantity { name: "disk, MiB", script: "df -m --output=used / | tail -1", limit: Limit::Slack(64) },
    Quantity { name: "mounts", script: "wc -l </proc/1/mounts", limit: Limit::Slack(0) },
    Quantity {
        name: "interfaces and routes",
        script: "{ ip -o link && ip route && ip rule; } | wc -l",
        limit: Limit::Slack(2),
    },
    Quantity {
        name: "firewall rules and set elements",
        script: "{ nft list ruleset && iptables-legacy-save; } | tr , '\\n' | wc -l",
        limit: Limit::Slack(6),
    },
    Quantity {
        name: "containers of kept runs",
        script: "replicas | count '/^(kept|cron)\\//'",
        limit: Limit::Fixed(64),
    },
    Quantity { name: "other containers", script: "replicas | count '!/^(kept|cron)\\//'", limit: Limit::Fixed(2) },
    // Two services keep ten earlier revisions each, and the jobs use busybox.
    Quantity { name: "images", script: "docker images --all --quiet | sort -u | wc -l", limit: Limit::Fixed(23) },
    Quantity { name: "volumes", script: "docker volume ls --quiet | wc -l", limit: Limit::Fixed(2) },
    Quantity { name: "networks", script: "docker network ls --quiet | wc -l", limit: Limit::Slack(1) },
];

/// A value for each of the [`QUANTITIES`] on one host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Figures([u64; QUANTITIES.len()]);

impl Figures {
    /// Fails if a file vanishes under a script. With `needs_rest`, it also fails unless just the two services run.
    fn measure(host: &Machine, needs_rest: bool) -> Result<Self, String> {
        let check_rest = || match run_script(host, "docker ps --quiet --filter label=dunlin.replica | wc -l")? {
            count if needs_rest && count != 2 => Err(format!("{} runs {count} containers", host.name)),
            _ => Ok(()),
        };
        check_rest()?;
        let mut values = [0; QUANTITIES.len()];
        for (value, quantity) in values.iter_mut().zip(&QUANTITIES) {
            *value = run_script(host, quantity.script)?;
        }
        check_rest()?;
        Ok(Self(values))
    }

    /// The limits for the end of the run, which comes this many updates and job runs after the figures in `warm`.
    pub(super) fn limit_growth(&self, warm: Option<&Self>, operations: u64) -> Self {
        Self(std::array::from_fn(|index| match QUANTITIES[index].limit {
            Limit::Fixed(limit) => limit,
            Limit::Slack(slack) => self.0[index] + slack,
            Limit::Records { base, each } => warm.map_or(u64::MAX, |warm| warm.0[index] + base + each * operations),
        }))
    }
}

fn run_script(host: &Machine, script: &str) -> Result<u64, String> {
    let output = host.run("bash", &["-c", &format!("{FUNCTIONS}{script}")]);
    let output = output.map_err(|why| format!("{}: {script}: {why}", host.name))?;
    output.trim().parse().map_err(|_| format!("{}: {script} printed {output:?}", host.name))
}

/// Describes the memory of each process of dunlin on a host, without its program, and the size of the data directory.
pub(super) fn describe_usage(host: &Machine) -> String {
    host.run("bash", &["-c", &format!("{FUNCTIONS}{USAGE}")]).unwrap_or_else(|output| output).trim().to_owned()
}

/// Measures all hosts once their chores have brought them within the limits, or have had five minutes for that.
/// Without `limits`, only the fixed ones count.
pub(super) fn measure_settled(site: &Site, limits: Option<&[Figures]>) -> Vec<Figures> {
    let began = Instant::now();
    until("the hosts at rest", 8 * TIMEOUT, || {
        let is_late = began.elapsed() >= SETTLE_WITHIN;
        let found = site.hosts.iter().map(|host| Figures::measure(host, !is_late)).collect::<Result<Vec<_>, _>>()?;
        let own: Vec<Figures> = found.iter().map(|figures| figures.limit_growth(None, 0)).collect();
        let excesses = list_excesses(&found, limits.unwrap_or(&own));
        if excesses.is_empty() || is_late { Ok(found) } else { Err(excesses.join("\n")) }
    })
}

/// Describes each value that is above its limit.
pub(super) fn list_excesses(hosts: &[Figures], limits: &[Figures]) -> Vec<String> {
    let mut excesses = Vec::new();
    for (number, (figures, limits)) in (1..).zip(hosts.iter().zip(limits)) {
        for ((value, limit), quantity) in figures.0.iter().zip(&limits.0).zip(&QUANTITIES) {
            if value > limit {
                excesses.push(format!("h{number}: {} is {value}, above {limit}", quantity.name));
            }
        }
    }
    excesses
}

/// A Markdown table with a row for each quantity.
pub(super) fn format_table(early: &[Figures], late: &[Figures], limits: &[Figures]) -> String {
    let mut table = String::from("| | h1, which never reboots | h2 | h3 |\n|---|---|---|---|");
    for (index, quantity) in QUANTITIES.iter().enumerate() {
        write!(table, "\n| {} |", quantity.name).expect("a string");
        for ((early, late), limits) in early.iter().zip(late).zip(limits) {
            let limit = if limits.0[index] == u64::MAX { "none".to_owned() } else { limits.0[index].to_string() };
            write!(table, " {} → {} ({limit}) |", early.0[index], late.0[index]).expect("a string");
        }
    }
    table
}
