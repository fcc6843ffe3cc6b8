//! Requests: checked, written as one batch, acknowledged when kept. A refusal changes nothing.

pub(crate) mod ack;
pub mod contradictions;
pub(crate) mod merge;
pub(crate) mod newer_fields;
pub(crate) mod one_service;
pub(crate) mod origin;
pub(crate) mod resolve_conflict;
pub(crate) mod scale;
pub(crate) mod validate;
pub(crate) mod volumes;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::{MemberState, PersistSeq};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Asker, Removal, RemovalKind, RevisionId, RolloutPolicy, RosterEntry, Service, ServiceKey, ServiceName,
    StackManifest, StackName, Waves,
};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Class, Kind, RecordId, codec};

use crate::contract::{
    Ack, AgentProblem, DeployOptions, NodeProblem, Output, Outputs, Reply, Request, RequestId, StackProblem,
    TokenProblem, Written,
};
use crate::engine::Node;
use crate::forecast;
use crate::lease;
use crate::nodes::{roster, tokens};
use crate::registries;
use crate::requests::ack::{Acks, Keep, WriteWait, is_there};
use crate::snapshot::Batch;
use crate::text::{listed, node_name};
use crate::view::{View, service_key};

/// How long a token, an admission or a goodbye may take.
const SHORT: Duration = Duration::from_secs(10);
/// For writes whose author is not asked how many nodes shall keep them.
const SOON: Keep = Keep { ack: Ack::Default, timeout: SHORT };
/// How the warning about those begins who get a write later.
const DOWN: &str = "down, and without this until they are back";
/// A write this old that was never seen here has been superseded, if this node has synced since.
const OLD: Duration = Duration::from_secs(60);

/// `Ok` if a request is under way and is answered later. `Err` has the reply that is due at once.
type Started = Result<(), Reply>;

/// A write on its way: which request, for whom, and what its author should know.
struct Asked<'a> {
    id: RequestId,
    asker: &'a Asker,
    warnings: Vec<String>,
}

impl Node {
    /// Somebody asks for something.
    pub(crate) fn on_request(
        &mut self,
        id: RequestId,
        asker: &Asker,
        request: Request,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        self.merge_before(&request, now, wall);
        let done = self.may_ask().and_then(|()| self.request(id, asker, request, now, wall));
        if let Err(reply) = done {
            out.push(Output::Reply(id, reply));
        }
    }

    /// Ok: the answer comes later. Err: this is the answer.
    fn request(&mut self, id: RequestId, asker: &Asker, request: Request, now: Instant, wall: Wall) -> Started {
        let asked = |warnings| Asked { id, asker, warnings };
        let quiet = || asked(Vec::new());
        match request {
            Request::Deploy { stack, services, policies, waves, options, ack, timeout } => {
                let (batch, warnings) = self.deployment(&stack, services, &policies, waves, &options, wall)?;
                self.write(asked(warnings), self.with_virtual_addresses(batch, wall), Keep { ack, timeout }, now, wall)
            }
            Request::Add { service, specification, ack, timeout } => {
                self.add((id, asker), &service, &specification, Keep { ack, timeout }, now, wall)
            }
            Request::Drop { service, ack, timeout } => {
                self.write(quiet(), self.dropping(&service)?, Keep { ack, timeout }, now, wall)
            }
            Request::Scale { service, replicas, ack, timeout } => {
                let (batch, warnings) = self.scaling(&service, replicas, wall)?;
                self.edit(asked(warnings), batch, Keep { ack, timeout }, now, wall)
            }
            Request::Restart { services, ack, timeout } => {
                let (batch, warnings) = self.rollout_editor().restart_all(&services, wall)?;
                self.edit(asked(warnings), batch, Keep { ack, timeout }, now, wall)
            }
            Request::Rollout { service, order, ack, timeout } => {
                let batch = self.rollout_editor().order_rollout(&service, &order, wall)?;
                self.edit(quiet(), batch, Keep { ack, timeout }, now, wall)
            }
            Request::Remove { stack, ack, timeout } => {
                self.write(quiet(), self.removal(&stack)?, Keep { ack, timeout }, now, wall)
            }
            Request::Resolve { register, keep, ack, timeout } => {
                self.edit(quiet(), self.resolution(&register, keep, wall)?, Keep { ack, timeout }, now, wall)
            }
            Request::CreateToken(token) => {
                tokens::sound(&token)?;
                self.write(quiet(), [(RecordId::token(token.id), Some(codec::encode(&token)))].into(), SOON, now, wall)
            }
            Request::RemoveTokens(tokens) => self.write(quiet(), self.revocation(&tokens)?, SOON, now, wall),
            Request::NewVoters { lost_are_off } => {
                self.write(quiet(), self.new_voters(lost_are_off, wall)?, SOON, now, wall)
            }
            Request::CheckToken { id, secret_hash, node } => {
                self.check_token(id, &secret_hash, node, self.gossip.median_wall(wall))?;
                Err(Reply::TokenGood)
            }
            Request::Admit(entry) => self.admit(id, &entry, now, wall),
            Request::AtLeast { hlc, timeout } => {
                self.acks.held(id, Acks::deadline(now, timeout), hlc);
                Ok(())
            }
            Request::RemoveNode { node, ack, timeout } => self.exclude(id, node, Keep { ack, timeout }, now, wall),
            Request::Order { node, edit, ack, timeout } => {
                let (batch, warnings) = self.ordering(node, &edit, wall)?;
                self.edit(asked(warnings), batch, Keep { ack, timeout }, now, wall)
            }
            Request::HouseVolume { volume, node, stack, ack, timeout } => {
                let batch = volumes::set_home(self.snapshot(), &volume, node, stack, wall)?;
                self.write(quiet(), batch, Keep { ack, timeout }, now, wall)
            }
            Request::SetNetworkPool { range } => self.write(quiet(), self.pool_change(range, wall)?, SOON, now, wall),
            Request::SetRegistryLogin { registry, login } => {
                let batch = registries::set_login(self.gossip.state(), &registry, login.as_ref())?;
                self.write(quiet(), batch, SOON, now, wall)
            }
            Request::Leave => self.leave(id, now),
        }
    }

