//! Checks that the homes could restore the data of a rollback, while its stack still runs.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_core::contract::{MoveFailure, Rejection, StackRejection, StackRollback};
use dunlin_core::requests::rollback::{describe_restore, list_unaffected};
use dunlin_core::text;
use dunlin_core::view::View;
use dunlin_data::{GroupCopy, RoomNeeded, Shortage};
use dunlin_drivers::{judge_copy_error, on_thread};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, PointId, StackName, VolumeName};
use dunlin_host::clock;
use dunlin_peer::Query;
use serde::{Deserialize, Serialize};

use super::Copier;
use super::peers::MAX_MESSAGE;
use crate::run::Agent;

/// The time for a walk over all files of a stack, or of a point (a guess).
const WALK_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Asks a home whether it could make these restores for the rollback of a stack.
pub(crate) const CHECK_RESTORES: Query<(StackName, Vec<Restore>), Result<(), MoveFailure>> =
    Query::new("check-restores", MAX_MESSAGE, WALK_TIMEOUT);
/// Asks the node with a point for the sizes of its roots.
pub(crate) const MEASURE_POINT: Query<Restore, Result<Sizes, MoveFailure>> =
    Query::new("measure-point", MAX_MESSAGE, WALK_TIMEOUT);

type Sizes = BTreeMap<VolumeName, u64>;

/// The roots that one home takes from one point.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Restore {
    point: PointId,
    roots: Vec<VolumeName>,
}

/// The restores of each home that is up. The core refuses a rollback with any other home.
fn list_restores(view: &View, sources: BTreeMap<VolumeName, PointId>) -> BTreeMap<NodeId, Vec<Restore>> {
    let mut homes: BTreeMap<NodeId, Vec<Restore>> = BTreeMap::new();
    for (root, point) in sources {
        let Some(home) = view.volumes().get(&root).filter(|home| view.is_up(home.node)) else { continue };
        let restores = homes.entry(home.node).or_default();
        match restores.iter_mut().find(|restore| restore.point == point) {
            Some(restore) => restore.roots.push(root),
            None => restores.push(Restore { point, roots: vec![root] }),
        }
    }
    homes
}

impl Copier {
    /// Asks each home of a rollback's data whether it can restore that.
    pub(crate) async fn check_homes(&self, rollback: StackRollback) -> Result<(), Rejection> {
        let StackRollback { stack, sources, .. } = rollback;
        for (home, restores) in self.agent.run(|agent| list_restores(agent.node.view(), sources)).await? {
            let node = self.agent.run(move |agent| agent.peer(home).name).await?;
            let answer = if home == self.me {
                Ok(self.check_restores(&stack, restores).await)
            } else {
                CHECK_RESTORES.ask(&self.net, home, &(stack.clone(), restores)).await
            };
            let why = match answer {
                Ok(Ok(())) => continue,
                Ok(Err(failure)) => failure.to_string(),
                Err(error) => error.to_string(),
            };
            return Err(StackRejection::RestoreWouldFail { stack, node, why }.into());
        }
        Ok(())
    }

    /// Checks the places of this node's data, their writers, and the room on their disks.
    pub(crate) async fn check_restores(&self, stack: &StackName, restores: Vec<Restore>) -> Result<(), MoveFailure> {
        let mut needed = RoomNeeded::default();
        for restore in restores {
            let stack = stack.clone();
            let roots = restore.roots.clone();
            let describe = move |agent: &mut Agent| {
                let view = agent.node.view();
                (describe_restore(view, &roots, GroupId(clock::wall().0)), list_unaffected(view, &stack, &roots))
            };
            let (transfer, unaffected) = self.ask(describe).await?;
            let copies = self.drivers.accept_restore(&transfer, self.me, &unaffected).await?;

            let sizes = self.fetch_sizes(&restore).await?;
            let present = self.drivers.find_data(&restore.roots.into_iter().collect(), false).await?;
            for (name, place) in &present {
                if self.drivers.keeps_rows_in_journal(place).await? {
                    return Err(MoveFailure::Permanent(format!(
                        "no point has the rows in SQLite's journal of {name}, which lies in its container"
                    )));
                }
            }

            let add = move |holder: &GroupCopy| {
                for copy in copies {
                    needed.add_copy(&copy.staging, sizes.get(&copy.name).copied().unwrap_or(0))?;
                }
                needed.add_point(&holder.history_folder(), &present)?;
                Ok(needed)
            };
            needed = self.slot(restore.point.group).await?.run(add).await?;
        }

        match on_thread(move || needed.find_shortage()).await?.map_err(judge_copy_error)? {
            Some(Shortage { folder, bytes }) => Err(MoveFailure::Permanent(format!(
                "the disk of {} needs about {} more free space",
                folder.display(),
                text::bytes(bytes.next_multiple_of(1 << 20))
            ))),
            None => Ok(()),
        }
    }

    async fn fetch_sizes(&self, restore: &Restore) -> Result<Sizes, MoveFailure> {
        let holder = restore.point.node;
        if holder == self.me {
            return self.measure_point(restore.clone()).await;
        }
        let peer = self.ask(move |agent| agent.peer(holder)).await?;
        let sizes = MEASURE_POINT.ask(&self.net, holder, restore).await.map_err(|error| peer.judge(error))?;
        sizes.map_err(|failure| peer.blame(failure))
    }

    /// Answers [`MEASURE_POINT`].
    pub(crate) async fn measure_point(&self, restore: Restore) -> Result<Sizes, MoveFailure> {
        let Restore { point, roots } = restore;
        self.slot(point.group).await?.run(move |copy| copy.measure_point(&point.id, &roots)).await
    }
}
