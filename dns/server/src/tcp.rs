//! Connections (RFC 7766): many questions one after another, answered as they are ready, each connection and all of them
//! bounded in number, time and memory.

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

use crate::forward::Way;
use crate::gate::{Place, Places};
use crate::reply::{Client, Reply, Shared, reply};
use crate::tally::{Tally, add};

/// Connections of all clients, and of one, that each listener takes.
const MOST: usize = 256;
const MOST_OF_ONE: usize = 32;
/// Answers that are made at a time besides those of the quick path, for all clients.
pub(crate) const TURNS: usize = 4;
/// Bytes of answers that wait for one slow client: 64 MiB for all of them.
const BACKLOG: usize = 256 << 10;
/// So many of them each question has before it is looked at. Few answers of other zones are longer.
const SURE: u32 = 4 << 10;
/// An answer takes up so many at least: that bounds their number.
const LEAST: usize = 512;
/// Bytes of a question; who sends more is cut off.
const LONGEST: u16 = 4_096;
/// For a client to take an answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// After an accept that failed for want of descriptors or memory.
const AFTER_ERROR: Duration = Duration::from_millis(100);

/// What every connection needs.
pub(crate) struct Tcp {
    pub(crate) listener: IpAddr,
    pub(crate) shared: Arc<Shared>,
    pub(crate) tally: Arc<Tally>,
    /// How long a client may be silent (RFC 7766 section 6.2.3 asks for seconds).
    pub(crate) idle: Duration,
    pub(crate) seed: Seed,
}

impl Tcp {
    /// Answers one question: at once by the quick path if that can, else on another thread. All records of a large
    /// service take milliseconds, and whose thread this is has more to do than to answer.
    pub(crate) async fn answer(&self, question: &[u8], client: Client, rng: &mut Rng) -> Reply {
        if let Some(answer) = self.quick(question, client, rng) {
            return Reply::Send(answer);
        }
        let Ok(turn) = Arc::clone(&self.shared.turns).acquire_owned().await else { return Reply::Nothing };
        let (shared, tally) = (Arc::clone(&self.shared), Arc::clone(&self.tally));
        let (question, mut rng) = (question.to_vec(), Seed(rng.next_u64()).rng());
        let made = tokio::task::spawn_blocking(move || {
            // Over once the answer is made, also if nobody waits for it any more.
            let _turn = turn;
            reply(&shared, &question, client, &mut rng, &tally)
        });
        made.await.unwrap_or(Reply::Nothing)
    }

    /// The answer of the quick path.
    fn quick(&self, question: &[u8], client: Client, rng: &mut Rng) -> Option<Vec<u8>> {
        let shared = &self.shared;
        if !shared.may_tell(true, Instant::now()) || !shared.allows_quick(client) {
            return None;
        }
        let mut room = vec![0; usize::from(u16::MAX)];
        let zone = shared.zone.load();
        let quick = zone.quick(question, client.is_tcp, shared.offers_recursion(), rng, &mut room)?;
        self.tally.count_quick(quick);
        // What waits for a slow client is counted by its length.
        room.truncate(quick.len);
        room.shrink_to_fit();
        Some(room)
    }
}

/// An answer, and what it takes up until it is written.
pub(crate) type Waiting = (Vec<u8>, OwnedSemaphorePermit);

/// Room for the answer to one question, taken before that is looked at: an answer that comes from elsewhere, later, has its place.
pub(crate) struct Room {
    held: OwnedSemaphorePermit,
    answers: mpsc::Sender<Waiting>,
}

impl Room {
    /// Waits for it; none if the client takes no answers.
    pub(crate) async fn take(backlog: &Arc<Semaphore>, answers: &mpsc::Sender<Waiting>) -> Option<Self> {
        let held = timeout(PATIENCE, Arc::clone(backlog).acquire_many_owned(SURE)).await.ok()?.ok()?;
        (!answers.is_closed()).then(|| Self { held, answers: answers.clone() })
    }

    /// Gives back what an answer of this length leaves free, and says how much it lacks.
    fn lacks(&mut self, length: usize) -> u32 {
        let (held, needed) = (self.held.num_permits(), length.max(LEAST));
        drop(self.held.split(held.saturating_sub(needed)));
        u32::try_from(needed.saturating_sub(held)).unwrap_or(u32::MAX)
    }

