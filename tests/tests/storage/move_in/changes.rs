//! A move changes no setting of a container, and leaves no second writer.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::skip_test;
use dunlin_tests::site::Machine;
use dunlin_tests::wait::until;

use super::super::support::{inside, run};
use super::{describe_containers, start_site};

const FOLDER: &str = "/root/shop";
/// The variables of `docker compose up`.
const VARIABLES: &str = "PASSWORD=hidden BIND=127.0.0.1 MODE=ro";
const PROJECT: &str = r#"services:
  db:
    image: busybox
    command: [sh, -c, 'trap exit TERM; sleep 1d & wait', '${PASSWORD:-none}']
    environment: [PASSWORD]
    ports: ['${BIND:-0.0.0.0}:8080:80']
    volumes: ['rows:/rows', './pages:/pages:${MODE:-rw}']
  clock:
    image: busybox
    command: [sh, -c, 'trap exit TERM; sleep 1d & wait']
    volumes: ['rows:/rows']
  seed: {image: busybox, command: [sh, -c, 'echo row >>/rows/seeded'], volumes: ['rows:/rows']}
volumes: {rows: {}}
"#;

/// Most keys that reach the engine, in spellings that Compose passes on and dunlin normalizes.
const MANY_KEYS: &str = r#"x-base: &base {image: rich, init: true}
services:
  plain:
    <<: *base
    networks: {default: null, back: {aliases: [Other], ipv4_address: 172.30.7.7}}
  full:
    <<: *base
    container_name: Shop-Full
    entrypoint: [sh, -c]
    command: "'sleep 1d'"
    working_dir: /tmp/
    user: '1000:1000'
    hostname: full
    domainname: example.org
    environment: {A: 1, EMPTY: '', UNSET: null, OF_IMAGE: null}
    labels: {a: b, enabled: true}
    deploy: {labels: {swarm: only}}
    restart: on-failure:3
    stop_signal: INT
    stop_grace_period: 2s
    cap_add: [net_admin, CHOWN]
    cap_drop: [ALL]
    security_opt: ['no-new-privileges:true', 'seccomp:./seccomp.json']
    read_only: true
    tty: true
    stdin_open: true
    tmpfs: [/run, '/scratch:size=1m']
    shm_size: 32m
    ulimits: {nproc: 512, nofile: {soft: 512, hard: 1024}}
    sysctls: {net.core.somaxconn: 256}
    group_add: ['7']
    extra_hosts: ['b:10.0.0.2', 'a:10.0.0.1']
    devices: [/dev/null:/dev/nothing]
    dns: 10.0.0.53
    dns_search: example.org
    dns_opt: [use-vc]
    oom_score_adj: 100
    ipc: shareable
    logging: {driver: json-file, options: {max-size: 1m}}
    healthcheck: {test: 'true', retries: 5}
    expose: [9000]
    ports: ['8080:80', '127.0.0.1:8081:81', '5300:53/udp', '82', '8090-8091:90-91', '8100-8105:83']
    secrets: [token]
    volumes:
      - rows:/rows
      - ./pages/:/pages/:ro
      - /anonymous
      - {type: bind, source: ./pages, target: /long, read_only: true}
      - {type: tmpfs, target: /memory, tmpfs: {size: 1000000}}
  side: {<<: *base, network_mode: 'service:full', ipc: 'service:full', pid: 'service:plain', volumes_from: [plain]}
  host: {<<: *base, network_mode: host, pid: host, entrypoint: '', command: sleep 1d, healthcheck: {disable: true}}
  alone: {<<: *base, network_mode: none, restart: unless-stopped, healthcheck: {interval: 1m}, stop_signal: SIGTERM}
volumes: {rows: {}}
secrets: {token: {file: token}}
networks: {back: {internal: true, ipam: {config: [{subnet: 172.30.7.0/24}]}}}
"#;
/// The keys that not each test machine can enforce, so their container is only created.
const LIMITS: &str = r#"services:
  limited: {image: rich, cpus: 0.3, mem_limit: 64m, mem_reservation: 32m, pids_limit: 50, privileged: true}
"#;
/// The keys that version 1 of Compose lacks.
const NEWER_KEYS: &str = r#"services:
  plain:
    environment: {REWRITTEN: True}
    secrets: [password]
    configs: [{source: page, target: /page}]
    annotations: {a: b}
    cgroup: host
secrets: {password: {environment: PASSWORD}}
configs: {page: {content: text}}
"#;

fn list_problems(host: &Machine) -> String {
    host.json(&["problems"]).unwrap().to_string()
}

