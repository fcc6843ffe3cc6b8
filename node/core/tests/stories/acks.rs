//! What is told of a write. On which disks it is: when enough of them have it, and when time is up before. And later,
//! to everybody: who wrote, and that a write lost.

use std::collections::BTreeSet;

use std::collections::BTreeMap;

use dunlin_core::contract::{Ack, Exit, OrderEdit, ProblemKind, Reply, Request, RequestId, Written};
use dunlin_core::query;
use dunlin_gossip::contract::{MemberState, NoticeLevel};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Mode, ServiceName, Token, TokenId};
use dunlin_gossip::time::{Duration, Wall};

use crate::flock::{Flock, Host, id, key, service, stack};
use crate::{refused, written};

fn begin(flock: &mut Flock, n: usize, ack: Ack, timeout: Duration) -> RequestId {
    let services = [(ServiceName::new("web").expect("a name"), service(1))].into();
    let policies = BTreeMap::new();
    flock.request(
        n,
        Request::Deploy { stack: stack(), services, policies, waves: None, options: Default::default(), ack, timeout },
    )
}

fn deploy(flock: &mut Flock, n: usize, ack: Ack, timeout: Duration) -> Written {
    let request = begin(flock, n, ack, timeout);
    written(&flock.reply(request)).clone()
}

/// How many links a node has.
fn links(flock: &Flock, n: usize) -> usize {
    flock.hosts[n].node.as_ref().map_or(0, |node| node.gossip().links().count())
}

#[test]
fn as_many_nodes_as_asked_for_keep_a_write_however_few_are_linked() {
    let mut flock = Flock::new(24);
    flock.run(Duration::from_secs(5));
    let before = links(&flock, 3);
    assert!(before < 20, "each links to some only: {before}");
    for (ack, wanted) in [(Ack::Nodes(20), 20), (Ack::All, 24)] {
        let written = deploy(&mut flock, 3, ack, Duration::from_secs(5));
        let on: BTreeSet<_> = written.durable_on.iter().copied().collect();
        assert!(on.len() >= wanted && on.len() == written.durable_on.len(), "{} of {wanted}", on.len());
        assert_eq!((written.durable_on[0], written.wanted as usize), (id(3), wanted));
    }
    flock.until("no more links than before are dialled", 30, |f| links(f, 3) <= before + 4);
}

#[test]
fn when_time_is_up_a_write_says_where_it_is_and_goes_on_spreading() {
    let mut flock = Flock::new(2);
    flock.cut.insert((0, 1));
    let began = flock.now;
    let late = deploy(&mut flock, 0, Ack::Default, Duration::from_secs(1));
    assert_eq!((late.durable_on.as_slice(), late.wanted), ([id(0)].as_slice(), 2));
    assert!(flock.now >= began + Duration::from_secs(1), "it waited as long as it was let");
    assert!(late.warnings.len() == 1 && late.warnings[0].ends_with(": n1"), "{:?}", late.warnings);
    let is_down = |f: &Flock| {
        let state = f.hosts[0].node.as_ref().and_then(|node| node.gossip().member_state(id(1)));
        state == Some(MemberState::Down)
    };
    flock.until("the other one counts as down", 30, is_down);
    for ack in [Ack::Default, Ack::All] {
        let alone = deploy(&mut flock, 0, ack, Duration::from_secs(1));
        assert_eq!((alone.durable_on.len(), alone.wanted), (1, 1), "there is nobody else");
        assert_eq!(alone.warnings, ["down, and without this until they are back: n1"]);
    }
    let one = deploy(&mut flock, 0, Ack::Nodes(1), Duration::from_secs(1));
    assert_eq!((one.durable_on.len(), one.warnings.len()), (1, 0), "no more was asked for");
    let two = deploy(&mut flock, 0, Ack::Nodes(2), Duration::from_secs(1));
    assert_eq!((two.durable_on.len(), two.wanted), (1, 2), "two were asked for");
    assert_eq!(two.warnings, ["down, and without this until they are back: n1"]);
    flock.cut.clear();
    flock.until("it is in force at the other one as well", 60, |f| {
        f.hosts[1].node.as_ref().is_some_and(|node| node.view().services().len() == 1)
    });
    let both = deploy(&mut flock, 1, Ack::All, Duration::from_secs(5));
    assert_eq!((both.durable_on.as_slice(), both.wanted), ([id(1), id(0)].as_slice(), 2));
}

