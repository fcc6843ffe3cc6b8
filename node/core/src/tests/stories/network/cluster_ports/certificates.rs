//! The orders of certificates: one node at a time, and within the CA's limits whatever happens to the nodes.

use dunlin_gossip::model::{Credential, CredentialPurpose, Issuer, OpenOrder, OrderFault, Sealed, SiteCertificate};
use dunlin_gossip::time::Wall;
use dunlin_routes::{ChainFlaw, ChainVerdict};

use super::routes::{edit, problems, site};
use super::*;
use crate::contract::edits::{HttpEdit, Step};
use crate::http::needs::{self, LETS_ENCRYPT};
use crate::http::orders::{Task, list_tasks};
use crate::query;

const NAME: &str = "a.example.com";
const DAY: Duration = Duration::from_hours(24);
const ORDER: Task = Task::Order { zone: None };

fn start(nodes: usize) -> Cluster {
    let mut cluster = cluster_opening(nodes, nodes);
    deploy_and_wait(&mut cluster, site(NAME), 1);
    cluster
}

fn now(cluster: &Cluster) -> Wall {
    cluster.wall().plus(cluster.hosts[0].clock_ahead)
}

/// The tasks of all running nodes, each with its node.
fn tasks(cluster: &Cluster) -> Vec<(usize, Task)> {
    let nodes = cluster.hosts.iter().enumerate().filter_map(|(n, host)| Some((n, host.node.as_ref()?)));
    let of_node = |node: &crate::Node| list_tasks(node.view(), node.gossip(), now(cluster)).into_values();
    nodes.flat_map(|(n, node)| of_node(node).map(move |task| (n, task))).collect()
}

/// Returns true if the node has accepted the step.
fn report(cluster: &mut Cluster, n: usize, name: &str, step: Step) -> bool {
    let reply = edit(cluster, n, HttpEdit::Progress(name.to_owned(), step));
    cluster.run(Duration::from_secs(1));
    matches!(reply, Reply::Written(_))
}

fn failure(cause: OrderFault, retry_after: Duration) -> Step {
    Step::Failed { cause, detail: String::new(), retry_after, awaits_name: false }
}

fn make_certificate(cluster: &Cluster, name: &str, issuer: Issuer) -> SiteCertificate {
    SiteCertificate {
        since: now(cluster),
        issuer,
        names: vec![name.to_owned()],
        not_after: now(cluster).plus(90 * DAY),
        chain: now(cluster).0.to_string(),
        key: Sealed { authority: 1, bytes: Vec::new() },
    }
}

/// Orders and gets a certificate for 90 days, unless the limits refuse.
fn obtain(cluster: &mut Cluster, n: usize, name: &str) -> bool {
    let certificate = make_certificate(cluster, name, Issuer::Acme(LETS_ENCRYPT.to_owned()));
    report(cluster, n, name, Step::Begin) && report(cluster, n, name, Step::Issued(certificate))
}

#[test]
fn one_node_orders_and_the_next_gets_its_open_order() {
    let mut cluster = start(3);
    assert_eq!(tasks(&cluster), [(0, ORDER)]);
    let open = OpenOrder { account: "a".into(), url: "b".into(), key: Sealed { authority: 1, bytes: Vec::new() } };
    assert!(report(&mut cluster, 0, NAME, Step::Opened(open.clone())));
    cluster.kill(0);
    cluster.until("the next node", 30, |cluster| tasks(cluster) == [(1, ORDER)]);
    assert_eq!(cluster.hosts[1].node.as_ref().unwrap().view().http().orders[NAME].open, Some(open));
}

#[test]
fn node_that_does_not_reach_the_ca_passes_the_order_on() {
    let mut cluster = start(3);
    for n in [0, 1, 2, 0] {
        cluster.until("its turn", 60, |cluster| tasks(cluster) == [(n, ORDER)]);
        report(&mut cluster, n, NAME, failure(OrderFault::CaUnreachable, Duration::ZERO));
    }
}

