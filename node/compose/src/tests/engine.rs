//! The container keys for DNS, hooks, control groups and devices.

use dunlin_gossip::model::{BlockIo, ContainerOption, Content, CpuScheduling, EngineDevices, Hook, HostDevice};

use super::*;

fn options(body: &str) -> Vec<ContainerOption> {
    image(body).spec.workload.options().to_vec()
}

fn texts<const N: usize>(texts: [&str; N]) -> Vec<String> {
    texts.map(str::to_owned).into()
}

fn warnings(body: &str) -> Vec<String> {
    parse_ok(&wrap(&format!("image: i\n{body}"))).warnings.into_iter().map(|warning| warning.what).collect()
}

#[test]
fn each_key_becomes_its_option() {
    let cases = [
        ("dns: 1.1.1.1", ContainerOption::DnsServers(vec![[1, 1, 1, 1].into()])),
        (
            "dns: [10.0.0.1, '', 10.0.0.2]",
            ContainerOption::DnsServers(vec![[10, 0, 0, 1].into(), [10, 0, 0, 2].into()]),
        ),
        ("dns_search: corp.example", ContainerOption::DnsSearch(texts(["corp.example"]))),
        ("dns_opt: [use-vc, 'ndots:2']", ContainerOption::DnsOptions(texts(["use-vc", "ndots:2"]))),
        ("healthcheck: {test: t, start_interval: 2s}", ContainerOption::StartInterval(Duration::from_secs(2))),
        ("runtime: nvidia", ContainerOption::Runtime("nvidia".into())),
        ("mem_limit: 1g\nmemswap_limit: 2g", ContainerOption::MemorySwap(2 << 30)),
        ("memswap_limit: -1", ContainerOption::MemorySwap(-1)),
        ("mem_swappiness: 10", ContainerOption::MemorySwappiness(10)),
        ("oom_kill_disable: true", ContainerOption::OomKillDisable),
        ("domainname: example.org", ContainerOption::DomainName("example.org".into())),
        ("uts: host", ContainerOption::HostUts),
        ("userns_mode: host", ContainerOption::UserNamespace("host".into())),
        ("mac_address: 02-42-AC-11-00-02", ContainerOption::MacAddress("02:42:ac:11:00:02".into())),
        ("cgroup: private", ContainerOption::HostCgroupNamespace(false)),
        ("cgroup_parent: batch.slice", ContainerOption::CgroupParent("batch.slice".into())),
        ("device_cgroup_rules: ['c 189:* rmw']", ContainerOption::DeviceCgroupRules(texts(["c 189:* rmw"]))),
        ("storage_opt: {size: 20G}", ContainerOption::StorageOptions([("size".into(), "20G".into())].into())),
        ("use_api_socket: true", ContainerOption::EngineSocket),
        ("user: ':0'", ContainerOption::User(":0".into())),
        ("security_opt: ['writable-cgroups=true']", ContainerOption::SecurityOpt(texts(["writable-cgroups=true"]))),
    ];
    for (body, expected) in cases {
        assert_eq!(options(body), [expected], "{body}");
    }
}

#[test]
fn default_values_do_not_change_revision() {
    let defaults = "dns: [127.0.0.11]\ndns_search: ''\ncpu_shares: 0\ncpu_quota: -1\nmemswap_limit: 0\nmem_swappiness: 0\n\
                    oom_kill_disable: false\npost_start: []\nblkio_config: {weight: 0}\nisolation: default\n\
                    volumes_from: []\nuse_api_socket: false";
    assert_eq!(image(defaults), image(""));
    assert_eq!(warnings(defaults), [""; 0]);
}

#[test]
fn keys_for_windows_have_no_effect_and_a_warning() {
    for body in ["cpu_count: 2", "cpu_percent: 50", "isolation: hyperv", "credential_spec: {file: a.json}"] {
        assert_eq!(image(body), image(""), "{body}");
        assert_eq!(warnings(body).len(), 1, "{body}");
    }
}

#[test]
fn scheduler_and_block_io_settings_are_read_with_their_units() {
    let cpu =
        CpuScheduling { shares: 512, period: 100_000, quota: 50_000, realtime_period: 1_400, realtime_runtime: 950 };
    let body = "cpu_shares: 512\ncpu_period: 100ms\ncpu_quota: 50000\ncpu_rt_period: 1400us\ncpu_rt_runtime: '950'";
    assert_eq!(options(body), [ContainerOption::CpuScheduling(cpu)]);

    let body = "blkio_config:\n  weight: 300\n  weight_device: [{path: /dev/sda, weight: 400}]\n  \
                device_read_bps: [{path: /dev/sda, rate: 12mb}]\n  device_write_iops: [{path: /dev/sda, rate: 30}]";
    let on_sda = |amount: u64| BTreeMap::from([("/dev/sda".to_owned(), amount)]);
    let expected = BlockIo {
        weight: 300,
        device_weights: on_sda(400),
        read_bytes: on_sda(12 << 20),
        write_operations: on_sda(30),
        ..BlockIo::default()
    };
    assert_eq!(options(body), [ContainerOption::BlockIo(expected)]);
}