#[test]
fn who_is_down_while_all_shall_have_a_write_is_named() {
    let mut flock = Flock::new(8);
    (1..8).for_each(|n| flock.kill_agent(n));
    flock.until("all others count as down", 60, |f| {
        let members = f.hosts[0].node.as_ref().map(|node| node.gossip().members().collect::<Vec<_>>());
        members.is_some_and(|all| all.iter().filter(|(_, state)| *state == MemberState::Down).count() == 7)
    });
    let written = deploy(&mut flock, 0, Ack::All, Duration::from_secs(1));
    assert_eq!(written.wanted, 1);
    assert_eq!(written.warnings, ["down, and without this until they are back: n1, n2, n3, n4, n5 and 2 more"]);
}

#[test]
fn who_goes_down_while_all_shall_have_a_write_is_not_waited_for() {
    let mut flock = Flock::new(5);
    flock.cut.extend((0..4).map(|n| (n, 4)));
    let asked = begin(&mut flock, 0, Ack::All, Duration::from_secs(300));
    flock.until("it is acknowledged", 60, |f| f.replies.contains_key(&asked));
    let all = written(&flock.replies[&asked]);
    assert_eq!((all.durable_on.as_slice(), all.wanted), ([0, 1, 2, 3].map(id).as_slice(), 4));
    assert_eq!(all.warnings, ["down, and without this until they are back: n4"]);
}

#[test]
fn who_comes_back_while_all_shall_have_a_write_is_named_until_it_confirms() {
    let mut flock = Flock::new(3);
    let is = |f: &Flock, state: MemberState| {
        f.hosts[0].node.as_ref().is_some_and(|node| node.gossip().member_state(id(2)) == Some(state))
    };
    flock.kill_agent(2);
    flock.until("it counts as down", 30, |f| is(f, MemberState::Down));
    flock.hosts[1].disk_takes = Duration::from_secs(20);
    let asked = begin(&mut flock, 0, Ack::All, Duration::from_secs(300));
    flock.run(Duration::from_secs(1));
    flock.boot(2);
    flock.hosts[2].deaf_disk = true;
    flock.until("it is back", 15, |f| is(f, MemberState::Alive));
    assert!(!flock.replies.contains_key(&asked), "the other one has not confirmed it");
    flock.until("it is acknowledged", 60, |f| f.replies.contains_key(&asked));
    let all = written(&flock.replies[&asked]);
    assert_eq!((all.durable_on.as_slice(), all.wanted), ([id(0), id(1)].as_slice(), 2));
    assert_eq!(all.warnings, ["not known to have this yet: n2"]);
}

#[test]
fn who_asked_for_no_number_does_not_wait_once_nobody_else_is_there() {
    let mut flock = Flock::new(2);
    flock.kill_agent(1);
    let [one, two] = [Ack::Default, Ack::Nodes(2)].map(|ack| begin(&mut flock, 0, ack, Duration::from_secs(300)));
    flock.until("it is acknowledged", 60, |f| f.replies.contains_key(&one));
    let alone = written(&flock.replies[&one]);
    assert_eq!((alone.durable_on.as_slice(), alone.wanted), ([id(0)].as_slice(), 1));
    assert_eq!(alone.warnings, ["down, and without this until they are back: n1"]);
    assert!(!flock.replies.contains_key(&two), "two were asked for");
}

#[test]
fn who_did_not_confirm_in_time_is_named() {
    let mut flock = Flock::new(3);
    flock.hosts[2].deaf_disk = true;
    for ack in [Ack::All, Ack::Nodes(3)] {
        let late = deploy(&mut flock, 0, ack, Duration::from_secs(1));
        assert_eq!((late.durable_on.as_slice(), late.wanted), ([id(0), id(1)].as_slice(), 3));
        assert_eq!(late.warnings, ["not known to have this yet: n2"]);
    }
}

