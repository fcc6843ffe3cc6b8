//! A proxy for this machine's engine socket, so that a test can make the engine hang or vanish for one node.

use std::path::{Path, PathBuf};

use tokio::io::copy_bidirectional;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::host::ENGINE;

/// Forwards every connection to this machine's engine. Forwards nothing while it is set to hang.
pub(crate) struct EngineProxy {
    path: PathBuf,
    hangs: watch::Sender<bool>,
    task: Option<JoinHandle<()>>,
}

impl EngineProxy {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { path: dir.join("engine.sock"), hangs: watch::Sender::new(false), task: None }
    }

    /// The proxy's address in the format of `DOCKER_HOST`.
    pub(crate) fn address(&self) -> String {
        format!("unix://{}", self.path.display())
    }

    pub(crate) fn open(&mut self) {
        let listener = UnixListener::bind(&self.path).unwrap();
        let hangs = self.hangs.subscribe();
        self.task = Some(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(pass(stream, hangs.clone()));
            }
        }));
    }

    pub(crate) fn hang(&self, hangs: bool) {
        self.hangs.send_replace(hangs);
    }

    /// Simulates a stopped engine: removes the socket and breaks all connections.
    pub(crate) fn close(&mut self) {
        self.task.take().unwrap().abort();
        self.hangs = watch::Sender::new(false);
        std::fs::remove_file(&self.path).unwrap();
    }
}

/// Forwards one connection. Closes it when the proxy is closed, which drops the sender.
async fn pass(mut stream: UnixStream, mut hangs: watch::Receiver<bool>) {
    let mut engine = UnixStream::connect(ENGINE.trim_start_matches("unix://")).await.unwrap();
    loop {
        if hangs.wait_for(|hangs| !hangs).await.is_err() {
            return;
        }
        tokio::select! {
            _ended = copy_bidirectional(&mut stream, &mut engine) => return,
            changed = hangs.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}
