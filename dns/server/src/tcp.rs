//! DNS over TCP (RFC 7766). Queries can be pipelined, and each answer is sent when it is ready. The number, idle time
//! and memory of connections are bounded.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_gossip::rng::{Rng, Seed};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::forward::ReplyChannel;
use crate::limits::{ConcurrencyLimit, Permit};
use crate::reply::{Client, Reply, Shared, reply};
use crate::tally::{Tally, add};

/// Maximum connections per listener: in total, and per client.
const MAX_CONNECTIONS: usize = 256;
const MAX_PER_CLIENT: usize = 32;
/// Maximum TCP queries on the full path at once, across all clients.
pub(crate) const MAX_FULL_PATH: usize = 4;
/// Maximum bytes of queued answers per connection. That makes 64 MiB for all connections.
const BACKLOG: usize = 256 << 10;
/// Backlog bytes reserved for each query before it is processed. Few forwarded answers are longer.
const RESERVED: u32 = 4 << 10;
/// The minimum backlog bytes charged per answer, which bounds the number of queued answers.
const MIN_CHARGE: usize = 512;
/// Maximum bytes of a query. A longer one closes the connection.
const MAX_QUERY: u16 = 4_096;
/// The timeout for a client to read an answer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after `accept` fails, for example for lack of descriptors or memory.
const AFTER_ERROR: Duration = Duration::from_millis(100);

/// The state that all connections of a listener share.
pub(crate) struct Tcp {
    pub(crate) shared: Arc<Shared>,
    pub(crate) tally: Arc<Tally>,
    /// The idle timeout. RFC 7766 section 6.2.3 recommends seconds.
    pub(crate) idle: Duration,
    pub(crate) seed: Seed,
}

impl Tcp {
    /// Answers one query, inline on the quick path or else on a blocking thread. Building all records of a large
    /// service takes milliseconds, which would stall the runtime's other tasks.
    pub(crate) async fn answer(&self, question: &[u8], client: Client, rng: &mut Rng) -> Reply {
        if let Some(answer) = self.quick(question, client, rng) {
            return Reply::Send(answer);
        }
        let Ok(permit) = Arc::clone(&self.shared.full_path_permits).acquire_owned().await else {
            return Reply::Nothing;
        };
        let shared = Arc::clone(&self.shared);
        let tally = Arc::clone(&self.tally);
        let question = question.to_vec();
        let mut rng = Seed(rng.next_u64()).rng();
        let made = tokio::task::spawn_blocking(move || {
            // Hold the permit until the answer is built, even if the caller has gone.
            let _permit = permit;
            reply(&shared, &question, client, &mut rng, &tally)
        });
        made.await.unwrap_or(Reply::Nothing)
    }

    /// Tries to answer on the quick path.
    fn quick(&self, question: &[u8], client: Client, rng: &mut Rng) -> Option<Vec<u8>> {
        let shared = &self.shared;
        if !shared.may_answer(true, Instant::now()) || !shared.allows_quick(client) {
            return None;
        }
        let mut buffer = vec![0; usize::from(u16::MAX)];
        let zone = shared.zone.load();
        let quick = zone.quick(question, client.is_tcp, shared.offers_recursion(), rng, &mut buffer)?;
        if shared.is_miss(client, quick, &buffer) {
            return None;
        }
        self.tally.count_quick(quick);
        // The backlog charges an answer by its length, so free the spare capacity.
        buffer.truncate(quick.len);
        buffer.shrink_to_fit();
        Some(buffer)
    }
}

/// A queued answer and the backlog bytes that it holds until it is written.
pub(crate) type QueuedAnswer = (Vec<u8>, OwnedSemaphorePermit);

/// Backlog space for one answer. It is reserved before the query is processed, so a forwarded answer has space too.
pub(crate) struct Reservation {
    held: OwnedSemaphorePermit,
    answers: mpsc::Sender<QueuedAnswer>,
}

impl Reservation {
    /// Waits for backlog space. Returns `None` if the client does not read its answers.
    pub(crate) async fn take(backlog: &Arc<Semaphore>, answers: &mpsc::Sender<QueuedAnswer>) -> Option<Self> {
        let held = timeout(WRITE_TIMEOUT, Arc::clone(backlog).acquire_many_owned(RESERVED)).await.ok()?.ok()?;
        (!answers.is_closed()).then(|| Self { held, answers: answers.clone() })
    }

    /// Releases the space that an answer of `length` does not need. Returns how many more bytes it needs.
    fn shrink_to(&mut self, length: usize) -> u32 {
        let held = self.held.num_permits();
        let needed = length.max(MIN_CHARGE);
        drop(self.held.split(held.saturating_sub(needed)));
        u32::try_from(needed.saturating_sub(held)).unwrap_or(u32::MAX)
    }

