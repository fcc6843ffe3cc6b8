//! Keeps, sets aside or removes the container of an allocation whose claim has ended.

use std::collections::BTreeSet;

use dunlin_gossip::model::AllocId;

use super::{ContainerTask, output};
use crate::End;
use crate::container::engine::ContainerInfo;

impl ContainerTask {
    /// Carries out the end of an allocation whose container has exited. True if the task has nothing left to do.
    pub(super) async fn finish(&self, end: End) -> bool {
        let sets_aside = match end {
            End::Keep(stopped) => {
                self.engine.save_stopped(self.alloc, Some(*stopped)).await;
                return false;
            }
            End::SetAside => true,
            End::Forget => false,
        };

        output::save(&self.engine, self.alloc).await;
        match self.engine.list(Some(self.alloc)).await {
            Ok(mut found) => {
                let origins = found.iter().map(|found| found.origin.alloc).collect();
                if sets_aside && let Some(newest) = self.engine.take_newest_started(&mut found).await {
                    self.set_aside(&newest).await;
                }
                self.remove_all(&found, origins).await;
            }
            Err(failure) => {
                tracing::warn!(alloc = %self.alloc, ?failure, "cannot remove its containers until the engine answers");
                // `docker cp` needs the files that a container mounts.
                if sets_aside {
                    self.engine.save_stopped(self.alloc, None).await;
                } else {
                    let run = self.engine.dirs.find_run_of(self.alloc);
                    if let Some(run) = &run {
                        self.engine.set_run(&run.container, None).await;
                    }
                    self.remove_all(&[], run.iter().map(|run| run.origin.alloc).collect()).await;
                }
            }
        }
        true
    }

    async fn set_aside(&self, found: &ContainerInfo) {
        self.engine.stop(found).await;
        self.engine.begin_setting_aside(found).await;
        self.engine.finish_setting_aside(&found.id).await;
    }

    /// Removes the files of this allocation and of the containers' `origins`, and then the containers. In the other
    /// order, an engine that hangs would keep secrets on the disk.
    async fn remove_all(&self, containers: &[ContainerInfo], mut origins: BTreeSet<AllocId>) {
        for old in containers {
            // This is much faster while the files that the container mounts are there.
            let _removal_tries_again = self.engine.rescue_journals(&old.id).await;
            self.engine.set_run(&old.id, None).await;
        }
        origins.insert(self.alloc);
        for alloc in origins {
            self.engine.forget(alloc).await;
        }
        for old in containers {
            self.engine.remove(&old.id).await;
        }
    }
}
