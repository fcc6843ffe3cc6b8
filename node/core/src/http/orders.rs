//! Decides which node works on which certificate and when, and records each step of that work.
//!
//! The agent asks for its [`Task`]s and reports [`Step`]s. It places an order only after [`Step::Begin`] is on two
//! disks, so no restart and no loss of a node hides an attempt from the limits.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{CertificateOrder, Issuer, OrderFailure, OrderFault, SiteCertificate};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use super::needs::{self, LETS_ENCRYPT, Method};
use crate::contract::RouteRejection;
use crate::contract::edits::Step;
use crate::snapshot::{Batch, Snapshot};
use crate::view::headers::{header_of, is_there};
use crate::view::{HttpRecords, View, merge_orders};

const HOUR: Duration = Duration::from_hours(1);
const WEEK: Duration = Duration::from_hours(7 * 24);
/// Let's Encrypt allows 5 failed validations of a name in an hour. The fifth is for the smaller side of a partition.
const MAX_FAILURES: usize = 4;
/// Let's Encrypt signs 5 certificates with the same names in a week.
const MAX_SIGNINGS: usize = 4;
/// Let's Encrypt takes 300 orders of an account in 3 hours.
const MAX_ORDERS: usize = 250;
const ORDERS_PERIOD: Duration = Duration::from_hours(3);
/// Let's Encrypt signs 50 new names of a registered domain in a week.
const MAX_PER_DOMAIN: usize = 45;
/// The pauses after refusals, in minutes. The first hour leaves one attempt for the moment when the fault is mended.
const PAUSES: [u64; 6] = [2, 15, 60, 60, 180, 360];
/// The first and the longest pause after a failure that the CA does not count.
const SHORT_PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(10));
/// How many nodes take turns while the CA or a provider is out of reach.
const CANDIDATES: usize = 3;
/// The most characters of a failure's details.
const MAX_DETAIL: usize = 400;

/// Work on one certificate that is due on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// Have the private CA sign it.
    Sign,
    /// Finish the open order, or place one. It uses DNS-01 if there is a zone.
    Order {
        /// The zone whose provider sets the record.
        zone: Option<String>,
    },
    /// Ask the CA when to renew it.
    AskRenewalTime,
    /// Check whether the name leads to the cluster by now.
    CheckName,
    /// Delete its records.
    Forget,
}

/// The live nodes that can get certificates, by id.
fn list_candidates(view: &View, gossip: &Gossip) -> Vec<NodeId> {
    let live = gossip.members().filter(|(_, state)| is_there(*state)).map(|(node, _)| node);
    let able =
        live.filter(|node| view.can_store(*node) && header_of(view, *node).is_some_and(|it| it.ingress.is_some()));
    able.take(CANDIDATES).collect()
}

/// The node that works on a certificate.
pub(crate) fn find_worker(view: &View, gossip: &Gossip, name: &str) -> Option<NodeId> {
    let candidates = list_candidates(view, gossip);
    let recorded = view.http().orders.get(name).and_then(|order| order.node);
    recorded.filter(|node| candidates.contains(node)).or_else(|| candidates.first().copied())
}

/// When a certificate is renewed: at the CA's time or after two thirds of its life, and at once if the CA has changed
/// or the key is lost.
pub(crate) fn find_renewal_time(view: &View, name: &str, method: &Method) -> Wall {
    let records = view.http();
    let issuer = match method {
        Method::PrivateCa => records.private_ca().map(|(authority, _)| Issuer::PrivateCa(authority.since)),
        Method::Http | Method::Dns(_) => Some(Issuer::Acme(records.directory().to_string())),
        Method::Own | Method::Impossible => return Wall(u64::MAX),
    };
    let usable = records.certificates.get(name).filter(|it| !view.is_key_lost(&it.key));
    let Some(certificate) = usable.filter(|it| Some(&it.issuer) == issuer.as_ref()) else {
        return Wall(0);
    };
    let life = measure_life(certificate);
    match records.orders.get(name).and_then(|order| order.renew_at) {
        Some(at) => at.min(certificate.since.plus(life / 4 * 3)),
        None => certificate.since.plus(life / 3 * 2),
    }
}

pub(crate) const fn measure_life(certificate: &SiteCertificate) -> Duration {
    Duration::from_millis(certificate.not_after.0.saturating_sub(certificate.since.0))
}

/// The CA's limits, with the counts that all names share.
pub(crate) struct Limits<'a> {
    records: &'a HttpRecords,
    max_failures: usize,
    account_free_at: Wall,
    domain_free_at: BTreeMap<&'a str, Wall>,
}

