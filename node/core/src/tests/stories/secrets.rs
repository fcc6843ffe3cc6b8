//! The cluster's secrets: a value that a deploy stores never replaces one that an operator has stored.

use dunlin_gossip::model::{Sealed, StoredSecret};
use dunlin_gossip::time::Wall;

use super::*;
use crate::contract::SealedEdit;
use crate::contract::secrets::SecretKey;
use crate::secrets;

fn db() -> SecretKey {
    SecretKey { name: "db".to_owned(), ..SecretKey::default() }
}

fn secret(since: u64, is_from_deploy: bool) -> StoredSecret {
    StoredSecret {
        since: Wall(since),
        value: Sealed { authority: 1, bytes: vec![1] },
        is_from_deploy,
        stacks: [].into(),
    }
}

fn add(cluster: &mut Cluster, n: usize, secret: StoredSecret) -> crate::contract::RequestId {
    cluster.request(n, Request::Sealed(SealedEdit::AddSecrets(vec![(db(), secret)])))
}

fn assert_all_nodes_have(cluster: &mut Cluster, expected: &StoredSecret) {
    cluster.run(Duration::from_secs(10));
    for host in &cluster.hosts {
        let state = host.node.as_ref().expect("it runs").gossip().state();
        assert_eq!(secrets::find(state, &db()).as_ref(), Some(expected));
    }
}

#[test]
fn deploy_does_not_replace_a_secret_that_was_created_meanwhile() {
    let mut cluster = Cluster::new(2);
    add(&mut cluster, 0, secret(1, false));
    add(&mut cluster, 0, secret(2, true));
    assert_all_nodes_have(&mut cluster, &secret(1, false));
}

#[test]
fn created_secret_wins_over_a_concurrent_deploy_on_another_node() {
    let mut cluster = Cluster::new(2);
    add(&mut cluster, 0, secret(1, false));
    add(&mut cluster, 1, secret(2, true));
    assert_all_nodes_have(&mut cluster, &secret(1, false));
}
