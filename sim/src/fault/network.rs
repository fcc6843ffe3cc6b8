//! Starts and ends network cuts, including periodic ones, and applies them to links.

use dunlin_gossip::rng::Rng;

use crate::scenario::{Action, Cut, Target};
use crate::trace::failover::Loss;
use crate::world::World;
use crate::world::event::Event;
use crate::world::net::{HostNo, IDLE_TIMEOUT};
use crate::world::queue::{MS, Nanos};

impl World {
    pub(super) fn cut(&mut self, how: Cut, hosts: Vec<HostNo>, rng: &mut Rng) {
        match how {
            Cut::FlipFlop { on, off, times } => {
                for turn in 0..u64::from(times) {
                    let begin = turn * (on + off);
                    self.later(begin, clog(hosts.clone()));
                    self.later(begin + on, heal(hosts.clone()));
                }
            }
            Cut::Swizzle { within } => self.swizzle(hosts, within, rng),
            how => {
                self.net.cut(how, &hosts);
                let hosts = if how == Cut::Uplink { self.list_site_hosts(&hosts) } else { hosts };
                self.record_unreachable(&hosts, Loss::Cut);
                self.cuts_changed();
            }
        }
    }

    /// All hosts of the sites of these hosts.
    pub(crate) fn list_site_hosts(&self, hosts: &[HostNo]) -> Vec<HostNo> {
        (0..self.host_count()).filter(|no| hosts.iter().any(|named| !self.net.are_apart(*named, *no))).collect()
    }

    /// Records for the report that these hosts are unreachable from now on.
    pub(super) fn record_unreachable(&mut self, hosts: &[HostNo], loss: Loss) {
        let now = self.now;
        if let Some(run_log) = &mut self.run_log {
            run_log.failovers.record_fault(now, hosts, loss);
        }
    }

    /// Clogs each host at a random time in the first half of `within`, and heals it at a random time in the second
    /// (Zhou et al., "FoundationDB", SIGMOD 2021, section 6.1, and the talks on its simulator).
    fn swizzle(&mut self, mut hosts: Vec<HostNo>, within: Nanos, rng: &mut Rng) {
        rng.shuffle(&mut hosts);
        for host in hosts {
            let begin = rng.below(within / 2);
            let end = within / 2 + rng.below(within / 2);
            self.later(begin, clog(vec![host]));
            self.later(end, heal(vec![host]));
        }
    }

    /// Records that the lossy hosts are being healed.
    pub(super) fn record_losses_healed(&mut self) {
        let Self { hosts, net, checks, now, .. } = self;
        let lossy = hosts.iter().map(|host| host.no).filter(|no| net.is_lossy(*no, *no));
        checks.healed(lossy, *now);
    }

    /// Updates all links after a cut or a heal. A cut link closes after the idle timeout. A healed link delivers its
    /// held frames in order at the next retransmission, and frames that arrive before then queue behind them.
    pub(super) fn cuts_changed(&mut self) {
        self.update_relay();
        self.membership_changed();
        self.state_changed();
        let Self { net, queue, now, chance, .. } = self;
        let numbers: Vec<u64> = net.links.numbers().collect();
        for number in numbers {
            let Some([a, b]) = net.links.get(number).map(|link| link.ends) else { continue };
            let partitioned = net.is_partitioned(a, b);
            let latency = net.latency(a, b);
            let Some(link) = net.links.get_mut(number).filter(|link| link.partitioned != partitioned) else { continue };
            link.partitioned = partitioned;
            link.cut += 1;
            if partitioned {
                queue.push(*now + IDLE_TIMEOUT, Event::LinkIdle { link: number, cut: link.cut });
                continue;
            }
            let after = latency + chance.below(1_000) * MS;
            for end in [0, 1].into_iter().filter(|end| !link.held[*end].is_empty()) {
                let at = (*now + after).max(link.last[end]);
                link.last[end] = at;
                queue.push(at, Event::Released { link: number, to: link.ends[end], cut: link.cut });
            }
        }
    }
}

const fn clog(hosts: Vec<HostNo>) -> Action {
    Action::Cut { how: Cut::Clog, hosts: Target::Hosts(hosts) }
}

const fn heal(hosts: Vec<HostNo>) -> Action {
    Action::Heal(Some(Target::Hosts(hosts)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::contract::Frame;
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    #[test]
    fn frame_in_flight_at_heal_does_not_overtake_held_frames() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 2\nstart: joined\ntimeline: []\nsettle: 1s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(5 * SECOND);
        let link = world.net.links.numbers().next().ok_or("the two have a link")?;
        world.net.cut(Cut::Clog, &[0]);
        world.cuts_changed();
        world.frame_arrives(link, 1, Frame::from(vec![1]));
        world.net.heal();
        world.cuts_changed();
        world.frame_arrives(link, 1, Frame::from(vec![2]));
        // The pause keeps arriving frames in the backlog, where the test can read their order.
        world.hosts[1].paused_until = world.now + 5 * SECOND;
        world.advance(2 * SECOND);
        let of_test = |event: &Event| match event {
            Event::Frame { frame, .. } if frame.bytes().len() == 1 => frame.bytes().first().copied(),
            _ => None,
        };
        assert_eq!(world.hosts[1].backlog.iter().filter_map(of_test).collect::<Vec<_>>(), [1, 2]);
        Ok(())
    }
}
