//! Carries out the core's tasks on certificates. Each runs on a thread that blocks, and reports its steps to the core.

use std::collections::BTreeMap;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dunlin_certs::acme::{Server, Session};
use dunlin_certs::dns::Zone;
use dunlin_certs::x509::{self, Pair};
use dunlin_certs::{Failure, reachability};
use dunlin_core::contract::edits::{HttpEdit, Step};
use dunlin_core::contract::{Rejection, Reply};
use dunlin_core::http::orders::{Task, list_tasks};
use dunlin_core::view::HttpRecords;
use dunlin_gossip::model::{Credential, CredentialPurpose, Issuer, OpenOrder, OrderFault, Requester, Sealed};
use dunlin_host::clock;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{sealing, to_request};
use crate::run::call::LoopHandle;
use crate::run::{Agent, AgentHandle};

/// How often the core is asked for tasks although nothing has changed, and the least time between two questions.
const PERIOD: Duration = Duration::from_secs(2);
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
/// The most tasks of one kind that run at once.
const MAX_RUNNING: usize = 4;
/// The least time between two checks of one name, and between two runs of any other task.
const CHECK_PAUSE: Duration = Duration::from_secs(20);
const REPEAT_PAUSE: Duration = Duration::from_secs(4);
/// The time that the proxies of all nodes get to learn of a new account or route. They need well under a second.
const SPREAD_DELAY: Duration = Duration::from_secs(2);
/// The pause until the next question to a CA that has named no time for a renewal.
const ASK_AGAIN: Duration = Duration::from_hours(12);

/// One thread at a time makes the account, and one the private CA.
static MAKING_ACCOUNT: Mutex<()> = Mutex::new(());
static MAKING_CA: Mutex<()> = Mutex::new(());

struct Started {
    task: Task,
    at: Instant,
    thread: JoinHandle<()>,
}

impl Started {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < if self.task == Task::CheckName { CHECK_PAUSE } else { REPEAT_PAUSE }
    }
}

pub(super) async fn run(
    handle: LoopHandle,
    agent: AgentHandle,
    mut version: watch::Receiver<u64>,
) -> Result<(), Rejection> {
    let mut started: BTreeMap<String, Started> = BTreeMap::new();
    loop {
        // A thread that ends after the question may have done one of the listed tasks.
        let mut busy: BTreeMap<String, Task> = BTreeMap::new();
        busy.extend(
            started.iter().filter(|(_, it)| !it.thread.is_finished()).map(|(name, it)| (name.clone(), it.task.clone())),
        );
        started.retain(|name, it| busy.contains_key(name) || it.is_recent());
        let tasks = agent.run(|agent| {
            let node = &agent.node;
            let is_needed = node.has_come_up() && !node.view().http().is_unused();
            is_needed.then(|| match agent.can_recover_lost_keys() {
                true => BTreeMap::new(),
                false => list_tasks(node.view(), node.gossip(), clock::wall()),
            })
        });
        let tasks = tasks.await?;
        for (name, task) in tasks.iter().flatten() {
            let is_repeat = started.get(name).is_some_and(|earlier| earlier.task == *task);
            if is_repeat || busy.contains_key(name) || !has_room(&busy, task) {
                continue;
            }
            let job =
                Job { name: name.clone(), handle: handle.clone(), agent: agent.clone(), runtime: Handle::current() };
            let own = task.clone();
            // The runtime would wait for a blocking task when the agent stops, but not for a thread.
            match std::thread::Builder::new().name("certificate".to_owned()).spawn(move || job.run(own)) {
                Ok(thread) => {
                    busy.insert(name.clone(), task.clone());
                    started.insert(name.clone(), Started { task: task.clone(), at: Instant::now(), thread });
                }
                Err(error) => tracing::warn!(name, %error, "cannot start the work on a certificate"),
            }
        }
        tokio::time::sleep(SHORTEST_PAUSE).await;
        tokio::select! {
            _ = version.changed() => {}
            () = tokio::time::sleep(PERIOD), if tasks.is_some() => {}
        }
    }
}

/// Orders in one zone run one after another, because some providers have a single TXT record.
fn has_room(busy: &BTreeMap<String, Task>, task: &Task) -> bool {
    let similar = busy.values().filter(|other| std::mem::discriminant(*other) == std::mem::discriminant(task));
    let is_zone_busy = matches!(task, Task::Order { zone: Some(_) }) && busy.values().any(|other| other == task);
    similar.count() < MAX_RUNNING && !is_zone_busy
}

/// Why a task has ended early.
enum Stop {
    /// The cluster has to know.
    Failed(Failure),
    /// The agent stops, the node is cut off, or another node has done the work. The core repeats a task that is due.
    Interrupted,
}

