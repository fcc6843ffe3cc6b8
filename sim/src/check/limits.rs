//! Checks the measurements of a run against the scenario's `limits`, at its end.

use super::{p3_crons, p7_share};
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::trace::measure::seconds;
use crate::trace::scope::TimeSpan;
use crate::world::World;
use crate::world::net::HostNo;

/// The highest count of leftover records on any agent, and the host that has it.
fn remains(world: &World) -> Option<(u64, HostNo)> {
    let exists = |node| world.by_id.contains_key(&node);
    world.checked_hosts().filter_map(|host| Some((node_view::remains(host.node.get()?, exists), host.no))).max()
}

impl World {
    /// How often the running agents have renewed their identities.
    pub(crate) fn renewals(&self) -> u64 {
        self.hosts.iter().filter_map(|host| host.node.get()).map(|node| node.gossip().renewals()).sum()
    }
}

/// An example of what a limit counts: its subjects and its description.
type Example = (Subjects, String);

/// The counts that are taken at the end of the run, each with its name and an example.
fn counted_now(world: &World) -> [(&'static str, u64, Option<Example>); 5] {
    let limits = world.scenario.limits;
    let on = |no: HostNo| (Subjects::of_hosts([no]), format!("host {no}"));
    let renewed = world.hosts.iter().filter_map(|host| Some((host.node.get()?.gossip().renewals(), host.no)));
    // This reads every record of every agent, so it runs only if the scenario sets the limit.
    let remains = limits.remains.and_then(|_| remains(world));
    let left_out: Vec<HostNo> = world.hosts.iter().filter(|host| !host.skip.is_empty()).map(|host| host.no).collect();
    let unbalanced = limits.unbalanced.map_or_else(Vec::new, |_| p7_share::unbalanced(world));
    let lost = if limits.lost_runs.is_some() { p3_crons::lost(world) } else { Vec::new() };
    let run = |replica| (Subjects::of_replica(replica, []), format!("{replica}: {}", world.truth.last_events(replica)));
    [
        ("renewals", world.renewals(), renewed.max().map(|(_, no)| on(no))),
        ("remains", remains.map_or(0, |(most, _)| most), remains.map(|(_, no)| on(no))),
        ("left-out", left_out.len() as u64, left_out.first().copied().map(on)),
        ("unshared", unbalanced.len() as u64, unbalanced.first().copied().map(on)),
        ("lost-runs", lost.len() as u64, lost.first().map(run)),
    ]
}

/// Returns one violation for each exceeded limit, with the time of its worst case.
pub(super) fn check(world: &mut World) -> Vec<(Subjects, String, TimeSpan)> {
    let limits = world.scenario.limits;
    let hosts = world.scenario.hosts;
    let now = world.now;
    let ends = counted_now(world);
    let figures = &mut world.truth.figures;
    for (name, _, example) in &ends {
        if let Some((about, what)) = example {
            figures.record_case(name, now, about.clone(), what);
        }
    }
    let [renewals, remains, left_out, unbalanced, lost_runs] = ends.map(|(_, figure, _)| figure);
    let surplus_moves = figures.moves.saturating_sub(figures.moves_minimum);
    let counts = [
        ("false-positives", figures.false_positives, limits.false_positives),
        ("false-suspicions", figures.false_suspicions, limits.false_suspicions),
        ("renewals", renewals, limits.renewals),
        ("surplus-moves", surplus_moves, limits.surplus_moves),
        ("abandoned", figures.abandoned, limits.abandoned),
        ("outages", figures.outages, limits.outages),
        ("drain-losses", figures.drain_losses, limits.drain_losses),
        ("shares", figures.shares, limits.shares),
        ("hurried", figures.rate_limit_violations, limits.rate_limit_violations),
        ("unshared", unbalanced, limits.unbalanced),
        ("gaps", figures.gaps, limits.gaps),
        ("reruns", figures.reruns, limits.reruns),
        ("crowded", figures.parallelism_violations, limits.parallelism_violations),
        ("overlaps", figures.overlaps, limits.overlaps),
        ("lost-runs", lost_runs, limits.lost_runs),
        ("remains", remains, limits.remains),
        ("left-out", left_out, limits.left_out),
        ("early-signals", figures.early_signals, limits.early_signals),
        ("unsafe-losses", figures.unsafe_losses, limits.unsafe_losses),
        ("resizes", world.loads.values().map(|it| it.count_hourly_resizes()).max().unwrap_or(0), limits.resizes),
    ];
    let times = [
        ("failover", figures.failover.quantile(1, 1), limits.failover),
        ("dark", figures.outage.quantile(1, 1), limits.outage),
        ("duplicate", figures.duplicate.quantile(1, 1), limits.duplicate),
        ("deploy", figures.deploy.quantile(1, 1), limits.deploy),
        ("dns-stale", figures.dns_stale.quantile(1, 1), limits.dns_stale),
        ("overload", world.loads.values().map(|it| it.longest_overload).max(), limits.overload),
    ];
    let counts = counts.into_iter().filter_map(|(name, figure, limit)| {
        let limit = limit.map(|limit| u64::from(limit.among(hosts))).filter(|limit| figure > *limit)?;
        Some((name, format!("{name}: {figure}, where the scenario allows {limit}")))
    });
    let times = times.into_iter().filter_map(|(name, figure, limit)| {
        let (figure, limit) = figure.zip(limit).filter(|(figure, limit)| figure > limit)?;
        Some((name, format!("{name}: {} s, where the scenario allows {} s", seconds(figure), seconds(limit))))
    });
    let violations = counts.chain(times).map(|(name, text)| match figures.cases.get(name) {
        Some(case) => {
            let since = (case.time > 0).then(|| case.at - case.time);
            (case.about.clone().with_topic(name), format!("{text}; {}", case.what), TimeSpan { since, at: case.at })
        }
        None => (Subjects::default().with_topic(name), text, TimeSpan { since: None, at: now }),
    });
    violations.collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use crate::scenario::parse;
    use crate::world::World;

    /// The violations of a run with four small hosts and one timeline step.
    fn broken(services: &str, line: &str, limits: &str) -> Result<Vec<String>, String> {
        let text = format!(
            "name: x\nabout: y\nhosts: 4\nstart: running\ncapacity: {{cpu-milli: 1000, memory: 1GiB}}\nservices: [{services}]\n\
             timeline: [{{at: 10s, {line}}}]\nlimits: {{{limits}}}\nsettle: 30s\nend: 60s\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        world.run();
        Ok(world.checks.violations.into_iter().map(|violation| violation.detail).collect())
    }

    #[test]
    fn outage_starts_when_last_ready_process_is_killed_or_hangs() -> Result<(), String> {
        let one = "{name: web, replicas: 1, ready: 2s}";
        let two = "{name: web, replicas: 2, ready: 2s}";
        for line in ["kill-processes: 1", "hang-processes: 1"] {
            assert_matches!(broken(one, line, "dark: 1s")?.as_slice(), [outage] if outage.contains("; sim/web from 10 s"),
                "{line}");
            assert_eq!(broken(two, line, "dark: 0s")?, Vec::<String>::new(), "{line}: another one is ready");
        }
        Ok(())
    }

    #[test]
    fn write_ends_outage_only_if_service_is_no_longer_wanted() -> Result<(), String> {
        let limits = "failover: 1s, dark: 1s";
        let web = "{name: web, replicas: 1}";
        let after = |write: &str| broken(web, &format!("crash-hosts: 1}}, {{at: 11s, {write}"), limits);
        for write in ["deploy: ", "scale: {service: web, replicas: 2}"] {
            let found = after(write)?;
            let is_whole = |text: &String| text.contains("sim/web.1 from 10 s") || text.contains("sim/web from 10 s");
            assert!(found.len() == 2 && found.iter().all(is_whole), "{write}: {found:?}");
        }
        for write in ["remove: ", "scale: {service: web, replicas: 0}"] {
            assert_eq!(after(write)?, Vec::<String>::new(), "{write}");
        }
        Ok(())
    }

    #[test]
    fn loss_of_all_hosts_exceeds_failover_and_outage_limits() -> Result<(), String> {
        let after = |line: &str| broken("{name: web, replicas: 4}", line, "failover: 20s, dark: 0s");
        let found = after("crash-hosts: 4")?;
        assert!(found.len() == 2 && found.iter().all(|text| text.contains(": 50 s, where")), "{found:?}");
        assert_eq!(after("remove: }, {at: 15s, crash-hosts: 4")?, Vec::<String>::new());
        Ok(())
    }

    #[test]
    fn unfinished_deploy_counts_unless_removed() -> Result<(), String> {
        let web =
            |replicas| format!("{{name: web, replicas: {replicas}, cpu-milli: 600, rollout: {{parallelism: 5}}}}");
        // One replica has no room.
        let found = broken(&web(5), "deploy: ", "deploy: 20s")?;
        assert_matches!(found.as_slice(), [one] if one.contains("deploy: 50 s"), "{found:?}");
        assert_eq!(broken(&web(4), "deploy: ", "deploy: 20s")?, Vec::<String>::new());
        assert_eq!(broken(&web(5), "deploy: }, {at: 11s, remove: ", "deploy: 20s")?, Vec::<String>::new());
        Ok(())
    }

    #[test]
    fn unfinished_failover_counts_unless_replica_is_unwanted() -> Result<(), String> {
        let large = "{name: web, replicas: 4, cpu-milli: 600}, {name: api, replicas: 1}";
        let found = broken(large, "crash-hosts: 1", "failover: 20s")?;
        assert_matches!(found.as_slice(), [one] if one.contains("failover: 50 s"), "{found:?}");
        // A write ends the failovers of its own service only.
        let of = |service, replicas| {
            format!("crash-hosts: 1}}, {{at: 11s, scale: {{service: {service}, replicas: {replicas}}}")
        };
        assert_eq!(broken(large, &of("web", 3), "failover: 20s")?, Vec::<String>::new());
        assert!(!broken(large, &of("api", 1), "failover: 20s")?.is_empty());
        Ok(())
    }
}
