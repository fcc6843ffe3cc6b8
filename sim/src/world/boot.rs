//! Creates the node of a starting agent: from the initial state on its first boot, otherwise from its disk. Hosts whose
//! disks are unchanged share one parsed copy. The result is always the same as reading the disk.

use dunlin_core::Node;
use dunlin_core::contract::{NodeConfig, Outputs};
use dunlin_gossip::contract::Boot;
use dunlin_gossip::rng::Seed;
use dunlin_gossip::time::{Instant, Wall};

use crate::world::host::Host;
use crate::world::past::Past;

/// Creates the node for the agent that starts now.
pub(crate) fn agent(
    past: Option<&Past>,
    host: &mut Host,
    config: NodeConfig,
    seed: Seed,
    now: Instant,
    wall: Wall,
    out: &mut Outputs,
) -> Node {
    if let Some(past) = past.filter(|_| host.boot == 1) {
        return past.take_over(host, config, seed, now, wall, out);
    }
    let boot = host.disk.boot(wall, seed.split("generation").rng().next_u64());
    match past.and_then(|past| past.common(host)) {
        Some(base) => Node::from_base(base, config, Boot { records: Vec::new(), ..boot }, seed, now, wall, out),
        None => Node::new(config, boot, seed, now, wall, out),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_core::contract::Output;
    use dunlin_gossip::contract::GossipOutput;

    use super::*;
    use crate::scenario::parse;
    use crate::world::World;
    use crate::world::past_records::generation;

    #[test]
    fn boot_from_shared_state_equals_boot_from_disk() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 9\nstart: running\nservices: [{name: web, replicas: 2/host}]\n\
                    timeline: []\nsettle: 1s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(3));
        let host = &mut world.hosts[4];
        host.boot = 2;
        host.disk.image.raise_generation(generation(host));
        assert!(world.past.as_ref().is_some_and(|past| past.common(host).is_some()));
        let image = host.disk.image.clone();
        let mut begin = |past: Option<&Past>| {
            host.disk.image = image.clone();
            let config = host.config(world.cluster);
            let wall = host.clock.wall(0);
            let mut out = Outputs::default();
            let node = agent(past, host, config, Seed(1), Instant::ZERO, wall, &mut out);
            // Gossip events are ignored, because the shell already knows the roster.
            let done = out.list.iter().filter(|output| !matches!(output, Output::Gossip(GossipOutput::Event(_))));
            (format!("{node:?}"), done.map(|output| format!("{output:?}")).collect::<Vec<_>>())
        };
        assert!(begin(world.past.as_ref()) == begin(None), "a node booted from the shared state differs");
        Ok(())
    }
}
