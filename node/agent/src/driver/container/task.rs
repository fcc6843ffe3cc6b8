//! One allocation of the docker driver: a task that starts, watches and stops its container.
//!
//! The engine is the memory: labels say whose a container is, its state says how it ended. The container of the last
//! attempt stays until the allocation is forgotten, that of the one before until the next start, for their output.
//!
//! What may run only under a lease has a guard ([`guard`]) from before its start to its end, and without one it is ended.

mod live;
mod output;
mod restarted;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{Adopted, DriverEvent, Exit, StartFailure, StartSpec};
use dunlin_gossip::model::{AllocId, StopPolicy, Workload};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use live::Live;
pub(in crate::driver) use output::send;

use super::engine::{AGAIN, CALL, Engine, Found, NotStarted, State};
use super::guard::{self, Guards, Lease};
use super::hooks;
use super::saved;
use crate::driver::Order;
use crate::keeper::record;

/// Between two kills of a container that does not end.
const KILL_AGAIN: Duration = Duration::from_secs(5);
/// An engine tells within this that what it has just started is over again.
const END_TOLD: Duration = Duration::from_secs(2);
/// As good as for ever.
const YEAR: Duration = Duration::from_secs(31_536_000);

/// The task.
#[derive(Debug)]
pub(in crate::driver) struct Container {
    engine: Arc<Engine>,
    guards: Arc<Guards>,
    events: mpsc::Sender<DriverEvent>,
    alloc: AllocId,
    live: Option<Live>,
    last: Option<(u32, Exit)>,
    forget: bool,
    /// Another node's name server: what runs is told when there is one.
    elsewhere: watch::Receiver<Option<IpAddr>>,
}

enum Wake {
    Ended(Exit),
    Order(Order),
    Late,
    /// Its guard is gone.
    Unguarded,
    /// There is another name server.
    Elsewhere,
}

type Orders = mpsc::UnboundedReceiver<Order>;

impl Container {
    pub(in crate::driver) fn new(
        engine: Arc<Engine>,
        guards: Arc<Guards>,
        events: mpsc::Sender<DriverEvent>,
        alloc: AllocId,
    ) -> Self {
        let elsewhere = engine.resolvers.hear_of_elsewhere();
        Self { engine, guards, events, alloc, live: None, last: None, forget: false, elsewhere }
    }

    /// Takes over a container that an earlier agent started; says how it ended, if it did and the engine tells by then.
    pub(in crate::driver) async fn adopt(mut self, found: Found, until: Instant) -> (Self, Adopted) {
        let (alloc, attempt, network_address) = (found.alloc, found.attempt, found.interfaces.address());
        // It may have been told to end as the host went down: in good order is not done.
        let is_older = !found.boot.is_empty() && record::boot_id().is_ok_and(|boot| boot != found.boot);
        let exit = match found.state {
            State::Running => None,
            State::Made | State::Ended => match timeout_at(until, self.engine.ended(&found.id)).await {
                Ok(Ok(Some(exit))) if is_older && exit.is_success() => Some(Exit::Lost),
                Ok(Ok(exit)) => exit,
                // How it ended is heard later. Of what was never started engines would say then that it ended well.
                Ok(Err(_)) | Err(_) => (found.state == State::Made || is_older).then_some(Exit::Lost),
            },
        };
        match exit {
            Some(exit) => self.last = Some((attempt, exit)),
            None => {
                self.live = Some(self.take(found).await);
                self.save_running().await;
            }
        }
        (self, Adopted { alloc, attempt, instance: None, exit, network_address })
    }

    /// Takes over a container that runs.
    async fn take(&self, found: Found) -> Live {
        let lease = if found.is_leased { self.guards.find(&found.id).await } else { None };
        let is_unguarded = found.is_leased && lease.is_none();
        let Found { attempt, id, stack, may_be_done, interfaces, .. } = found;
        if interfaces.needs_routes() {
            let (engine, id) = (Arc::clone(&self.engine), id.clone());
            tokio::spawn(async move { engine.restore_routes(&id).await });
        }
        let options = self.engine.load_options(self.alloc).await;
        let _dns = self.engine.register_dns_client(&id, &options, self.engine.expect_dns_client(&options));
        let mut live = Live { attempt, id, stack, stop: None, lease, may_be_done, options, _dns };
        if is_unguarded {
            live.end_unguarded().await;
        }
        live
    }

