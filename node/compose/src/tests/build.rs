//! Tests the `build` key.

use std::assert_matches;

use dunlin_gossip::model::{Content, Ulimit};

use super::*;
use crate::{Build, BuildContext, BuildSecret, Dockerfile};

/// Parses `text` as `app/compose.yaml` of the stack `shop`, and returns its builds by service. A file named `over` is
/// merged into it.
fn builds(text: &str, files: &[(&str, &str)]) -> BTreeMap<String, Build> {
    let reader = |path: &str| Ok(files.iter().find(|(name, _)| *name == path).map(|(_, text)| text.to_string()));
    let over: Vec<String> = files.iter().map(|(name, _)| name.to_string()).filter(|name| name == "over").collect();
    let options = ParseOptions { stack: Some("shop"), overrides: &over, ..ParseOptions::default() };
    let project = parse_with(Source { file: "app/compose.yaml", text }, options, &variables, &reader);
    project.expect("a project").builds.into_iter().map(|(name, build)| (name.to_string(), build)).collect()
}

fn build(body: &str) -> Build {
    builds(&wrap(body), &[]).remove("s").expect("a build")
}

fn folder(path: &str) -> BuildContext {
    BuildContext::Folder(path.into())
}

fn map<V>(entries: impl IntoIterator<Item = (&'static str, V)>) -> BTreeMap<String, V> {
    entries.into_iter().map(|(name, value)| (name.to_string(), value)).collect()
}

#[test]
fn image_is_named_after_stack_and_service_unless_the_file_names_it() {
    let short = Build { image: "shop-s".into(), context: folder("./app/web"), ..Build::default() };
    assert_eq!(build("build: web"), short);
    assert_eq!(build("build: web\nimage: ${EMPTY}"), short);
    assert_eq!(build("build: web\nimage: a/b:1"), Build { image: "a/b:1".into(), has_image_key: true, ..short });
    assert_eq!(builds("services: {Web: {build: .}}", &[])["Web"].image, "shop-web");
}

#[test]
fn service_with_build_is_a_container() {
    let body = "ports: ['80:8080']\nvolumes: [/data]\ncap_add: [NET_ADMIN]";
    assert_eq!(service(&format!("build: .\n{body}")), service(&format!("image: s\n{body}")));
}

#[test]
fn remote_context_is_not_resolved_as_path() {
    for address in ["https://example.com/a.git#main:web", "git@example.com:a/b.git", "github.com/a/b"] {
        assert_eq!(build(&format!("build: '{address}'")).context, BuildContext::Address(address.into()));
    }
}

#[test]
fn long_form_keeps_every_key() {
    let body = "build:\n  dockerfile: Web.file\n  target: prod\n  network: host\n  args: [A=1, LEVEL, UNSET, B=]\n  \
        labels: {a: 1}\n  ssh: [default, deploy=key.pem]\n  cache_from: [a:1]\n  cache_to: ['type=inline']\n  \
        no_cache: true\n  no_cache_filter: test\n  pull: 'true'\n  platforms: [linux/arm64]\n  tags: [b:2]\n  \
        shm_size: 1m\n  extra_hosts: {db: 10.0.0.1}\n  ulimits: {nofile: 9}\n  privileged: true\n  sbom: true\n  \
        provenance: false\n  isolation: default\n  entitlements: [network.host]\n  \
        additional_contexts: [lib=../lib, 'base=docker-image://alpine']\npull_policy: build";
    let base = BuildContext::Address("docker-image://alpine".into());
    let expected = Build {
        image: "shop-s".into(),
        is_always_built: true,
        context: folder("./app"),
        dockerfile: Dockerfile::Path("Web.file".into()),
        additional_contexts: map([("lib", folder("./lib")), ("base", base)]),
        args: map([("A", "1".into()), ("B", String::new()), ("LEVEL", "debug".into())]),
        labels: map([("a", "1".into())]),
        ssh: map([("default", None), ("deploy", Some("./app/key.pem".into()))]),
        target: Some("prod".into()),
        network: Some("host".into()),
        platforms: vec!["linux/arm64".into()],
        tags: vec!["b:2".into()],
        cache_from: vec!["a:1".into()],
        cache_to: vec!["type=inline".into()],
        no_cache: true,
        no_cache_filter: vec!["test".into()],
        pull: true,
        shm_size: Some(1 << 20),
        extra_hosts: vec!["db:10.0.0.1".into()],
        ulimits: map([("nofile", Ulimit { soft: 9, hard: 9 })]),
        entitlements: vec!["network.host".into(), "security.insecure".into()],
        sbom: Some("true".into()),
        ..Build::default()
    };
    assert_eq!(build(body), expected);
}

#[test]
fn secrets_come_from_files_and_variables_and_debug_hides_them() {
    let text = "services: {s: {build: {secrets: [a, {source: b, target: id}, c]}}}\n\
        secrets: {a: {file: a.txt}, b: {environment: LEVEL}, c: {environment: UNSET}}";
    let secrets = &builds(text, &[])["s"].secrets;
    let expected = map([
        ("a", BuildSecret::File("app/a.txt".into())),
        ("id", BuildSecret::Value(Content("debug".into()))),
        ("c", BuildSecret::UnsetVariable("UNSET".into())),
    ]);
    assert_eq!(*secrets, expected);
    assert!(!format!("{secrets:?}").contains("debug"));
}

#[test]
fn later_file_merges_into_either_form() {
    let over = [("over", "services: {s: {build: {target: dev, args: {B: 3}}}}")];
    let merged = &builds(&wrap("build: web"), &over)["s"];
    assert_eq!((&merged.context, merged.target.as_deref()), (&folder("./app/web"), Some("dev")));
    let merged = &builds(&wrap("build: {args: [A=1, B=2]}"), &over)["s"];
    assert_eq!(merged.args, map([("A", "1".into()), ("B", "3".into())]));
}

#[test]
fn build_uses_folder_and_variables_of_its_own_file() {
    let files = [
        ("app/db/compose.yaml", "services: {db: {build: {args: [OWN]}}}"),
        ("app/db/.env", "OWN=1"),
        ("app/common/base.yaml", "services: {base: {build: src}}"),
    ];
    let text = "include: [db/compose.yaml]\nservices: {s: {extends: {file: common/base.yaml, service: base}}}";
    let found = builds(text, &files);
    assert_eq!(found["s"].context, folder("./app/common/src"));
    assert_eq!(found["db"].context, folder("./app/db"));
    assert_eq!(found["db"].args, map([("OWN", "1".into())]));
}

#[test]
fn base_service_is_built_though_its_profile_is_off() {
    let text = "services:\n  s: {build: {additional_contexts: {base: 'service:base'}}}\n  \
        base: {build: base, profiles: [tools]}\n  unused: {build: {nonsense: 1}, profiles: [tools]}";
    let found = builds(text, &[]);
    assert_eq!(found.keys().collect::<Vec<_>>(), ["base", "s"]);
    assert_eq!(found["base"].image, "shop-base");
}

#[test]
fn invalid_build_is_refused_with_position() {
    for (body, expected) in [
        ("build:", "3:5: services.s.build: 'build' is empty"),
        ("build: [a]", "3:12: services.s.build: expected a mapping"),
        ("build: {contxt: .}", "3:13: services.s.build.contxt: 'build' has no key"),
        ("build: {dockerfile: a, dockerfile_inline: b}", "3:47: services.s.build.dockerfile_inline: the build has"),
        ("build: {secrets: [a]}", "3:23: services.s.build.secrets[0]: the file declares no secret"),
        ("build: {tags: [A]}", "3:19: services.s.build.tags: \"A\" is not a valid image tag"),
        ("build: {args: 1}", "3:19: services.s.build.args: expected a mapping or a list"),
        ("build: {platforms: [a]}\nplatform: linux/amd64", "3:24: services.s.build.platforms: the service's"),
        ("build: {additional_contexts: [a=service:t]}", "3:35: services.s.build.additional_contexts.a: there is no"),
        ("build: {additional_contexts: [a=service:s]}", "3:35: services.s.build.additional_contexts.a: build cycle"),
    ] {
        check_text(&wrap(body), &[expected]);
    }
}

#[test]
fn invalid_build_with_image_is_ignored_with_warning() {
    let project = parse_ok(&wrap("image: i\nbuild: {contxt: .}"));
    assert!(project.builds.is_empty());
    assert_matches!(project.warnings.as_slice(), [one] if one.what.contains("'build' is ignored"));
}
