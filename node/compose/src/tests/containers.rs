//! Container options, image references, and the `user` of a process.

use dunlin_gossip::model::{ContainerOption, HostDevice, Logging, Ulimit};

use super::*;

fn options(body: &str) -> Vec<ContainerOption> {
    match image(body).spec.workload {
        Workload::Docker(image) => image.options,
        Workload::Exec(exec) => panic!("{exec:?}"),
    }
}

fn texts<const N: usize>(texts: [&str; N]) -> Vec<String> {
    texts.map(str::to_owned).into()
}

fn pairs<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

#[test]
fn container_keys_become_options() {
    let device = |source: &str, target: &str, permissions: &str| {
        let [source, target, permissions] = [source, target, permissions].map(str::to_owned);
        HostDevice { source, target, permissions }
    };
    let cases = [
        ("user: 0:0", ContainerOption::User("0:0".into())),
        ("user: valkey", ContainerOption::User("valkey".into())),
        ("hostname: rabbitmq", ContainerOption::Hostname("rabbitmq".into())),
        ("cap_add: [cap_net_admin, SYS_MODULE]", ContainerOption::CapAdd(texts(["NET_ADMIN", "SYS_MODULE"]))),
        ("cap_drop: [ALL]", ContainerOption::CapDrop(texts(["ALL"]))),
        ("privileged: true", ContainerOption::Privileged),
        ("read_only: true", ContainerOption::ReadOnly),
        ("init: false", ContainerOption::Init(false)),
        ("tmpfs: /run", ContainerOption::Tmpfs(pairs([("/run", "")]))),
        ("tmpfs: ['/run:size=64m,mode=755', /tmp]", {
            ContainerOption::Tmpfs(pairs([("/run", "size=64m,mode=755"), ("/tmp", "")]))
        }),
        ("shm_size: 128mb", ContainerOption::ShmSize(128 << 20)),
        ("ulimits: {nproc: 65535, nofile: {soft: 20000, hard: -1}}", {
            let nproc = Ulimit { soft: 65_535, hard: 65_535 };
            let nofile = Ulimit { soft: 20_000, hard: -1 };
            ContainerOption::Ulimits([("nproc".to_owned(), nproc), ("nofile".to_owned(), nofile)].into())
        }),
        ("sysctls: [net.ipv4.conf.all.src_valid_mark=1]", {
            ContainerOption::Sysctls(pairs([("net.ipv4.conf.all.src_valid_mark", "1")]))
        }),
        ("sysctls: {kernel.shmmax: 9}", ContainerOption::Sysctls(pairs([("kernel.shmmax", "9")]))),
        ("group_add: ['988', video, 5]", ContainerOption::GroupAdd(texts(["988", "video", "5"]))),
        ("security_opt: ['seccomp:unconfined', label=disable, no-new-privileges]", {
            ContainerOption::SecurityOpt(texts(["seccomp=unconfined", "label=disable", "no-new-privileges"]))
        }),
        ("extra_hosts: ['host.docker.internal:host-gateway', 'a:::1', 'b=[::1]']", {
            ContainerOption::ExtraHosts(texts(["host.docker.internal:host-gateway", "a:::1", "b:::1"]))
        }),
        ("extra_hosts: {a: 10.0.0.1, b: [10.0.0.2, '::1']}", {
            ContainerOption::ExtraHosts(texts(["a:10.0.0.1", "b:10.0.0.2", "b:::1"]))
        }),
        ("devices: [/dev/kvm, '/dev/sda:/dev/xvda:r', {source: /dev/fuse, permissions: rw}]", {
            let kvm = device("/dev/kvm", "/dev/kvm", "rwm");
            let fuse = device("/dev/fuse", "/dev/fuse", "rw");
            ContainerOption::Devices(vec![kvm, device("/dev/sda", "/dev/xvda", "r"), fuse])
        }),
        ("cpuset: '0-3,5'", ContainerOption::Cpuset("0-3,5".into())),
        ("oom_score_adj: -500", ContainerOption::OomScoreAdj(-500)),
        ("tty: true", ContainerOption::Tty),
        ("stdin_open: true", ContainerOption::StdinOpen),
        ("pid: host", ContainerOption::HostPid),
        ("ipc: host", ContainerOption::HostIpc),
        ("annotations: [a=b]", ContainerOption::Annotations(pairs([("a", "b")]))),
        ("logging: {driver: syslog, options: {max-file: 3}}", {
            ContainerOption::Logging(Logging { driver: Some("syslog".into()), options: pairs([("max-file", "3")]) })
        }),
        ("logging: {options: {max-size: 1m}}", {
            ContainerOption::Logging(Logging { driver: None, options: pairs([("max-size", "1m")]) })
        }),
        ("network_mode: host", ContainerOption::HostNetwork),
    ];
    for (body, expect) in cases {
        assert_eq!(options(body), [expect], "{body}");
    }
    let both = [ContainerOption::User("a".into()), ContainerOption::Tty];
    assert_eq!(options("tty: true\nuser: a"), both, "key order does not change the revision");
    let nothing = "privileged: false\nread_only: false\ntty: false\nstdin_open: false\ncap_add: []\npid:\n\
                   network_mode: bridge\npull_policy: missing\nlogging: {}\nattach: false";
    assert_eq!(image(nothing).spec, image("").spec, "default values do not change the revision");
}