    /// As an exec allocation's task does: until it is forgotten, or the drivers are dropped.
    pub(in crate::driver) async fn run(mut self, mut orders: Orders, retire: impl Fn(AllocId, &Orders) -> bool + Send) {
        loop {
            if self.forget && self.live.is_none() {
                self.remove_all().await;
                if retire(self.alloc, &orders) {
                    return;
                }
                (self.forget, self.last) = (false, None);
            }
            let wake = match &mut self.live {
                None => match orders.recv().await {
                    Some(order) => Wake::Order(order),
                    None => return,
                },
                Some(live) => {
                    let (due, may_restart) = (live.due(), live.may_restart());
                    tokio::select! {
                        biased;
                        exit = self.engine.final_end(&live.id, may_restart) => Wake::Ended(exit),
                        order = orders.recv() => match order {
                            Some(order) => Wake::Order(order),
                            None => return,
                        },
                        () = guard::gone(&mut live.lease) => Wake::Unguarded,
                        Ok(()) = self.elsewhere.changed() => Wake::Elsewhere,
                        () = sleep_until(due) => Wake::Late,
                    }
                }
            };
            match wake {
                Wake::Ended(exit) => self.ended(exit).await,
                Wake::Order(Order::Start(spec)) => self.start(*spec, &mut orders).await,
                Wake::Order(Order::Stop(policy)) => self.stop(&policy).await,
                Wake::Order(Order::Extend(until)) => {
                    if let Some(Live { lease: Some(lease), .. }) = &mut self.live {
                        lease.extend(until).await;
                    }
                }
                Wake::Order(Order::Forget) => self.forget(),
                Wake::Late => self.late(),
                Wake::Unguarded => {
                    if let Some(live) = &mut self.live {
                        live.end_unguarded().await;
                    }
                }
                Wake::Elsewhere => {
                    if let Some(Live { attempt, id, stack: Some(stack), options, _dns, .. }) = &mut self.live {
                        // The container may have a new address, by which the DNS server must know it.
                        *_dns = self.engine.register_dns_client(id, options, self.engine.expect_dns_client(options));
                        self.engine.tell_servers(self.alloc, *attempt, stack, options).await;
                    }
                }
            }
        }
    }

    /// Records what runs now. A container under a lease is left out: no agent may adopt it without its engine.
    async fn save_running(&self) {
        let running = self.live.as_ref().filter(|live| live.lease.is_none() && live.stop.is_none()).map(|live| {
            let Live { attempt, id, stack, may_be_done, .. } = live;
            saved::Running { attempt: *attempt, id: id.clone(), stack: stack.clone(), may_be_done: *may_be_done }
        });
        self.engine.save_running(self.alloc, running).await;
    }

    async fn tell(&self, event: DriverEvent) {
        // Without a listener the agent is ending; the next one asks the engine.
        let _ending = self.events.send(event).await;
    }

    async fn start(&mut self, spec: StartSpec, orders: &mut Orders) {
        let (alloc, attempt) = (self.alloc, spec.attempt);
        self.forget = false;
        let event = match (&self.live, self.last) {
            (Some(live), _) if live.attempt == attempt => DriverEvent::Started { alloc, attempt, instance: None },
            (Some(live), _) => {
                let text = format!("run {} of this allocation has not ended yet", live.attempt);
                DriverEvent::StartFailed { alloc, attempt, failure: StartFailure::Other(text) }
            }
            (None, Some((last, exit))) if last == attempt => DriverEvent::Exited { alloc, attempt, exit },
            (None, _) => {
                let launched = self.launch_past_previous(&spec, orders).await;
                self.engine.launched(alloc, matches!(launched, Ok(Some(_)))).await;
                match launched {
                    Ok(Some(live)) => {
                        self.live = Some(live);
                        self.save_running().await;
                        DriverEvent::Started { alloc, attempt, instance: None }
                    }
                    Ok(None) => {
                        self.last = Some((attempt, Exit::Lost));
                        DriverEvent::Exited { alloc, attempt, exit: Exit::Lost }
                    }
                    // The engine went away since the last look for it: the replica is not at fault.
                    Err(StartFailure::Other(_)) if self.engine.is_gone().await => {
                        DriverEvent::StartFailed { alloc, attempt, failure: StartFailure::NoDriver }
                    }
                    Err(failure) => DriverEvent::StartFailed { alloc, attempt, failure },
                }
            }
        };
        self.tell(event).await;
    }

