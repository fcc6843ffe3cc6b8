//! A copy goes to another site only with an operator's consent, and the order of standbys knows sites.

use std::net::{IpAddr, SocketAddr};

use dunlin_gossip::model::{CopyState, DataGroup, DriverKind, Exposure, Protection, ProtectionLevel};
use dunlin_gossip::wire::codec;

use super::copy_reports::{mounting, volume};
use super::*;
use crate::contract::SealedEdit;
use crate::contract::edits::BackupEdit;
use crate::contract::settings::{Encoded, Setting};
use crate::data::deploy::Decided;
use crate::data::standby::scope::{Protections, Scope, ask_for_consent};
use crate::requests::copies::record_levels;
use crate::view::View;

const ASKS: &str = "a copy leaves its LAN only on request; run `dunlin volume protect standby`";
const RENTED: [&str; 3] = ["198.51.100.1", "198.51.100.2", "198.51.100.3"];
const TAILSCALE: [&str; 3] = ["100.64.0.1", "100.64.0.2", "100.64.0.3"];
const LAN: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
/// Two hosts with private addresses, and a rented server.
const MIXED: [&str; 3] = ["10.0.0.1", "10.0.0.2", "198.51.100.3"];

/// Starts one node for each address.
pub(super) fn start(addresses: &[&str]) -> Cluster {
    Cluster::prepared(addresses.len(), |n, host| {
        let address: IpAddr = addresses[n].parse().expect("an address");
        host.header.drivers.push(DriverKind::Docker);
        host.header.addresses = vec![SocketAddr::new(address, 7400)];
        host.header.service_address = address;
    })
}

/// Starts one node for each address, and makes the first the home of `data`.
fn start_with_data(addresses: &[&str]) -> Cluster {
    let mut cluster = start(addresses);
    (1..addresses.len()).for_each(|n| order(&mut cluster, n, OrderEdit::Cordon));
    cluster.deploy(0, &[("db", mounting(&["data"], &[]))]);
    cluster.until("it runs", 20, |f| f.is_up("db", 1));
    (1..addresses.len()).for_each(|n| order(&mut cluster, n, OrderEdit::Uncordon));
    cluster
}

/// Tells the first nodes the addresses of their routers.
fn put_behind(cluster: &mut Cluster, routers: &[&str]) {
    for (n, router) in routers.iter().enumerate() {
        let exposure = Exposure { outside: Some(router.parse().expect("an address")), ..Exposure::default() };
        cluster.enqueue(n, Duration::ZERO, Input::Exposure(exposure));
    }
    cluster.run(Duration::from_secs(10));
}

/// Sends a request, waits for the home's next search, and returns the warnings.
fn send(cluster: &mut Cluster, request: Request) -> Vec<String> {
    let warnings = written(&backups::send(cluster, 0, request)).warnings.clone();
    cluster.run(Duration::from_secs(15));
    warnings
}

/// Writes the cluster's level with the bytes that 0.4.0 writes.
pub(super) fn protect_as_released(cluster: &mut Cluster) {
    let setting = Setting::Protection(None, Encoded(Protection::new(ProtectionLevel::Standby)));
    send(cluster, Request::Sealed(SealedEdit::Backup(Box::new(BackupEdit::RestoreSetting(setting)))));
}

fn protect(cluster: &mut Cluster) -> Vec<String> {
    send(cluster, Request::Protect { volume: None, level: ProtectionLevel::Standby, standby: None })
}

fn protect_on(cluster: &mut Cluster, nodes: &[usize]) -> Vec<String> {
    let standbys = nodes.iter().copied().map(id).collect();
    send(cluster, Request::ProtectOnAny { volume: None, level: ProtectionLevel::Standby, standbys })
}

fn view_of(cluster: &Cluster) -> &View {
    cluster.hosts[0].node.as_ref().expect("it runs").view()
}

fn group_of(cluster: &Cluster) -> &DataGroup {
    view_of(cluster).data_groups().values().next().expect("a group")
}

fn deploy_notes(view: &View) -> Vec<String> {
    let services = [(key("db").service, mounting(&["data"], &[]))].into();
    let decided = Decided { services, homes: Vec::new(), detached: Vec::new(), notes: Vec::new() };
    decided.describe_protection(view, &stack(), &BTreeMap::new())
}

#[test]
fn hosts_outside_a_lan_get_a_standby_only_after_consent() {
    for addresses in [RENTED, TAILSCALE, ["2001:db8:1::1", "2001:db8:2::2", "2001:db8:3::3"]] {
        let mut cluster = start_with_data(&addresses);
        protect_as_released(&mut cluster);
        assert_eq!(group_of(&cluster).state, CopyState::Missing(ASKS.into()));
        assert_eq!(deploy_notes(view_of(&cluster)), [format!("data has no standby: {ASKS}")]);

        let warnings = protect(&mut cluster);
        assert!(warnings.iter().any(|warning| warning.contains("other sites")), "{warnings:?}");
        assert!(group_of(&cluster).standby.is_some());
    }
}

#[test]
fn command_on_one_lan_gives_no_consent() {
    let mut cluster = start_with_data(&LAN);
    assert_eq!(protect(&mut cluster), [""; 0]);
    assert_eq!(view_of(&cluster).copies.protections[&None], Protection::new(ProtectionLevel::Standby));
}

#[test]
fn data_goes_to_the_other_shop_only_after_consent() {
    let mut cluster = start_with_data(&MIXED);
    put_behind(&mut cluster, &["192.0.2.1", "192.0.2.2"]);
    protect_as_released(&mut cluster);
    assert_eq!(group_of(&cluster).standby, None);

    protect(&mut cluster);
    assert_eq!(group_of(&cluster).standby, Some(id(1)));
}