#[test]
fn name_without_an_address_needs_an_a_record_only_without_a_delegated_zone() {
    let mut cluster = start(1);
    report(&mut cluster, 0, NAME, failure(OrderFault::NoAddress, DAY));
    let detail = |it: &Cluster| query::certificates(it.hosts[0].node.as_ref().unwrap(), now(it)).remove(0).detail;
    assert!(detail(&cluster).ends_with("point an A record at the cluster"), "{}", detail(&cluster));

    let request = cluster.request(0, Request::AddPublicZone { zone: "in.example.com".to_owned(), hook: None });
    written(&cluster.reply(request));
    assert!(detail(&cluster).ends_with("`dunlin address ls` shows"), "{}", detail(&cluster));
}

#[test]
fn crashes_and_a_partition_yield_five_attempts_in_an_hour() {
    let mut cluster = start(3);
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.run(Duration::from_secs(30));
    let mut attempts = 0;
    for round in 0..18 {
        attempts += usize::from(report(&mut cluster, round % 3, NAME, Step::Begin));
        restart(&mut cluster, round % 3);
        cluster.cut.retain(|_| round < 12);
        cluster.run(Duration::from_secs(40));
    }
    assert_eq!(attempts, 5);
    assert_eq!(view(&cluster).http().orders[NAME].attempts.len(), 5);
    assert_eq!(problems(&cluster), [format!("certificate-missing:{NAME}")]);
    skip_hours(&mut cluster, 1);
    assert_eq!(tasks(&cluster).len(), 1);
}

#[test]
fn operator_gets_four_certificates_in_a_week_and_cannot_skip_a_pause_of_the_ca() {
    let renew = |cluster: &mut Cluster| matches!(edit(cluster, 0, HttpEdit::Renew(NAME.into())), Reply::Written(_));
    let mut cluster = start(1);
    assert_eq!((0..9).filter(|_| renew(&mut cluster) && obtain(&mut cluster, 0, NAME)).count(), 4);
    let mut cluster = start(1);
    report(&mut cluster, 0, NAME, failure(OrderFault::RateLimited, DAY));
    assert!(!renew(&mut cluster));
}

#[test]
fn many_names_of_one_domain_stay_below_its_weekly_limit() {
    let names: Vec<String> = (0..55).map(|n| format!("{n}.example.com")).collect();
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site(&names.join(",")), 1);
    assert_eq!(names.iter().filter(|name| obtain(&mut cluster, 0, name)).count(), 45);
}

#[test]
fn late_failure_of_a_cut_off_node_does_not_undo_a_success() {
    let mut cluster = start(3);
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.run(Duration::from_secs(30));
    assert!(obtain(&mut cluster, 1, NAME));
    assert!(report(&mut cluster, 0, NAME, failure(OrderFault::PortClosed, Duration::ZERO)));
    cluster.cut.clear();
    cluster.until("the success", 120, |cluster| view(cluster).http().orders[NAME].failure.is_none());
    assert!(!report(&mut cluster, 0, NAME, Step::Begin));
}

#[test]
fn certificate_is_renewed_at_the_time_of_the_ca_and_its_expiry_is_a_problem() {
    let mut cluster = start(1);
    obtain(&mut cluster, 0, NAME);
    assert_eq!(tasks(&cluster), [(0, Task::AskRenewalTime)]);
    let renew_at = Some(now(&cluster).plus(DAY / 2));
    report(&mut cluster, 0, NAME, Step::Asked { renew_at, pause: DAY });
    assert_eq!(tasks(&cluster), []);
    skip_hours(&mut cluster, 12);
    assert_eq!(tasks(&cluster), [(0, ORDER)]);
    assert_eq!(problems(&cluster), [""; 0]);
    skip_hours(&mut cluster, 83 * 24);
    assert_eq!(problems(&cluster), [format!("certificate-expiring:{NAME}")]);
    skip_hours(&mut cluster, 7 * 24);
    assert_eq!(problems(&cluster), [format!("certificate-expired:{NAME}")]);
    written(&cluster.deploy(0, &[("web", containers(1))]));
    assert_eq!(tasks(&cluster), [(0, Task::Forget)]);
    report(&mut cluster, 0, NAME, Step::Forget);
    assert!(view(&cluster).http().is_unused());
}

