//! The role `deploy` with real containers.

use dunlin_tests::https::wait_for;
use dunlin_tests::site::{Machine, Site, can_run};

const IDLE: &str = "command: [sh, -c, 'echo hello; exec sleep 100000'], stop_grace_period: 0s";

#[track_caller]
fn assert_fails(machine: &Machine, script: &str, wanted: &str) {
    let said = machine.run("sh", &["-c", script]).expect_err(script);
    assert!(said.contains(wanted), "{script}: {said}");
}

fn compose(keys: &str, rest: &str) -> String {
    format!("services: {{web: {{image: busybox, {IDLE}, {keys}}}}}\n{rest}")
}

#[test]
fn user_builds_deploys_and_enters_a_stack_also_after_the_first_node_is_lost() {
    if !can_run("user_builds_deploys_and_enters_a_stack_also_after_the_first_node_is_lost") {
        return;
    }
    let mut site = Site::start(3);
    let ssh = site.allow_ssh(0);
    site.hosts[0].sh("dunlin access on; dunlin node cordon h1");
    let login = site.laptop.sh(&format!("dunlin -H {ssh} user add ann --role deploy --stacks shop"));
    site.laptop.sh(&login);
    assert_eq!(site.laptop.sh("stat -c %a .config/dunlin/contexts.toml"), "600");
    site.laptop.sh("echo sesame | dunlin secret create --cluster token -");

    // The pipeline needs an engine to build.
    let pipeline = &site.hosts[0];
    pipeline.write("/root/shop/Dockerfile", "FROM busybox\nRUN echo built >/built\n");
    pipeline.write("/root/shop/settings", "shipped\n");
    pipeline.write("/root/shop/data/seed", "seeded\n");
    let keys = "build: ., secrets: [token], volumes: ['./settings:/settings:ro', './data:/data', 'db:/db']";
    let file = compose(keys, "volumes: {db: }\nsecrets: {token: {external: true}}");
    pipeline.write("/root/shop/compose.yaml", file.replace("image: busybox, ", ""));
    pipeline.sh(&format!("cd shop; DUNLIN_LOGIN=\"{login}\" dunlin deploy --wait --timeout 240"));
    assert!(pipeline.sh("dunlin image ls").contains("users/ann/shop-web"));

    site.cut_power(0);
    let laptop = &site.laptop;
    let files = wait_for(laptop, "dunlin exec web cat /built /settings /data/seed /run/secrets/token", "built");
    assert_eq!(files.trim(), "built\nshipped\nseeded\nsesame");
    assert_eq!(laptop.sh("head -c 3000000 /dev/zero | dunlin exec -i web cat | wc -c"), "3000000");
    assert!(laptop.sh("dunlin logs web").contains("hello"));
    assert!(laptop.sh("dunlin volume ls").contains("/var/lib/dunlin-stacks/shop/1/data"));
    laptop.sh("dunlin rm shop --volumes");
    for entry in [
        format!("root +ssh {} +h1 +add-user +done +name=ann", laptop.address),
        "root +socket +h1 +order-node +done +node=h1 order=cordon".to_owned(),
        format!("ann +tls {} +h. +exec-command +done +replica=shop/web.1 program=cat", laptop.address),
        "remove-volume +done +id=shop_db".to_owned(),
    ] {
        wait_for(&site.hosts[2], &format!("dunlin audit | grep -E '{entry}'"), "done");
    }
    assert!(laptop.sh("dunlin whoami").starts_with("ann"));
    assert_fails(&site.hosts[1], "DUNLIN_LOGIN= dunlin ps", "DUNLIN_LOGIN is not");
    assert_fails(laptop, &format!("DUNLIN_LOGIN=\"{login}\" dunlin logout"), "is not stored");
    site.hosts[1].sh("dunlin access on --new-key");
    assert_fails(laptop, "dunlin ps", "another key than the login names");
    assert!(!laptop.sh("dunlin logout; cat .config/dunlin/contexts.toml").contains("dunlin://"));
}