    /// Makes room for an answer of this length; false if there is none now.
    pub(crate) fn fits(&mut self, length: usize) -> bool {
        let lacks = self.lacks(length);
        let more = Arc::clone(self.held.semaphore()).try_acquire_many_owned(lacks);
        more.map(|more| self.held.merge(more)).is_ok()
    }

    /// The same, and waits for it.
    async fn grow(&mut self, length: usize) -> bool {
        let lacks = self.lacks(length);
        match timeout(PATIENCE, Arc::clone(self.held.semaphore()).acquire_many_owned(lacks)).await {
            Ok(Ok(more)) => {
                self.held.merge(more);
                true
            }
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// Hands the answer over; false if nobody takes it any more.
    pub(crate) fn send(self, bytes: Vec<u8>) -> bool {
        self.answers.try_send((bytes, self.held)).is_ok()
    }
}

/// Takes connections until it is dropped; then they are gone too.
pub(crate) async fn listen(listener: TcpListener, tcp: Arc<Tcp>) {
    let places = Places::new(MOST, MOST_OF_ONE);
    let mut connections = JoinSet::new();
    let mut serial = 0;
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
                // Who may not ask is told no more than that: all of them have the places of one client.
                let counted = if tcp.shared.allows(client) { client } else { Ipv4Addr::UNSPECIFIED.into() };
                match Place::take(&places, counted) {
                    Some(place) => drop(connections.spawn(connection(stream, client, Arc::clone(&tcp), rng, place))),
                    None => add(&tcp.tally.turned_away),
                }
            }
            Err(error) => {
                tracing::debug!(%error, "a DNS connection could not be taken");
                tokio::time::sleep(AFTER_ERROR).await;
            }
        }
    }
}

async fn connection(stream: TcpStream, address: IpAddr, tcp: Arc<Tcp>, rng: Rng, place: Place) {
    let (read, write) = stream.into_split();
    let (answers, waiting) = mpsc::channel(BACKLOG / LEAST);
    // The writer ends once nobody can answer any more: a client that is done asking still hears what is under way.
    tokio::join!(questions(read, address, &tcp, rng, answers), deliver(write, waiting));
    drop(place);
}

async fn questions(mut read: OwnedReadHalf, address: IpAddr, tcp: &Tcp, mut rng: Rng, answers: mpsc::Sender<Waiting>) {
    let backlog = Arc::new(Semaphore::new(BACKLOG));
    let mut question = Vec::new();
    while let Ok(Ok(length)) = timeout(tcp.idle, read.read_u16()).await {
        if length > LONGEST {
            return;
        }
        question.resize(length.into(), 0);
        let Ok(Ok(_)) = timeout(tcp.idle, read.read_exact(&mut question)).await else { return };
        let client = Client { address, listener: tcp.listener, is_tcp: true };
        let since = Instant::now();
        let Some(mut room) = Room::take(&backlog, &answers).await else { return };
        let sent = match tcp.answer(&question, client, &mut rng).await {
            Reply::Send(bytes) => {
                let sent = room.grow(bytes.len()).await && room.send(bytes);
                tcp.tally.tcp_times.add(since.elapsed(), u64::from(sent));
                sent
            }
            Reply::Ask(asker) => {
                tcp.shared.forward(*asker, Way::Tcp(room));
                true
            }
            Reply::Nothing => false,
        };
        if !sent {
            return;
        }
    }
}

async fn deliver(mut write: OwnedWriteHalf, mut waiting: mpsc::Receiver<Waiting>) {
    while let Some((bytes, _held)) = waiting.recv().await {
        let Ok(length) = u16::try_from(bytes.len()) else { continue };
        // In one write: a length alone in a segment confuses some clients (RFC 7766 section 8).
        let mut message = length.to_be_bytes().to_vec();
        message.extend_from_slice(&bytes);
        if !matches!(timeout(PATIENCE, write.write_all(&message)).await, Ok(Ok(()))) {
            return;
        }
    }
}