#[test]
fn order_that_the_ca_may_have_signed_stays_open() {
    let mut cluster = start(1);
    let open = OpenOrder { account: "a".into(), url: "b".into(), key: Sealed { authority: 1, bytes: Vec::new() } };
    report(&mut cluster, 0, NAME, Step::Opened(open));
    for (cause, is_open) in [(OrderFault::RateLimited, true), (OrderFault::OfNode, true), (OrderFault::Refused, false)]
    {
        assert!(report(&mut cluster, 0, NAME, failure(cause, Duration::ZERO)));
        assert_eq!(view(&cluster).http().orders[NAME].open.is_some(), is_open, "{cause:?}");
    }
}

/// Gives the only node a later CA, without resealing anything.
fn rotate_ca(cluster: &mut Cluster) {
    let mut header = crate::view::headers::header_of(view(cluster), id(0)).expect("it has started").clone();
    header.certificate.holds = 2;
    cluster.enqueue(0, Duration::ZERO, Input::Host(Box::new(header)));
    cluster.run(Duration::from_secs(5));
}

#[test]
fn certificate_that_a_rotation_has_missed_is_ordered_again_or_reported() {
    let mut cluster = start(1);
    obtain(&mut cluster, 0, NAME);
    rotate_ca(&mut cluster);
    assert_eq!(tasks(&cluster), [(0, ORDER)]);
    let own = SiteCertificate { issuer: Issuer::Operator, ..(*view(&cluster).http().certificates[NAME]).clone() };
    written(&edit(&mut cluster, 0, HttpEdit::AddCertificate(own)));
    assert_eq!(problems(&cluster), [format!("certificate-missing:{NAME}")]);
}

#[test]
fn renew_gives_the_private_ca_up_only_if_its_key_is_lost() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.lan"), 1);
    let purpose = CredentialPurpose::PrivateCa { certificate: String::new() };
    let credential = Credential { since: Wall(1), purpose, secret: Sealed { authority: 1, bytes: Vec::new() } };
    written(&edit(&mut cluster, 0, HttpEdit::SetCredential(credential)));
    report(&mut cluster, 0, "a.lan", failure(OrderFault::OfNode, Duration::ZERO));
    for is_kept in [true, false] {
        written(&edit(&mut cluster, 0, HttpEdit::Renew("a.lan".into())));
        assert_eq!(view(&cluster).http().private_ca().is_some(), is_kept);
        rotate_ca(&mut cluster);
    }
}

fn list_states(cluster: &Cluster) -> Vec<String> {
    let rows = query::certificates(cluster.hosts[0].node.as_ref().unwrap(), now(cluster));
    rows.into_iter().map(|row| row.state).collect()
}

#[test]
fn stored_chain_that_clients_refuse_is_presented_and_reported() {
    let mut cluster = start(1);
    let own = make_certificate(&cluster, NAME, Issuer::Operator);
    written(&edit(&mut cluster, 0, HttpEdit::AddCertificate(own.clone())));
    for (verdict, state) in [
        (ChainVerdict::Incomplete("CA".into()), "incomplete"),
        (ChainVerdict::Invalid("CA".into(), ChainFlaw::Expired), "invalid"),
        (ChainVerdict::PrivateRoot("CA".into()), "valid"),
    ] {
        cluster.enqueue(0, Duration::ZERO, Input::Chains([(own.chain.clone(), verdict)].into()));
        cluster.run(Duration::from_secs(1));
        assert_eq!(list_states(&cluster), [state]);
        assert_eq!(problems(&cluster).pop(), (state != "valid").then(|| format!("certificate-{state}:{NAME}")));
        assert!(needs::list_presented(view(&cluster)).contains_key(NAME));
    }
}

