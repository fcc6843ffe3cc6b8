//! Tests a process's own `resolv.conf`, on an `/etc` that is private to the test.

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::*;

/// Sets whether this thread's later mounts propagate to namespaces that are created from its own.
fn share(how: MsFlags) -> nix::Result<()> {
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | how, None::<&str>)
}

/// Gives this thread a private `/etc`, with shared mounts as under systemd. Nothing propagates to the real host.
fn mount_private_etc() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    share(MsFlags::MS_PRIVATE)?;
    share(MsFlags::MS_SHARED)?;
    mount(Some("tmpfs"), "/etc", Some("tmpfs"), MsFlags::empty(), None::<&str>)
}

/// Runs the agent's check for mount namespace support.
fn has_mounts() -> bool {
    let mut trial = std::process::Command::new(std::env::current_exe().unwrap());
    trial.args(["keep", "--mounts"]).status().unwrap().success()
}

pub(super) fn process_has_own_resolv_conf() {
    // Use a separate thread, because it and its children stay in the new namespace.
    let thread = std::thread::spawn(|| match mount_private_etc() {
        Ok(()) => {
            assert!(has_mounts());
            block_on(check_resolv_conf());
            share(MsFlags::MS_PRIVATE).unwrap();
            assert!(!has_mounts(), "later host mounts would not propagate");
        }
        Err(error) => dunlin_test_host::skip_test(
            "process_has_own_resolv_conf",
            &format!("no mounts can be made here (not root?): {error}"),
        ),
    });
    thread.join().unwrap_or_else(|panic| resume_unwind(panic));
}

async fn check_resolv_conf() {
    const OFFICE: &str = "nameserver 192.0.2.53\nsearch office.example\n";
    // A symbolic link, as with systemd-resolved.
    std::fs::create_dir("/etc/resolve").unwrap();
    std::fs::write("/etc/resolve/stub.conf", OFFICE).unwrap();
    std::os::unix::fs::symlink("resolve/stub.conf", "/etc/resolv.conf").unwrap();
    let keeper_dir = Arc::new(KeeperDir(tempfile::tempdir().unwrap()));
    let resolvers = local_resolvers();
    let mut host = Host::with_resolvers(Arc::clone(&resolvers), keeper_dir.0.path().to_owned(), 2, keeper_dir).await;
    assert_eq!(host.adopted().await, []);
    host.run(1, "cat /etc/resolv.conf; echo ready; while :; do sleep 0.01; done").await;
    host.wait_for_log("ready").await;
    let own = "nameserver 127.74.5.3\nsearch test.dunlin.internal\noptions ndots:1 timeout:3\n";
    assert_eq!(host.log(None).await.strip_prefix(own).map(str::trim), Some("ready"));
    assert_eq!(std::fs::read_to_string("/etc/resolv.conf").unwrap(), OFFICE, "the host's file is unchanged");

    let mut token = 0;
    let mut sees = async |condition: &str| {
        token += 1;
        host.probe(token, condition, TIMEOUT).await == ProbeOutcome::Passed
    };
    // Later mounts on the host are visible to the process.
    std::fs::create_dir("/etc/late").unwrap();
    mount(Some("tmpfs"), "/etc/late", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    std::fs::write("/etc/late/file", "").unwrap();
    assert!(sees("test -e /etc/late/file").await);
    // Replacing or removing a file also removes the mount over it.
    std::fs::remove_file("/etc/resolve/stub.conf").unwrap();
    for (new, old) in [("/etc/resolve/new", "/etc/resolve/stub.conf"), ("/etc/new", "/etc/resolv.conf")] {
        std::fs::write(new, "nameserver 192.0.2.54\n").unwrap();
        std::fs::rename(new, old).unwrap();
        until_async("its own file to be back", TIMEOUT, async || {
            if sees("grep -q test.dunlin.internal /etc/resolv.conf").await { Ok(()) } else { Err(old.to_owned()) }
        })
        .await;
    }
    check_name_server_update(host, &resolvers).await;
}

/// Resolvers that point processes at this node's own name server.
fn local_resolvers() -> Arc<Resolvers> {
    let resolvers = Resolvers::new("dunlin.internal");
    resolvers.set_process_server([127, 74, 5, 3].into());
    Arc::new(resolvers)
}

async fn check_name_server_update(mut host: Host, resolvers: &Resolvers) {
    let wait_for_servers = async |host: &mut Host, servers: &str| {
        let mut token = 100;
        let condition = format!("test \"$(grep ^nameserver /etc/resolv.conf | cut -d' ' -f2 | xargs)\" = '{servers}'");
        until_async(&format!("it to ask {servers}"), TIMEOUT, async || {
            token += 1;
            let outcome = host.probe(token, &condition, TIMEOUT).await;
            if outcome == ProbeOutcome::Passed { Ok(()) } else { Err(format!("{outcome:?}")) }
        })
        .await;
    };
    wait_for_servers(&mut host, "127.74.5.3").await;
    for last in [7, 8] {
        resolvers.set_second_server(Some([192, 0, 2, last].into()));
        wait_for_servers(&mut host, &format!("127.74.5.3 192.0.2.{last}")).await;
    }
    // The next agent finds another name server before it has adopted the process.
    let Host { drivers, events, dir, keeper_dir } = host;
    drop((drivers, events));
    let resolvers = local_resolvers();
    resolvers.set_second_server(Some([192, 0, 2, 9].into()));
    let mut host = Host::with_resolvers(resolvers, dir, 2, keeper_dir).await;
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit: None }]
    );
    wait_for_servers(&mut host, "127.74.5.3 192.0.2.9").await;
    host.stop("KILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(9));
}