    fn may_ask(&self) -> Result<(), Reply> {
        if self.failed {
            return Err(AgentProblem::DiskFailed.into());
        }
        if self.acks.is_full() {
            return Err(AgentProblem::Busy.into());
        }
        Ok(())
    }

    fn add(
        &mut self,
        (id, asker): (RequestId, &Asker),
        service: &ServiceKey,
        specification: &Service,
        keep: Keep,
        now: Instant,
        wall: Wall,
    ) -> Result<(), Reply> {
        let (batch, warnings) = self.addition(service, specification, wall)?;
        self.write(Asked { id, asker, warnings }, self.with_virtual_addresses(batch, wall), keep, now, wall)
    }

    fn exclude(&mut self, id: RequestId, node: NodeId, keep: Keep, now: Instant, wall: Wall) -> Result<(), Reply> {
        self.remove_node(id, node, keep, now, wall)?;
        self.note_ack(keep.ack);
        Ok(())
    }

    /// Writes what takes parts of old values over.
    fn edit(&mut self, asked: Asked<'_>, batch: Batch, keep: Keep, now: Instant, wall: Wall) -> Result<(), Reply> {
        self.snapshot().may_edit(&batch)?;
        self.write(asked, batch, keep, now, wall)
    }

    fn write(&mut self, asked: Asked<'_>, batch: Batch, keep: Keep, now: Instant, wall: Wall) -> Result<(), Reply> {
        if self.leaving.is_some() {
            return Err(AgentProblem::Leaving.into());
        }
        let revisions = self.revisions_of(&batch);
        let written = self.gossip.write(now, wall, asked.asker, batch, &mut self.gouts);
        let (hlc, seq) = written.map_err(AgentProblem::from)?;
        let wait = WriteWait { hlc, seq, wanted: self.wanted_copies(keep.ack), warnings: asked.warnings, revisions };
        self.acks.write(asked.id, Acks::deadline(now, keep.timeout), wait);
        self.note_ack(keep.ack);
        self.await_copies(now);
        Ok(())
    }

