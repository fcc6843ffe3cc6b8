//! Exports projects and parses them again. `parse_ok` and the corpus do so with each of their valid files.

use dunlin_gossip::model::{StackName, VolumeName};

use super::*;
use crate::export::{Definition, Export, changed_fields, export, to_yaml};

fn stack() -> StackName {
    StackName::new("shop").expect("a name")
}

fn export_project(project: &Project) -> Export {
    let stack = project.name.clone().unwrap_or_else(stack);
    let mut externals: BTreeMap<_, BTreeMap<_, _>> = project.services.keys().map(|name| (name, [].into())).collect();
    for external in project.externals.values() {
        for (service, target) in &external.mounts {
            externals.get_mut(service).expect("a service").insert(target.clone(), external.key.name.clone());
        }
    }
    let mut definitions = Vec::new();
    for (name, service) in &project.services {
        let policy = project.policies.get(name).copied().unwrap_or_default();
        definitions.push(Definition { name, service, policy, externals: &externals[name] });
    }
    let levels = project.protect.iter().map(|(name, level)| (VolumeName::resolve(name, &stack), *level)).collect();
    export(&stack, &definitions, &levels)
}

/// Checks that a project's export has the same services, policies and levels of protection.
pub(super) fn assert_round_trip(project: &Project) {
    let exported = export_project(project);
    let text = to_yaml(&exported.document);
    let reader = |path: &str| Ok(exported.contents.get(path.trim_start_matches("./")).cloned());
    let again = parse_with(Source { file: "compose.yaml", text: &text }, ParseOptions::default(), &|_| None, &reader);
    let again = again.unwrap_or_else(|problems| panic!("the export is refused: {problems:?}\n{text}"));
    assert_eq!(again.services, project.services, "{text}");
    assert_eq!(again.policies, project.policies, "{text}");
    let stack = again.name.as_ref().expect("a name");
    let levels = |project: &Project| -> BTreeMap<_, _> {
        project.protect.iter().map(|(name, level)| (VolumeName::resolve(name, stack), *level)).collect()
    };
    assert_eq!(levels(&again), levels(project), "{text}");
}

#[test]
fn values_that_yaml_or_interpolation_would_change_survive() {
    let values = r#"["$$A", "$${A}", "no", "~", "1.10", "", " a: b #c", "a:", "\"\\\n\t\u0085\u2028é", "<<", "- x"]"#;
    image(&format!("command: {values}\nenvironment: {{'$A': '$$', '<<': a, 'a.b': c, 'null': '', UNSET: }}"));
}

#[test]
fn order_of_skews_survives() {
    image("x-dunlin: {max_skew: {zone: 1, rack: 2}}");
}

#[test]
fn names_that_collide_get_keys_of_their_own() {
    parse_ok(
        "services:
  a: {image: i, volumes: ['data:/a', 'other:/b'], networks: [net, other, named], configs: [{source: a, target: /c}]}
  b: {image: i, configs: [{source: b, target: /c}]}
volumes: {data: , other: {name: data}, unused: {x-dunlin: {protect: failover}}}
networks: {net: , other: {name: net}, named: {name: default}}
configs: {a: {content: one}, b: {content: two}}",
    );
}

#[test]
fn external_secret_keeps_its_name_and_has_no_file() {
    let text = "services: {s: {image: i, secrets: [{source: a, target: b}]}}\nsecrets: {a: {external: true, name: c}}";
    let project = parse(Source { file: "f", text }, &|_| None, &|_| Ok(Some("hunter2".into()))).expect("a valid file");
    let exported = export_project(&project);
    assert_eq!(exported.document["secrets"], serde_json::json!({"c": {"external": true, "name": "c"}}));
    assert!(exported.contents.is_empty());
}

#[test]
fn pinned_from_gives_the_label_of_a_pinned_tag_only() {
    let digest = "0".repeat(64);
    let pinned = |image: &str| service(&format!("image: {image}@sha256:{digest}\nx-dunlin: {{pinned_from: nginx}}"));
    assert_eq!(pinned("nginx:latest").spec.labels["dunlin.image"], "nginx");
    assert!(pinned("nginx:2").spec.labels.is_empty());
}

#[test]
fn deployed_from_names_the_mount_and_source_has_the_content() {
    let mount = "{type: bind, source: ./a, target: /a, x-dunlin: {deployed_from: /srv/a}}";
    let project = parse_ok(&wrap(&format!("image: i\nvolumes: [{mount}]")));
    assert_eq!(project.stand_ins, BTreeMap::from([("/srv/a".to_string(), "/a".to_string())]));
    assert!(project.paths["/srv/a"].is_beside);
}

#[test]
fn changed_fields_are_all_named_as_in_the_file() {
    let name = dunlin_gossip::model::ServiceName::new("s").expect("a name");
    let of = |digit: &str, more: &str| service(&format!("image: i@sha256:{}\n{more}", digit.repeat(64)));
    let old = of("0", "environment: {A: a, B: b, C: c}");
    let new = of("1", "environment: {A: x, C: c, D: d}\nmem_limit: 1g\nuser: u\nports: ['80:80']");
    let old = Definition { name: &name, service: &old, policy: RolloutPolicy::default(), externals: &BTreeMap::new() };
    assert_eq!(
        changed_fields(&stack(), old, Definition { service: &new, ..old }).join(", "),
        "deploy.resources.limits.memory, environment.A, environment.B, environment.D, image digest, ports, user"
    );
}

fn name_changes(old: &Service, new: &Service) -> Vec<String> {
    let name = dunlin_gossip::model::ServiceName::new("s").expect("a name");
    let old = Definition { name: &name, service: old, policy: RolloutPolicy::default(), externals: &BTreeMap::new() };
    changed_fields(&stack(), old, Definition { service: new, ..old })
}

#[test]
fn tie_to_a_host_is_named_as_such_and_is_no_constraint_of_the_file() {
    let old = image("volumes: ['/home:/source:ro']");
    let mut new = old.clone();
    new.spec.tie_to_host("oslo", "/home");
    assert_eq!(name_changes(&old, &new), ["host of /home"]);
}

#[test]
fn default_restart_policy_is_named_and_differs_from_always() {
    let changes = name_changes(&image("restart: always"), &image(""));
    assert_eq!(changes, ["restart", "now stays ended unless it is a server that crashes"]);
}

#[test]
fn changed_default_is_named_with_its_direction() {
    let new = image("ports: ['80:80']\nhealthcheck: {test: 'true'}");
    let mut old = new.clone();
    old.spec.port_variable = None;
    old.spec.spares_only_replica = false;
    assert_eq!(name_changes(&old, &new), ["an unhealthy only replica now keeps running", "no longer gets PORT"]);
    assert_eq!(name_changes(&new, &old), ["an unhealthy only replica no longer keeps running", "now gets PORT"]);
}

#[test]
fn step_that_runs_again_for_its_service_names_no_label() {
    let [old, new] = ["a", "b"].map(|command| {
        let project = parse_ok(&wrap(&format!("image: i\ncommand: {command}\npre_start: [{{command: c}}]")));
        project.services.into_values().find(|service| service.spec.pre_start_for.is_some()).expect("a step")
    });
    assert_eq!(name_changes(&old, &new), ["the service of this step"]);
}
