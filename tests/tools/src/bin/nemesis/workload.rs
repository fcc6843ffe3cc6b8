//! Installs the two stacks. They share no network, and each has a service `web` and a client on every host.
//!
//! `shop` also has a `majority` service. `bank` has four *stores*, each with its data in another kind of mount.

use std::collections::BTreeMap;
use std::process::Command;

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::until;

use crate::truth::list_replicas;
use crate::witness::Witness;

pub(crate) const STACKS: [&str; 2] = ["shop", "bank"];
pub(crate) const STORES: [&str; 4] = ["bank/volume", "bank/folder", "bank/unnamed", "bank/file"];
pub(crate) const LEADER: &str = "shop/leader";
/// The version of the first deploy.
pub(crate) const FIRST_VERSION: u64 = 1;

/// The index of the host that has each store's data.
pub(crate) type Homes = BTreeMap<String, usize>;

/// Builds both images from `/run/image/app`. They are in no registry, so the other hosts get them from dunlin.
const BUILD: &str = r#"cd /run/image
tar -xf /run/busybox.tar
mkdir -p data www/cgi-bin
chmod +x app
ln app www/cgi-bin/who
ln app www/cgi-bin/add
tar -c . | docker import -c 'ENTRYPOINT ["/app"]' - localhost/app:1
tar -c . | docker import -c 'ENTRYPOINT ["/app"]' -c 'VOLUME /data' - localhost/app-with-volume:1
dunlin image push localhost/app:1
dunlin image push localhost/app-with-volume:1"#;

/// Deploys both stacks, and waits until each store has acknowledged some rows.
pub(crate) fn deploy(site: &Site, witness: &Witness) -> Homes {
    let first = &site.hosts[0];
    first.write("/run/image/app", include_str!("app.sh"));
    first.sh(BUILD);
    for host in &site.hosts {
        host.write(&format!("{}/compose.yaml", checkout(host, "shop")), include_str!("shop.yaml"));
        host.write(&format!("{}/compose.yaml", checkout(host, "bank")), include_str!("bank.yaml"));
        // A blank file would be data from the start. This one becomes data with the first write.
        host.write(&format!("{}/rows", checkout(host, "bank")), "header\n");
        host.sh("sync -f /");
    }
    for stack in STACKS {
        let mut command = command(first, stack, 300, &["deploy", "--wait", "--timeout", "240"]);
        let output = command.env("VERSION", FIRST_VERSION.to_string()).env("REPLICAS", "3").output().expect("a deploy");
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    }
    // Implicit data is not safe until a second after its first write. Twenty rows take ten times as long.
    until("rows in every store", 2 * TIMEOUT, || {
        let counts: Vec<usize> = witness.acknowledged().values().map(|rows| rows.len()).collect();
        let is_enough = counts.len() == STORES.len() && counts.iter().all(|count| *count >= 20);
        if is_enough { Ok(()) } else { Err(format!("{counts:?}")) }
    });
    let stores = list_replicas(site).into_iter().filter(|replica| STORES.contains(&replica.service.as_str()));
    stores.map(|replica| (replica.service, replica.host)).collect()
}

/// The folder of a stack on a host. Each host has it at another path, as colleagues do.
fn checkout(host: &Machine, stack: &str) -> String {
    format!("/home/{}/{stack}", host.name)
}

/// Builds a `dunlin` command that runs in a host's checkout of a stack, and is killed after so many seconds.
pub(crate) fn command(host: &Machine, stack: &str, seconds: u32, args: &[&str]) -> Command {
    let mut command = host.command(&checkout(host, stack), "timeout");
    command.args(["--signal", "KILL", &seconds.to_string(), "dunlin"]).args(args);
    command
}

pub(crate) fn describe(homes: &Homes) -> String {
    homes.iter().map(|(store, n)| format!("h{} ({store})", n + 1)).collect::<Vec<_>>().join(", ")
}