#[test]
fn standby_in_another_shop_that_never_got_a_copy_needs_consent() {
    let mut cluster = start_with_data(&MIXED);
    protect_as_released(&mut cluster);
    assert_eq!(group_of(&cluster).standby, Some(id(1)));

    put_behind(&mut cluster, &["192.0.2.1", "192.0.2.2"]);
    assert_eq!(group_of(&cluster).standby, None);
}

#[test]
fn cloud_host_that_was_chosen_before_the_sites_were_known_needs_consent() {
    let mut cluster = start_with_data(&MIXED);
    protect_as_released(&mut cluster);
    assert_eq!(group_of(&cluster).standby, Some(id(1)));

    let cloud = Exposure { outside: Some([198, 51, 100, 2].into()), is_reached: true, neighbour: None };
    cluster.enqueue(1, Duration::ZERO, Input::Exposure(cloud));
    put_behind(&mut cluster, &["192.0.2.1"]);
    assert_eq!(group_of(&cluster).standby, None);
}

#[test]
fn standby_stays_when_the_level_is_written_without_consent() {
    let mut cluster = start_with_data(&RENTED);
    protect(&mut cluster);
    let standby = group_of(&cluster).standby.expect("a standby");
    protect_as_released(&mut cluster);
    assert_eq!(group_of(&cluster).standby, Some(standby));
}

#[test]
fn data_at_home_prefers_the_second_host_there() {
    let mut cluster = start_with_data(&["10.0.0.1", "10.0.0.2", "10.0.0.3", "198.51.100.4"]);
    put_behind(&mut cluster, &["192.0.2.1", "192.0.2.2", "192.0.2.1"]);
    protect(&mut cluster);
    assert_eq!(group_of(&cluster).standby, Some(id(2)));
}

#[test]
fn data_on_an_entry_prefers_another_entry() {
    let mut cluster = start_with_data(&["198.51.100.1", "10.0.0.2", "10.0.0.3", "198.51.100.4"]);
    protect(&mut cluster);
    assert_eq!(group_of(&cluster).standby, Some(id(3)));
}

#[test]
fn copy_goes_only_to_the_named_nodes() {
    let mut cluster = start_with_data(&["198.51.100.1", "198.51.100.2", "198.51.100.3", "10.0.0.4"]);
    assert_eq!(protect_on(&mut cluster, &[0, 1]), [""; 0]);
    assert_eq!(group_of(&cluster).standby, Some(id(1)));

    protect_on(&mut cluster, &[0, 1, 2]);
    assert_eq!(group_of(&cluster).standby, Some(id(1)));
    order(&mut cluster, 1, OrderEdit::Drain { deadline: None });
    cluster.until("the other named node takes the copy", 30, |f| group_of(f).standby == Some(id(2)));
}

#[test]
fn deploy_promises_no_copy_that_lacks_consent() {
    let notes = |addresses: &[&str]| {
        let mut view = view_of(&start(addresses)).clone();
        view.copies.protections.insert(None, Protection::OF_NEW_CLUSTER);
        deploy_notes(&view)
    };
    assert_eq!(notes(&RENTED), [format!("data gets no standby: {ASKS}")]);
    assert_eq!(notes(&["10.0.0.1", "198.51.100.2"]), [format!("data gets no standby if it lands on n0: {ASKS}")]);
    assert!(notes(&MIXED)[0].starts_with("another host keeps a copy"));
}

#[test]
fn deploy_keeps_the_consent_of_a_volume_and_gives_none() {
    let mut view = view_of(&start(&RENTED)).clone();
    let levels = BTreeMap::from([(volume("data"), ProtectionLevel::Failover)]);
    let has_consent = |view: &View| {
        let batch = record_levels(view, &stack(), &levels);
        codec::decode::<Protection>(batch[0].1.as_ref().expect("a value")).expect("a protection").may_leave_site
    };
    assert!(!has_consent(&view));

    let consent = Protection { may_leave_site: true, ..Protection::new(ProtectionLevel::Standby) };
    view.copies.protections.insert(Some(volume("data")), consent);
    assert!(has_consent(&view));
}

#[test]
fn consent_of_the_cluster_covers_a_volume_unless_that_names_nodes() {
    let data = [volume("data")];
    let own = Protection::new(ProtectionLevel::Failover);
    let consent = Protection { may_leave_site: true, ..Protection::new(ProtectionLevel::Standby) };
    let mut protections: Protections = [(None, consent), (Some(volume("data")), own.clone())].into();
    assert_eq!(Scope::of(&protections, data.iter(), |node| *node != id(0)), Scope::Anywhere);

    protections.insert(Some(volume("data")), Protection { standby: Some(id(0)), ..own });
    assert_eq!(Scope::of(&protections, data.iter(), |node| *node != id(0)), Scope::Lan);
    let text = ask_for_consent(&protections, data.iter());
    assert!(text.ends_with("`dunlin volume protect failover data --on NODE,NODE`"), "{text}");
}

#[test]
fn lan_with_global_ipv6_addresses_gets_a_standby_and_gives_no_consent() {
    let mut cluster = start_with_data(&["2001:db8::1", "2001:db8::2", "2001:db8::3"]);
    assert_eq!(protect(&mut cluster), [""; 0]);
    assert!(group_of(&cluster).standby.is_some());
    assert!(!view_of(&cluster).copies.protections[&None].may_leave_site);
}