#[test]
fn invalid_container_options_are_refused() {
    check(&[
        ("user: 1000", &["4:11: services.s.user: expected a string, found the number 1000"]),
        ("user: 'a:b:c'", &["4:11: services.s.user: \"a:b:c\" is not a valid user"]),
        ("user: '::0'", &["4:11: services.s.user: \"::0\" is not a valid user"]),
        (
            "cap_add: [NET_ADMIN, NET_ADMINS]",
            &["4:26: services.s.cap_add[1]: \"NET_ADMINS\" is not a valid capability"],
        ),
        ("cap_drop: ALL", &["4:15: services.s.cap_drop: expected a list, found the string \"ALL\""]),
        ("tmpfs: run", &["4:12: services.s.tmpfs: \"run\" is not a valid mount target"]),
        ("shm_size: big", &["4:15: services.s.shm_size: expected an amount of memory"]),
        ("ulimits: {nofiles: 5}", &["4:15: services.s.ulimits.nofiles: unknown ulimit \"nofiles\""]),
        ("ulimits: {nofile: many}", &["4:23: services.s.ulimits.nofile: expected a whole number"]),
        ("ulimits: {nofile: {soft: 5}}", &["4:23: services.s.ulimits.nofile: a limit needs both 'soft' and 'hard'"]),
        (
            "ulimits: {nofile: {soft: -1, hard: 5}}",
            &["4:23: services.s.ulimits.nofile: the soft limit is above the hard one"],
        ),
        ("sysctls: {vm.swappiness: 5}", &["4:15: services.s.sysctls.vm.swappiness: \"vm.swappiness\" cannot be set"]),
        ("group_add: ['']", &["4:17: services.s.group_add[0]: \"\" is not a valid group"]),
        ("security_opt: [sekcomp=a.json]", &["4:20: services.s.security_opt[0]: \"sekcomp=a.json\" is not a valid"]),
        ("extra_hosts: ['a:b']", &["4:19: services.s.extra_hosts[0]: \"b\" is not an IP address"]),
        ("devices: [kvm]", &["4:15: services.s.devices[0]: \"kvm:kvm:rwm\" is not a valid device"]),
        ("cpuset: 3-0", &["4:13: services.s.cpuset: \"3-0\" is not a valid CPU set"]),
        ("oom_score_adj: 1001", &["4:20: services.s.oom_score_adj: \"1001\" is not a valid OOM score"]),
        ("privileged: a", &["4:17: services.s.privileged: expected a boolean"]),
        ("attach: a", &["4:13: services.s.attach: expected a boolean"]),
        ("logging: {level: a}", &["4:15: services.s.logging.level: 'logging' has no key 'level'"]),
        (
            "network_mode: host\nsysctls: {net.core.somaxconn: 9}",
            &["5:14: services.s.sysctls: net.* sysctls cannot be set with 'network_mode: host'"],
        ),
        (
            "deploy: {resources: {limits: {memory: 5m}}}",
            &["4:43: services.s.deploy.resources.limits.memory: the memory limit is below Docker's minimum"],
        ),
        (
            "pid: host\nx-dunlin: {partition: majority}",
            &["5:27: services.s.x-dunlin.partition: a guard cannot stop a container with 'pid: host'"],
        ),
    ]);
}