#[test]
fn hooks_have_a_command_and_their_own_context() {
    let body = "post_start:\n  - {command: chown -R 1 /data, user: root, privileged: true, working_dir: /, environment: [A=b]}\n\
                pre_stop: [{command: [./flush]}]";
    let after = Hook {
        command: texts(["chown", "-R", "1", "/data"]),
        user: Some("root".into()),
        privileged: true,
        working_dir: Some("/".into()),
        environment: [("A".into(), Content("b".into()))].into(),
    };
    let before = Hook { command: texts(["./flush"]), ..Hook::default() };
    assert_eq!(options(body), [ContainerOption::PostStart(vec![after]), ContainerOption::PreStop(vec![before])]);
}

#[test]
fn all_gpus_and_named_gpus_go_to_the_engine_and_need_a_node_with_gpus() {
    let long = |keys: &str| format!("deploy: {{resources: {{reservations: {{devices: [{{{keys}}}]}}}}}}");
    let all = EngineDevices { count: -1, capabilities: texts(["gpu"]), ..EngineDevices::default() };
    let nvidia = EngineDevices { driver: Some("nvidia".into()), ..all.clone() };
    for (body, expected) in [
        ("gpus: all".to_owned(), all.clone()),
        ("gpus: [{count: -1}]".to_owned(), all),
        (long("driver: nvidia, count: all, capabilities: [gpu]"), nvidia.clone()),
        (
            long("driver: nvidia, device_ids: ['0', GPU-1], capabilities: [gpu]"),
            EngineDevices { count: 0, ids: texts(["0", "GPU-1"]), ..nvidia.clone() },
        ),
        (
            long("driver: nvidia, count: 1, capabilities: [video]"),
            EngineDevices { count: 1, capabilities: texts(["video"]), ..nvidia },
        ),
    ] {
        assert_eq!(options(&body), [ContainerOption::EngineDevices(vec![expected])], "{body}");
        let shared = DeviceRequest { kind: "gpu".into(), models: Vec::new(), count: 1, milli: 0 };
        assert_eq!(image(&body).spec.placing.devices, [shared], "{body}");
    }
}

#[test]
fn cdi_names_among_devices_go_to_the_engine() {
    let kvm = HostDevice { source: "/dev/kvm".into(), target: "/dev/kvm".into(), permissions: "r".into() };
    let cdi =
        EngineDevices { driver: Some("cdi".into()), ids: texts(["nvidia.com/gpu=all"]), ..EngineDevices::default() };
    let expected = [ContainerOption::Devices(vec![kvm]), ContainerOption::EngineDevices(vec![cdi])];
    assert_eq!(options("devices: [nvidia.com/gpu=all, '/dev/kvm:r']"), expected);
}

