//! `pre_start`: the jobs that its steps become.

use std::assert_matches;

use dunlin_gossip::model::{ContainerOption, ServiceName, StartCondition};

use super::*;

const FILE: &str = "services:
  db: {image: db}
  app:
    image: app:1
    user: '1000'
    working_dir: /app
    entrypoint: [serve]
    environment: [A=1, B=2]
    volumes: ['data:/data']
    ports: ['80:80']
    networks: {back: {aliases: [www]}}
    depends_on: [db]
    deploy: {replicas: 2, placement: {constraints: [node.labels.disk == ssd]}}
    x-dunlin: {http: a.io}
    pre_start:
      - {command: migrate now, environment: {B: 3}}
      - {image: busybox, command: [chown, '1000', /data], per_replica: false}
volumes: {data: {}}
networks: {back: {}}";

fn get<'a>(project: &'a Project, name: &str) -> &'a Service {
    &project.services[&ServiceName::new(name).expect("a name")]
}

fn list_awaited(service: &Service) -> Vec<(&str, StartCondition)> {
    service.spec.depends_on.iter().map(|first| (first.service.as_str(), first.until)).collect()
}

#[test]
fn steps_run_once_and_in_order_between_the_dependencies_and_the_service() {
    let project = parse_ok(FILE);
    let started = ("db", StartCondition::Started);
    assert_eq!(list_awaited(get(&project, "app-pre-start-1")), [started]);
    assert_eq!(list_awaited(get(&project, "app-pre-start-2")), [("app-pre-start-1", StartCondition::Finished)]);
    assert_eq!(list_awaited(get(&project, "app")), [("app-pre-start-2", StartCondition::Finished), started]);
    assert_eq!(get(&project, "app-pre-start-1").mode, Mode::Job(Job { backoff_limit: 0, ..Job::default() }));
    assert_eq!(project.warnings, []);
}

#[test]
fn step_has_the_data_variables_and_networks_of_its_service_but_not_its_names() {
    let project = parse_ok(FILE);
    let app = &get(&project, "app").spec;
    let step = get(&project, "app-pre-start-1");
    let image = step.spec.workload.image().expect("a container");
    assert_eq!((image.image.as_str(), image.working_dir.as_deref(), &image.entrypoint), ("app:1", Some("/app"), &None));
    assert_eq!(argv(step), ["migrate", "now"]);
    assert_eq!(Vec::from_iter(step.spec.environment.values()), ["1", "3"]);
    assert_eq!(step.spec.workload.mounts(), app.workload.mounts());
    assert!(step.spec.constraints.iter().any(|constraint| constraint.value == "ssd"));
    assert_eq!(step.spec.networks.attachments[0].network, app.networks.attachments[0].network);
    assert!(step.spec.networks.attachments[0].aliases.is_empty());
    assert!(step.spec.ports.is_empty() && step.spec.http.is_empty());
}

#[test]
fn step_has_the_user_and_the_build_of_its_service_only_with_its_image() {
    let project = read(&FILE.replace("image: app:1", "build: .")).expect("it is valid");
    let has_user = |name| get(&project, name).spec.workload.options().contains(&ContainerOption::User("1000".into()));
    assert!(has_user("app-pre-start-1"));
    assert!(!has_user("app-pre-start-2"));
    assert_eq!(Vec::from_iter(project.builds.keys().map(ServiceName::as_str)), ["app", "app-pre-start-1"]);
    assert_eq!(project.builds.values().next(), project.builds.values().last());
}

#[test]
fn change_of_the_service_or_a_step_runs_all_again_but_scaling_does_not() {
    let before = parse_ok(FILE);
    for (old, new, is_changed) in
        [("[serve]", "[run]", true), ("now", "all", true), ("replicas: 2", "replicas: 3", false)]
    {
        let after = parse_ok(&FILE.replace(old, new));
        for name in ["app-pre-start-1", "app-pre-start-2", "app"] {
            assert_eq!(get(&before, name).spec != get(&after, name).spec, is_changed, "{name} with {new}");
        }
    }
}

#[test]
fn step_of_a_global_service_runs_on_each_node() {
    let project = parse_ok(&wrap("image: i\ndeploy: {mode: global}\npre_start: [{command: a}]"));
    assert_matches!(get(&project, "s-pre-start-1").mode, Mode::GlobalJob(_));
}

#[test]
fn invalid_step_is_refused() {
    check(&[
        ("pre_start: a", &["4:16: services.s.pre_start: expected a list"]),
        ("pre_start: [{comand: a}]", &["4:18: services.s.pre_start[0].comand: a step of 'pre_start' has no key"]),
        ("pre_start: [{per_replica: true}]", &["4:31: services.s.pre_start[0].per_replica: a step runs once"]),
        ("depends_on: a\npre_start: [{command: a}]", &["4:17: services.s-pre-start-1.depends_on: expected a list"]),
    ]);
    let taken = "services: {s: {image: i, pre_start: [{command: a}]}, s-pre-start-1: {image: i}}";
    assert!(problems(taken).contains("that name is taken"));
}