    /// The revision of each service that a batch writes or stages.
    fn revisions_of(&self, batch: &Batch) -> BTreeMap<ServiceKey, RevisionId> {
        let services = batch.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED));
        let revision = |(id, payload): &(RecordId, Option<Vec<u8>>)| {
            let key = service_key(&id.key)?;
            let revision = self.rollout_editor().revision_of_bytes(&key, payload.as_ref()?);
            Some((key, revision))
        };
        services.filter_map(revision).collect()
    }

    /// Notes in which words the last write was asked for.
    fn note_ack(&mut self, ack: Ack) {
        let all = (ack == Ack::All).then(|| self.gossip.members()).into_iter().flatten();
        let there = all.filter(|(node, state)| *node != self.me && is_there(*state)).map(|(node, _)| node).collect();
        self.acks.asked_for(ack, there);
    }

    /// How many nodes must keep a write, this one included.
    pub(crate) fn wanted_copies(&self, ack: Ack) -> u32 {
        let others = |which: fn(MemberState) -> bool| {
            let others = self.gossip.members().filter(|(node, state)| *node != self.me && which(*state));
            u32::try_from(others.count()).unwrap_or(u32::MAX)
        };
        match ack {
            Ack::Default => 1 + others(|state| state == MemberState::Alive).min(1),
            Ack::Nodes(n) => n.max(1),
            Ack::All => 1 + others(is_there),
        }
    }

    /// Who is not waited for though all shall have it; nor is who is being removed.
    pub(crate) fn absent(&self, ack: Ack, removed: Option<NodeId>) -> Option<String> {
        let is_absent = |node: &NodeId, state: MemberState| !is_there(state) && Some(*node) != removed;
        let absent = self.gossip.members().filter(|(node, state)| ack == Ack::All && is_absent(node, *state));
        named(&self.view, DOWN, absent.map(|(node, _)| node))
    }

    fn deployment(
        &self,
        stack: &StackName,
        services: BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, RolloutPolicy>,
        waves: Option<Waves>,
        options: &DeployOptions,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        let (services, idle) = self.keep_replicas(stack, services, options);
        let services = &services;
        let removals = self.check_replacement(stack, services, options)?;
        let mut warnings = forecast::plan(&self.view, &self.voters().voters, stack, services, policies)?.warnings;
        lease::admit::check(stack, services)?;
        validate::naming(stack, services)?;
        validate::order(stack, services, |_| true)?;
        warnings.extend(self.voters_warning(services));
        warnings.extend(removals.into_iter().chain(idle));
        let stamp = self.snapshot().stamp(wall);
        let services = &self.begin_jobs(stack, &self.rollout_editor().keep_restart_times(stack, services), stamp);
        let named = services.keys().map(|name| (name.clone(), stamp)).collect();
        let manifest = self.next_manifest(stack, stamp, named);
        if let Some(waves) = waves {
            validate::staged(stack, services)?;
            if let Some(mut batch) = self.rollout_editor().stage(stack, services, policies, waves, &manifest)? {
                batch.extend(self.record_origin(stack, options));
                warnings.extend(validate::unordered(services));
                return Ok((batch, warnings));
            }
            warnings.push("the first wave would be every node: all act at once".to_string());
        }
        let target = |name: &ServiceName, service: &Service| {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            self.rollout_editor().target(&key, &codec::encode(service))
        };
        let targets = services.iter().map(|(name, service)| (name.clone(), target(name, service))).collect();
        let ordered = self.rollout_editor().begin_rollouts(stack, &targets, policies, stamp);
        let rollouts = ordered.rollouts;
        let manifest = StackManifest { rollouts, ..manifest };
        let mut batch = self.record_origin(stack, options);
        // Also what has not changed: a concurrent removal would otherwise take it out of a deploy that names it.
        for (name, service) in services {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            batch.push((RecordId::service(&key), Some(codec::encode(service))));
        }
        let dropped = self.view.held(stack).filter(|(key, ..)| !services.contains_key(&key.service));
        batch.extend(dropped.map(|(key, ..)| (RecordId::service(key), None)));
        batch.extend(ordered.batch);
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        batch.extend(self.rollout_editor().unstage(stack));
        Ok((batch, warnings))
    }

    /// The manifest of a deploy that is newer than all that are known, with nothing attached.
    pub(crate) fn next_manifest(
        &self,
        stack: &StackName,
        stamp: Hlc,
        services: BTreeMap<ServiceName, Hlc>,
    ) -> StackManifest {
        let staged = self.view.last_wave(stack).map(|wave| wave.deployed).unwrap_or_default();
        let newest = self.snapshot().manifest(stack).deployed.max(staged);
        let deployed = stamp.max(Hlc(newest.0.saturating_add(1)));
        StackManifest { deployed, services, rollouts: BTreeMap::new() }
    }

    pub(crate) fn removal(&self, stack: &StackName) -> Result<Batch, Reply> {
        let mut keys: BTreeSet<ServiceKey> = self.view.held(stack).map(|(key, ..)| key.clone()).collect();
        let staged = self.rollout_editor().unstage(stack);
        // Its volumes stay when its last service goes.
        let is_left = self.view.stacks().contains_key(stack)
            || self.view.volumes().values().any(|home| home.stack.as_ref() == Some(stack));
        if keys.is_empty() && staged.is_empty() && !is_left {
            let called_so = self.view.services().keys().find(|key| key.service.as_str() == stack.as_str());
            let stack = stack.clone();
            return Err(match called_so {
                Some(service) => StackProblem::IsAService { stack, service: service.clone() }.into(),
                None => StackProblem::NoSuchStack { stack }.into(),
            });
        }
        // Also those of which nothing is understood here.
        let named = self.snapshot().manifest(stack).services.into_keys();
        keys.extend(named.map(|service| ServiceKey { stack: stack.clone(), service }));
        let mut batch: Batch = keys.iter().map(|key| (RecordId::service(key), None)).collect();
        self.view.rollouts_of(stack).for_each(|key| self.rollout_editor().forget_rollouts(key, &mut batch));
        batch.push((RecordId::stack(stack), None));
        batch.extend(staged);
        batch.extend(self.forget_origin(stack));
        Ok(batch)
    }

    fn admit(&mut self, id: RequestId, entry: &RosterEntry, now: Instant, wall: Wall) -> Result<(), Reply> {
        let state = self.gossip.state();
        let removal = state.value(&RecordId::removal(entry.node)).and_then(|r| r.read_as::<Removal>());
        if removal.is_some_and(|r| r.kind == RemovalKind::Revoked) {
            return Err(NodeProblem::Revoked.into());
        }
        if let Some(token) = entry.token {
            let Some(token) = self.view.tokens().get(&token) else {
                return Err(TokenProblem::RemovedMeanwhile.into());
            };
            self.has_uses_left(token, Some(entry.node))?;
        }
        // By the names of now: a node that was renamed since its admission needs that one, and no longer the old one.
        let namesake = roster::admissions(self.snapshot()).into_iter().find(|other| {
            let stands =
                matches!(self.gossip.member_state(other.node), Some(MemberState::Alive | MemberState::Suspect));
            other.name == entry.name.as_str() && other.node != entry.node && (stands || other.node == self.me)
        });
        if let Some(other) = namesake {
            return Err(NodeProblem::NameTaken { node: other.node, name: other.name }.into());
        }
        let record = RecordId::roster(entry.node);
        let (_, seq) = self.gossip.state_fact(now, wall, record, codec::encode(entry), &mut self.gouts);
        self.tokens.admitting(seq, entry);
        self.acks.admit(id, now + SHORT, seq);
        Ok(())
    }

    /// Tells gossip what writers wait for.
    fn await_copies(&mut self, now: Instant) {
        let (others, oldest) = self.acks.others_wanted();
        self.gossip.await_copies(now, others, oldest);
    }

    /// Answers requests that are fulfilled or late.
    pub(crate) fn answer(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if self.acks.is_empty() {
            return;
        }
        let (view, gossip) = (&self.view, &self.gossip);
        let synced = gossip.is_synced();
        let newest = gossip.state().clock().wall();
        // Stamps can lead ahead of the time that it is, and our own clock can show another.
        let is_old = |at: Wall| at < newest && at < gossip.median_wall(wall);
        // What this node runs itself is part of what is read then: without it a drained node would seem to be empty.
        let is_adopted = self.start.is_adopted();
        let holds = |hlc: Hlc| is_adopted && (view.holds(hlc) || (synced && is_old(hlc.wall().plus(OLD))));
        let roster = || {
            let kinds = [Kind::ROSTER, Kind::REMOVAL];
            let records = kinds.into_iter().flat_map(|kind| gossip.state().of_kind(Class::GrowOnly, kind));
            records.map(|(_, record)| record.bytes().to_vec()).collect()
        };
        let durable: Option<PersistSeq> = self.durable;
        let stands = |node| gossip.member_state(node).is_some_and(is_there);
        let told = |ack: Ack, written: &Written| lacking(view, gossip, ack, written);
        for (id, reply) in self.acks.answers(now, durable, holds, roster, stands, told) {
            out.push(Output::Reply(id, reply));
        }
        self.await_copies(now);
    }
}

