use super::*;

/// A [`Paths`] with a fake device whose peers answer only when the test makes them.
struct Bench {
    paths: Paths,
    held: BTreeMap<PublicKey, PeerState>,
    now: Instant,
    wall: SystemTime,
}

fn key(number: u16) -> PublicKey {
    let mut bytes = [9; 32];
    bytes[..2].copy_from_slice(&number.to_be_bytes());
    PublicKey(bytes)
}

fn peer(number: u16, endpoints: &[&str]) -> Peer {
    let endpoints = endpoints.iter().map(|address| at(address)).collect();
    let subnets = vec![format!("10.{}.{}.0/24", 176 + number / 256, number % 256).parse().unwrap()];
    Peer { public_key: key(number), endpoints, subnets, is_down: false, boot: 1 }
}

fn at(address: &str) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), 7401)
}

impl Bench {
    /// Creates a bench whose local subnet is 192.168.0.0/24.
    fn new(peers: &[Peer]) -> Self {
        let mut bench = Self {
            paths: Paths::new(key(0)),
            held: BTreeMap::new(),
            now: Instant::now(),
            wall: SystemTime::UNIX_EPOCH,
        };
        bench.paths.set_local_subnets(vec!["192.168.0.0/24".parse().unwrap()]);
        bench.set_peers(peers);
        bench
    }

    /// Starts with a peer that has answered.
    fn connected(peer: &Peer) -> Self {
        let mut bench = Self::new(std::slice::from_ref(peer));
        bench.tick();
        bench.answer(peer.public_key);
        bench.tick();
        bench
    }

    fn set_peers(&mut self, peers: &[Peer]) {
        self.paths.set_peers(self.now, peers);
    }

    /// Advances the time by one second, and applies the resulting updates to the fake device.
    fn tick(&mut self) -> Vec<PeerUpdate> {
        self.now += Duration::from_secs(1);
        self.wall += Duration::from_secs(1);
        let updates = self.paths.reconcile(self.now, self.wall, &self.held);
        for update in updates.iter().cloned() {
            if matches!(update.action, Action::Reset | Action::Remove) {
                self.held.remove(&update.public_key);
            }
            if update.action != Action::Remove {
                let state = self.held.entry(update.public_key).or_default();
                state.endpoint = update.endpoint.or(state.endpoint);
                state.subnets = update.subnets.unwrap_or_else(|| state.subnets.clone());
                state.has_keepalive = update.has_keepalive;
            }
        }
        updates
    }

    fn state(&mut self, key: PublicKey) -> &mut PeerState {
        self.held.get_mut(&key).unwrap()
    }

    fn answer(&mut self, key: PublicKey) {
        self.state(key).last_handshake = Some(self.wall);
        self.state(key).received_bytes += 92;
    }

    /// Runs for `seconds`, and returns the second and the new endpoint of each reset of the peer.
    fn resets(&mut self, key: PublicKey, seconds: u64) -> Vec<(u64, SocketAddr)> {
        let is_reset = |update: &PeerUpdate| update.public_key == key && update.action == Action::Reset;
        (1..=seconds).filter_map(|second| Some((second, self.tick().into_iter().find(is_reset)?.endpoint?))).collect()
    }
}

#[test]
fn new_peer_gets_a_handshake_at_once_and_no_further_updates() {
    let mut bench = Bench::new(&[peer(1, &["192.168.0.1"])]);
    assert_eq!(bench.tick()[0].action, Action::Call);
    bench.answer(key(1));
    assert!((0..1_000).all(|_| bench.tick().is_empty()));
    assert!(!bench.paths.has_work(bench.now));
    assert_eq!(bench.paths.relay_members(), []);
}

#[test]
fn silent_peer_is_retried_every_second_at_first_and_later_every_ten() {
    let mut bench = Bench::new(&[peer(1, &["192.168.0.1"])]);
    bench.tick();
    let seconds: Vec<u64> = bench.resets(key(1), 40).iter().map(|reset| reset.0).collect();
    assert_eq!(seconds, [1, 2, 3, 5, 9, 17, 27, 37]);
}

