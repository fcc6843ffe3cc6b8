//! Chooses the hosts that a fault hits. The choice depends on the world and never on a node's state.

use dunlin_gossip::rng::Rng;

use crate::scenario::{Order, Target};
use crate::world::World;
use crate::world::net::HostNo;

impl World {
    /// The hosts of `from` that match a target. For a count, that many are picked at random.
    pub(super) fn among(&self, target: &Target, mut from: Vec<HostNo>, rng: &mut Rng) -> Vec<HostNo> {
        match target {
            Target::Hosts(hosts) => hosts.iter().copied().filter(|no| from.contains(no)).collect(),
            Target::Zone(zone) => {
                from.retain(|no| self.net.zone_of(*no) == *zone);
                from
            }
            Target::Count(count) => {
                rng.shuffle(&mut from);
                from.truncate(count.among(self.host_count()) as usize);
                from
            }
        }
    }

    /// Resolves a target. For a count it picks hosts with a running agent, preferring hosts with a saved disk.
    pub(super) fn choose(&self, target: &Target, rng: &mut Rng) -> Vec<HostNo> {
        let Target::Count(count) = target else {
            return self.among(target, (0..self.host_count()).collect(), rng);
        };
        let mut chosen = self.faults.saved.clone();
        chosen.retain(|no| self.hosts[*no as usize].is_up());
        let mut rest: Vec<HostNo> =
            self.hosts.iter().filter(|h| h.is_up() && !chosen.contains(&h.no)).map(|h| h.no).collect();
        rng.shuffle(&mut rest);
        chosen.extend(rest);
        chosen.truncate(count.among(self.host_count()) as usize);
        chosen
    }

    /// Resolves a target, preferring hosts that run a process, because the crash of an idle host tests little.
    pub(super) fn choose_busy(&self, target: &Target, rng: &mut Rng) -> Vec<HostNo> {
        let Target::Count(count) = target else { return self.choose(target, rng) };
        let saved = &self.faults.saved;
        let mut all = self.choose(&Target::Count(crate::scenario::Count::PerHost(1)), rng);
        let is_idle = |no: &HostNo| !self.truth.runs.values().flatten().any(|run| run.host == *no);
        all.sort_by_cached_key(|no| (!saved.contains(no), is_idle(no)));
        all.truncate(count.among(self.host_count()) as usize);
        all
    }

    /// Resolves a target among the responsive agents, to which operators send their requests.
    pub(super) fn choose_responsive(&self, target: &Target, rng: &mut Rng) -> Vec<HostNo> {
        let up: Vec<HostNo> = self.hosts.iter().filter(|host| host.answers(self.now)).map(|host| host.no).collect();
        self.among(target, up, rng)
    }

    /// Resolves the target of a node order. An undo picks hosts that had orders, and a drain prefers busy hosts.
    pub(super) fn choose_for_order(&self, how: &Order, target: &Target, rng: &mut Rng) -> Vec<HostNo> {
        match how {
            Order::Drain(_) | Order::Remove | Order::Taint(_) | Order::Label(_) => self.choose_busy(target, rng),
            Order::Cordon | Order::AddPublicZone | Order::Data(_) => self.choose(target, rng),
            Order::Undrain | Order::Uncordon | Order::Untaint => {
                self.among(target, self.operator.ordered.iter().copied().collect(), rng)
            }
        }
    }

    /// Chooses pairs of hosts, flattened into one list.
    pub(super) fn pairs(&self, target: &Target, rng: &mut Rng) -> Vec<HostNo> {
        let Target::Count(count) = target else { return self.choose(target, rng) };
        let hosts = u64::from(self.host_count());
        let mut draw = || u32::try_from(rng.below(hosts)).unwrap_or(0);
        let drawn = (0..count.among(self.host_count())).map(|_| [draw(), draw()]);
        // A host cannot pair with itself, so the next host is taken.
        let apart = drawn.map(|[a, b]| if a == b { [a, (b + 1) % self.host_count().max(1)] } else { [a, b] });
        apart.filter(|[a, b]| a != b).flatten().collect()
    }
}