/// What the author of a write should know of those who are not known to have it: if all were to, if too few have it,
/// and if no other node has though he asked for no number, since that promises a second disk.
fn lacking(view: &View, gossip: &Gossip, ack: Ack, written: &Written) -> Vec<String> {
    let kept = written.durable_on.len();
    let is_alone = ack == Ack::Default && kept == 1;
    let is_short = is_alone || kept < usize::try_from(written.wanted).unwrap_or(usize::MAX);
    if !is_short && ack != Ack::All {
        return Vec::new();
    }
    let has: BTreeSet<&NodeId> = written.durable_on.iter().collect();
    let lack = |is_up: bool| {
        let members = gossip.members().filter(move |(_, state)| is_there(*state) == is_up);
        members.map(|(node, _)| node).filter(|node| !has.contains(node))
    };
    let down = named(view, DOWN, lack(false));
    // Also who came, or came back, while all were waited for.
    let silent = named(view, "not known to have this yet", lack(true));
    // A removal has said already who was down when it began.
    down.into_iter().chain(silent).filter(|text| !written.warnings.contains(text)).collect()
}

/// A warning that names nodes, if there are any.
fn named(view: &View, what: &str, nodes: impl Iterator<Item = NodeId>) -> Option<String> {
    let mut names: Vec<String> = nodes.map(|node| node_name(view, node)).collect();
    names.sort_unstable();
    (!names.is_empty()).then(|| alloc::format!("{what}: {}", listed(names)))
}
