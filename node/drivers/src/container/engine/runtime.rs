//! Detects a Docker whose containerd hangs. It still answers pings, but starts, stops and reports nothing.

use std::sync::atomic::Ordering;

use hyper::Method;
use tokio::time::timeout;

use super::Engine;
use crate::container::calls::CALL_TIMEOUT;

impl Engine {
    /// Asks for the version, for which Docker asks containerd. Returns true if that hangs. The engine then counts as
    /// unavailable until a later check succeeds. Podman has no such daemon, and is slow to tell its version.
    pub(crate) async fn check_runtime(&self) -> bool {
        let version = self.exchange(Method::GET, "/version", String::new());
        let is_hung = !self.is_podman() && timeout(CALL_TIMEOUT, version).await.is_err();
        self.is_runtime_hung.store(is_hung, Ordering::Relaxed);
        is_hung
    }
}
