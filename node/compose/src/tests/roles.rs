//! The reference page states a role for every key, and the core refuses what that page reserves for admins.

use dunlin_core::access::confinement::list_violations;
use dunlin_gossip::model::{Grant, Role, ServiceKey, StackName};

use super::*;
use crate::fields::{http, networks, volumes};
use crate::files::contents;
use crate::schema::{DEPLOY, DUNLIN, DUNLIN_TOP, KeySupport, SERVICE, TOP, Table};

const PAGE: &str = include_str!("../../../../docs/src/reference/roles.md");

fn section(title: &str) -> &'static str {
    PAGE.split("\n## ").find(|section| section.starts_with(title)).expect(title)
}

fn list_used(table: &Table) -> impl Iterator<Item = &'static str> {
    table.keys.iter().filter(|(_, support)| matches!(support, KeySupport::Used)).map(|(key, _)| *key)
}

fn needs_admin(body: &str) -> bool {
    file_needs_admin(&wrap(body))
}

fn file_needs_admin(text: &str) -> bool {
    read(text).expect(text).services.into_iter().any(|(name, service)| {
        let key = ServiceKey { stack: StackName::new("shop").expect("a name"), service: name };
        !list_violations(&key, &service.spec, &Grant { role: Role::Deploy, ..Grant::ADMIN }).is_empty()
    })
}

#[test]
fn every_key_of_a_service_has_one_stated_role() {
    for (prefix, table) in [("", SERVICE), ("deploy.", DEPLOY), ("x-dunlin.", DUNLIN)] {
        for key in list_used(&table).filter(|key| !["deploy", "x-dunlin"].contains(key)) {
            let is_open = section("Keys that are open").contains(&format!("`{prefix}{key}`"));
            let is_closed = section("Keys that need an admin").contains(&format!("\n| `{prefix}{key}` |"));
            assert_ne!(is_open, is_closed, "state the role of {prefix}{key} once in roles.md");
        }
    }
}

#[test]
fn every_other_key_has_one_stated_role() {
    let tables = [
        ("the top level", "", TOP),
        ("the top level", "x-dunlin.", DUNLIN_TOP),
        ("a volume", "", volumes::VOLUME),
        ("a volume", "x-dunlin.", volumes::DUNLIN),
        ("a mount", "", volumes::LONG),
        ("a mount", "bind.", volumes::BIND),
        ("a mount", "volume.", volumes::OF_VOLUME),
        ("a mount", "x-dunlin.", volumes::DUNLIN_OF_MOUNT),
        ("a network", "", networks::NETWORK),
        ("a service's network", "", networks::JOINED),
        ("a config or secret", "", contents::CONFIG),
        ("a config or secret", "", contents::SECRET),
        ("a route", "", http::ROUTE),
    ];
    for (place, prefix, table) in tables {
        let row = section("Other keys").lines().find(|row| row.starts_with(&format!("| {place} |"))).expect(place);
        for key in list_used(&table).filter(|key| !["bind", "volume", "x-dunlin"].contains(key)) {
            let count = row.matches(&format!("`{prefix}{key}`")).count();
            assert_eq!(count, 1, "state the role of {prefix}{key} of {place} once in roles.md");
        }
    }
}

#[test]
fn volume_that_could_reach_the_host_needs_an_admin() {
    let declare = |volume| format!("{}volumes: {{data: {volume}}}", wrap("image: i\nvolumes: ['data:/data']"));
    assert!(file_needs_admin(&declare("{driver_opts: {type: none, o: bind, device: /}}")));
    assert!(file_needs_admin(&declare("{driver: rclone}")));
    assert!(!file_needs_admin(&declare("{driver: local, labels: {a: b}}")));
}

#[test]
fn source_that_a_node_expands_needs_an_admin() {
    let declare = |volume| format!("name: shop\n{}volumes: {{d: {volume}}}", wrap("image: i\nvolumes: ['d:/data']"));
    assert!(file_needs_admin(&declare("{name: 'blog_{{.Task.Slot}}', x-dunlin: {shared: true}}")));
    assert!(!file_needs_admin(&declare("{name: '{{.Service.Name}}-{{.Task.Slot}}'}")));
    assert!(!needs_admin("image: i\nhostname: 'a-{{.Task.Slot}}'"));
}

#[test]
fn each_example_of_the_page_needs_an_admin() {
    let rows = section("Keys that need an admin").lines().map(|row| row.split('`').collect::<Vec<_>>());
    let examples: Vec<_> = rows.filter_map(|cells| Some((*cells.get(1)?, *cells.get(3)?))).collect();
    assert!(examples.len() > 30);
    for (key, value) in examples {
        assert!(needs_admin(&format!("image: i\n{}: {value}", key.replace('.', ":\n  "))), "{key}");
    }
    assert!(needs_admin("command: id"));
    assert!(needs_admin("image: i\nvolumes: ['/etc/localtime:/etc/localtime']"));
    assert!(needs_admin(
        "image: i\nvolumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']\nx-dunlin: {docker: cluster}"
    ));
}

#[test]
fn hardened_service_needs_no_admin() {
    assert!(!needs_admin(
        "image: i
cap_drop: [ALL]
cap_add: [chown, CAP_SETUID]
security_opt: ['no-new-privileges:true']
read_only: true
expose: [80]
tmpfs: '/run:size=1m,noexec'
ulimits: {nofile: 1000}
sysctls: {net.core.somaxconn: 1024}
logging: {driver: json-file, options: {max-size: 1m}}
volumes: ['/etc/localtime:/etc/localtime:ro', /cache]"
    ));
}