#[test]
fn silent_peer_is_retried_at_once_when_it_restarts() {
    let mut bench = Bench::new(&[peer(1, &["192.168.0.1"])]);
    bench.resets(key(1), 20);
    bench.set_peers(&[Peer { boot: 2, ..peer(1, &["192.168.0.1"]) }]);
    assert_eq!(bench.resets(key(1), 1).len(), 1);
}

#[test]
fn endpoints_are_tried_in_turn() {
    let mut bench = Bench::new(&[peer(1, &["192.168.0.1", "192.168.0.2"])]);
    assert_eq!(bench.tick()[0].endpoint, Some(at("192.168.0.1")));
    assert_eq!(bench.resets(key(1), 2), [(1, at("192.168.0.2")), (2, at("192.168.0.1"))]);
}

#[test]
fn down_peer_is_configured_but_gets_no_handshake() {
    let mut bench = Bench::new(&[Peer { is_down: true, ..peer(1, &["192.168.0.1"]) }]);
    assert_eq!(bench.tick()[0].action, Action::Configure);
    bench.state(key(1)).sent_bytes += 148;
    assert!((0..60).all(|_| bench.tick().is_empty()));
}

#[test]
fn one_way_traffic_with_passive_keepalives_is_not_reset() {
    let mut bench = Bench::connected(&peer(1, &["192.168.0.1"]));
    for second in 1..100 {
        bench.state(key(1)).sent_bytes += 1_000;
        bench.state(key(1)).received_bytes += if second % 11 == 0 { 32 } else { 0 };
        assert_eq!(bench.tick(), []);
    }
}

#[test]
fn unanswered_traffic_is_reset_at_the_roamed_endpoint_first() {
    let mut bench = Bench::connected(&peer(1, &["192.168.0.1"]));
    bench.state(key(1)).endpoint = Some(at("192.168.0.9"));
    bench.answer(key(1));
    assert_eq!(bench.tick(), []);
    bench.state(key(1)).sent_bytes += 1_000;
    assert_eq!(bench.resets(key(1), 15), [(14, at("192.168.0.9")), (15, at("192.168.0.1"))]);
    assert_eq!(bench.paths.status(&bench.held)[0].sent_bytes, 1_000);
}

#[test]
fn agent_restart_does_not_reset_a_busy_or_local_peer() {
    for (address, is_busy) in [("192.168.0.1", false), ("172.16.0.1", true)] {
        let mut bench = Bench::connected(&peer(1, &[address]));
        bench.set_peers(&[Peer { boot: 2, ..peer(1, &[address]) }]);
        bench.state(key(1)).received_bytes += u64::from(is_busy);
        assert_eq!(bench.resets(key(1), 30), []);
    }
}

#[test]
fn peer_that_moves_gets_its_new_endpoint() {
    let mut bench = Bench::connected(&peer(1, &["192.168.0.1"]));
    bench.set_peers(&[peer(1, &["192.168.0.2"])]);
    assert_eq!(bench.tick()[0].endpoint, Some(at("192.168.0.2")));
}

#[test]
fn peer_lost_by_the_device_gets_a_new_handshake() {
    let mut bench = Bench::connected(&peer(1, &["192.168.0.1"]));
    bench.held.clear();
    assert_eq!(bench.tick()[0].action, Action::Call);
}

#[test]
fn subnet_listed_by_two_peers_goes_to_the_first() {
    let first = peer(2, &["192.168.0.2"]);
    let mut bench = Bench::new(&[first.clone(), Peer { subnets: first.subnets.clone(), ..peer(1, &["192.168.0.1"]) }]);
    bench.tick();
    assert_eq!(bench.state(key(2)).subnets, first.subnets);
    assert_eq!(bench.state(key(1)).subnets, []);
}

