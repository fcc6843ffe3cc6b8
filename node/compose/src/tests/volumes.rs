//! Volumes: mounts, the constraints on their data, and errors.

use std::assert_matches;

use dunlin_gossip::model::{HostPath, Mount, MountSource, Volume};

use super::*;

fn mount(target: &str, source: MountSource) -> Mount {
    Mount { target: target.to_string(), read_only: false, source }
}

fn named(name: &str) -> Volume {
    Volume { name: Some(name.to_string()), ..Volume::default() }
}

fn path(path: &str) -> MountSource {
    MountSource::Host(HostPath { path: path.to_string(), ..HostPath::default() })
}

/// Builds a file whose service `s` has these mounts, with these top-level volumes.
fn file(mounts: &str, volumes: &str) -> String {
    format!("services: {{s: {{image: i, volumes: {mounts}}}}}\nvolumes: {volumes}\n")
}

fn only(text: &str) -> Service {
    parse_ok(text).services.into_values().next().expect("one service")
}

fn mounts(text: &str) -> Vec<Mount> {
    only(text).spec.workload.mounts().to_vec()
}

#[test]
fn volumes_have_the_names_that_compose_gives_them() {
    let service = only(&file(
        "[data:/a, 'old:/b:ro', 'own:/c:nocopy,rw', /d]",
        "{data: , old: {external: true}, own: {name: mine}}",
    ));
    let expect = [
        mount("/a", MountSource::Volume(named("_data"))),
        Mount { read_only: true, ..mount("/b", MountSource::Volume(Volume { external: true, ..named("old") })) },
        mount("/c", MountSource::Volume(Volume { no_copy: true, ..named("mine") })),
        mount("/d", MountSource::Volume(Volume::default())),
    ];
    assert_eq!(service.spec.workload.mounts(), expect);
    assert_eq!(
        service.spec.constraints,
        ["_data", "mine", "old"].map(Constraint::on_volume),
        "an anonymous volume has no home"
    );
    let long = "[{type: volume, source: data, target: /a, read_only: true, volume: {nocopy: true}}, {type: volume, target: /b}]";
    let expect = [
        Mount { read_only: true, ..mount("/a", MountSource::Volume(Volume { no_copy: true, ..named("_data") })) },
        mount("/b", MountSource::Volume(Volume::default())),
    ];
    assert_eq!(mounts(&file(long, "{data: {}}")), expect);
}

#[test]
fn shared_volume_adds_no_constraint() {
    let nfs = "{driver: local, driver_opts: {type: nfs, o: 'addr=10.0.0.1,rw', device: ':/srv'}, labels: [a=b]";
    for (volume, is_bound) in [
        (format!("{nfs}}}"), false),
        (format!("{nfs}, x-dunlin: {{shared: false}}}}"), true),
        ("{driver: rexray}".to_string(), true),
        ("{driver: rexray, x-dunlin: {shared: true}}".to_string(), false),
        ("{driver_opts: {type: tmpfs}}".to_string(), true),
    ] {
        let service = only(&file("[data:/a]", &format!("{{data: {volume}}}")));
        assert_eq!(!service.spec.constraints.is_empty(), is_bound, "{volume}");
    }
    let mounts = mounts(&file("[data:/a]", &format!("{{data: {nfs}}}}}")));
    let MountSource::Volume(volume) = &mounts[0].source else { panic!("{mounts:?}") };
    assert_eq!((volume.driver.as_deref(), volume.options["type"].as_str()), (Some("local"), "nfs"));
    assert_eq!((volume.options.len(), volume.labels["a"].as_str()), (3, "b"));
}

#[test]
fn host_paths_become_absolute() {
    let given = |name: &str| match name {
        "PWD" => Some("/home/ann/shop".to_string()),
        "HOME" => Some("/home/ann".to_string()),
        other => variables(other),
    };
    let of = |name: &str, text: &str| {
        let project = parse(Source { file: name, text }, &given, &|_| Ok(None)).expect("it is good");
        let service = project.services.into_values().next().expect("one service");
        (service.spec.workload.mounts().to_vec(), project.warnings)
    };
    let text = file("[./a:/a, ../b:/b, '~/c:/c', '~:/d', /e/../f:/f, {type: bind, source: g, target: /g}]", "{}");
    let (mounts, warnings) = of("deploy/compose.yaml", &text);
    let home = "/home/ann";
    let sources = ["/shop/deploy/a", "/shop/b", "/c", ""].map(|rest| path(&format!("{home}{rest}")));
    let sources = sources.into_iter().chain([path("/e/../f"), path(&format!("{home}/shop/deploy/g"))]);
    let expect: Vec<Mount> =
        ["/a", "/b", "/c", "/d", "/f", "/g"].into_iter().zip(sources).map(|(to, from)| mount(to, from)).collect();
    assert_eq!(mounts, expect);
    assert_eq!(warnings, []);
    for (volume, device) in [
        ("driver: local, driver_opts: {type: none, o: bind, device: ./a}", "/home/ann/shop/deploy/a"),
        ("driver_opts: {type: none, o: 'ro,bind', device: '~/a'}", "/home/ann/a"),
        ("driver: other, driver_opts: {o: bind, device: ./a}", "./a"),
        ("driver_opts: {type: cifs, o: username=bind, device: //nas/a}", "//nas/a"),
    ] {
        let (mounts, _) = of("deploy/compose.yaml", &file("[data:/a]", &format!("{{data: {{{volume}}}}}")));
        let MountSource::Volume(found) = &mounts[0].source else { panic!("{mounts:?}") };
        assert_eq!(found.options["device"], device, "{volume}");
    }
}