    /// What runs then; none if the start was called off before anything did.
    async fn launch(&mut self, spec: &StartSpec, orders: &mut Orders) -> Result<Option<Live>, StartFailure> {
        if let Some(running) = self.clear(spec.attempt).await? {
            return Ok(Some(self.take(running).await));
        }
        let mut lease = spec.lease.map(Lease::new);
        let engine = Arc::clone(&self.engine);
        match self.attend(engine.wait_for_rules(spec), spec.attempt, &mut lease, orders).await {
            Some(applied) => applied?,
            None => return Ok(None),
        }
        match self.attend(engine.fetch_files(&spec.workload), spec.attempt, &mut lease, orders).await {
            Some(fetched) => fetched?,
            None => return Ok(None),
        }
        let id = match self.engine.make(spec).await {
            Ok(id) => id,
            Err(NotStarted::Failed(failure)) => return Err(failure),
            Err(NotStarted::NoImage) => {
                let Workload::Docker(image) = &spec.workload else { return Err(StartFailure::NoDriver) };
                match self.attend(engine.pull(&image.image, image.may_pull()), spec.attempt, &mut lease, orders).await {
                    Some(pulled) => pulled?,
                    None => return Ok(None),
                }
                self.engine.make(spec).await.map_err(|why| match why {
                    NotStarted::Failed(failure) => failure,
                    NotStarted::NoImage => StartFailure::Other(format!(
                        "image {} was pulled and is not there: does it exist for this platform?",
                        image.image
                    )),
                })?
            }
        };
        let options = saved::needed_later(spec);
        let expected = self.engine.expect_dns_client(&options);
        let mut begun = self.begin(&id, spec, &mut lease, orders).await;
        let _dns = self.engine.register_dns_client(&id, &options, expected);
        if matches!(begun, Ok(true)) {
            begun = self.post_start(&id, spec, &mut lease, orders).await;
        }
        if matches!(begun, Ok(true)) {
            let stack = Some(spec.replica.service.stack.clone());
            let (attempt, may_be_done) = (spec.attempt, spec.may_be_done);
            return Ok(Some(Live { attempt, id, stack, stop: None, lease, may_be_done, options, _dns }));
        }
        let is_gone = self.engine.remove(&id).await;
        match &mut lease {
            Some(lease) if is_gone => lease.over().await,
            // The engine may start it yet. Its guard stays, and nobody else hears before the end of the lease that nothing runs.
            Some(lease) => lease.run_out().await,
            None => {}
        }
        begun.map(|_called_off| None)
    }

    /// Starts what was made, under a lease only once its guard watches. False if it shall not run any more.
    async fn begin(
        &mut self,
        id: &str,
        spec: &StartSpec,
        lease: &mut Option<Lease>,
        orders: &mut Orders,
    ) -> Result<bool, StartFailure> {
        let engine = Arc::clone(&self.engine);
        // While the engine made the container, its claim may have lost or its lease may have been extended.
        if self.attend(std::future::ready(()), spec.attempt, lease, orders).await.is_none() {
            return Ok(false);
        }
        if lease.is_none() {
            return engine.begin(id, spec).await.map(|()| true);
        }
        if let Some(held) = lease {
            self.guards.set(id, held).await?;
        }
        match self.attend(engine.begin(id, spec), spec.attempt, lease, orders).await {
            Some(begun) => begun?,
            None => return Ok(false),
        }
        // What has ended by now is out of sight, too.
        let is_known = self.guards.find(id).await.is_some() || timeout(END_TOLD, engine.end(id)).await.is_ok();
        if is_known { Ok(true) } else { Err(guard::out_of_reach()) }
    }

    /// Runs the `post_start` hooks. If one fails, or the start is called off (false), the container is stopped in order.
    async fn post_start(
        &mut self,
        id: &str,
        spec: &StartSpec,
        lease: &mut Option<Lease>,
        orders: &mut Orders,
    ) -> Result<bool, StartFailure> {
        let (engine, hooks) = (Arc::clone(&self.engine), hooks::post_start(spec.workload.options()));
        if hooks.is_empty() {
            return Ok(true);
        }
        let outcome = match self.attend(engine.run_post_start(id, hooks), spec.attempt, lease, orders).await {
            Some(Ok(())) => return Ok(true),
            Some(Err(why)) => Err(StartFailure::Other(why)),
            None => Ok(false),
        };
        if engine.signal(id, &spec.stop.signal).await {
            // The caller removes the container, which kills it if it still runs.
            let _ended = timeout(spec.stop.grace.min(YEAR), engine.end(id)).await;
        }
        outcome
    }