#[test]
fn thousand_remote_peers_cause_bounded_work() {
    let peers: Vec<Peer> = (1..=1_000).map(|n| peer(n, &[&format!("172.16.{}.{}", n / 256, n % 256)])).collect();
    let mut bench = Bench::new(&peers);
    for _ in 0..10 {
        let updates = bench.tick();
        let count = |action| updates.iter().filter(|update| update.action == action).count();
        assert!(count(Action::Call) <= MAX_CALLS && count(Action::Reset) <= MAX_RETRIES);
    }
    peers.iter().for_each(|peer| bench.answer(peer.public_key));
    bench.tick();
    assert_eq!(bench.held.len(), 1_000 + MAX_RELAYS);
    assert_eq!(bench.held.values().filter(|state| state.has_keepalive).count(), MAX_KEEPALIVES + MAX_RELAYS);
}

#[test]
fn unreachable_peer_is_tried_through_a_relay_that_answers() {
    let mut bench = Bench::new(&[peer(1, &["172.16.0.1"]), peer(2, &["203.0.113.2"])]);
    bench.tick();
    bench.answer(key(2));
    bench.tick();
    bench.answer(key(2).derive_relay_key().public_key());
    assert_eq!(bench.resets(key(1), 1), [(1, "203.0.113.2:7402".parse().unwrap())]);
    bench.answer(key(1));
    bench.tick();
    assert_eq!(bench.paths.status(&bench.held)[0].relay, Some(key(2)));
}

/// Returns a bench that reaches peer 1 through the relay of host 2, which has just gone down. Host 3 is a second relay.
fn lose_relay() -> Bench {
    let mut peers = [peer(1, &["172.16.0.1"]), peer(2, &["203.0.113.2"]), peer(3, &["203.0.113.3"])];
    let mut bench = Bench::new(&peers);
    bench.tick();
    (1..=3).for_each(|number| bench.answer(key(number)));
    bench.state(key(1)).endpoint = Some("203.0.113.2:7402".parse().unwrap());
    bench.tick();
    (2..=3).for_each(|number| bench.answer(key(number).derive_relay_key().public_key()));
    bench.tick();
    peers[1].is_down = true;
    bench.set_peers(&peers);
    bench
}

#[test]
fn unanswered_peer_soon_leaves_the_relay_of_a_down_host() {
    let mut bench = lose_relay();
    bench.state(key(1)).sent_bytes += 1_000;
    assert_eq!(bench.resets(key(1), 3), [(3, "203.0.113.3:7402".parse().unwrap())]);
}

#[test]
fn peer_that_still_answers_stays_at_the_relay_of_a_down_host() {
    let mut bench = lose_relay();
    for _ in 0..20 {
        bench.state(key(1)).sent_bytes += 1_000;
        bench.state(key(1)).received_bytes += 1_000;
        assert_eq!(bench.resets(key(1), 1), []);
    }
}

#[test]
fn registration_is_renewed_when_the_relay_does_not_echo_a_keepalive() {
    let mut bench = Bench::connected(&peer(1, &["203.0.113.1"]));
    let relay = key(1).derive_relay_key().public_key();
    bench.answer(relay);
    assert_eq!(bench.resets(relay, 25), []);
    bench.state(relay).sent_bytes += 32;
    assert_eq!(bench.resets(relay, 3), [(3, "203.0.113.1:7402".parse().unwrap())]);
}

#[test]
fn cluster_on_one_subnet_uses_relays_until_a_minute_after_its_last_broken_path() {
    let mut bench = Bench::new(&[peer(1, &["192.168.0.1"]), peer(2, &["192.168.0.2"])]);
    bench.tick();
    bench.answer(key(2));
    bench.paths.set_broken_path(bench.now, true);
    bench.tick();
    bench.answer(key(2).derive_relay_key().public_key());
    assert_eq!(bench.resets(key(1), 1), [(1, "192.168.0.2:7402".parse().unwrap())]);

    bench.paths.set_broken_path(bench.now, false);
    bench.resets(key(1), 59);
    assert_eq!(bench.paths.relay_members().len(), 2);
    bench.tick();
    assert_eq!(bench.paths.relay_members(), []);
}