#[test]
fn project_records_how_each_host_path_is_written() {
    let mounts = "[./a/:/a, '~/b:/b', /c:/c, {type: bind, source: d, target: /d}, \
                  {type: bind, source: /e, target: /e, bind: {create_host_path: true}, x-dunlin: {shared: true}}]";
    let given = |name: &str| matches!(name, "PWD" | "HOME").then(|| "/p".to_string());
    let project = parse(Source { file: "c.yaml", text: &file(mounts, "{}") }, &given, &|_| Ok(None)).unwrap();
    let uses: Vec<_> =
        project.paths.iter().map(|(path, u)| (&**path, u.is_beside, u.may_create, u.is_shared)).collect();
    let expect = [
        ("/c", false, true, false),
        ("/e", false, true, true),
        ("/p/a", true, true, false),
        ("/p/b", false, true, false),
        ("/p/d", true, false, false),
    ];
    assert_eq!(uses, expect);
}

#[test]
fn later_mount_at_the_same_target_wins() {
    let service = only(&file("[data:/a, /c:/c, /b:/a/]", "{data: }"));
    assert_eq!(service.spec.workload.mounts(), [mount("/a/", path("/b")), mount("/c", path("/c"))]);
    assert_eq!(service.spec.constraints, [], "the volume is not mounted");
}

#[test]
fn options_that_docker_ignores_are_ignored() {
    let project = parse_ok(&file("['data:/a:rslave,z,cached', '/b:/b:nocopy,delegated']", "{data: }"));
    assert_eq!(project.warnings, []);
    let expect = [mount("/a", MountSource::Volume(named("_data"))), mount("/b", path("/b"))];
    assert_eq!(project.services.into_values().next().unwrap().spec.workload.mounts(), expect);
    let [warning] = &parse_ok(&file("['/b:/b:RO']", "{}")).warnings[..] else { panic!("one warning") };
    assert!(warning.what.starts_with("\"RO\" is not a mount option"), "{warning}");
}

#[test]
fn subpath_is_kept_by_target_and_stays_inside_its_volume() {
    let of = |subpath: &str| format!("[{{type: volume, source: data, target: /a, volume: {{subpath: {subpath}}}}}]");
    let Workload::Docker(image) = only(&file(&of("db/1"), "{data: }")).spec.workload else { panic!("no container") };
    let subpaths = dunlin_gossip::model::ContainerOption::Subpaths([("/a".into(), "db/1".into())].into());
    assert_eq!(image.options.last(), Some(&subpaths));
    check_text(&file(&of("../b"), "{data: }"), &["1:95: services.s.volumes[0].volume.subpath: \"../b\" leads out"]);
}

#[test]
fn external_volume_may_have_its_name_below_external() {
    let external = MountSource::Volume(Volume { external: true, ..named("old") });
    assert_eq!(mounts(&file("[_data:/a]", "{_data: {external: {name: old}}}")), [mount("/a", external)]);
}

#[test]
fn mount_options_are_parsed_in_short_and_long_form() {
    let short = mounts(&file("['/a:/a:ro,z,rslave']", "{}"));
    let bind = "{propagation: rslave, selinux: z, create_host_path: true}";
    let long = mounts(&file(&format!("[{{type: bind, source: /a, target: /a, read_only: true, bind: {bind}}}]"), "{}"));
    let expect = |create| HostPath { path: "/a".into(), create, propagation: "rslave".into(), relabel: "z".into() };
    assert_eq!(short, [Mount { read_only: true, ..mount("/a", MountSource::Host(expect(false))) }]);
    assert_eq!(long, [Mount { read_only: true, ..mount("/a", MountSource::Host(expect(true))) }]);
    let tmpfs = "[{type: tmpfs, target: /a}, {type: tmpfs, target: /b, tmpfs: {size: 64m, mode: 0o1777}}]";
    let memory = |bytes, mode| MountSource::Memory { bytes, mode };
    assert_eq!(mounts(&file(tmpfs, "{}")), [mount("/a", memory(0, 0)), mount("/b", memory(64 << 20, 0o1777))]);
}

