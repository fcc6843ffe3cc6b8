//! A process that sees a `resolv.conf` of its own, on an `/etc` that is the test's.

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::*;

/// Has what this thread mounts from now on arrive in namespaces made from its own, or not.
fn share(how: MsFlags) -> nix::Result<()> {
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | how, None::<&str>)
}

/// Gives this thread an `/etc` of its own, on a host that shares its mounts as systemd has it. Nothing of it gets out.
fn furnish_etc() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    share(MsFlags::MS_PRIVATE)?;
    share(MsFlags::MS_SHARED)?;
    mount(Some("tmpfs"), "/etc", Some("tmpfs"), MsFlags::empty(), None::<&str>)
}

/// What an agent's trial finds here.
fn has_mounts() -> bool {
    let mut trial = std::process::Command::new(std::env::current_exe().unwrap());
    trial.args(["keep", "--mounts"]).status().unwrap().success()
}

pub(super) fn a_process_has_a_resolv_conf_of_its_own() {
    // A thread of its own, since it stays in the namespace that it makes, and so does all that it starts.
    let thread = std::thread::spawn(|| match furnish_etc() {
        Ok(()) => {
            assert!(has_mounts());
            block_on(on_an_etc_of_its_own());
            share(MsFlags::MS_PRIVATE).unwrap();
            assert!(!has_mounts(), "what the host mounts later would not arrive");
        }
        Err(error) => dunlin_test_host::left_out(
            "a_process_has_a_resolv_conf_of_its_own",
            &format!("no mounts can be made here (not root?): {error}"),
        ),
    });
    thread.join().unwrap_or_else(|panic| resume_unwind(panic));
}

async fn on_an_etc_of_its_own() {
    const OFFICE: &str = "nameserver 192.0.2.53\nsearch office.example\n";
    // A link, as systemd-resolved has it.
    std::fs::create_dir("/etc/resolve").unwrap();
    std::fs::write("/etc/resolve/stub.conf", OFFICE).unwrap();
    std::os::unix::fs::symlink("resolve/stub.conf", "/etc/resolv.conf").unwrap();
    let (kept, resolvers) = (Arc::new(Kept(tempfile::tempdir().unwrap())), asked_here());
    let mut host = Host::asking(Arc::clone(&resolvers), kept.0.path().to_owned(), 2, kept).await;
    assert_eq!(host.adopted().await, []);
    host.run(1, "cat /etc/resolv.conf; echo ready; while :; do sleep 0.01; done").await;
    host.log_has("ready").await;
    let own = "nameserver 127.74.5.3\nsearch test.dunlin.internal\noptions ndots:1 timeout:3\n";
    assert_eq!(host.log(None).await.strip_prefix(own).map(str::trim), Some("ready"));
    assert_eq!(std::fs::read_to_string("/etc/resolv.conf").unwrap(), OFFICE, "the host's own is as it was");

    let mut token = 0;
    let mut sees = async |condition: &str| {
        token += 1;
        host.probe(token, condition, PATIENCE).await == ProbeOutcome::Passed
    };
    // What the host mounts later is there too.
    std::fs::create_dir("/etc/late").unwrap();
    mount(Some("tmpfs"), "/etc/late", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    std::fs::write("/etc/late/file", "").unwrap();
    assert!(sees("test -e /etc/late/file").await);
    // Who replaces a file, or removes it, takes away what is mounted over it.
    std::fs::remove_file("/etc/resolve/stub.conf").unwrap();
    for (new, old) in [("/etc/resolve/new", "/etc/resolve/stub.conf"), ("/etc/new", "/etc/resolv.conf")] {
        std::fs::write(new, "nameserver 192.0.2.54\n").unwrap();
        std::fs::rename(new, old).unwrap();
        until_async("its own file to be back", PATIENCE, async || {
            if sees("grep -q test.dunlin.internal /etc/resolv.conf").await { Ok(()) } else { Err(old.to_owned()) }
        })
        .await;
    }
    what_runs_is_told_of_another_node_s_name_server(host, &resolvers).await;
}

/// Where processes ask the node itself.
fn asked_here() -> Arc<Resolvers> {
    let resolvers = Resolvers::new("dunlin.internal");
    resolvers.here_for_processes([127, 74, 5, 3].into());
    Arc::new(resolvers)
}

async fn what_runs_is_told_of_another_node_s_name_server(mut host: Host, resolvers: &Resolvers) {
    let asks = async |host: &mut Host, servers: &str| {
        let mut token = 100;
        let condition = format!("test \"$(grep ^nameserver /etc/resolv.conf | cut -d' ' -f2 | xargs)\" = '{servers}'");
        until_async(&format!("it to ask {servers}"), PATIENCE, async || {
            token += 1;
            let outcome = host.probe(token, &condition, PATIENCE).await;
            if outcome == ProbeOutcome::Passed { Ok(()) } else { Err(format!("{outcome:?}")) }
        })
        .await;
    };
    asks(&mut host, "127.74.5.3").await;
    for last in [7, 8] {
        resolvers.elsewhere(Some([192, 0, 2, last].into()));
        asks(&mut host, &format!("127.74.5.3 192.0.2.{last}")).await;
    }
    // The next agent found another before it knew what runs.
    let Host { drivers, events, dir, kept } = host;
    drop((drivers, events));
    let resolvers = asked_here();
    resolvers.elsewhere(Some([192, 0, 2, 9].into()));
    let mut host = Host::asking(resolvers, dir, 2, kept).await;
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit: None }]
    );
    asks(&mut host, "127.74.5.3 192.0.2.9").await;
    host.stop("KILL", PATIENCE);
    assert_eq!(host.exit(1).await, Exit::Signal(9));
}
