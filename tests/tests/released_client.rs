//! Runs the Rust client of each release, from `tests/client`, against the agents of this build.

use dunlin_gossip::hash::hash64;
use dunlin_tests::cluster::{Cluster, TIMEOUT};
use dunlin_tests::wait::until;

/// The name, the text and the hash of each file that is never edited.
const FROZEN: [(&str, &str, u64); 4] = [
    ("v0_3.rs", include_str!("../client/src/v0_3.rs"), 2_046_436_622_995_536_868),
    ("v0_4/client.rs", include_str!("../client/src/v0_4/client.rs"), 288_606_777_547_862_227),
    ("v0_4/shapes.rs", include_str!("../client/src/v0_4/shapes.rs"), 13_834_203_262_630_200_319),
    ("v0_5/shapes.rs", include_str!("../client/src/v0_5/shapes.rs"), 2_979_287_018_980_664_777),
];

fn wait_until(what: &str, condition: &dyn Fn() -> bool) {
    until(what, TIMEOUT, || if condition() { Ok(()) } else { Err("the condition is false".to_owned()) });
}

#[test]
fn client_of_the_fourth_release_manages_a_stack() {
    let cluster = Cluster::start(2);
    dunlin_test_client::v0_4::client::run(&cluster.nodes[1].dir, wait_until).unwrap();
}

/// An editor's rename would otherwise change these files together with the item that they guard.
#[test]
fn files_of_released_clients_are_unedited() {
    for (name, text, hash) in FROZEN {
        let found = hash64(text.replace("\r\n", "\n").as_bytes());
        assert_eq!(found, hash, "restore tests/client/src/{name}; docs/src/design/changing.md says why");
    }
}