#[test]
fn role_deploy_takes_nothing_of_other_stacks_and_revives_no_privilege() {
    if !can_run("role_deploy_takes_nothing_of_other_stacks_and_revives_no_privilege") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    let laptop = &site.laptop;
    host.sh("dunlin access on; echo hush | dunlin secret create token -; docker volume create shop_old");
    let other = "labels: {traefik.http.middlewares.key.headers.customrequestheaders.Key: hush, \
        traefik.http.middlewares.guards.chain.middlewares: login}, \
        volumes: ['data:/d'], ports: ['8080:80'], x-dunlin: {http: {host: x.lan, port: 80}}";
    host.write("/root/shop_x/compose.yaml", compose(other, "volumes: {data: }"));
    host.sh("cd shop_x; dunlin deploy");
    laptop.sh(&host.sh("dunlin user add ann --role deploy --stacks shop"));
    for (keys, rest, refusal) in [
        ("privileged: true", "", "privileged needs the role admin"),
        ("volumes: ['/root:/r']", "", "may not mount /root"),
        ("volumes: ['./a:/a', './a/b:/b']", "", "cannot mount both"),
        ("volumes: ['x_data:/d']", "volumes: {x_data: }", "volume shop_x_data belongs to another"),
        ("volumes: ['d:/d']", "volumes: {d: {name: shop_x_data}}", "only an admin may add it"),
        ("volumes: ['old:/d']", "volumes: {old: }", "the existing volume shop_old"),
        ("volumes: ['d:/d']", "volumes: {d: {driver_opts: {o: bind, type: none, device: /}}}", "driver_opts needs"),
        ("networks: [x_default]", "networks: {x_default: }", "network shop_x_default belongs"),
        ("networks: [proxy]", "networks: {proxy: {name: proxy}}", "only an admin may add it"),
        ("ports: ['8080:80']", "", "port 8080/tcp belongs"),
        ("ports: ['22:22']", "", "only an admin may add it"),
        ("x-dunlin: {http: {host: x.lan, port: 80}}", "", "x.lan belongs"),
        ("secrets: [token]", "secrets: {token: {external: true}}", "none for your stacks"),
        (
            "labels: {traefik.http.routers.a.rule: 'Host(`a.lan`)', traefik.http.routers.a.middlewares: key}",
            "",
            "key belongs",
        ),
        ("labels: {traefik.http.middlewares.login.headers.customrequestheaders.A: b}", "", "login belongs"),
    ] {
        laptop.write("/root/shop/compose.yaml", compose(keys, rest));
        assert_fails(laptop, "cd shop; dunlin deploy", refusal);
    }
    let made_up = format!("dunlin.invalid/postgres:17@sha256:{}", "0".repeat(64));
    laptop.write("/root/shop/compose.yaml", compose("", "").replace("busybox", &made_up));
    assert_fails(laptop, "cd shop; dunlin deploy", "image name postgres:17 belongs");
    let of_all = host.sh("dunlin user add bob --role deploy");
    laptop.write("/root/shop/compose.yaml", compose("secrets: [token]", "secrets: {token: {external: true}}"));
    assert_fails(laptop, &format!("cd shop; DUNLIN_LOGIN=\"{of_all}\" dunlin deploy"), "not meant for stack shop");
    assert_fails(laptop, "dunlin secret rm --cluster token", "belongs to another");
    assert_fails(laptop, "dunlin volume rm shop_x_data", "outside your stacks");

    host.deploy("shop", &compose("cap_add: [SYS_ADMIN]", ""));
    assert_fails(laptop, "dunlin exec web id", "only an admin may change or enter stack shop");
    assert_fails(laptop, "echo x | dunlin secret create --cluster planted -", "only an admin may change");
    let keys = "networks: [proxy], volumes: ['./data:/data'], ports: ['127.0.0.1:81:80']";
    let handed_over = compose(keys, "networks: {proxy: {name: proxy}}");
    host.deploy("shop", &handed_over);
    laptop.sh(&host.sh("dunlin user add ann --role deploy --stacks shop --paths /root/shop/data --replace"));
    wait_for(laptop, "dunlin exec web touch /data/kept", "");
    assert_fails(laptop, "dunlin rollback web", "cap_add");
    laptop.write("/root/shop/compose.yaml", handed_over.replace("127.0.0.1:", ""));
    assert_fails(laptop, "cd shop; dunlin deploy", "port 81 at all addresses");
    laptop.deploy("shop", &handed_over.replace("hello", "again"));
    assert_eq!(laptop.sh("dunlin exec web ls /data"), "kept");
    assert_fails(host, "dunlin user add eve --role deploy --paths /root/shop", "lie in no other");

    let policy = "deploy: {update_config: {failure_action: rollback, monitor: 1s}}";
    host.deploy("blog", &compose(&format!("cap_add: [SYS_ADMIN], {policy}"), ""));
    host.deploy("blog", &compose(policy, ""));
    assert_fails(laptop, &format!("DUNLIN_LOGIN=\"{of_all}\" dunlin exec blog/web id"), "could roll back to");
}