#[test]
fn move_refuses_other_variables_returns_to_a_restarting_compose_and_reports_a_later_writer() {
    let test = "move_refuses_other_variables_returns_to_a_restarting_compose_and_reports_a_later_writer";
    let Some(site) = start_site(test, 1) else { return };
    let host = &site.hosts[0];
    let in_shell = |command: &str| host.run("sh", &["-c", &format!("cd {FOLDER}; {VARIABLES} {command} 2>&1")]);
    host.write(&format!("{FOLDER}/docker-compose.yml"), PROJECT);
    in_shell("docker-compose up --detach").unwrap();
    host.sh("docker wait $(docker ps --all --quiet --filter label=com.docker.compose.service=seed)");
    let before = describe_containers(host);

    let refusal = run(host, FOLDER, &["move-in", "--yes"]).unwrap_err();
    for part in ["in variable PASSWORD", "in command", "the mount at /pages", "publishes 127.0.0.1:8080:80"] {
        assert!(refusal.contains(part), "{part}: {refusal}");
    }
    assert!(!refusal.contains("hidden"), "{refusal}");
    assert_eq!(host.sh("docker ps --all --quiet --filter name=sample"), "");

    // The move cannot end before the stack has run for an hour, and the container starts as soon as the stack's does.
    let id = host.sh("docker ps --quiet --filter label=com.docker.compose.service=clock");
    let has_stack = "docker ps --quiet --filter label=dunlin.alloc | grep -q .";
    let start = format!("until {has_stack}; do sleep 0.1; done; docker start {id}");
    host.write("/root/restart.sh", start);
    host.sh("setsid --fork sh /root/restart.sh >/dev/null 2>&1");
    let printed = in_shell("DUNLIN_MIN_UPTIME=1h dunlin move-in --yes").unwrap_err();
    assert!(printed.contains("it may have had two writers"), "{printed}");
    assert!(printed.contains("runs under Docker Compose again"), "{printed}");
    assert_eq!(describe_containers(host), before);
    assert_eq!(host.json(&["services"]), Ok(serde_json::json!([])));

    in_shell("dunlin move-in --yes").unwrap();
    assert_eq!(inside(host, "shop/db", "echo $PASSWORD"), "hidden");
    assert_eq!(inside(host, "shop/db", "cat /rows/seeded"), "row");
    host.sh("docker run --detach --name reader --volume shop_rows:/rows:ro busybox sleep 1d");
    host.sh("docker run --detach --name writer --volume shop_rows:/rows busybox sleep 1d");
    let problems = until("a problem", TIMEOUT, || match list_problems(host) {
        problems if problems.contains("foreign-writer") => Ok(problems),
        problems => Err(problems),
    });
    assert!(problems.contains("writes to it: writer\""), "{problems}");
}

#[test]
#[ignore = "nightly: takes half a minute"]
fn unchanged_project_with_many_keys_is_not_refused() {
    let Some(site) = start_site("unchanged_project_with_many_keys_is_not_refused", 1) else { return };
    let host = &site.hosts[0];
    let changes = [
        "ENV OF_IMAGE=1",
        "LABEL of-image=1",
        "CMD [\"sleep\", \"1d\"]",
        "HEALTHCHECK --interval=5s CMD true",
        "VOLUME /of-image",
    ];
    host.sh("docker create --name quits --stop-signal SIGQUIT busybox true");
    host.sh(&format!("docker commit -c '{}' quits rich", changes.join("' -c '")));
    let is_newer = std::env::var_os("DUNLIN_DOCKER_COMPOSE").is_some();
    let files = [
        ("docker-compose.yml", MANY_KEYS),
        ("docker-compose.override.yml", if is_newer { NEWER_KEYS } else { "services: {}" }),
        ("limits/docker-compose.yml", LIMITS),
        ("seccomp.json", "{\n  \"defaultAction\": \"SCMP_ACT_ALLOW\"\n}\n"),
        ("token", "secret"),
        ("pages/index.html", ""),
        (".env", "PASSWORD=first"),
    ];
    for (path, content) in files {
        host.write(&format!("{FOLDER}/{path}"), content);
    }
    host.sh(&format!("cd {FOLDER}; docker-compose up --detach"));
    run(host, FOLDER, &["move-in", "--dry-run"]).unwrap();
    // An engine without a controller for the CPU refuses `cpus`.
    if host.sh("docker info --format '{{.CPUCfsQuota}}'") == "false" {
        host.sh(&format!("sed -i 's/cpus: 0.3, //' {FOLDER}/limits/docker-compose.yml"));
    }
    host.sh(&format!("cd {FOLDER}/limits; docker-compose up --no-start"));
    run(host, &format!("{FOLDER}/limits"), &["move-in", "--dry-run"]).unwrap();

    if is_newer {
        host.write(&format!("{FOLDER}/.env"), "PASSWORD=second");
        let refusal = run(host, FOLDER, &["move-in", "--dry-run"]).unwrap_err();
        assert!(refusal.contains("the config or secret /run/secrets/password"), "{refusal}");
    }
}

#[test]
#[ignore = "nightly: needs hosts with systemd"]
fn move_refuses_a_unit_that_would_restart_until_that_is_turned_off() {
    let test = "move_refuses_a_unit_that_would_restart_until_that_is_turned_off";
    if std::env::var_os("DUNLIN_SYSTEMD").is_none() {
        return skip_test(test, "it needs DUNLIN_SYSTEMD=1");
    }
    let Some(site) = start_site(test, 1) else { return };
    let host = &site.hosts[0];
    host.write(&format!("{FOLDER}/docker-compose.yml"), PROJECT);
    let unit = format!("[Service]\nWorkingDirectory={FOLDER}\nExecStart=/usr/bin/env docker-compose up\n");
    host.write("/etc/systemd/system/shop.service", format!("{unit}Restart=always\nRestartSec=1h\n"));
    host.sh("systemctl daemon-reload; systemctl start shop");
    let before = until("Compose's container", TIMEOUT, || match describe_containers(host) {
        containers if containers.matches(" running").count() == 2 && containers.contains(" exited") => Ok(containers),
        containers => Err(containers),
    });

    let refusal = run(host, FOLDER, &["move-in", "--yes"]).unwrap_err();
    assert!(refusal.contains("the unit shop.service"), "{refusal}");
    assert_eq!(describe_containers(host), before);

    host.write("/etc/systemd/system/shop.service", unit);
    host.sh("systemctl daemon-reload");
    run(host, FOLDER, &["move-in", "--yes"]).unwrap();
    assert_eq!(describe_containers(host), "");
}