#[test]
fn a_node_that_comes_back_while_a_write_waits_for_it_acknowledges_it() {
    let mut flock = Flock::new(2);
    flock.kill_agent(1);
    let first = begin(&mut flock, 0, Ack::Nodes(2), Duration::from_secs(300));
    flock.run(Duration::from_secs(60));
    let _other = deploy(&mut flock, 0, Ack::Nodes(1), Duration::from_secs(1));
    flock.run(Duration::from_secs(1));
    flock.boot(1);
    flock.until("it is acknowledged", 60, |f| f.replies.contains_key(&first));
    let Reply::Written(written) = flock.reply(first) else { panic!("refused") };
    assert_eq!(written.durable_on, [id(0), id(1)]);
}

/// By its own stamps, all that the others write was long ago.
#[test]
fn a_node_whose_clock_is_ahead_does_not_say_that_it_holds_what_it_lacks() {
    let mut flock = Flock::new(4);
    let mut agent = service(0);
    agent.mode = Mode::Global;
    flock.deploy(0, &[("agent", agent)]);
    flock.until("one is up on each node", 5, |f| f.is_up("agent", 4));
    flock.hosts[3].ahead = Duration::from_secs(86_400);
    flock.run(Duration::from_secs(5));
    let alloc = *flock.hosts[3].running.keys().next().expect("something runs there");
    flock.exit(3, alloc, Exit::Code(1));
    flock.run(Duration::from_secs(5));
    flock.cut.extend([(0, 3), (1, 3), (2, 3)]);
    let hlc = Hlc(deploy(&mut flock, 0, Ack::Nodes(3), Duration::from_secs(5)).hlc);
    let asked = flock.request(3, Request::AtLeast { hlc, timeout: Duration::from_millis(300) });
    assert_eq!(refused(&flock.reply(asked)).0, ProblemKind::TimedOut);
}

#[test]
fn a_write_that_lost_has_come_to_whoever_knows_of_it() {
    let (mut flock, timeout) = (Flock::new(2), Duration::from_secs(5));
    deploy(&mut flock, 0, Ack::All, timeout);
    flock.cut.insert((0, 1));
    let [lost, won] = [(0, 2), (1, 3)].map(|(n, replicas)| {
        flock.run(Duration::from_secs(1));
        let asked = flock.request(n, Request::Scale { service: key("web"), replicas, ack: Ack::Nodes(1), timeout });
        Hlc(written(&flock.reply(asked)).hlc)
    });
    assert!(lost < won);
    heal(&mut flock);
    for (n, hlc) in [(0, lost), (1, lost), (0, won), (1, won)] {
        let asked = flock.request(n, Request::AtLeast { hlc, timeout });
        assert_eq!(flock.reply(asked), Reply::Held, "{hlc:?} at {n}");
    }
}

fn ask(flock: &mut Flock, n: usize, request: Request) {
    let asked = flock.request(n, request);
    written(&flock.reply(asked));
}

/// What each node has told of writes that lost, in order.
fn told(flock: &Flock) -> Vec<Vec<String>> {
    let of = |host: &Host| {
        let warnings = host.events.iter().filter(|event| event.reason.level() == NoticeLevel::Warn);
        let texts = warnings.map(|event| event.reason.to_string()).filter(|text| text.starts_with("concurrent writes"));
        let mut texts: Vec<String> = texts.collect();
        texts.sort();
        texts
    };
    flock.hosts.iter().map(of).collect()
}

/// What it should be, by what is in conflict at a node.
fn in_conflict(flock: &Flock, n: usize) -> Vec<String> {
    let rows = query::conflicts(flock.hosts[n].node.as_ref().expect("it runs"));
    let text = |row: &query::ConflictRow| format!("concurrent writes of {}; see `dunlin conflicts`", row.what);
    // Of others, as of revisions that were kept and forgotten, people need not know.
    let mut texts: Vec<String> = rows.iter().filter(|row| row.kind != "other").map(text).collect();
    texts.sort();
    texts
}

fn heal(flock: &mut Flock) {
    flock.cut.clear();
    flock.until("all hold the same", 60, |f| {
        let nodes = f.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.map(|node| node.gossip().state().sync_root()).collect::<BTreeSet<u64>>().len() == 1
    });
    flock.run(Duration::from_secs(5));
}