#[test]
fn image_references_follow_engine_grammar() {
    let hash = "0123456789abcdef".repeat(4);
    let long = "x".repeat(129);
    for fine in [
        "nginx",
        "nginx:1.29-alpine_3.x",
        "a/b-c/d__e.f--g:V1",
        "localhost/web",
        "Registry.example:5000/web",
        "[::1]:5000/a/web:2",
        format!("web:1@sha256:{hash}").as_str(),
        format!("sha256:{hash}").as_str(),
    ] {
        parse_ok(&wrap(&format!("image: '{fine}'")));
    }
    for wrong in [
        "Cont:BAD:x",
        "Web",
        "a/Web",
        "web:",
        "web:-1",
        "web/",
        "/web",
        "a//b",
        "a..b",
        "a___b",
        "-a",
        "https://example.org/web",
        "web@sha256:12",
        format!("web:{long}").as_str(),
    ] {
        let expect = format!("3:12: services.s.image: \"{}", &wrong[..wrong.len().min(60)]);
        check_text(&wrap(&format!("image: '{wrong}'")), &[&expect]);
    }
    let warnings = read(&wrap("image: 'web:${NO}'")).expect("a valid file").warnings;
    let messages: Vec<&str> = warnings.iter().map(|warning| warning.what.as_str()).collect();
    let expect = ["\"web:\" is not a valid image reference", "the variable NO is not set and counts as empty"];
    assert_eq!(messages, expect, "a simulation does not need that variable");
}

#[test]
fn process_accepts_user_and_refuses_container_keys() {
    let user = |body: &str| match process(body).spec.workload {
        Workload::Exec(exec) => exec.user,
        Workload::Docker(image) => panic!("{image:?}"),
    };
    assert_eq!(
        (user("user: www-data"), user("user: '33:33'"), user("")),
        (Some("www-data".into()), Some("33:33".into()), None)
    );
    check_process(&[
        ("user: 'a b'", &["4:11: services.s.user: \"a b\" is not a valid user"]),
        ("cap_add: [NET_ADMIN]", &["4:5: services.s.cap_add: 'cap_add' is only for containers"]),
        ("logging: {driver: none}", &["4:5: services.s.logging: 'logging' is only for containers"]),
        (
            "tmpfs: /tmp\nread_only: true",
            &[
                "4:5: services.s.tmpfs: 'tmpfs' is only for containers",
                "5:5: services.s.read_only: 'read_only' is only for containers",
            ],
        ),
    ]);
}

#[test]
fn only_a_container_without_a_restart_policy_restarts_only_as_a_server() {
    for keys in ["", "restart: ''", "ports: [80]", "deploy: {replicas: 2}"] {
        assert!(image(keys).spec.restarts_only_server, "{keys}");
    }
    for keys in ["restart: on-failure", "deploy: {restart_policy: {delay: 1s}}", "deploy: {mode: replicated-job}"] {
        assert!(!image(keys).spec.restarts_only_server, "{keys}");
    }
    assert_eq!(image("deploy: {restart_policy: {delay: 1s}}").spec.restart.condition, RestartCondition::Any);

    let process = parse_ok(&wrap("command: [x]")).services.into_values().next().expect("one service").spec;
    assert_eq!((process.restart.condition, process.restarts_only_server), (RestartCondition::Any, false));
}

#[test]
fn only_a_compose_check_without_autoheal_spares_the_only_replica() {
    assert!(image("healthcheck: {test: x}").spec.spares_only_replica);
    assert!(!image("healthcheck: {test: x}\nlabels: [autoheal=true]").spec.spares_only_replica);
    assert!(!image("ports: [80]\nx-dunlin: {healthcheck: {tcp: {port: 80}}}").spec.spares_only_replica);
    assert!(!image("").spec.spares_only_replica);
}
