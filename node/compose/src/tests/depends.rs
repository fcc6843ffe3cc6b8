//! `depends_on` and `links`: conditions, cycles and errors.

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{RevisionId, StartCondition};
use dunlin_gossip::wire::codec;

use super::*;

fn of<'p>(project: &'p Project, name: &str) -> &'p Service {
    project.services.iter().find(|(key, _)| key.as_str() == name).expect(name).1
}

fn dependencies(project: &Project, name: &str) -> Vec<(String, StartCondition)> {
    of(project, name).spec.depends_on.iter().map(|next| (next.service.to_string(), next.until)).collect()
}

fn expected(names: &[(&str, StartCondition)]) -> Vec<(String, StartCondition)> {
    names.iter().map(|(name, until)| (name.to_string(), *until)).collect()
}

/// Builds a file with several services, in which the `depends_on` value of `s` starts at 4:17.
fn file_with(depends: &str) -> String {
    format!(
        "services:\n  s:\n    image: i\n    depends_on: {depends}\n  db: {{image: d}}\n  \
         each: {{image: e, deploy: {{mode: global}}}}\n  \
         tidy: {{image: t, x-dunlin: {{schedule: '@daily'}}}}\n  debug: {{image: x, profiles: [tools, more]}}\n"
    )
}

#[test]
fn depends_on_accepts_short_and_long_form() {
    let text = "services:\n  web:\n    image: w\n    depends_on:\n      \
                db: {condition: service_healthy}\n      \
                migrate: {condition: service_completed_successfully}\n      \
                cache: {condition: service_started, x-mine: 1}\n  \
                worker: {command: w, depends_on: [db, cache]}\n  db: {image: d, healthcheck: {test: x}}\n  \
                cache: {image: c, depends_on: []}\n  migrate: {image: w, deploy: {mode: replicated-job}}\n";
    let project = parse_ok(text);
    let all =
        [("cache", StartCondition::Started), ("db", StartCondition::Healthy), ("migrate", StartCondition::Finished)];
    assert_eq!(dependencies(&project, "web"), expected(&all));
    assert_eq!(
        dependencies(&project, "worker"),
        expected(&[("cache", StartCondition::Started), ("db", StartCondition::Started)])
    );
    assert_eq!(project.warnings, []);
    assert_eq!(image("depends_on: []").spec, image("").spec, "an empty list does not change the revision");
}

#[test]
fn invalid_dependency_is_refused() {
    let cases = [
        ("db", "4:17: services.s.depends_on: expected a list or a mapping, found the string \"db\""),
        ("[5]", "4:18: services.s.depends_on[0]: expected a string, found the number 5"),
        ("[bd]", "4:18: services.s.depends_on[0]: there is no service \"bd\""),
        ("[s]", "4:18: services.s.depends_on[0]: a service cannot wait for itself"),
        ("[db, db]", "4:22: services.s.depends_on[1]: \"db\" is listed twice"),
        ("[debug]", "4:18: services.s.depends_on[0]: \"debug\" is inactive: none of its profiles is enabled"),
        ("[tidy]", "4:18: services.s.depends_on[0]: \"tidy\" runs on a schedule"),
        ("{db: }", "4:18: services.s.depends_on.db: expected a mapping, found nothing"),
        ("{db: {until: x}}", "4:23: services.s.depends_on.db.until: a dependency has no key 'until'"),
        ("{db: {condition: ready}}", "4:34: services.s.depends_on.db.condition: \"ready\" is not a valid condition"),
        (
            "{each: {condition: service_completed_successfully}}",
            "4:36: services.s.depends_on.each.condition: \"each\" is not a job",
        ),
    ];
    for (depends, problem) in cases {
        check_text(&file_with(depends), &[problem]);
    }
    let remedy = |depends: &str| read(&file_with(depends)).expect_err(depends).remove(0).remedy;
    assert_eq!(remedy("[bd]"), "did you mean 'db'?");
    assert!(remedy("[debug]").contains("--profile tools"));
}

#[test]
fn optional_dependency_is_skipped_if_missing_or_inactive() {
    let text = file_with("{gone: {required: false}, debug: {condition: service_started, required: false}, db: {}}");
    let names = |active: &str| {
        let given = |name: &str| (name == "COMPOSE_PROFILES").then(|| active.to_string());
        dependencies(&parse(Source { file: "f", text: &text }, &given, &|_| Ok(None)).expect("it is good"), "s")
    };
    assert_eq!(names(""), expected(&[("db", StartCondition::Started)]));
    assert_eq!(names("more"), expected(&[("db", StartCondition::Started), ("debug", StartCondition::Started)]));
}

#[test]
fn link_adds_dependency_regardless_of_alias() {
    let of = |links: &str| {
        format!(
            "services:\n  s: {{image: i, links: [{links}], depends_on: {{db: {{condition: service_healthy}}}}}}\n  \
             db: {{image: d, healthcheck: {{test: x}}}}\n  cache: {{image: c}}\n"
        )
    };
    let both = expected(&[("cache", StartCondition::Started), ("db", StartCondition::Healthy)]);
    assert_eq!(dependencies(&parse_ok(&of("db, 'cache:cache', cache")), "s"), both);
    assert_eq!(dependencies(&parse_ok(&of("'cache:other'")), "s"), both);
    check_text(&of("gone"), &["2:25: services.s.links[0]: there is no service \"gone\""]);
}

