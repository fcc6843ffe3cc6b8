//! Checks the records of the public names again and again, and turns the findings into faults.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use dunlin_core::contract::Rejection;
use dunlin_core::public_zone::records::WantedRecords;
use dunlin_drivers::Faults;
use dunlin_drivers::resolv_conf::RESOLV_CONF;
use dunlin_gossip::model::FaultKind;
use tokio::time::sleep;

use super::Freshness;
use super::records::{Findings, choose_resolver, examine};
use crate::run::AgentHandle;

/// The pause between two looks at the records that the cluster needs.
const TICK: Duration = Duration::from_secs(1);
/// The bounds of the pause while something is wrong or unknown. It grows with the age of the last change.
const SHORTEST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
/// The pause while all is well. Some providers bill each query.
const PERIOD: Duration = Duration::from_mins(10);

pub(super) async fn run(agent: AgentHandle, faults: Faults) -> Result<(), Rejection> {
    let mut freshness = Freshness::default();
    let mut wanted: Option<Vec<WantedRecords>> = None;
    let mut found = FoundAliases::default();
    let mut changed_at = Instant::now();
    let mut next_check = changed_at;
    loop {
        sleep(TICK).await;
        let reading = agent.run(move |agent| {
            let view = agent.node.view();
            // Until the node has come up, it does not know which nodes are alive.
            if !agent.node.has_come_up() {
                return None;
            }
            freshness.renew(view).map(|renewed| (renewed, WantedRecords::list_own(view)))
        });
        if let Some((renewed, current)) = reading.await? {
            freshness = renewed;
            if wanted.as_ref() != Some(&current) {
                changed_at = Instant::now();
                next_check = changed_at;
                clear_unwanted(&faults, &current);
                wanted = Some(current);
            }
        }

        let Some(wanted) = wanted.as_ref().filter(|all| !all.is_empty() && Instant::now() >= next_check) else {
            continue;
        };
        let is_settled = check(&faults, wanted, &mut found).await;
        let pause = if is_settled { PERIOD } else { (changed_at.elapsed() / 60).clamp(SHORTEST_PAUSE, LONGEST_PAUSE) };
        next_check = Instant::now() + pause;
    }
}

/// The aliases that were right at a recent check, so that one missing record does not repeat the lookups of all.
#[derive(Debug, Default)]
struct FoundAliases {
    /// The public name and the entries' addresses by which they were judged.
    target: (String, BTreeSet<IpAddr>),
    found_at: BTreeMap<String, Instant>,
}

impl FoundAliases {
    /// The records without the aliases that need no lookup now.
    fn leave_out(&mut self, wanted: &WantedRecords) -> WantedRecords {
        let target = (wanted.zone.name.clone(), wanted.entry_addresses.clone());
        if !wanted.aliases.is_empty() && self.target != target {
            *self = Self { target, found_at: BTreeMap::new() };
        }
        self.found_at.retain(|_, at| at.elapsed() < PERIOD);
        let mut due = wanted.clone();
        due.aliases.retain(|alias| !self.found_at.contains_key(&alias.name));
        due
    }
}

/// Checks each public name once. Returns true if all is well.
async fn check(faults: &Faults, wanted: &[WantedRecords], found: &mut FoundAliases) -> bool {
    // A host without that file asks itself.
    let resolver = choose_resolver(&tokio::fs::read_to_string(RESOLV_CONF).await.unwrap_or_default());
    let mut is_settled = true;
    for records in wanted {
        let due = found.leave_out(records);
        let Some(findings) = examine(resolver, &due).await else {
            tracing::debug!(%resolver, "cannot check the records of a public name, because the resolver is silent");
            return false;
        };
        report(faults, &due, &findings);
        is_settled &= is_all_well(&due, &findings);
        let present = findings.aliases.into_iter().filter(|(_, missing)| missing.is_none());
        found.found_at.extend(present.map(|(name, _)| (name, Instant::now())));
    }
    is_settled
}

/// Clears the faults about names that this node no longer checks.
fn clear_unwanted(faults: &Faults, wanted: &[WantedRecords]) {
    let mut names = BTreeSet::new();
    let mut peers = BTreeSet::new();
    for records in wanted {
        names.extend(records.aliases.iter().map(|alias| alias.name.as_str()));
        names.extend(records.servers.iter().map(|server| server.name.as_str()));
        peers.extend(records.servers.iter().filter(|it| records.peers.contains(&it.node)).map(|it| it.name.as_str()));
    }
    faults.retain(FaultKind::RECORD_MISSING, |name| names.contains(name));
    faults.retain(FaultKind::NAME_SERVER_SILENT, |name| peers.contains(name));
    let has_delegation = wanted.iter().any(|records| records.zone.hook.is_none());
    faults.retain(FaultKind::RECORD_STALE, |name| has_delegation && !names.contains(name));
}

/// Raises and clears the faults of the names about which a server has answered. The others stay as they are.
fn report(faults: &Faults, wanted: &WantedRecords, findings: &Findings) {
    let describe = |records: &str| format!("your DNS provider lacks `{records}`");
    for (name, missing) in &findings.servers {
        faults.record(
            FaultKind::RECORD_MISSING,
            name,
            (!missing.is_empty()).then(|| describe(&missing.join("` and `"))),
        );
    }
    for (name, missing) in &findings.aliases {
        faults.record(FaultKind::RECORD_MISSING, name, missing.as_deref().map(describe));
    }

    // A host that cannot ask the provider's server may be unable to ask any.
    let Some(stale) = &findings.stale else { return };
    let zone = &wanted.zone.name;
    let advise =
        |name| format!("is no entry, and could answer for {zone}; delete `{zone} NS {name}` at your DNS provider");
    faults.replace(FaultKind::RECORD_STALE, &stale.iter().map(|name| (name, advise(name))).collect::<Vec<_>>());
    for (name, silent) in &findings.silent {
        let advice = "allow UDP and TCP port 53 in the provider's firewall";
        let detail = silent.first().map(|address| format!("does not answer for {zone} at {address}; {advice}"));
        faults.record(FaultKind::NAME_SERVER_SILENT, name, detail);
    }
}

fn is_all_well(wanted: &WantedRecords, findings: &Findings) -> bool {
    wanted.servers.iter().all(|server| findings.servers.get(&server.name).is_some_and(Vec::is_empty))
        && wanted.aliases.iter().all(|alias| findings.aliases.get(&alias.name) == Some(&None))
        && findings.silent.values().all(Vec::is_empty)
        && findings.stale.as_ref().is_none_or(BTreeSet::is_empty)
}
