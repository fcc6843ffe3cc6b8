//! Networks have no effect. A file that relies on one gets one warning.

use super::*;

/// The warnings of a file as `key: what`.
fn warnings(text: &str) -> Vec<String> {
    good(text).warnings.iter().map(|warning| format!("{}: {}", warning.key, warning.what)).collect()
}

#[test]
fn networks_that_all_services_share_change_nothing_and_get_no_warning() {
    let text = "services:\n  a: {image: i, networks: [front, default]}\n  \
                b: {image: i, networks: {front: {aliases: [b], priority: 5}, back: }}\n\
                networks:\n  front: {driver: overlay, attachable: true, ipam: {config: [{subnet: 10.0.0.0/8}]}}\n  \
                back:\n  proxy: {external: true, name: p, internal: false}\n  unused: {internal: true}\n";
    assert_eq!(warnings(text), [""; 0]);
    assert!(good(text).services.into_values().all(|service| service == image("")));
}

#[test]
fn each_ignored_network_feature_is_named() {
    for (service, network, feature) in [
        ("", "default: {internal: true}", "'internal: true'"),
        ("", "default: {driver: macvlan}", "network drivers"),
        ("", "default: {external: {name: host}}", "network drivers"),
        ("networks: [back]", "back: ", "isolation between networks"),
        ("networks: {default: {aliases: [s, db]}}", "", "aliases"),
        ("networks: {default: {ipv4_address: 10.0.0.2}}", "", "fixed addresses"),
        ("networks: {default: {interface_name: eth7}}", "", "interface names"),
        ("links: ['t:db']", "", "other names in links"),
        ("external_links: [db]", "", "external_links"),
    ] {
        let found =
            warnings(&format!("services: {{t: {{image: i}}, s: {{image: i, {service}}}}}\nnetworks: {{{network}}}"));
        assert!(matches!(found.as_slice(), [one] if one.ends_with(&format!("ignores {feature}"))), "{found:?}");
    }
}

#[test]
fn several_ignored_network_features_share_one_warning() {
    let service = "{image: i, networks: {a: {aliases: [x], ipv4_address: 10.0.0.2}}}";
    let found = warnings(&format!("services: {{s: {service}, t: {service}}}\nnetworks: {{a: {{internal: true}}}}"));
    let what = "all services share one network, so dunlin ignores 'internal: true', aliases, fixed addresses";
    assert_eq!(found, [format!("networks.a.internal: {what}")]);
}

#[test]
fn malformed_or_undeclared_network_is_refused() {
    check(&[("networks: a", &["4:15: services.s.networks: expected a list or a mapping"])]);
    let text = "services: {s: {image: i}}\nnetworks: {a: {drivr: bridge}}\n";
    check_text(text, &["2:16: networks.a.drivr: a network has no key 'drivr'"]);
    let text = "services: {s: {image: i, networks: [fron]}}\nnetworks: {front: }\n";
    let found = read(text).expect_err("there is no such network");
    assert_eq!((found[0].column, found[0].remedy.as_str()), (37, "did you mean 'front'?"));
}

#[test]
fn container_name_gets_warning_only_if_used_as_host() {
    let of = |keys: &str| {
        warnings(&format!("services:\n  db: {{image: i, container_name: my-db}}\n  s: {{image: i, {keys}}}"))
    };
    for keys in [
        "environment: {DB_HOST: my-db}",
        "environment: ['SEED_HOSTS=other,MY-DB']",
        "environment: {A: 'postgres://me:secret@my-db/shop'}",
        "environment: {A: 'my-db:5432'}",
        "command: psql -h my-db",
        "command: [psql, --host, my-db]",
        "healthcheck: {test: 'curl http://my-db/'}",
    ] {
        let what = "services.db.container_name: the file uses \"my-db\" as a host, but only service names resolve";
        assert_eq!(of(keys), [what], "{keys}");
    }
    for keys in [
        "",
        "hostname: my-db",
        "environment: [DB_HOST=db, DB_NAME=my-db]",
        "environment: {DB_URL: 'postgres://my-db:secret@db/my-db'}",
        "environment: {DB_HOST: my-db.example.com}",
    ] {
        assert_eq!(of(keys), [""; 0], "{keys}");
    }
    assert_eq!(image("container_name: my-db"), image(""));
}

#[test]
fn hostname_gets_warning_only_if_another_service_uses_it() {
    let of = |own: &str, other: &str| {
        warnings(&format!("services:\n  db: {{image: i, hostname: pg, {own}}}\n  s: {{image: i, {other}}}"))
    };
    let asks = "environment: [DB_HOST=pg]";
    assert_eq!(of(asks, ""), [""; 0]);
    assert_eq!(of("", asks), ["services.db.hostname: the file uses \"pg\" as a host, but only service names resolve"]);
}