#[test]
fn top_level_wildcard_is_not_signed_and_a_stored_one_is_presented_as_invalid() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("*.lan"), 1);
    assert_eq!(tasks(&cluster), []);
    assert_eq!(problems(&cluster), ["certificate-missing:*.lan"]);

    let stored = make_certificate(&cluster, "*.lan", Issuer::PrivateCa(Wall(1)));
    assert!(report(&mut cluster, 0, "*.lan", Step::Issued(stored)));
    assert_eq!(list_states(&cluster), ["invalid"]);
    assert_eq!(problems(&cluster), ["certificate-invalid:*.lan"]);
    assert!(needs::list_presented(view(&cluster)).contains_key("*.lan"));
}

#[test]
fn zone_with_wildcards_shares_none_before_a_single_label() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.lan,b.apps.lan"), 1);
    let purpose = CredentialPurpose::Zone { zone: "lan".into(), provider: "hook".into(), uses_wildcards: true };
    let credential = Credential { since: Wall(1), purpose, secret: Sealed { authority: 1, bytes: Vec::new() } };
    written(&edit(&mut cluster, 0, HttpEdit::SetCredential(credential)));
    assert_eq!(needs::list(view(&cluster)).into_keys().collect::<Vec<_>>(), ["*.apps.lan", "a.lan"]);
}

#[test]
fn whole_chain_is_preferred_to_a_longer_lived_incomplete_one() {
    let mut cluster = start(1);
    let whole = make_certificate(&cluster, NAME, Issuer::Operator);
    let names = vec!["api.example.com".to_owned(), NAME.to_owned()];
    let hosts = ["new.example.com", NAME].map(|name| dunlin_routes::HostName::parse(name).unwrap());
    let later = SiteCertificate { names, not_after: whole.not_after.plus(DAY), chain: "leaf".into(), ..whole.clone() };
    let verdicts =
        [(whole.chain.clone(), ChainVerdict::Trusted), (later.chain.clone(), ChainVerdict::Incomplete("CA".into()))];
    written(&edit(&mut cluster, 0, HttpEdit::AddCertificate(whole)));
    written(&edit(&mut cluster, 0, HttpEdit::AddCertificate(later)));
    cluster.enqueue(0, Duration::ZERO, Input::Chains(verdicts.into()));
    cluster.run(Duration::from_secs(1));

    assert_eq!(needs::list_presented(view(&cluster))[NAME].0, needs::own_key(NAME));
    assert!(needs::list_verdicts(view(&cluster), &hosts, now(&cluster)).contains(&ChainVerdict::Trusted));
}

#[test]
fn name_inside_the_public_zone_is_not_proved_through_its_parent() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.example.com,b.in.example.com"), 1);
    let purpose =
        CredentialPurpose::Zone { zone: "example.com".into(), provider: "hook".into(), uses_wildcards: false };
    let credential = Credential { since: Wall(1), purpose, secret: Sealed { authority: 1, bytes: Vec::new() } };
    written(&edit(&mut cluster, 0, HttpEdit::SetCredential(credential)));
    let request = cluster.request(0, Request::AddPublicZone { zone: "in.example.com".to_owned(), hook: None });
    written(&cluster.reply(request));
    let methods: Vec<needs::Method> = needs::list(view(&cluster)).into_values().map(|need| need.method).collect();
    assert_eq!(methods, [needs::Method::Dns("example.com".into()), needs::Method::Http]);
}

#[test]
fn loss_is_a_risk_for_a_route_until_it_has_its_certificate() {
    let list_risks = |cluster: &Cluster| {
        let mut supposed = ask::Supposed::default();
        query::RouteRisks::new(cluster.hosts[0].node.as_ref().unwrap(), now(cluster)).add_to(&mut supposed);
        supposed.applications.into_iter().flat_map(|it| it.risks).map(|risk| risk.why).collect::<Vec<_>>()
    };
    let mut cluster = start(1);
    assert_eq!(list_risks(&cluster), [format!("{NAME} lacks a valid certificate even now")]);
    assert!(obtain(&mut cluster, 0, NAME));
    assert_eq!(list_risks(&cluster), [""; 0]);
}