#[test]
fn seccomp_profile_is_read_relative_to_compose_file_and_compacted() {
    let reader =
        |path: &str| Ok((path == "x/p.json").then(|| "{\n  \"a b\": \"\\\" c\\\\\",\n  \"d\": 1\n}\n".to_owned()));
    let read = |path: &str| {
        let text = wrap(&format!("image: i\nsecurity_opt: ['seccomp:{path}', no-new-privileges]"));
        parse(Source { file: "x/f", text: &text }, &variables, &reader)
    };
    let service = read("./p.json").expect("it is there").services.into_values().next().expect("one service");
    let profile = ContainerOption::SeccompProfile(Content(r#"{"a b":"\" c\\","d":1}"#.into()));
    assert_eq!(service.spec.workload.options(), [ContainerOption::SecurityOpt(texts(["no-new-privileges"])), profile]);
    let problems = read("gone.json").expect_err("it is missing");
    assert_eq!(
        problems.iter().map(|problem| &*problem.what).collect::<Vec<_>>(),
        ["x/gone.json: there is no such file"]
    );
}

#[test]
fn external_values_come_from_the_folder_of_dunlin_secret() {
    let text = "services: {s: {image: i, secrets: [a, b], configs: [a]}}\n\
                secrets: {a: {external: true}, b: {external: true, name: other}}\nconfigs: {a: {external: {name: old}}}";
    let variables = |name: &str| (name == "HOME").then(|| "/home/u".to_owned());
    let reader = |path: &str| Ok(path.strip_prefix("/home/u/.config/dunlin/").map(str::to_owned));
    let project = parse(Source { file: "f", text }, &variables, &reader).expect("all are there");
    let service = project.services.into_values().next().expect("one service");
    let files: Vec<_> =
        service.spec.workload.files().map(|file| (&*file.target, str::from_utf8(&file.content.0).unwrap())).collect();
    assert_eq!(files, [("/a", "configs/old"), ("/run/secrets/a", "secrets/a"), ("/run/secrets/b", "secrets/other")]);

    let remedies: Vec<String> = parse_ok(text).warnings.into_iter().map(|warning| warning.remedy).collect();
    let commands = ["a", "other", "--config old"].map(|words| format!("run: dunlin secret create {words} FILE"));
    assert_eq!(remedies, commands);
    let outside = "services: {s: {image: i, secrets: [a]}}\nsecrets: {a: {external: true, name: ../key}}";
    assert!(problems(outside).contains("\"../key\" is not a valid secret name"), "{}", problems(outside));
}

#[test]
fn project_lists_where_external_values_are_mounted_and_which_are_missing() {
    let text = "services:\n  s: {image: i, secrets: [own, a, {source: b, target: /b}]}\n  t: {extends: s}\n\
                secrets: {own: {file: empty}, a: {external: true, name: empty}, b: {external: true}}";
    let reader = |path: &str| Ok(path.ends_with("empty").then(String::new));
    let project = parse(Source { file: "f", text }, &|_| None, &reader).expect("a missing value is a warning");
    let describe = |(key, used): (&String, &dunlin_core::contract::secrets::ExternalUse)| {
        let mounts: Vec<String> = used.mounts.iter().map(|(service, target)| format!("{service}:{target}")).collect();
        format!("{key}, {}, {}, {}", used.key, used.is_local, mounts.join(" "))
    };
    let expected = [
        "secrets.a.external, secret empty, true, s:/run/secrets/a t:/run/secrets/a",
        "secrets.b.external, secret b, false, s:/b t:/b",
    ];
    assert_eq!(project.externals.iter().map(describe).collect::<Vec<_>>(), expected);
}

#[test]
fn values_that_every_engine_would_refuse_are_refused() {
    check(&[
        ("dns: dns.example", &["4:10: services.s.dns: \"dns.example\" is not an IP address"]),
        ("memswap_limit: 1g", &["4:20: services.s.memswap_limit: 'memswap_limit' needs a memory limit"]),
        ("memswap_limit: 1g\nmem_limit: 2g", &["4:20: services.s.memswap_limit: 'memswap_limit' is below"]),
        ("cpu_quota: 50000\ncpus: 1", &["4:16: services.s.cpu_quota: a limit in 'cpus' sets the quota"]),
        ("cpu_period: 2s", &["4:17: services.s.cpu_period: the duration is out of range"]),
        ("mac_address: 02:42", &["4:18: services.s.mac_address: \"02:42\" is not a MAC address"]),
        ("cgroup: shared", &["4:13: services.s.cgroup: \"shared\" is not"]),
        ("uts: host\nhostname: a", &["5:15: services.s.hostname: 'hostname' cannot be combined with 'uts: host'"]),
        ("post_start: [{user: a}]", &["4:18: services.s.post_start[0]: the hook has no command"]),
        (
            "gpus: [{count: 1, device_ids: ['0']}]",
            &["4:20: services.s.gpus[0].count: 'count' and 'device_ids' exclude"],
        ),
        ("gpus: [{count: 1}, {count: all}]", &["4:11: services.s.gpus: the service both reserves GPUs"]),
    ]);
    check_process(&[
        ("gpus: all", &["4:11: services.s.gpus: a process can only reserve a number of GPUs"]),
        ("dns: 1.1.1.1", &["4:5: services.s.dns: 'dns' is only for containers"]),
        ("cpu_shares: 2", &["4:5: services.s.cpu_shares: 'cpu_shares' is only for containers"]),
    ]);
}

#[test]
fn decimal_secret_mode_is_accepted_with_warning() {
    let project =
        parse_ok("services: {s: {image: i, secrets: [{source: a, mode: 288}]}}\nsecrets: {a: {environment: TAG}}");
    assert_eq!(project.warnings[0].what, "288 is a decimal number, and means 0440");
    let modes: Vec<u32> =
        project.services.values().flat_map(|s| s.spec.workload.files()).map(|file| file.mode).collect();
    assert_eq!(modes, [0o440]);
}

#[test]
fn variable_without_a_value_is_unset_in_a_container() {
    let project = parse_ok(&wrap("image: i\nenvironment: [NOWHERE, LATER, LATER=1]"));
    let service = project.services.into_values().next().expect("one service");
    assert_eq!(service.spec.workload.options(), [ContainerOption::UnsetVariables(vec!["NOWHERE".to_string()])]);
}