impl<'a> Limits<'a> {
    pub(crate) fn new(records: &'a HttpRecords, gossip: &Gossip) -> Self {
        let there = gossip.members().filter(|(_, state)| is_there(*state)).count();
        let has_majority = 2 * there > gossip.members().filter(|(_, state)| *state != MemberState::Left).count();
        let mut by_domain: BTreeMap<&str, Vec<Wall>> = BTreeMap::new();
        for (name, order) in records.orders.iter().filter(|_| records.directory() == LETS_ENCRYPT) {
            by_domain.entry(find_domain(name)).or_default().extend(order.signings.last());
        }
        let attempts = records.orders.values().flat_map(|order| &order.attempts).copied().collect();
        let domains =
            by_domain.into_iter().map(|(domain, times)| (domain, find_free_time(times, MAX_PER_DOMAIN, WEEK)));
        Self {
            records,
            max_failures: if has_majority { MAX_FAILURES } else { 1 },
            account_free_at: find_free_time(attempts, MAX_ORDERS, ORDERS_PERIOD),
            domain_free_at: domains.collect(),
        }
    }

    /// When the limits allow a new order for a name.
    pub(crate) fn find_allowed_time(&self, name: &str, order: &CertificateOrder) -> Wall {
        let mut failures = order.attempts.clone();
        for signed in &order.signings {
            if let Some(successful) = failures.iter().rposition(|began| began <= signed) {
                failures.remove(successful);
            }
        }
        let certificate = self.records.certificates.get(name);
        // A CA whose certificates last a day signs more than four in a week.
        let life = certificate.map(|it| measure_life(it)).filter(|life| !life.is_zero());
        let of_name = find_free_time(order.signings.clone(), MAX_SIGNINGS, life.unwrap_or(WEEK).min(WEEK));
        let of_domain = self.domain_free_at.get(find_domain(name)).filter(|_| certificate.is_none());
        let shared = self.account_free_at.max(of_domain.copied().unwrap_or(Wall(0)));
        find_free_time(failures, self.max_failures, HOUR).max(of_name).max(shared)
    }

    /// When the next attempt may begin. An open order has been counted already.
    pub(crate) fn find_attempt_time(&self, name: &str, order: &CertificateOrder) -> Wall {
        let retry_at = order.failure.as_ref().map_or(Wall(0), |failure| failure.retry_at);
        let account = self.records.account().map(|(_, thumbprint)| thumbprint);
        let is_open = order.open.as_ref().is_some_and(|open| Some(open.account.as_str()) == account);
        if is_open { retry_at } else { retry_at.max(self.find_allowed_time(name, order)) }
    }
}

/// The last two labels. They count all of `co.uk` as one domain, which errs on the safe side.
fn find_domain(name: &str) -> &str {
    name.rmatch_indices('.').nth(1).map_or(name, |(at, _)| &name[at + 1..])
}

/// When fewer than `limit` of these times lie within the last `period`.
fn find_free_time(mut times: Vec<Wall>, limit: usize, period: Duration) -> Wall {
    times.sort_unstable();
    times.iter().rev().nth(limit - 1).map_or(Wall(0), |oldest| oldest.plus(period))
}

/// The tasks of this node, by the name of their certificate.
#[must_use]
pub fn list_tasks(view: &View, gossip: &Gossip, wall: Wall) -> BTreeMap<String, Task> {
    let records = view.http();
    let mut tasks = BTreeMap::new();
    if !gossip.is_synced() || gossip.needs_copy() || !list_candidates(view, gossip).contains(&view.me()) {
        return tasks;
    }
    let now = gossip.median_wall(wall);
    let limits = Limits::new(records, gossip);
    let needs = needs::list(view);
    for (name, need) in &needs {
        let order = records.orders.get(name).cloned().unwrap_or_default();
        let is_due = find_renewal_time(view, name, &need.method) <= now;
        let task = match &need.method {
            Method::Own | Method::Impossible => None,
            Method::PrivateCa => (is_due && order.failure.iter().all(|it| it.retry_at <= now)).then_some(Task::Sign),
            _ if !is_due => order.ask_at.is_none_or(|at| at <= now).then_some(Task::AskRenewalTime),
            _ if now < limits.find_attempt_time(name, &order) => {
                order.failure.as_ref().filter(|failure| failure.awaits_name).map(|_| Task::CheckName)
            }
            Method::Http => Some(Task::Order { zone: None }),
            Method::Dns(zone) => Some(Task::Order { zone: Some(zone.clone()) }),
        };
        tasks.extend(task.map(|task| (name.clone(), task)));
    }
    // An unused certificate stays until it expires, so that removing and deploying a stack orders none.
    for (name, order) in records.orders.iter().filter(|(name, _)| !needs.contains_key(*name)) {
        let is_counted = order.attempts.iter().chain(&order.signings).any(|at| now < at.plus(WEEK));
        if !is_counted && records.certificates.get(name).is_none_or(|certificate| certificate.not_after < now) {
            tasks.insert(name.clone(), Task::Forget);
        }
    }
    tasks.retain(|name, _| find_worker(view, gossip, name) == Some(view.me()));
    tasks
}

