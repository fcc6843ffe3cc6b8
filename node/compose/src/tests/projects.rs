//! Projects of several files: merging, `!reset` and `!override`, encodings, and proxy settings.

use super::*;
use crate::Proxies;

/// Reads `text` with the file `over` merged into it, if `files` has one.
fn read_project(text: &str, files: &[(&str, &[u8])], proxies: Option<&Proxies>) -> Result<Project, Vec<Diagnostic>> {
    let over: Vec<String> =
        files.iter().filter(|(name, _)| name.starts_with("over")).map(|(name, _)| name.to_string()).collect();
    let reader = |path: &str| Ok(files.iter().find(|(name, _)| *name == path).map(|(_, bytes)| *bytes));
    parse_with(
        Source { file: "f", text },
        ParseOptions { overrides: &over, proxies, ..ParseOptions::default() },
        &variables,
        &reader,
    )
}

fn only_service(text: &str, files: &[(&str, &[u8])]) -> Service {
    let project = read_project(text, files, None).unwrap_or_else(|problems| panic!("{problems:?}"));
    let [service] = <[Service; 1]>::try_from(Vec::from_iter(project.services.into_values())).expect("one service");
    service
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn later_files_win_in_their_order() {
    let files: [(&str, &[u8]); 2] =
        [("over1", b"services: {s: {environment: [A=1, B=1]}}"), ("over2", b"services: {s: {environment: {B: 2}}}")];
    assert_eq!(only_service(&wrap("image: i"), &files), image("environment: {A: 1, B: 2}"));
}

#[test]
fn reset_and_override_remove_earlier_value_in_files_documents_and_extends() {
    let base = "image: i\nports: ['80:80']\nenvironment: [A=1, B=2]";
    for (over, meant) in [
        ("ports: !reset []", "environment: [A=1, B=2]"),
        ("ports: !reset\nenvironment: !reset null", ""),
        ("ports: !override\n  - 81:81\nenvironment: !override\n  C: 3", "ports: ['81:81']\nenvironment: [C=3]"),
        ("environment:\n  A: !reset\n  C: 3", "ports: ['80:80']\nenvironment: [B=2, C=3]"),
        ("x-a: &a {ports: !reset []}\n<<: *a", "environment: [A=1, B=2]"),
    ] {
        assert_eq!(only_service(&wrap(base), &[("over", wrap(over).as_bytes())]), image(meant), "file: {over}");
        assert_eq!(
            only_service(&format!("{}---\n{}---\n", wrap(base), wrap(over)), &[]),
            image(meant),
            "document: {over}"
        );
        let extending = wrap(&format!("extends: {{file: base, service: s}}\n{over}"));
        assert_eq!(only_service(&extending, &[("base", wrap(base).as_bytes())]), image(meant), "extends: {over}");
    }
}

#[test]
fn reset_removes_whole_service() {
    let text = "services: {s: {image: i}, debug: {build: .}}";
    assert_eq!(only_service(text, &[("over", b"services:\n  debug: !reset null")]), image(""));
}

#[test]
fn included_service_can_be_changed_and_extended() {
    let include = "include: [db]\n";
    let db = ("db", &b"services: {s: {image: i, environment: [A=1]}}"[..]);
    let change = "services: {s: {environment: [B=2]}}";
    let changed = image("environment: [A=1, B=2]");
    assert_eq!(only_service(include, &[db, ("over", change.as_bytes())]), changed);
    assert_eq!(only_service(&format!("{include}{change}"), &[db]), changed);
    let project =
        read_project(&format!("{include}services: {{t: {{extends: s}}}}"), &[db], None).expect("two services");
    assert_eq!(Vec::from_iter(project.services.into_values()), vec![image("environment: [A=1]"); 2]);
}

#[test]
fn compose_file_in_utf16_can_be_included() {
    assert_eq!(only_service("include: [db]", &[("db", &utf16(&wrap("image: i")))]), image(""));
}

#[test]
fn env_file_gives_the_same_variables_however_it_was_saved() {
    for bytes in [utf16("A=b\r\n"), "\u{feff}A=b\r\n".into(), "A=b".into()] {
        for key in ["env_file: e", "env_file: [{path: e, format: raw}]"] {
            let service = only_service(&wrap(&format!("image: i\n{key}")), &[("e", &bytes)]);
            assert_eq!(service.spec.environment["A"], "b", "{key}: {bytes:?}");
        }
    }
}

#[test]
fn secret_keeps_every_byte_and_only_utf16_gets_a_warning() {
    let text =
        "services: {s: {image: i, secrets: [a], configs: [b]}}\nsecrets: {a: {file: a}}\nconfigs: {b: {content: €}}";
    for (bytes, is_warned) in
        [(Vec::from_iter(0..=u8::MAX), false), ("\u{feff}ü\r\n".into(), false), (utf16("pw"), true)]
    {
        let project = read_project(text, &[("a", &bytes)], None).expect("a project");
        let files = project.services.values().flat_map(|service| service.spec.workload.files());
        assert_eq!(Vec::from_iter(files.map(|file| file.content.0.as_slice())), ["€".as_bytes(), bytes.as_slice()]);
        assert_eq!(project.warnings.iter().any(|warning| warning.what.contains("UTF-16")), is_warned);
    }
}

#[test]
fn env_file_in_other_encoding_is_refused_with_line_and_remedy() {
    for (bytes, what) in [
        (b"A\0\0\0".to_vec(), "e: line 1 has a NUL, as in UTF-16 without a byte order mark, or in UTF-32"),
        (b"A=1\r\nB=f\xfcr".to_vec(), "e: line 2 is not UTF-8, probably Latin-1 or Windows-1252"),
    ] {
        let problems = read_project(&wrap("image: i\nenv_file: e"), &[("e", &bytes)], None).expect_err(what);
        assert_eq!(problems[0].what, what);
        assert!(problems[0].remedy.starts_with("save the file as UTF-8"), "{}", problems[0]);
    }
}

#[test]
fn non_breaking_space_is_named_as_cause_of_syntax_error() {
    let problems = read("name:\u{a0}shop\nservices: {}").expect_err("no YAML");
    assert_eq!(problems[0].remedy, "replace the non-breaking space (U+00A0) in line 1 with a plain one");
}

/// Returns the environments of a container `web`, which sets these variables, and of a process `job`.
fn with_proxies(except: &str, environment: &str) -> [Vec<String>; 2] {
    let http = "http://proxy".to_owned();
    let zone = "dunlin.internal".to_owned();
    let proxies = Proxies { http, except: except.to_owned(), zone, ..Proxies::default() };
    let text = format!("services: {{web: {{image: i, environment: [{environment}]}}, job: {{command: c}}}}");
    let services = read_project(&text, &[], Some(&proxies)).expect("a project").services;
    let assigned = |service: &Service| service.spec.environment.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let [job, web] = <[_; 2]>::try_from(Vec::from_iter(services.values().map(assigned))).expect("two services");
    [web, job]
}

#[test]
fn proxy_settings_reach_containers_and_exclude_cluster_names() {
    let [web, job] = with_proxies(".corp,localhost", "");
    let except = ".corp,localhost,127.0.0.1,.dunlin.internal,job,web";
    let upper = format!("NO_PROXY={except}");
    let lower = format!("no_proxy={except}");
    assert_eq!(web, ["HTTP_PROXY=http://proxy", &upper, "http_proxy=http://proxy", &lower]);
    assert_eq!(job, [""; 0]);
}

#[test]
fn variables_of_file_win_over_proxy_settings() {
    let [web, _] = with_proxies("*", "HTTP_PROXY=own, http_proxy, no_proxy=");
    assert_eq!(web, ["HTTP_PROXY=own", "NO_PROXY=*", "no_proxy="]);
}
