//! Join tokens. Every node counts the uses of a token from the admissions in its roster.

use std::assert_matches;

use dunlin_gossip::model::{RosterEntry, Token, TokenId};
use dunlin_gossip::time::{Duration, Wall};

use crate::contract::{Ack, RejectionKind, Reply, Request};
use crate::query;
use crate::tests::stories::cluster::{self, Cluster};
use crate::tests::stories::{refused, written};

const HOUR_MS: u64 = 3_600_000;

fn create_token(cluster: &mut Cluster, uses: Option<u32>) {
    let now = cluster.wall().0;
    let reply = request_token(cluster, uses, now + HOUR_MS);
    written(&reply);
    cluster.until("all know the token", 5, |f| f.hosts.iter().all(|h| !rows_of(h).is_empty()));
}

fn request_token(cluster: &mut Cluster, uses: Option<u32>, expires: u64) -> Reply {
    let created = cluster.wall();
    let token = Token {
        id: TokenId(1),
        secret_hash: [7; 32],
        issuer: cluster::id(0),
        label: String::new(),
        created,
        expires: Wall(expires),
        uses,
    };
    let id = cluster.request(0, Request::CreateToken(token));
    cluster.reply(id)
}

fn rows_of(host: &cluster::Host) -> Vec<query::TokenRow> {
    host.node.as_ref().map(query::tokens).unwrap_or_default()
}

/// Returns the token's use count, as node `at` sees it.
fn used(cluster: &Cluster, at: usize) -> usize {
    rows_of(&cluster.hosts[at]).first().map_or(0, |row| row.used)
}

fn check(cluster: &mut Cluster, at: usize, who: usize) -> Reply {
    let node = cluster::id(who);
    let id = cluster.request(at, Request::CheckToken { id: TokenId(1), secret_hash: [7; 32], node });
    cluster.reply(id)
}

fn newcomer(who: usize) -> RosterEntry {
    RosterEntry { token: Some(TokenId(1)), ..cluster::entry(who) }
}

fn admit(cluster: &mut Cluster, at: usize, who: usize) -> Reply {
    let id = cluster.request(at, Request::Admit(newcomer(who)));
    cluster.reply(id)
}

fn assert_used_up(reply: &Reply) {
    let (kind, text) = refused(reply);
    assert_eq!(kind, RejectionKind::TooMany);
    assert!(text.contains("which is its limit; make one with `dunlin token create`"), "{text}");
}

#[test]
fn use_limit_counts_admissions_on_all_nodes() {
    let mut cluster = Cluster::new(2);
    create_token(&mut cluster, Some(2));
    assert_matches!(admit(&mut cluster, 0, 5), Reply::Admitted(_));
    assert_matches!(admit(&mut cluster, 1, 6), Reply::Admitted(_));
    cluster.until("both know of both", 5, |f| used(f, 0) == 2 && used(f, 1) == 2);
    assert_used_up(&check(&mut cluster, 0, 7));
    assert_used_up(&admit(&mut cluster, 1, 7));
    assert_eq!(check(&mut cluster, 1, 5), Reply::TokenGood, "a retry by an admitted node needs no further use");
}

#[test]
fn simultaneous_admissions_respect_use_limit() {
    let mut cluster = Cluster::new(2);
    create_token(&mut cluster, Some(1));
    // The second request arrives before the first is on disk.
    let first = cluster.request(0, Request::Admit(newcomer(5)));
    let second = cluster.request(0, Request::Admit(newcomer(6)));
    assert_matches!(cluster.reply(first), Reply::Admitted(_));
    assert_used_up(&cluster.reply(second));
}

#[test]
fn node_removal_does_not_restore_a_use() {
    let mut cluster = Cluster::new(2);
    create_token(&mut cluster, Some(1));
    assert_matches!(admit(&mut cluster, 0, 5), Reply::Admitted(_));
    cluster.until("the other knows", 5, |f| used(f, 1) == 1);
    for _again in 0..2 {
        let timeout = Duration::from_secs(5);
        let id = cluster.request(1, Request::RemoveNode { node: cluster::id(5), ack: Ack::Nodes(2), timeout });
        written(&cluster.reply(id));
        cluster.until("both know", 5, |f| (0..2).all(|n| used(f, n) == 1));
        assert_used_up(&check(&mut cluster, 0, 6));
    }
}

/// The removed node writes its own removal record. That record is the later one, and some nodes receive it first.
#[test]
fn own_removal_record_does_not_restore_a_use() {
    let mut cluster = Cluster::new(3);
    create_token(&mut cluster, Some(1));
    assert_matches!(admit(&mut cluster, 0, 2), Reply::Admitted(_));
    cluster.until("all know", 5, |f| (0..3).all(|n| used(f, n) == 1));
    cluster.cut.insert((0, 1));
    let node = cluster::id(2);
    let ack = Ack::Nodes(1);
    let timeout = Duration::from_secs(5);
    let id = cluster.request(0, Request::RemoveNode { node, ack, timeout });
    written(&cluster.reply(id));
    let removal = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().and_then(|agent| agent.removal_of(node));
    cluster.until("the other hears of it", 5, |f| removal(f, 1).is_some());
    assert_eq!([used(&cluster, 0), used(&cluster, 1)], [1, 1]);
    cluster.cut.clear();
    cluster.until("both have heard the same", 60, |f| removal(f, 0) == removal(f, 1));
    assert_eq!([used(&cluster, 0), used(&cluster, 1)], [1, 1]);
}