#[test]
fn that_a_write_lost_is_told_once_by_every_node() {
    let (mut flock, timeout) = (Flock::new(3), Duration::from_secs(5));
    deploy(&mut flock, 0, Ack::All, timeout);
    flock.kill_agent(1);
    flock.cut.insert((0, 2));
    flock.run(Duration::from_secs(1));
    ask(&mut flock, 0, Request::Scale { service: key("web"), replicas: 2, ack: Ack::Nodes(1), timeout });
    ask(&mut flock, 2, Request::Remove { stack: stack(), ack: Ack::Nodes(1), timeout });
    assert!(told(&flock).iter().all(Vec::is_empty), "nobody knows of both yet");
    heal(&mut flock);
    let lost = in_conflict(&flock, 0);
    assert!(lost.iter().any(|text| text.contains("shop/web;")), "{lost:?}");
    assert_eq!(told(&flock), [lost.clone(), Vec::new(), lost.clone()]);
    // The third hears of both at once.
    flock.boot(1);
    heal(&mut flock);
    assert_eq!(told(&flock), [lost.clone(), lost.clone(), lost]);

    // A later write has seen both: the next conflict is another one.
    deploy(&mut flock, 0, Ack::All, timeout);
    flock.hosts.iter_mut().for_each(|host| host.events.clear());
    flock.cut.extend([(0, 2), (1, 2)]);
    flock.run(Duration::from_secs(1));
    for (n, replicas) in [(0, 3), (2, 4)] {
        ask(&mut flock, n, Request::Scale { service: key("web"), replicas, ack: Ack::Nodes(1), timeout });
    }
    heal(&mut flock);
    let lost = vec!["concurrent writes of shop/web; see `dunlin conflicts`".to_string()];
    assert_eq!(told(&flock), [lost.clone(), lost.clone(), lost]);
}

#[test]
fn what_holds_together_is_no_loss() {
    let (mut flock, timeout) = (Flock::new(2), Duration::from_secs(5));
    let label =
        |value: &str| OrderEdit::Label { set: [("rack".to_string(), value.to_string())].into(), remove: Vec::new() };
    let drain = |seconds: Option<u64>| OrderEdit::Drain { deadline: seconds.map(Duration::from_secs) };
    // Of two drains the later stands: here nothing is stopped after a minute.
    let drains = [drain(Some(60)), drain(None)];
    for (edits, lost) in [([OrderEdit::Cordon, label("7")], 0), ([label("8"), label("9")], 1), (drains, 2)] {
        flock.cut.insert((0, 1));
        flock.run(Duration::from_secs(1));
        for (n, edit) in edits.into_iter().enumerate() {
            ask(&mut flock, n, Request::Order { node: id(1), edit, ack: Ack::Nodes(1), timeout });
        }
        heal(&mut flock);
        assert_eq!(in_conflict(&flock, 0).len(), 1, "it is shown all the same");
        assert_eq!(told(&flock).iter().map(Vec::len).collect::<Vec<_>>(), [lost, lost]);
    }
}

#[test]
fn a_token_is_told_of_the_node_that_issued_or_removed_it() {
    let mut flock = Flock::new(3);
    let (created, expires) = (flock.wall(), Wall(u64::MAX));
    let (secret_hash, label) = ([7; 32], String::new());
    let token = Token { id: TokenId(1), secret_hash, issuer: id(1), label, created, expires, uses: None };
    ask(&mut flock, 1, Request::CreateToken(token));
    flock.run(Duration::from_secs(1));
    ask(&mut flock, 2, Request::RemoveTokens(vec![TokenId(1)]));
    // Until the removal itself is forgotten.
    flock.run(Duration::from_secs(3 * 3_600));
    let of_tokens = |host: &Host| -> Vec<(Option<NodeId>, String)> {
        let events = host.events.iter().filter(|event| event.reason.to_string().starts_with("token "));
        events.map(|event| (event.node, event.reason.to_string())).collect()
    };
    let name = "token 0000000000000001";
    let expected = vec![(Some(id(1)), format!("{name} created")), (Some(id(2)), format!("{name} removed"))];
    for host in &flock.hosts {
        assert_eq!(of_tokens(host), expected);
    }
}
