//! The lock that a run of `dunlin upgrade` holds on its coordinator.
//!
//! The lock is a lease that the command renews, so an interrupted run frees it. It is a file, so it survives the
//! coordinator's own upgrade. A run first takes its lock and then reads those of all other nodes: of two runs that
//! start together, at least one sees the other.

use std::io;
use std::path::PathBuf;

use dunlin_api::{RUN_LEASE, RunHolder};
use dunlin_host::clock;
use tokio::sync::Mutex;

/// This node's lock file.
#[derive(Debug)]
pub(crate) struct RunLock(Mutex<PathBuf>);

impl RunLock {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(Mutex::new(path))
    }

    /// The run that holds the lock.
    pub(crate) async fn holder(&self) -> Option<RunHolder> {
        read_holder(&self.0.lock().await).await
    }

    /// Takes or renews the lock, unless another run holds it. Returns the holder.
    pub(crate) async fn take(&self, id: &str, by: &str) -> io::Result<RunHolder> {
        let path = self.0.lock().await;
        if let Some(other) = read_holder(&path).await.filter(|holder| holder.id != id) {
            return Ok(other);
        }
        let holder = RunHolder { id: id.to_owned(), by: by.to_owned(), renewed_ms: clock::wall().0 };
        tokio::fs::write(&*path, serde_json::to_vec(&holder)?).await?;
        Ok(holder)
    }

    /// Frees the lock. Returns false if another run holds it.
    pub(crate) async fn release(&self, id: &str) -> bool {
        let path = self.0.lock().await;
        let is_free = read_holder(&path).await.is_none_or(|holder| holder.id == id);
        if is_free {
            let _absent = tokio::fs::remove_file(&*path).await;
        }
        is_free
    }
}

async fn read_holder(path: &std::path::Path) -> Option<RunHolder> {
    let holder: RunHolder = serde_json::from_slice(&tokio::fs::read(path).await.ok()?).ok()?;
    // A clock that is set back must not prolong the lease.
    (u128::from(clock::wall().0.abs_diff(holder.renewed_ms)) < RUN_LEASE.as_millis()).then_some(holder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn expired_lock_is_taken_and_a_current_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run");
        std::fs::write(&path, r#"{"id": "interrupted", "by": "ann", "renewed_ms": 1}"#).unwrap();
        let lock = RunLock::new(path);
        assert_eq!(lock.take("first", "ann").await.unwrap().id, "first");
        assert_eq!(lock.take("second", "bob").await.unwrap().id, "first");
        assert!(!lock.release("second").await);
        assert!(lock.release("first").await);
        assert_eq!(lock.holder().await, None);
    }
}