#[test]
fn invalid_mount_or_volume_is_refused() {
    let at = |mount: &str, what: &str| {
        let text = wrap(&format!("image: i\nvolumes:\n- {mount}")) + "volumes: {data: }\n";
        check_text(&text, &[&format!("5:7: services.s.volumes[0]{what}")]);
    };
    at("gone:/a", ": the file declares no volume \"gone\"");
    at("data:a", ": \"a\" is not a valid mount target");
    at("/", ": \"/\" is not a valid mount target");
    at("{type: npipe, source: a, target: /a}", ": \"npipe\" is not a supported mount type");
    at("{target: /a}", ": 'type' is missing");
    at("{type: bind, target: /a}", ": 'source' is not a valid host path");
    check(&[
        ("volumes: a", &["4:14: services.s.volumes: expected a list"]),
        (
            "volumes: [{type: image, target: /a, image: {}}]",
            &["4:15: services.s.volumes[0]: \"image\"", "4:41: services.s.volumes[0].image"],
        ),
    ]);
    check_process(&[("volumes: [/a:/a]", &["4:5: services.s.volumes: 'volumes' is only for containers"])]);
    for (volumes, problem) in [
        ("[a]", "2:10: volumes: expected a mapping"),
        ("{a+: }", "2:11: volumes.a+: \"a+\" is not a valid volume name"),
        ("{a: {name: _b}}", "2:21: volumes.a.name: \"_b\" is not a valid volume name"),
        ("{a: {external: true, driver: b}}", "2:39: volumes.a.driver: an external volume"),
        ("{a: {size: 1}}", "2:15: volumes.a.size: a volume has no key 'size'"),
    ] {
        check_text(&file("[]", volumes), &[problem]);
    }
    let text = "services: {s: {image: i, deploy: {replicas: 2}, ports: ['[::1]:80:80'], volumes: [data:/a]}}\nvolumes: {data: }";
    check_text(text, &["1:57: services.s.ports[0]: 2 replicas on one node that has its data, each with at most 1"]);
}

fn with_cache(cache: &str) -> String {
    format!("services: {{s: {{image: i, volumes: ['data:/db'], x-dunlin: {{cache: {cache}}}}}}}\nvolumes: {{data: }}\n")
}

#[test]
fn cache_takes_a_boolean_a_path_or_a_list_of_paths() {
    let cases: [(&str, &[&str]); 4] =
        [("True", &["/"]), ("false", &[]), ("/tmp/", &["/tmp"]), ("[/b, /a//x, /b/]", &["/a/x", "/b"])];
    for (cache, expected) in cases {
        assert_eq!(only(&with_cache(cache)).spec.caches, expected);
    }
}

#[test]
fn cache_is_refused_for_a_relative_path_a_named_volume_or_a_process() {
    assert!(problems(&with_cache("[./tmp]")).contains("is not a path in the container"));
    assert!(problems(&with_cache("[/db]")).contains("a named volume is mounted at /db"));
    let process = "services: {s: {command: [a], x-dunlin: {cache: true}}}";
    assert!(problems(process).contains("'cache' is only for containers"));
}

fn bind_with(dunlin: &str) -> String {
    format!("{{type: bind, source: /srv/a/, target: /a, x-dunlin: {{{dunlin}}}}}")
}

#[test]
fn protect_is_read_from_volumes_and_binds_and_changes_no_service() {
    let volumes = "{a: {x-dunlin: {protect: off}}, b: {name: own, x-dunlin: {protect: false}}}";
    let project = parse_ok(&file(&format!("[a:/b, {}]", bind_with("protect: standby")), volumes));
    let levels: Vec<_> = project.protect.iter().map(|(name, level)| (name.as_str(), level.as_str())).collect();
    assert_eq!(levels, [("/srv/a", "standby"), ("_a", "off"), ("own", "off")]);
    assert_eq!(project.services, parse_ok(&file(&format!("[a:/b, {}]", bind_with("")), "{a: }")).services);
}

#[test]
fn protect_is_refused_for_unknown_levels_shared_data_and_contradictions() {
    let both = format!("[{}, {}]", bind_with("protect: off"), bind_with("protect: standby"));
    for (mounts, volumes, problem) in [
        ("[]", "{a: {x-dunlin: {protect: true}}}", "\"true\" is not a level"),
        ("[]", "{a: {x-dunlin: {protect: standby, shared: true}}}", "shared data has no home"),
        (&format!("[{}]", bind_with("protect: off, shared: true")), "{}", "shared data has no home"),
        ("[{type: volume, source: a, target: /a, x-dunlin: {protect: off}}]", "{a: }", "only a bind mount"),
        (&both, "{}", "another mount gives /srv/a a different level"),
    ] {
        let errors = read(&file(mounts, volumes)).expect_err(problem);
        assert_matches!(&errors[..], [error] if error.what.contains(problem), "{errors:?}");
    }
}
