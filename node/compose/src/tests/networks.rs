//! The networks of a service and its names in them.

use std::assert_matches;

use dunlin_gossip::model::{Attachment, EndpointMode, NetworkName, NetworkRef, ServiceName, ServiceNetworks};

use super::*;

/// A file with the services `db` and `s`. `keys` are those of `s`, and `declared` the networks of the top level.
fn file(keys: &str, declared: &str) -> String {
    format!("services: {{db: {{image: i}}, s: {{image: i, {keys}}}}}\nnetworks: {{{declared}}}")
}

/// The networks of `s`, which must get no warning.
fn networks(keys: &str, declared: &str) -> ServiceNetworks {
    let mut project = parse_ok(&file(keys, declared));
    assert!(project.warnings.is_empty(), "{:?}", project.warnings);
    project.services.remove(&ServiceName::new("s").unwrap()).unwrap().spec.networks
}

fn own(key: &str) -> Attachment {
    Attachment { network: NetworkRef::Own(key.into()), aliases: vec![], fixed_address: None, is_internal: false }
}

fn named(name: &str) -> Attachment {
    Attachment { network: NetworkRef::Named(NetworkName::new(name)), ..own("") }
}

#[test]
fn every_way_to_write_the_default_network_has_one_revision() {
    for (keys, declared) in [
        ("networks: []", ""),
        ("networks: [default]", "default: {driver: overlay, attachable: true, ipam: {config: [{subnet: 10.0.0.0/8}]}}"),
        ("networks: {default: {aliases: [S], priority: 5, ipv4_address: ''}}", "default: {external: false, name: ''}"),
        ("container_name: s, network_mode: bridge, deploy: {endpoint_mode: vip}", "unused: {internal: true}"),
        ("links: [db, 'db:DB'], expose: [80]", ""),
    ] {
        assert_eq!(networks(keys, declared), ServiceNetworks::default(), "{keys}");
    }
}

#[test]
fn order_of_networks_does_not_change_the_revision() {
    let expected = [Attachment { is_internal: true, ..own("back") }, own("front")];
    for keys in ["networks: [front, back]", "networks: {back: , front: }"] {
        assert_eq!(networks(keys, "front: , back: {internal: true}").attachments, expected, "{keys}");
    }
}

#[test]
fn external_or_named_network_has_no_stack_in_its_name() {
    for (declared, name) in [
        ("proxy: {external: true}", "proxy"),
        ("proxy: {external: true, name: edge_default}", "edge_default"),
        ("proxy: {external: {name: edge_default}}", "edge_default"),
        ("proxy: {name: shared}", "shared"),
    ] {
        assert_eq!(networks("networks: [proxy]", declared).attachments, [named(name)], "{declared}");
    }
    assert_eq!(networks("", "default: {name: shared, external: true}").attachments, [named("shared")]);
    assert_eq!(networks("network_mode: shared", "").attachments, [named("shared")]);
}

#[test]
fn aliases_and_host_name_are_names_in_lower_case() {
    let found = networks("hostname: Mail, domainname: example.org, networks: {default: {aliases: [SMTP, 25]}}", "");
    assert_eq!(found.attachments[0].aliases, ["25", "mail", "mail.example.org", "smtp"]);
    assert_eq!(networks("container_name: My-App", "").container_name.as_deref(), Some("my-app"));
}

#[test]
fn links_give_other_services_aliases() {
    let found = networks("links: ['db:MySQL'], external_links: ['Old_DB_1:legacy', cache]", "");
    assert_eq!(found.links, [("mysql".to_owned(), ServiceName::new("db").unwrap())].into());
    assert_eq!(found.external_links, [("legacy".to_owned(), "old_db_1".to_owned())].into());
}

#[test]
fn fixed_address_and_dnsrr_are_kept() {
    let found = networks("networks: {default: {ipv4_address: 172.20.0.5}}, deploy: {endpoint_mode: dnsrr}", "");
    assert_eq!(found.attachments[0].fixed_address, Some([172, 20, 0, 5].into()));
    assert_eq!(found.endpoint_mode, EndpointMode::Replicas);
}

#[test]
fn key_without_an_effect_gets_one_warning() {
    for (keys, declared, what) in [
        ("", "default: {driver: macvlan}", "the driver \"macvlan\" is not used"),
        ("", "default: {external: {name: host}}", "this is not the host's network"),
        (
            "networks: {default: {ipv6_address: 'fd00::2'}}",
            "default: {enable_ipv6: true}",
            "the service network has IPv4",
        ),
        ("networks: {default: {interface_name: eth7}}", "", "'interface_name' has no effect"),
    ] {
        let found = parse_ok(&file(keys, declared)).warnings;
        assert_matches!(found.as_slice(), [one] if one.what.starts_with(what), "{found:?}");
    }
}

#[test]
fn malformed_or_undeclared_network_is_refused() {
    check(&[
        ("networks: a", &["4:15: services.s.networks: expected a list or a mapping"]),
        (
            "networks: {default: {ipv4_address: 10.0.0}}",
            &["4:40: services.s.networks.default.ipv4_address: \"10.0.0\" is not"],
        ),
    ]);
    let text = "services: {s: {image: i}}\nnetworks: {a: {drivr: bridge}}\n";
    check_text(text, &["2:16: networks.a.drivr: a network has no key 'drivr'"]);
    let text = "services: {s: {image: i, networks: [fron]}}\nnetworks: {front: }\n";
    let found = read(text).expect_err("there is no such network");
    assert_eq!((found[0].column, found[0].remedy.as_str()), (37, "did you mean 'front'?"));
}

#[test]
fn container_name_keeps_its_spelling() {
    let cased = |name: &str| image(&format!("container_name: {name}")).spec.cased_container_name;
    assert_eq!(cased("My-App").as_deref(), Some("My-App"));
    assert_eq!(cased("my-app"), None, "the service's networks have it");
    let project = parse_ok("services: {pihole: {image: i, container_name: pihole}}");
    let names = project.services.values().map(|service| service.spec.cased_container_name.as_deref());
    assert!(names.eq([Some("pihole")]), "the service's own name is no alias, but names the container");
}
