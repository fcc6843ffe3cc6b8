//! Placement holds back where a node was lost while its flock was not, and nowhere else.

use dunlin_core::contract::Input;
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, service};

/// How often a node was lost of late, as the first one knows it.
fn flaps(flock: &Flock, of: usize) -> u32 {
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let header = view.nodes().get(&flock.hosts[of].id).and_then(|known| known.header.clone());
    header.map_or(0, |header| header.flaps.count)
}

/// Replicas that run on others than the second host.
fn elsewhere(flock: &Flock) -> usize {
    flock.placed("web").iter().filter(|(_, host)| *host != 1).count()
}

#[test]
fn who_was_lost_alone_gets_no_new_work_for_a_minute() {
    for crashes in [true, false] {
        let mut flock = Flock::new(3);
        flock.deploy(0, &[("web", service(6))]);
        flock.until("six are up", 3, |f| f.is_up("web", 6));
        if crashes {
            flock.kill(1);
        } else {
            flock.cut.extend([(0, 1), (1, 2)]);
        }
        flock.until("the others run all", 20, |f| elsewhere(f) == 6);
        flock.cut.clear();
        if crashes {
            flock.hosts[1].crashed = true;
            flock.boot(1);
        }
        flock.until("it is back without work", 20, |f| f.is_up("web", 6) && elsewhere(f) == 6 && flaps(f, 1) == 1);
        flock.run(Duration::from_secs(35));
        flock.kill(2);
        flock.until("what another one ran is up again", 10, |f| f.is_up("web", 6));
        assert_eq!(elsewhere(&flock), 6, "{}", flock.describe());
    }
}

#[test]
fn who_gets_no_new_work_takes_what_fits_nowhere_else() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(6))]);
    flock.until("six are up", 3, |f| f.is_up("web", 6));
    flock.kill(1);
    flock.until("the others run all", 20, |f| elsewhere(f) == 6);
    flock.hosts[1].crashed = true;
    flock.boot(1);
    let mut less = flock.hosts[1].header.clone();
    less.allocatable.cpu_milli = 300;
    flock.later(1, Duration::from_secs(1), Input::Host(Box::new(less)));
    flock.until("it is back without work", 20, |f| f.is_up("web", 6) && elsewhere(f) == 6 && flaps(f, 1) == 1);
    flock.run(Duration::from_secs(5));
    // It would take the first three of those that are new, which go to the others; and there is no room there for the last.
    flock.deploy(0, &[("web", service(23))]);
    flock.until("there is room for all, and they are up", 10, |f| f.is_up("web", 23));
    assert_eq!(elsewhere(&flock), 20, "{}", flock.describe());
}

#[test]
fn each_crash_counts_and_an_upgrade_does_not() {
    let mut flock = Flock::new(3);
    for (crashed, count) in [(true, 1), (true, 2), (false, 2)] {
        flock.kill_agent(1);
        flock.hosts[1].crashed = crashed;
        flock.boot(1);
        flock.run(Duration::from_secs(15));
        assert_eq!(flaps(&flock, 1), count);
    }
}

#[test]
fn after_a_power_cut_of_all_a_death_is_made_good_at_once() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 3, |f| f.is_up("web", 3));
    for n in 0..3 {
        flock.kill(n);
        flock.hosts[n].crashed = true;
    }
    (0..3).for_each(|n| flock.boot(n));
    flock.until("three are up again", 15, |f| f.is_up("web", 3) && (0..3).all(|n| flaps(f, n) == 1));
    flock.run(Duration::from_secs(12));
    let died = flock.now;
    flock.kill(2);
    flock.until("three are up on two nodes", 10, |f| f.is_up("web", 3));
    assert!(flock.now.since(died) < Duration::from_secs(3), "{:?}", flock.now.since(died));
}