    /// Waits for the engine, for minutes if need be, without being deaf to a stop or a longer lease meanwhile; what was said before
    /// comes first. None if it shall not run any more.
    async fn attend<T>(
        &mut self,
        work: impl Future<Output = T>,
        attempt: u32,
        lease: &mut Option<Lease>,
        orders: &mut Orders,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            let order = tokio::select! {
                biased;
                order = orders.recv() => order,
                done = &mut work => return Some(done),
            };
            match order {
                Some(Order::Start(again)) if again.attempt == attempt => {}
                Some(Order::Extend(until)) => {
                    if let Some(lease) = lease {
                        lease.extend(until).await;
                    }
                }
                Some(Order::Start(other)) => {
                    let failure = StartFailure::Other(format!("run {attempt} of this allocation has not ended yet"));
                    self.tell(DriverEvent::StartFailed { alloc: self.alloc, attempt: other.attempt, failure }).await;
                }
                Some(Order::Forget) => {
                    self.forget = true;
                    return None;
                }
                Some(Order::Stop(_)) | None => return None,
            }
        }
    }

    /// Makes way for an attempt: of this allocation nothing runs then, and only the newest container that ended stays.
    /// What may run here unknown to this task was not seen at the agent's start, since the engine was away: if it is
    /// this very attempt, it is the answer.
    async fn clear(&self, attempt: u32) -> Result<Option<Found>, StartFailure> {
        let mut found = self.engine.list(Some(self.alloc)).await?;
        if let Some(newest) = found.pop_if(|newest| newest.attempt == attempt && newest.state == State::Running) {
            return Ok(Some(newest));
        }
        let _kept = found.pop_if(|newest| newest.attempt < attempt && newest.state == State::Ended);
        for old in found {
            if !self.engine.stop_and_remove(&old).await {
                let text = format!("run {} of this allocation could not be removed", old.attempt);
                return Err(StartFailure::Other(text));
            }
        }
        Ok(None)
    }

    async fn stop(&mut self, policy: &StopPolicy) {
        let Some(live) = self.live.as_mut() else {
            let (attempt, exit) = self.last.unwrap_or((0, Exit::Lost));
            self.tell(DriverEvent::Exited { alloc: self.alloc, attempt, exit }).await;
            return;
        };
        let hooks = hooks::pre_stop(&live.options).to_vec();
        if !hooks.is_empty() && live.stop.is_none() && !policy.grace.is_zero() {
            return live.end_after_hooks(&self.engine, hooks, policy);
        }
        let by = Instant::now() + policy.grace.min(YEAR);
        let kill_at = live.stop.as_ref().map_or(by, |before| before.kill_at.min(by));
        live.end_by(&self.engine, &policy.signal, kill_at);
    }

    /// What was told to stop has had its time.
    fn late(&mut self) {
        if let Some(live) = self.live.as_mut().filter(|live| live.stop.is_some()) {
            live.end_by(&self.engine, "SIGKILL", Instant::now() + KILL_AGAIN);
        }
    }

    fn forget(&mut self) {
        self.forget = true;
        if let Some(live) = self.live.as_mut() {
            live.end_by(&self.engine, "SIGKILL", Instant::now() + KILL_AGAIN);
        }
    }

    async fn ended(&mut self, exit: Exit) {
        let Some(mut live) = self.live.take() else { return };
        let exit = match exit.is_success() && live.may_be_done && live.stop.is_none() {
            true => self.sure(&live.id).await,
            false if exit.is_kill() && live.stop.is_none() && self.is_out_of_memory(&live.id).await => {
                Exit::OutOfMemory
            }
            false => exit,
        };
        self.last = Some((live.attempt, exit));
        self.save_running().await;
        self.tell(DriverEvent::Exited { alloc: self.alloc, attempt: live.attempt, exit }).await;
        if let Some(lease) = &mut live.lease {
            lease.over().await;
        }
    }

    /// True if the engine says in time that the kernel killed a container for lack of memory.
    async fn is_out_of_memory(&self, id: &str) -> bool {
        matches!(timeout(END_TOLD, self.engine.ended(id)).await, Ok(Ok(Some(Exit::OutOfMemory))))
    }

    /// How a container ended that has code 0 though nobody here told it to end. Its engine may have, as it went down:
    /// then that is away for a while, and another one when it is back. What nobody knows by then is rather done twice
    /// than never.
    async fn sure(&self, id: &str) -> Exit {
        let told = async {
            loop {
                if let Ok(ended) = self.engine.ended(id).await {
                    break ended.unwrap_or(Exit::Code(0));
                }
                sleep(AGAIN).await;
            }
        };
        timeout(CALL, told).await.unwrap_or(Exit::Lost)
    }

    /// Its files first, secrets among them: an agent that ends here would not hear of them again once no container is left.
    async fn remove_all(&self) {
        output::save(&self.engine, self.alloc).await;
        self.engine.forget(self.alloc).await;
        match self.engine.list(Some(self.alloc)).await {
            Ok(found) => {
                for old in found {
                    self.engine.remove(&old.id).await;
                }
            }
            Err(failure) => {
                tracing::warn!(alloc = %self.alloc, ?failure, "its containers stay until the engine answers")
            }
        }
    }
}
