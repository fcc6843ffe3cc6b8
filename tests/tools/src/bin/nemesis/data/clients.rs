//! The writer's clients, which are outside its group. The laptop has one for each host, and each host has one for its
//! own address. So a home that is cut off still has a client, which only the fence keeps from the writer.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use dunlin_tests::site::{Machine, Site};
use parking_lot::{Mutex, MutexGuard};

use super::ledger::Reply;

/// The port that `compose.yaml` publishes.
const PORT: u16 = 8080;
/// The time between two requests of a client.
const PAUSE: Duration = Duration::from_millis(300);
/// The time after which a client gives a connection up, and opens another.
const PATIENCE: Duration = Duration::from_secs(2);

/// The shared state of all clients. Each client is a thread, which ends when its machine goes off.
#[derive(Clone, Default)]
pub(super) struct Clients {
    log: Arc<Mutex<Vec<Reply>>>,
    requests: Arc<AtomicU64>,
}

impl Clients {
    pub(super) fn start(site: &Site) -> Self {
        let clients = Self::default();
        for host in &site.hosts {
            clients.start_one(&site.laptop, host);
            clients.start_local(host);
        }
        clients
    }

    /// Starts the client of a host that has booted.
    pub(super) fn start_local(&self, host: &Machine) {
        self.start_one(host, host);
    }

    fn start_one(&self, machine: &Machine, server: &Machine) {
        let clients = self.clone();
        let root = machine.path("/");
        let target = SocketAddr::from((server.address, PORT));
        let is_local = machine.address == server.address;
        let run = move || {
            while root.exists() {
                // Only the home listens, and faults break its connections.
                let _is_expected = clients.send_requests(target, is_local);
                sleep(PAUSE);
            }
        };
        // A new thread inherits the network of the thread that starts it.
        machine.within(|| Ok(spawn(run))).expect("the machine's network");
    }

    /// Sends requests until one fails. They share a connection, because a fence has to cut established ones too.
    fn send_requests(&self, target: SocketAddr, is_local: bool) -> io::Result<()> {
        let mut stream = BufReader::new(TcpStream::connect_timeout(&target, PATIENCE)?);
        stream.get_ref().set_read_timeout(Some(PATIENCE))?;
        loop {
            let number = self.requests.fetch_add(1, Ordering::Relaxed);
            let sent_at = self.log().len();
            stream.get_mut().write_all(format!("{number}\n").as_bytes())?;
            let mut line = String::new();
            stream.read_line(&mut line)?;

            // Only a whole line that names a mount acknowledges the row.
            let Some((run, mounts)) = line.strip_suffix('\n').and_then(|line| line.split_once(' ')) else {
                return Ok(());
            };
            let row = format!("{run}.{number}");
            let mounts = mounts.split(' ').map(str::to_owned).collect();
            self.log().push(Reply { sent_at, is_local, run: run.to_owned(), row, mounts });
            sleep(PAUSE);
        }
    }

    /// All replies so far, in the order of their arrival.
    pub(super) fn log(&self) -> MutexGuard<'_, Vec<Reply>> {
        self.log.lock()
    }

    /// True if the writer acknowledges another row in time, both to the laptop and to the client on its own host.
    pub(super) fn wait_for_rows(&self, time: Duration) -> bool {
        let deadline = Instant::now() + time;
        let start = self.log().len();
        let has_reply = |is_local| self.log()[start..].iter().any(|reply| reply.is_local == is_local);
        while Instant::now() < deadline {
            sleep(Duration::from_millis(100));
            if has_reply(true) && has_reply(false) {
                return true;
            }
        }
        false
    }
}