#[test]
fn relative_paths_of_the_role_deploy_never_give_other_data_in_silence() {
    if !can_run("relative_paths_of_the_role_deploy_never_give_other_data_in_silence") {
        return;
    }
    let site = Site::start(1);
    let laptop = &site.laptop;
    site.hosts[0].sh("dunlin access on --name dunlin.lan");
    laptop.sh(&site.hosts[0].sh("dunlin user add ann --role deploy --stacks shop"));
    let file = |path: &str| compose(&format!("volumes: ['{path}:/data', './settings:/settings:ro']"), "");
    laptop.write("/root/shop/settings", "one");
    laptop.deploy("shop", &file("./old/data"));
    laptop.sh("dunlin exec web touch /data/row; dunlin export shop --to exported; echo two >shop/settings");
    assert_fails(laptop, "cd shop; dunlin restart web", "changed since the deploy");
    laptop.write("/root/shop/compose.yaml", file("./new/data"));
    assert_fails(laptop, "cd shop; dunlin deploy", "--switch-data");
    laptop.sh("cd shop; dunlin deploy --switch-data ./old/data --wait");
    assert_eq!(laptop.sh("dunlin exec web ls /data"), "");
    laptop.sh("dunlin rm shop");
    laptop.write("/root/shop/compose.yaml", file("./old"));
    assert_fails(laptop, "cd shop; dunlin deploy", "would be a separate folder");

    laptop.write("/etc/hosts", format!("{} dunlin.lan\n", site.hosts[0].address));
    wait_for(laptop, "dunlin cert root >root.pem; curl -sL --cacert root.pem dunlin.lan", "<title>dunlin");
}

#[test]
fn streams_end_with_their_user_and_a_shell_also_when_its_node_is_cut_off() {
    if !can_run("streams_end_with_their_user_and_a_shell_also_when_its_node_is_cut_off") {
        return;
    }
    let mut site = Site::start(3);
    let host = &site.hosts[0];
    host.sh("dunlin access on");
    host.deploy("shop", &compose("deploy: {placement: {constraints: [node.hostname==h1]}}", ""));
    let shell = "exec web -- sh -c 'echo hello; sleep 9999'";
    for (user, command) in [("ann", "logs -f web"), ("bob", shell), ("eve", shell)] {
        let login = host.sh(&format!("dunlin user add {user} --role deploy --at {}", host.address));
        site.laptop.sh(&format!("(DUNLIN_LOGIN=\"{login}\" dunlin {command} || echo failed) >{user} 2>&1 &"));
        wait_for(&site.laptop, &format!("cat {user}"), "hello");
    }
    host.sh("dunlin user rm ann; dunlin user rm eve");
    assert!(wait_for(&site.laptop, "cat eve", "failed").contains("was removed"));
    assert!(wait_for(&site.laptop, "cat ann", "failed").contains("was removed"));
    assert_eq!(site.laptop.sh("cat bob"), "hello");
    site.cut_power(1);
    site.cut_power(2);
    wait_for(&site.laptop, "cat bob", "failed");
}

#[test]
fn admin_and_pipeline_keep_each_others_build_but_a_users_build_gains_no_privilege() {
    if !can_run("admin_and_pipeline_keep_each_others_build_but_a_users_build_gains_no_privilege") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    host.sh("dunlin access on");
    let login = host.sh("dunlin user add ci --role deploy --stacks shop --paths /srv");
    let admin = "cd /root/shop; dunlin";
    let pipeline = &format!("cd /root/shop; DUNLIN_LOGIN=\"{login}\" dunlin");
    let write_file =
        |keys: &str| host.write("/root/shop/compose.yaml", format!("services: {{web: {{{IDLE}, {keys}}}}}"));
    let revision = || host.json(&["services"]).unwrap()[0]["revision"].clone();
    let build = |dunlin: &str, version: u8| {
        host.write("/root/shop/Dockerfile", format!("FROM busybox\nENV VERSION={version}\n"));
        host.sh(&format!("{dunlin} deploy --build --wait --timeout 240; docker tag shop-web v{version}"));
    };
    write_file("build: ., volumes: ['/srv:/srv:ro']");
    wait_for(host, &format!("{pipeline} whoami"), "ci");
    build(admin, 1);

    for (version, builder, other) in [(2, pipeline.as_str(), admin), (3, admin, pipeline)] {
        build(builder, version);
        let built = revision();
        // The other's engine still has its own last build.
        host.sh(&format!("docker tag v{} shop-web", version - 1));
        for command in ["deploy --no-build", "deploy", "compose up -d"] {
            host.sh(&format!("{other} {command}"));
            assert_eq!(revision(), built, "`{command}` after version {version}");
        }
        let plan = host.sh(&format!("{other} plan 2>&1"));
        assert!(plan.contains("nothing would change"), "{plan}");
        host.sh(&format!("{other} restart web --wait"));
        wait_for(host, "dunlin exec web -- sh -c 'echo v$VERSION'", &format!("v{version}"));
    }

    build(pipeline, 4);
    for keys in ["privileged: true", "volumes: ['/etc:/host']"] {
        write_file(&format!("build: ., {keys}"));
        assert_fails(host, &format!("{admin} deploy --no-build"), "would run a user's image users/ci/shop-web");
    }
    write_file("image: users/ci/shop-web, cap_add: [NET_ADMIN]");
    host.sh(&format!("{admin} deploy"));
}