    /// Resizes the reservation for an answer of `length` without waiting. False if the backlog is full.
    pub(crate) fn fits(&mut self, length: usize) -> bool {
        let missing = self.shrink_to(length);
        let more = Arc::clone(self.held.semaphore()).try_acquire_many_owned(missing);
        more.map(|more| self.held.merge(more)).is_ok()
    }

    /// Resizes the reservation for an answer of `length`, waiting for space. False on timeout.
    async fn grow(&mut self, length: usize) -> bool {
        let missing = self.shrink_to(length);
        match timeout(WRITE_TIMEOUT, Arc::clone(self.held.semaphore()).acquire_many_owned(missing)).await {
            Ok(Ok(more)) => {
                self.held.merge(more);
                true
            }
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// Queues the answer. False if the connection's writer has stopped.
    pub(crate) fn send(self, bytes: Vec<u8>) -> bool {
        self.answers.try_send((bytes, self.held)).is_ok()
    }
}

/// Accepts connections. Dropping the future closes all of them.
pub(crate) async fn listen(listener: TcpListener, tcp: Arc<Tcp>) {
    let permits = ConcurrencyLimit::new(MAX_CONNECTIONS, MAX_PER_CLIENT);
    let mut connections = JoinSet::new();
    let mut serial = 0;
    while tcp.shared.is_holding() {
        tokio::time::sleep(crate::udp::POLL).await;
    }
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, from)) => {
                let client = from.ip().to_canonical();
                serial += 1;
                let rng = tcp.seed.nth(serial).rng();
                // Disallowed clients only get REFUSED, so they all share the limit of one client.
                let counted = if tcp.shared.allows(client) { client } else { Ipv4Addr::UNSPECIFIED.into() };
                match Permit::take(&permits, counted) {
                    Some(permit) => {
                        connections.spawn(connection(stream, client, Arc::clone(&tcp), rng, permit));
                    }
                    None => add(&tcp.tally.turned_away),
                }
            }
            Err(error) => {
                tracing::debug!(%error, "a DNS connection could not be accepted");
                tokio::time::sleep(AFTER_ERROR).await;
            }
        }
    }
}

async fn connection(stream: TcpStream, address: IpAddr, tcp: Arc<Tcp>, rng: Rng, permit: Permit) {
    let (read, write) = stream.into_split();
    let (answers, waiting) = mpsc::channel(BACKLOG / MIN_CHARGE);
    // The writer runs until all senders are dropped, so a client that has stopped sending still gets its answers.
    tokio::join!(questions(read, address, &tcp, rng, answers), deliver(write, waiting));
    drop(permit);
}

async fn questions(
    mut read: OwnedReadHalf,
    address: IpAddr,
    tcp: &Tcp,
    mut rng: Rng,
    answers: mpsc::Sender<QueuedAnswer>,
) {
    let backlog = Arc::new(Semaphore::new(BACKLOG));
    let Ok(local) = read.local_addr() else { return };
    let client = Client { address, listener: local.ip().to_canonical(), port: local.port(), is_tcp: true };
    let mut question = Vec::new();
    while let Ok(Ok(length)) = timeout(tcp.idle, read.read_u16()).await {
        if length > MAX_QUERY {
            return;
        }
        question.resize(length.into(), 0);
        let Ok(Ok(_)) = timeout(tcp.idle, read.read_exact(&mut question)).await else { return };
        let since = Instant::now();
        let Some(mut reservation) = Reservation::take(&backlog, &answers).await else { return };
        let sent = match tcp.answer(&question, client, &mut rng).await {
            Reply::Send(bytes) => {
                let sent = reservation.grow(bytes.len()).await && reservation.send(bytes);
                tcp.tally.tcp_times.add(since.elapsed(), u64::from(sent));
                sent
            }
            Reply::Forward(incoming) => {
                tcp.shared.forward(*incoming, ReplyChannel::Tcp(reservation));
                true
            }
            Reply::Nothing => false,
        };
        if !sent {
            return;
        }
    }
}

async fn deliver(mut write: OwnedWriteHalf, mut waiting: mpsc::Receiver<QueuedAnswer>) {
    while let Some((bytes, _held)) = waiting.recv().await {
        let Ok(length) = u16::try_from(bytes.len()) else { continue };
        // Use one write, because a length in its own segment confuses some clients (RFC 7766 section 8).
        let mut message = length.to_be_bytes().to_vec();
        message.extend_from_slice(&bytes);
        if !matches!(timeout(WRITE_TIMEOUT, write.write_all(&message)).await, Ok(Ok(()))) {
            return;
        }
    }
}