#[test]
fn unlimited_token_counts_removed_nodes() {
    let mut cluster = Cluster::new(2);
    create_token(&mut cluster, None);
    for who in [5, 6] {
        assert_matches!(admit(&mut cluster, 0, who), Reply::Admitted(_));
    }
    cluster.until("the other knows", 5, |f| used(f, 1) == 2);
    let timeout = Duration::from_secs(5);
    let id = cluster.request(1, Request::RemoveNode { node: cluster::id(5), ack: Ack::Nodes(2), timeout });
    written(&cluster.reply(id));
    let knows = |host: &cluster::Host| host.node.as_ref().is_some_and(|node| node.removal_of(cluster::id(5)).is_some());
    cluster.until("both know of the removal", 5, |f| f.hosts.iter().all(knows));
    assert_eq!([used(&cluster, 0), used(&cluster, 1)], [2, 2]);
}

#[test]
fn partitioned_sides_each_admit_up_to_limit_and_counts_merge() {
    let mut cluster = Cluster::new(2);
    create_token(&mut cluster, Some(1));
    cluster.cut.insert((0, 1));
    cluster.cut.insert((1, 0));
    assert_matches!(admit(&mut cluster, 0, 5), Reply::Admitted(_));
    assert_matches!(admit(&mut cluster, 1, 6), Reply::Admitted(_));
    cluster.cut.clear();
    cluster.until("both know of both", 60, |f| used(f, 0) == 2 && used(f, 1) == 2);
    assert_used_up(&check(&mut cluster, 0, 7));
}

#[test]
fn invalid_use_limit_or_lifetime_is_refused() {
    let mut cluster = Cluster::new(1);
    let now = cluster.wall().0;
    let reply = request_token(&mut cluster, Some(0), now + HOUR_MS);
    assert!(refused(&reply).1.contains("at least 1"));
    let reply = request_token(&mut cluster, Some(1), now + 721 * HOUR_MS);
    assert!(refused(&reply).1.contains("at most 720 hours"));
}

#[test]
fn clock_ahead_does_not_expire_token() {
    let mut cluster = Cluster::new(3);
    cluster.hosts[1].clock_ahead = Duration::from_secs(2 * 3_600);
    cluster.run(Duration::from_secs(5));
    create_token(&mut cluster, None);
    assert_eq!(check(&mut cluster, 1, 5), Reply::TokenGood);
}

/// There are more tokens than a node may remove in separate writes within a few seconds.
#[test]
fn many_tokens_are_removed_in_one_request() {
    let mut cluster = Cluster::new(2);
    let created = cluster.wall();
    for id in (0..200).map(TokenId) {
        let secret_hash = [7; 32];
        let issuer = cluster::id(0);
        let expires = Wall(u64::MAX);
        let token = Token { id, secret_hash, issuer, label: String::new(), created, expires, uses: None };
        let id = cluster.request(0, Request::CreateToken(token));
        written(&cluster.reply(id));
        cluster.run(Duration::from_millis(50));
    }
    // The list includes one unknown token.
    let tokens: Vec<TokenId> = (0..=200).map(TokenId).collect();
    let id = cluster.request(0, Request::RemoveTokens(tokens.clone()));
    written(&cluster.reply(id));
    cluster.until("both know", 5, |f| f.hosts.iter().all(|h| rows_of(h).is_empty()));
    let id = cluster.request(0, Request::RemoveTokens(tokens));
    let (kind, text) = refused(&cluster.reply(id));
    assert_eq!(kind, RejectionKind::NotFound);
    assert!(text.contains("0000000000000000, ") && text.ends_with("and 196 more"), "{text}");
}

#[test]
fn token_is_valid_until_expired_or_removed() {
    let mut cluster = Cluster::new(2);
    let token = |n: u64, expires: u64| Token {
        id: TokenId(n),
        secret_hash: [7; 32],
        issuer: cluster::id(0),
        label: "test".to_string(),
        created: Wall(0),
        expires: Wall(expires),
        uses: None,
    };
    let now = cluster.wall().0;
    // The last token expired more than a day ago, so no node keeps it.
    for token in [token(1, u64::MAX), token(2, now), token(3, now - 25 * 3_600_000)] {
        let id = cluster.request(0, Request::CreateToken(token));
        written(&cluster.reply(id));
    }
    let mut check = |n: u64, secret: u8| {
        let id =
            cluster.request(1, Request::CheckToken { id: TokenId(n), secret_hash: [secret; 32], node: cluster::id(9) });
        cluster.reply(id)
    };
    assert_eq!(check(1, 7), Reply::TokenGood);
    for (reply, word) in [(check(1, 8), "secret"), (check(2, 7), "expired"), (check(3, 7), "unknown")] {
        let (kind, text) = refused(&reply);
        assert_eq!(kind, RejectionKind::Denied);
        assert!(text.contains(word), "{text}");
    }
    let id = cluster.request(1, Request::RemoveTokens(vec![TokenId(1)]));
    written(&cluster.reply(id));
    let id = cluster.request(1, Request::CheckToken { id: TokenId(1), secret_hash: [7; 32], node: cluster::id(9) });
    assert_eq!(refused(&cluster.reply(id)).0, RejectionKind::Denied);
}