#[test]
fn dependency_cycle_is_reported_with_its_path() {
    let text = "services:\n  a: {image: i, depends_on: [b]}\n  b: {image: i, depends_on: [c]}\n  \
                c: {image: i, depends_on: {a: {condition: service_started}}}\n  d: {image: i, depends_on: [a]}\n";
    check_text(text, &["4:30: services.c.depends_on.a: dependency cycle: a -> b -> c -> a"]);
    let all = "services:\n  a: {image: i, depends_on: [b, c]}\n  b: {image: i, depends_on: [a, c]}\n  \
               c: {image: i, depends_on: [a, b]}\n";
    check_text(all, &["3:30: services.b.depends_on[0]: dependency cycle: a -> b -> a"]);
}

#[test]
fn name_suggestions_are_bounded_in_large_file() {
    let all: String = (0..1_000).map(|n| format!("  s{n}: {{image: i, depends_on: [t{n}]}}\n")).collect();
    let found = read(&format!("services:\n{all}")).expect_err("none is there");
    let meant = found.iter().filter(|problem| problem.remedy.starts_with("did you mean")).count();
    assert_eq!((found.len(), meant), (1_000, 10));
}

/// Builds a file in which `web` waits for `s` to complete. `s` has these keys from line 5 on.
fn awaited_file(keys: &str) -> String {
    let waits = "web: {image: w, depends_on: {s: {condition: service_completed_successfully}}}";
    let lines: String = keys.lines().map(|line| format!("    {line}\n")).collect();
    format!("services:\n  {waits}\n  s:\n    image: i\n{lines}")
}

#[test]
fn service_awaited_to_complete_becomes_job() {
    let mode = |keys: &str| of(&parse_ok(&awaited_file(keys)), "s").mode;
    assert_eq!(mode(""), Mode::Job(Job { backoff_limit: 0, ..Job::default() }));
    assert_eq!(mode("deploy: {replicas: 2}"), Mode::Job(Job { completions: 2, backoff_limit: 0, ..Job::default() }));
    assert_eq!(mode("restart: on-failure"), Mode::Job(Job::default()));
    assert_eq!(mode("x-dunlin: {job: {backoff_limit: 2}}"), Mode::Job(Job { backoff_limit: 2, ..Job::default() }));
    assert_eq!(mode("restart: 'no'"), Mode::Job(Job { backoff_limit: 0, ..Job::default() }));
    let ends = "deploy: {mode: replicated, restart_policy: {condition: none}}";
    assert_eq!(mode(ends), Mode::Job(Job { backoff_limit: 0, ..Job::default() }), "that is Compose's default");
    assert_eq!(mode("restart: on-failure:3"), Mode::Job(Job { backoff_limit: 3, ..Job::default() }));
    assert_eq!(parse_ok(&awaited_file("")).warnings, []);
    for keys in ["restart: unless-stopped", "deploy: {restart_policy: {condition: any}}"] {
        let project = parse_ok(&awaited_file(keys));
        assert_eq!(of(&project, "s").spec.restart.condition, RestartCondition::OnFailure, "{keys}");
        assert_eq!(project.warnings.len(), 1, "{keys}");
    }
}

#[test]
fn service_healthy_without_health_check_warns() {
    let project = parse_ok(&file_with("{db: {condition: service_healthy}}"));
    let [warning] = project.warnings.as_slice() else { panic!("{:?}", project.warnings) };
    assert!(warning.to_string().starts_with("f:4:34: services.s.depends_on.db.condition: \"db\" has no health check"));
}

#[test]
fn restart_true_propagates_new_revision_to_dependents() {
    let project = |tag: u32, restart: bool| {
        let next = |name: &str, restart: bool| {
            format!("depends_on: {{{name}: {{condition: service_started, restart: {restart}}}}}")
        };
        let b = next("b", restart);
        let c = next("c", true);
        parse_ok(&format!("services:\n  a: {{image: a, {b}}}\n  b: {{image: b, {c}}}\n  c: {{image: 'c:{tag}'}}\n"))
    };
    let one = project(1, true);
    let revision = |name: &str| Some(RevisionId(hash64(&codec::encode(&of(&one, name).spec))));
    let named = |name: &str| of(&one, name).spec.depends_on[0].revision;
    assert_eq!((named("a"), named("b")), (revision("b"), revision("c")));
    assert_ne!(of(&one, "a").spec, of(&project(2, true), "a").spec);
    assert_eq!(of(&project(1, false), "a").spec, of(&project(2, false), "a").spec);
}

#[test]
fn examples_in_rollout_howto_are_valid() {
    let page = include_str!("../../../../docs/src/howto/roll-out.md");
    let files = page.split("```yaml\n").skip(1).map(|rest| parse_ok(rest.split("```").next().expect("its end")));
    let waits = files.filter(|file| file.services.values().any(|service| !service.spec.depends_on.is_empty()));
    assert_eq!(waits.count(), 1, "the one about migrations");
}

#[test]
fn container_stops_for_its_jobs_unless_its_file_says_how_to_update_it() {
    let stops = |keys: &str| {
        let waits = "depends_on: {job: {condition: service_completed_successfully}}";
        let project = parse_ok(&format!("services: {{job: {{image: j}}, s: {{{waits}, {keys}}}}}"));
        of(&project, "s").spec.stops_for_jobs
    };
    assert!(stops("image: i"));
    assert!(!stops("image: i, deploy: {update_config: {parallelism: 1}}"));
    assert!(!stops("image: i, deploy: {replicas: 2}, x-dunlin: {canary: {count: 1}}"));
    assert!(!stops("command: c"));
    assert!(!of(&parse_ok(&file_with("[db]")), "s").spec.stops_for_jobs);
}