impl<E: Into<Failure>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The work on one certificate.
struct Job {
    name: String,
    handle: LoopHandle,
    agent: AgentHandle,
    runtime: Handle,
}

impl Job {
    fn run(self, task: Task) {
        let outcome = match task {
            Task::Sign => self.sign(),
            Task::Order { zone } => self.order(zone),
            Task::AskRenewalTime => self.ask_renewal_time(),
            Task::CheckName if self.leads_here() => self.report(Step::NameWorks),
            Task::CheckName => Ok(()),
            Task::Forget => self.report(Step::Forget),
        };
        if let Err(Stop::Failed(mut failure)) = outcome {
            let awaits_name = reachability::add_addresses(&mut failure, &self.name) && !self.leads_here();
            let Failure { cause, detail, retry_after } = failure;
            tracing::warn!(name = self.name, detail, "could not get a certificate");
            let _is_repeated = self.report(Step::Failed { cause, detail, retry_after, awaits_name });
        }
    }

    /// Runs a closure in the agent's loop. It gets the certificate's name.
    fn ask<T: Send + 'static>(&self, read: impl FnOnce(&Agent, &str) -> T + Send + 'static) -> Result<T, Stop> {
        let name = self.name.clone();
        self.runtime.block_on(self.agent.run(move |agent| read(agent, &name))).map_err(|_| Stop::Interrupted)
    }

    /// Writes an edit, and waits until a second node has it, if there is one.
    fn submit(&self, edit: HttpEdit) -> Result<(), Stop> {
        match self.runtime.block_on(self.handle.request(Requester::default(), to_request(edit))) {
            Ok(Reply::Written(written)) if written.durable_on.len() >= written.wanted as usize => Ok(()),
            Ok(_) | Err(_) => Err(Stop::Interrupted),
        }
    }

    fn report(&self, step: Step) -> Result<(), Stop> {
        self.submit(HttpEdit::Progress(self.name.clone(), step))
    }

    fn store_credential(&self, purpose: CredentialPurpose, secret: String) -> Result<(), Stop> {
        let credential = self.ask(move |agent, _| agent.keyring.seal_credential(purpose, &secret))?;
        self.submit(HttpEdit::SetCredential(credential.ok_or(Stop::Interrupted)?))
    }

    /// Finds a credential, and opens its secret. An account whose key is lost counts as missing.
    fn open_credential(
        &self,
        find: impl FnOnce(&HttpRecords) -> Option<&Credential> + Send + 'static,
    ) -> Result<Option<(Credential, String)>, Stop> {
        self.ask(|agent, _| {
            let view = agent.node.view();
            let Some(credential) = find(view.http()) else { return Ok(None) };
            let detail = match (agent.keyring.open_credential(credential), &credential.purpose) {
                (Some(secret), _) => return Ok(Some((credential.clone(), secret))),
                _ if !view.is_key_lost(&credential.secret) => "this node cannot decrypt the credentials yet",
                (None, CredentialPurpose::Account { .. }) => return Ok(None),
                (None, CredentialPurpose::Server { .. }) => "`ca rotate` has missed the settings; repeat `cert acme`",
                (None, CredentialPurpose::Zone { .. }) => "`ca rotate` has missed the zone; repeat `cert dns add`",
                (None, CredentialPurpose::PrivateCa { .. }) => {
                    "`ca rotate` has missed the private CA; `cert renew` makes a new one, which devices must import"
                }
            };
            Err(Failure::new(OrderFault::OfNode, detail).into())
        })?
    }

    fn seal_key(&self, key: String) -> Result<Sealed, Stop> {
        self.ask(move |agent, name| agent.keyring.seal_key(name, &key))?.ok_or(Stop::Interrupted)
    }

    fn store(&self, pair: Pair, issuer: Issuer) -> Result<(), Stop> {
        let checked = pair.check(clock::wall())?;
        self.report(Step::Issued(sealing::to_record(checked, issuer, self.seal_key(pair.key)?)))?;
        tracing::info!(name = self.name, "got a certificate");
        Ok(())
    }

    fn sign(&self) -> Result<(), Stop> {
        let making = MAKING_CA.lock();
        if self.ask(|agent, _| agent.node.view().http().private_ca().is_none())? {
            let cluster = self.ask(|agent, _| format!("{:.8}", agent.names.cluster().to_string()))?;
            let made = Pair::create_private_ca(&cluster, clock::wall())?;
            self.store_credential(CredentialPurpose::PrivateCa { certificate: made.chain }, made.key)?;
        }
        drop(making);
        let found = self.open_credential(|records| Some(records.private_ca()?.0))?;
        let Some((Credential { since, purpose: CredentialPurpose::PrivateCa { certificate }, .. }, key)) = found else {
            return Err(Stop::Interrupted);
        };
        self.store(Pair { chain: certificate, key }.sign(&self.name, clock::wall())?, Issuer::PrivateCa(since))
    }

    fn read_server(&self) -> Result<Server, Stop> {
        match self.open_credential(|records| Some(records.server()?))? {
            Some((_, settings)) => parse_settings(&settings),
            None => Ok(Server { directory: dunlin_core::http::needs::LETS_ENCRYPT.to_owned(), ..Server::default() }),
        }
    }

    fn resume_session(&self, server: &Server) -> Result<Option<Session>, Stop> {
        match self.open_credential(|records| Some(records.account()?.0))? {
            None => Ok(None),
            Some((Credential { purpose: CredentialPurpose::Account { directory, binding, .. }, .. }, secret))
                if directory == server.directory =>
            {
                // The CA takes another binding only with a new account.
                let is_bound = server.binding.as_ref().is_none_or(|(id, _)| binding.as_ref() == Some(id));
                Ok(is_bound.then(|| Session::resume(server, &secret)).transpose()?)
            }
            Some(_of_a_newer_server) => Err(Stop::Interrupted),
        }
    }

    fn open_session(&self, server: &Server) -> Result<Session, Stop> {
        let _making = MAKING_ACCOUNT.lock();
        if let Some(session) = self.resume_session(server)?.filter(|session| session.refresh(server)) {
            return Ok(session);
        }
        let (session, secret) = Session::register(server)?;
        let thumbprint = session.thumbprint().to_owned();
        let binding = server.binding.as_ref().map(|(id, _)| id.clone());
        let purpose = CredentialPurpose::Account { directory: server.directory.clone(), thumbprint, binding };
        self.store_credential(purpose, secret)?;
        std::thread::sleep(SPREAD_DELAY);
        // Another node may have made an account at the same time, and the proxies answer only for the one that wins.
        self.resume_session(server)?.ok_or(Stop::Interrupted)
    }

    /// The chain of the current certificate, if this server has signed it.
    fn read_chain(&self, server: &Server) -> Result<Option<String>, Stop> {
        let current = self.ask(|agent, name| agent.node.view().http().certificates.get(name).cloned())?;
        Ok(current.filter(|it| it.issuer == Issuer::Acme(server.directory.clone())).map(|it| it.chain.clone()))
    }

    fn order(&self, zone: Option<String>) -> Result<(), Stop> {
        let zone = self.open_credential(move |records| Some(records.zone(&zone?)?))?;
        let zone: Option<Zone> = zone.map(|(_, settings)| parse_settings(&settings)).transpose()?;
        let server = self.read_server()?;
        let session = self.open_session(&server)?;
        let account = session.thumbprint().to_owned();
        let open = self.ask(|agent, name| {
            let open = agent.node.view().http().orders.get(name)?.open.clone()?;
            Some((agent.keyring.open_key(name, &open.key)?, open))
        })?;
        let (key, url) = match open.filter(|(_, open)| open.account == account) {
            Some((key, open)) => (key, open.url),
            None => {
                let key = x509::generate_key()?;
                self.report(Step::Begin)?;
                let url = session.place(&self.name, self.read_chain(&server)?.as_deref())?;
                self.report(Step::Opened(OpenOrder { account, url: url.clone(), key: self.seal_key(key.clone())? }))?;
                (key, url)
            }
        };
        if zone.is_none() {
            // The route may be new, and the proxies may still be starting.
            std::thread::sleep(SPREAD_DELAY);
        }
        let chain = session.finish(&url, &self.name, &key, zone.as_ref())?;
        self.store(Pair { chain, key }, Issuer::Acme(server.directory))
    }

    fn ask_renewal_time(&self) -> Result<(), Stop> {
        let answer = self
            .read_server()
            .ok()
            .and_then(|server| self.resume_session(&server).ok()??.ask_renewal_time(&self.read_chain(&server).ok()??));
        let (renew_at, pause) = answer.unzip();
        self.report(Step::Asked { renew_at, pause: pause.unwrap_or(ASK_AGAIN) })
    }

    fn leads_here(&self) -> bool {
        let thumbprint = self.ask(|agent, _| Some(agent.node.view().http().account()?.1.to_owned()));
        thumbprint.ok().flatten().is_some_and(|thumbprint| reachability::leads_here(&self.name, &thumbprint))
    }
}

fn parse_settings<T: DeserializeOwned>(text: &str) -> Result<T, Stop> {
    let unknown = |_| Failure::new(OrderFault::OfNode, "this node's version cannot read the settings");
    Ok(serde_json::from_str(text).map_err(unknown)?)
}