/// The order of a name, with this node's writes that are not on disk yet.
pub(super) fn read(gossip: &Gossip, name: &str) -> CertificateOrder {
    merge_orders(&gossip.state().upcoming(&RecordId::certificate_order(name))).unwrap_or_default()
}

pub(super) fn write(name: &str, order: &CertificateOrder) -> (RecordId, Option<Vec<u8>>) {
    (RecordId::certificate_order(name), Some(codec::encode(order)))
}

/// The write that records a step. A step comes too late if another node has finished the work meanwhile.
pub(super) fn record(cluster: Snapshot<'_>, name: &str, step: Step, now: Wall) -> Result<Batch, RouteRejection> {
    let records = cluster.view.http();
    let need = needs::list(cluster.view).remove(name);
    let is_due = need.as_ref().is_some_and(|need| find_renewal_time(cluster.view, name, &need.method) <= now);
    let mut order = read(cluster.gossip, name);
    let mut batch = Batch::new();
    order.attempts.retain(|at| now < at.plus(ORDERS_PERIOD));
    order.signings.retain(|at| now < at.plus(WEEK));
    order.node = Some(cluster.me);
    match step {
        Step::Begin if is_due && Limits::new(records, cluster.gossip).find_allowed_time(name, &order) <= now => {
            order.attempts.push(now);
            order.open = None;
        }
        Step::Opened(open) if is_due => order.open = Some(open),
        Step::Issued(certificate) if records.certificates.get(name).is_none_or(|it| it.chain != certificate.chain) => {
            order.signings.extend(matches!(certificate.issuer, Issuer::Acme(_)).then_some(now));
            order = CertificateOrder { open: None, renew_at: None, ask_at: None, failure: None, ..order };
            let certificate = SiteCertificate { since: now, ..certificate };
            batch.push((RecordId::site_certificate(name), Some(codec::encode(&certificate))));
        }
        Step::Failed { cause, detail, retry_after, awaits_name } if is_due => {
            let before = order.failure.take();
            let count =
                before.as_ref().filter(|it| is_transient(it.cause) == is_transient(cause)).map_or(0, |it| it.count);
            let pause = if is_transient(cause) {
                let candidates = list_candidates(cluster.view, cluster.gossip);
                order.node = candidates.into_iter().find(|node| *node > cluster.me);
                SHORT_PAUSES.0.saturating_mul(2_u32.saturating_pow(count)).min(SHORT_PAUSES.1)
            } else {
                // The CA may have signed already, and a new order would have it sign again.
                order.open.take_if(|_| cause != OrderFault::RateLimited);
                Duration::from_mins(PAUSES[(count as usize).min(PAUSES.len() - 1)])
            };
            order.failure = Some(OrderFailure {
                since: before.map_or(now, |failure| failure.since),
                count: count.saturating_add(1),
                cause,
                detail: detail.chars().take(MAX_DETAIL).collect(),
                retry_at: now.plus(pause.max(retry_after.min(WEEK))),
                awaits_name,
            });
        }
        Step::Asked { renew_at, pause } if !is_due => {
            order.renew_at = renew_at.or(order.renew_at);
            order.ask_at = Some(now.plus(pause.clamp(HOUR, 24 * HOUR)));
        }
        Step::NameWorks => hasten(&mut order, now),
        Step::Forget if need.is_none() => {
            batch.extend(records.certificates.get(name).map(|_| (RecordId::site_certificate(name), None)));
            batch.push((RecordId::certificate_order(name), None));
            return Ok(batch);
        }
        _ => return Err(RouteRejection::NotDue { name: name.to_string() }),
    }
    batch.push(write(name, &order));
    Ok(batch)
}

/// True for a failure that the CA does not count, and that another node may not have.
const fn is_transient(cause: OrderFault) -> bool {
    matches!(cause, OrderFault::CaUnreachable | OrderFault::DnsProvider | OrderFault::OfNode)
}

/// Ends the pause after a failure, unless the CA has asked for it. The limits still hold.
pub(super) fn hasten(order: &mut CertificateOrder, now: Wall) {
    if let Some(failure) = order.failure.as_mut().filter(|failure| failure.cause != OrderFault::RateLimited) {
        failure.retry_at = now;
        failure.awaits_name = false;
    }
}
