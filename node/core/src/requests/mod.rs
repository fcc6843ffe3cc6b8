//! Handles requests: validates each, writes it as one batch, and replies once it is durable. A refused request changes
//! nothing.

pub mod access;
pub(crate) mod ack;
pub mod copies;
mod ends;
pub(crate) mod merge;
pub mod move_in;
pub(crate) mod newer_fields;
pub(crate) mod origin;
pub(crate) mod resolve_conflict;
pub mod revisions;
pub mod rollback;
pub(crate) mod scale;
mod sealed;
pub(crate) mod some_services;
mod stops;
pub(crate) mod volumes;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::{MemberState, PersistSeq};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Removal, RemovalKind, Requester, RevisionId, RolloutPolicy, RosterEntry, Service, ServiceKey, ServiceName,
    StackManifest, StackName, TokenId, Waves,
};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::autoscale::sizes;
use crate::contract::secrets::ExternalUse;
use crate::contract::{
    Ack, AgentRejection, BackupRejection, DeployOptions, NodeRejection, Output, Outputs, Reply, Request, RequestId,
    SealedEdit, StackRejection, TokenRejection, Written,
};
use crate::data::deploy::protection::list_inherited;
use crate::data::moves::orders;
use crate::data::{originals, updates};
use crate::engine::Node;
use crate::jobs::one_off;
use crate::network::{cluster_ports, first_hosts, floating};
use crate::nodes::{roster, tokens};
use crate::public_zone::edits as zones;
use crate::requests::ack::{AckPolicy, Acks, WriteWait};
use crate::snapshot::Batch;
use crate::text::{listed, node_name};
use crate::view::headers::is_there;
use crate::view::{View, service_key};
use crate::{forecast, history, lease, validate};

/// The timeout for token writes, admissions and other requests that have none of their own.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The acknowledgement policy for requests that have no `ack` field.
const DEFAULT_ACK: AckPolicy = AckPolicy { ack: Ack::Default, timeout: SHORT_TIMEOUT };
/// The prefix of the warning about down nodes, which get a write later.
const DOWN: &str = "down, and will get this write when they are back";
/// A write that is this old and has not arrived counts as superseded, if this node has synced since.
const SUPERSEDED_AFTER: Duration = Duration::from_secs(60);

/// `Ok` if a request is pending and gets its reply later. `Err` has the immediate reply.
type Started = Result<(), Reply>;

/// The request behind a write: its id, its user and the warnings for the reply.
struct WriteRequest<'a> {
    id: RequestId,
    asker: &'a Requester,
    warnings: Vec<String>,
    /// The external values of a deploy.
    externals: Option<Vec<ExternalUse>>,
}

const fn policy(ack: Ack, timeout: Duration) -> AckPolicy {
    AckPolicy { ack, timeout }
}

impl Node {
    /// Handles a request.
    pub(crate) fn on_request(
        &mut self,
        id: RequestId,
        asker: &Requester,
        request: Request,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        self.merge_before(&request, now, wall);
        let done = self.check_accepting().and_then(|()| self.request(id, asker, request, now, wall));
        if let Err(reply) = done {
            out.push(Output::Reply(id, reply));
        }
    }

    /// Dispatches a request by its kind.
    fn request(&mut self, id: RequestId, asker: &Requester, request: Request, now: Instant, wall: Wall) -> Started {
        let asked = |warnings| WriteRequest { id, asker, warnings, externals: None };
        let bare = asked(Vec::new());
        let view = &self.view;
        match request {
            Request::Deploy { stack, services, policies, waves, options, ack, timeout } => {
                let (batch, warnings) = self.plan_deploy(&stack, services, &policies, waves, &options, wall)?;
                let asked = WriteRequest { externals: options.externals, ..asked(warnings) };
                self.write(asked, batch, policy(ack, timeout), now, wall)
            }
            Request::Add { service, specification, ack, timeout } => {
                let (batch, warnings) = self.plan_add(&service, &specification, wall)?;
                self.write(asked(warnings), self.with_virtual_addresses(batch, wall), policy(ack, timeout), now, wall)
            }
            Request::Drop { service, ack, timeout } => {
                self.write(bare, self.plan_drop(&service)?, policy(ack, timeout), now, wall)
            }
            Request::Scale { service, replicas, ack, timeout } => {
                let (batch, warnings) = self.plan_scale(&service, replicas, wall)?;
                self.edit(asked(warnings), batch, policy(ack, timeout), now, wall)
            }
            Request::Restart { services, recreates, ack, timeout } => {
                let (batch, warnings) = self.rollout_editor().restart_all(&services, recreates, wall)?;
                self.edit(asked(warnings), batch, policy(ack, timeout), now, wall)
            }
            Request::Switch { services, power, ack, timeout } => {
                self.edit(bare, stops::plan(self.snapshot(), &services, power, wall)?, policy(ack, timeout), now, wall)
            }
            Request::Rollout { service, order, ack, timeout } => {
                let batch = self.rollout_editor().order_rollout(&service, &order, wall)?;
                rollback::check_undo(view, &service, &batch)?;
                self.edit(bare, batch, policy(ack, timeout), now, wall)
            }
            Request::RollBack { rollback, ack, timeout } => {
                self.edit(bare, rollback::plan(self.snapshot(), &rollback, wall)?, policy(ack, timeout), now, wall)
            }
            Request::Remove { stack, ack, timeout } => {
                self.write(bare, self.removal(&stack)?, policy(ack, timeout), now, wall)
            }
            Request::Resolve { register, keep, ack, timeout } => {
                self.edit(bare, self.plan_resolve(&register, keep, wall)?, policy(ack, timeout), now, wall)
            }
            Request::CreateToken(token) => self.write(bare, tokens::create(&token)?, DEFAULT_ACK, now, wall),
            Request::RemoveTokens(tokens) => self.write(bare, self.revoke_tokens(&tokens)?, DEFAULT_ACK, now, wall),
            Request::NewVoters { .. } if !self.has_come_up() => Err(AgentRejection::Starting.into()),
            Request::NewVoters { lost_are_off } => {
                self.write(bare, self.leases.plan_reset(self.snapshot(), lost_are_off, wall)?, DEFAULT_ACK, now, wall)
            }
            Request::CheckToken { id, secret_hash, node } => self.answer_token_check(id, &secret_hash, node, wall),
            Request::Admit(entry) => self.admit(id, &entry, now, wall),
            Request::AtLeast { hlc, timeout } => {
                self.acks.held(id, Acks::deadline(now, timeout), hlc);
                Ok(())
            }
            Request::RemoveNode { node, ack, timeout } => self.remove_member(id, node, policy(ack, timeout), now, wall),
            Request::Order { node, edit, ack, timeout } => {
                let (batch, warnings) = self.edit_orders(node, &edit, wall)?;
                self.write(asked(warnings), batch, policy(ack, timeout), now, wall)
            }
            Request::SetVolumeHome { volume, node, stack, ack, timeout } => {
                let batch = volumes::set_home(self.snapshot(), &volume, node, stack, wall)?;
                self.write(bare, batch, policy(ack, timeout), now, wall)
            }
            Request::MoveData { volume, to, may_replace } => {
                let batch = orders::order(self.snapshot(), &volume, to, may_replace, wall)?;
                self.write(bare, batch, DEFAULT_ACK, now, wall)
            }
            Request::CancelMove { volume } => {
                self.write(bare, orders::cancel(self.snapshot(), &volume)?, DEFAULT_ACK, now, wall)
            }
            Request::Protect { volume, level, standby } => {
                self.write_plan(bare, copies::protect(view, volume.as_ref(), level, standby.as_slice())?, now, wall)
            }
            Request::ProtectOnAny { volume, level, standbys } => {
                self.write_plan(bare, copies::protect(view, volume.as_ref(), level, &standbys)?, now, wall)
            }
            Request::Promote(to) => self.write_plan(bare, copies::promote(self.snapshot(), &to, wall)?, now, wall),
            Request::RestoreData { volume, point, roots } => {
                self.write_plan(bare, copies::restore_own(self.snapshot(), &volume, &point, &roots, wall)?, now, wall)
            }
            Request::DetachData { volume } => self.write(bare, volumes::detach(view, &volume)?, DEFAULT_ACK, now, wall),
            Request::SetOriginalContent { node, path, tree, ack } => {
                self.write(bare, originals::record(node, path, tree), policy(ack, SHORT_TIMEOUT), now, wall)
            }
            Request::MoveIn(project) => self.write(bare, self.plan_move_in(&project, wall)?, move_in::ACK, now, wall),
            Request::SetNetworkPool { range } => {
                self.write(bare, self.pool_change(range, wall)?, DEFAULT_ACK, now, wall)
            }
            Request::AddFloatingAddress { address, options } => {
                self.write_plan(bare, floating::add(view, address, &options)?, now, wall)
            }
            Request::RemoveFloatingAddress { address, force } => {
                self.write(bare, floating::remove(view, address, force)?, DEFAULT_ACK, now, wall)
            }
            Request::AddPublicZone { zone, hook } => self.write_plan(bare, zones::add(view, &zone, hook)?, now, wall),
            Request::RemovePublicZone { zone } => self.write(bare, zones::remove(view, &zone)?, DEFAULT_ACK, now, wall),
            Request::Sealed(edit) => self.write_sealed(bare, edit, now, wall),
            Request::Leave => self.leave(id, now),
        }
    }

    /// Writes a batch that comes with its warnings.
    fn write_plan(&mut self, asked: WriteRequest<'_>, plan: (Batch, Vec<String>), now: Instant, wall: Wall) -> Started {
        let (batch, warnings) = plan;
        self.write(WriteRequest { warnings, ..asked }, batch, DEFAULT_ACK, now, wall)
    }

    fn write_sealed(&mut self, asked: WriteRequest<'_>, edit: SealedEdit, now: Instant, wall: Wall) -> Started {
        let keep = AckPolicy { ack: sealed::choose_ack(&edit), timeout: SHORT_TIMEOUT };
        self.write(asked, sealed::plan(self.snapshot(), edit, wall)?, keep, now, wall)
    }

    fn answer_token_check(&self, id: TokenId, secret_hash: &[u8; 32], node: NodeId, wall: Wall) -> Started {
        self.check_token(id, secret_hash, node, self.gossip.median_wall(wall))?;
        Err(Reply::TokenGood)
    }

    fn check_accepting(&self) -> Result<(), Reply> {
        if self.failed {
            return Err(AgentRejection::DiskFailed.into());
        }
        if self.acks.is_full() {
            return Err(AgentRejection::Busy.into());
        }
        Ok(())
    }

    fn remove_member(
        &mut self,
        id: RequestId,
        node: NodeId,
        keep: AckPolicy,
        now: Instant,
        wall: Wall,
    ) -> Result<(), Reply> {
        self.remove_node(id, node, keep, now, wall)?;
        self.note_ack(keep.ack);
        Ok(())
    }

    /// Writes a batch that copies parts of old values, unless that would drop unknown fields.
    fn edit(
        &mut self,
        asked: WriteRequest<'_>,
        batch: Batch,
        keep: AckPolicy,
        now: Instant,
        wall: Wall,
    ) -> Result<(), Reply> {
        self.snapshot().may_edit(&batch)?;
        self.write(asked, batch, keep, now, wall)
    }

    fn write(
        &mut self,
        mut asked: WriteRequest<'_>,
        mut batch: Batch,
        keep: AckPolicy,
        now: Instant,
        wall: Wall,
    ) -> Result<(), Reply> {
        if self.leaving.is_some() {
            return Err(AgentRejection::Leaving.into());
        }
        one_off::refuse_during_repair(&self.view, &batch)?;
        asked.warnings.extend(rollback::admit_changes(self.snapshot(), &mut batch, wall)?);
        validate::cluster_size::check_batch(self.snapshot(), &batch)?;
        let revisions = self.revisions_of(&batch);
        history::record(self.snapshot(), &revisions, asked.externals.as_deref(), &mut batch);
        let batch = ends::delete_obsolete(&self.view, batch);
        let written = self.gossip.write(now, wall, asked.asker, batch, &mut self.gossip_out);
        let (hlc, seq) = written.map_err(AgentRejection::from)?;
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
        services.filter_map(revision).collect_map()
    }

    /// Records the acknowledgement mode of the last write.
    fn note_ack(&mut self, ack: Ack) {
        let all = (ack == Ack::All).then(|| self.gossip.members()).into_iter().flatten();
        let there = all.filter(|(node, state)| self.is_storing_peer(*node, *state)).map(|(node, _)| node).collect();
        self.acks.set_mode(ack, there);
    }

    /// True if a write can wait for this member: it is another node that is up, and its disk works.
    fn is_storing_peer(&self, node: NodeId, state: MemberState) -> bool {
        node != self.me && is_there(state) && self.view.can_store(node)
    }

    /// Lets pending writes complete without a second copy, if no peer can store one.
    pub(crate) fn stop_awaiting_copies_if_alone(&mut self) {
        if !self.gossip.members().any(|(node, state)| self.is_storing_peer(node, state)) {
            self.acks.alone();
        }
    }

    /// How many nodes must store a write, including this one.
    pub(crate) fn wanted_copies(&self, ack: Ack) -> u32 {
        let others = |which: fn(MemberState) -> bool| {
            let others =
                self.gossip.members().filter(|(node, state)| self.is_storing_peer(*node, *state) && which(*state));
            u32::try_from(others.count()).unwrap_or(u32::MAX)
        };
        match ack {
            Ack::Default => 1 + others(|state| state == MemberState::Alive).min(1),
            Ack::Nodes(n) => n.max(1),
            Ack::All => 1 + others(is_there),
        }
    }

    /// For `Ack::All`, the warning about down nodes, which the write does not wait for. It omits the `removed` node.
    pub(crate) fn absent(&self, ack: Ack, removed: Option<NodeId>) -> Option<String> {
        let is_absent = |node: &NodeId, state: MemberState| !is_there(state) && Some(*node) != removed;
        let absent = self.gossip.members().filter(|(node, state)| ack == Ack::All && is_absent(node, *state));
        named(&self.view, DOWN, absent.map(|(node, _)| node))
    }

    /// The batch of a deploy, and warnings for its author.
    fn plan_deploy(
        &self,
        stack: &StackName,
        mut services: BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, RolloutPolicy>,
        waves: Option<Waves>,
        options: &DeployOptions,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        let mut others = self.snapshot().manifest(stack).services;
        if options.restored_stops.is_some() && !others.is_empty() {
            return Err(BackupRejection::Exists { what: alloc::format!("stack {stack}") }.into());
        }
        let stopped = stops::stop_new(stack, &mut services, options.restored_stops.iter().flatten());
        others.retain(|name, _| options.keep_others && !services.contains_key(name));
        let last_images = crate::images::last::forget(self.gossip.state(), stack, &services);
        let mut levels = options.protect.clone();
        let inherited = list_inherited(&self.view, stack, services.values(), &levels);
        let mut dependencies = services.values().flat_map(|service| &service.spec.depends_on);
        let lacks_dependency = options.keep_others && dependencies.any(|first| !services.contains_key(&first.service));
        let (batch, mut warnings) = if others.is_empty() && !lacks_dependency {
            self.plan_whole_stack(stack, services, policies, waves, options, wall)?
        } else if waves.is_some() {
            return Err(StackRejection::PartialWaves { stack: stack.clone() }.into());
        } else {
            // The other services may have stated the levels that this deploy lacks.
            for (volume, level) in history::stated_levels(&self.view, stack) {
                levels.entry(volume).or_insert(level);
            }
            self.plan_update(stack, services, policies, options, wall)?
        };
        let mut batch = stops::end_stops(self.snapshot(), self.with_virtual_addresses(batch, wall));
        batch.retain(|(id, _)| stopped.iter().all(|(other, _)| other != id));
        batch.extend(stopped);
        batch.extend(last_images);
        batch.extend(sizes::resume(self.snapshot(), &batch, self.snapshot().stamp(wall)));
        batch.extend(copies::record_levels(&self.view, stack, &levels));
        copies::record_inherited(&mut batch, &inherited);
        warnings.extend(updates::record(self.snapshot(), stack, &mut batch, wall));
        first_hosts::forget_outdated(&self.view, &mut batch);
        Ok((batch, warnings))
    }

    fn plan_whole_stack(
        &self,
        stack: &StackName,
        services: BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, RolloutPolicy>,
        waves: Option<Waves>,
        options: &DeployOptions,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        let (mut services, idle) = self.keep_replicas(stack, services, options);
        cluster_ports::resolve(&self.view, stack, &mut services);
        let services = &services;
        let removals = self.check_replacement(stack, services, options)?;
        let view = self.view.clone().with_origin(stack, options);
        let mut warnings = forecast::deploy_warnings(&view, &self.voters().voters, stack, services, policies)?;
        lease::admit::check(stack, services)?;
        validate::naming(stack, services)?;
        validate::order(stack, services, |_| true)?;
        warnings.extend(self.leases.warn_of_voters(self.snapshot(), services));
        warnings.extend(removals.into_iter().chain(idle));
        let stamp = self.snapshot().stamp(wall);
        let timed = self.rollout_editor().keep_restart_times(stack, services, &options.recreate_failed, stamp);
        let services = &self.begin_jobs(stack, &timed, stamp);
        let named = services.keys().map(|name| (name.clone(), stamp)).collect_map();
        let mut manifest = self.next_manifest(stack, stamp, named);
        let runs = one_off::list_extra_runs(&self.view, stack, services);
        let mut open_runs = self.snapshot().manifest(stack).services;
        open_runs.retain(|name, _| runs.get(name) == Some(&true));
        if let Some(waves) = waves {
            validate::staged(stack, services)?;
            if let Some(mut batch) = self.rollout_editor().stage(stack, services, policies, waves, &manifest)? {
                batch.extend(self.record_origin(stack, options, true));
                warnings.extend(validate::unordered(services));
                warnings.extend(open_runs.keys().map(|run| alloc::format!("a deploy in waves stops the run {run}")));
                return Ok((batch, warnings));
            }
            warnings.push("the first wave would include every node, so all update at once".to_string());
        }
        let target = |name: &ServiceName, service: &Service| {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            self.rollout_editor().target(&key, &codec::encode(service))
        };
        let targets = services.iter().map(|(name, service)| (name.clone(), target(name, service))).collect_map();
        let ordered = self.rollout_editor().begin_rollouts(stack, &targets, policies, stamp);
        manifest.rollouts = ordered.rollouts;
        manifest.services.extend(open_runs);
        let mut batch = self.record_origin(stack, options, true);
        // Write unchanged services too. A concurrent removal would otherwise delete them from this deploy.
        for (name, service) in services {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            batch.push((RecordId::service(&key), Some(codec::encode(service))));
        }
        let dropped = self.view.held(stack).filter(|(key, ..)| !manifest.services.contains_key(&key.service));
        batch.extend(dropped.map(|(key, ..)| (RecordId::service(key), None)));
        batch.extend(ordered.batch);
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        batch.extend(self.rollout_editor().unstage(stack));
        Ok((batch, warnings))
    }

    /// The manifest of a deploy that is newer than all known ones, without rollouts.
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
        // A stack's volumes remain after its last service is removed.
        let is_left = self.view.stacks().contains_key(stack)
            || self.view.volumes().values().any(|home| home.stack.as_ref() == Some(stack));
        if keys.is_empty() && staged.is_empty() && !is_left {
            let called_so = self.view.services().keys().find(|key| key.service.as_str() == stack.as_str());
            let stack = stack.clone();
            return Err(match called_so {
                Some(service) => StackRejection::IsAService { stack, service: service.clone() }.into(),
                None => StackRejection::NoSuchStack { stack }.into(),
            });
        }
        // Also remove services that this node cannot decode.
        let named = self.snapshot().manifest(stack).services.into_keys();
        keys.extend(named.map(|service| ServiceKey { stack: stack.clone(), service }));
        let mut batch: Batch = keys.iter().map(|key| (RecordId::service(key), None)).collect();
        self.view.rollouts_of(stack).for_each(|key| self.rollout_editor().forget_rollouts(key, &mut batch));
        batch.push((RecordId::stack(stack), None));
        batch.extend(staged);
        batch.extend(self.forget_origin(stack));
        batch.extend(updates::forget(&self.view, stack, 0));
        batch.extend(crate::images::last::remember(&self.view, stack));
        first_hosts::forget_outdated(&self.view, &mut batch);
        Ok(stops::end_stops(self.snapshot(), batch))
    }

    fn admit(&mut self, id: RequestId, entry: &RosterEntry, now: Instant, wall: Wall) -> Result<(), Reply> {
        let state = self.gossip.state();
        let removal = state.value(&RecordId::removal(entry.node)).and_then(|r| r.read_as::<Removal>());
        if removal.is_some_and(|r| r.kind == RemovalKind::Revoked) {
            return Err(NodeRejection::Revoked.into());
        }
        if let Some(token) = entry.token {
            let Some(token) = self.view.tokens().get(&token) else {
                return Err(TokenRejection::RemovedMeanwhile.into());
            };
            self.has_uses_left(token, Some(entry.node))?;
        }
        // Compare current names: a node that was renamed after its admission has freed its old name.
        let namesake = roster::admissions(self.snapshot()).into_iter().find(|other| {
            let stands =
                matches!(self.gossip.member_state(other.node), Some(MemberState::Alive | MemberState::Suspect));
            other.name == entry.name.as_str() && other.node != entry.node && (stands || other.node == self.me)
        });
        if let Some(other) = namesake {
            return Err(NodeRejection::NameTaken { node: other.node, name: other.name }.into());
        }
        let record = RecordId::roster(entry.node);
        let (_, seq) = self.gossip.write_fact(now, wall, record, codec::encode(entry), &mut self.gossip_out);
        self.tokens.record_admission(seq, entry);
        self.acks.admit(id, now + SHORT_TIMEOUT, seq);
        Ok(())
    }

    /// Reports to the gossip layer on how many other nodes the pending writes must be stored.
    fn await_copies(&mut self, now: Instant) {
        let (others, oldest) = self.acks.others_wanted();
        self.gossip.await_copies(now, others, oldest);
    }

    /// Replies to requests that have completed or timed out.
    pub(crate) fn answer(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if self.acks.is_empty() {
            return;
        }
        let view = &self.view;
        let gossip = &self.gossip;
        let synced = gossip.is_synced();
        let newest = gossip.state().clock().wall();
        // Stamps can be ahead of real time and our own clock can be wrong, so check both.
        let is_old = |at: Wall| at < newest && at < gossip.median_wall(wall);
        // Reads include this node's own allocations. Before adoption, a drained node would look empty.
        let is_adopted = self.startup.is_adopted();
        let holds = |hlc: Hlc| is_adopted && (view.holds(hlc) || (synced && is_old(hlc.wall().plus(SUPERSEDED_AFTER))));
        let roster = || {
            let kinds = [Kind::ROSTER, Kind::REMOVAL];
            let records = kinds.into_iter().flat_map(|kind| gossip.state().of_kind(kind));
            records.map(|(_, record)| record.bytes().to_vec()).collect()
        };
        let durable: Option<PersistSeq> = self.durable;
        let stands = |node| gossip.member_state(node).is_some_and(is_there) && view.can_store(node);
        let told = |ack: Ack, written: &Written| missing_copy_warnings(view, gossip, ack, written);
        for (id, reply) in self.acks.answers(now, durable, holds, roster, stands, told) {
            out.push(Output::Reply(id, reply));
        }
        self.await_copies(now);
    }
}

/// Warnings about the nodes that have not confirmed a write. They apply in three cases: with `Ack::All`, with too few
/// copies, and with `Ack::Default` if there is only one copy, since that mode promises a second disk.
fn missing_copy_warnings(view: &View, gossip: &Gossip, ack: Ack, written: &Written) -> Vec<String> {
    let kept = written.durable_on.len();
    let is_alone = ack == Ack::Default && kept == 1;
    let is_short = is_alone || kept < usize::try_from(written.wanted).unwrap_or(usize::MAX);
    if !is_short && ack != Ack::All {
        return Vec::new();
    }
    let has: BTreeSet<&NodeId> = written.durable_on.iter().collect_set();
    let lack = |is_up: bool| {
        let members = gossip.members().filter(move |(_, state)| is_there(*state) == is_up);
        members.map(|(node, _)| node).filter(|node| !has.contains(node))
    };
    let down = named(view, DOWN, lack(false));
    // This includes nodes that joined or came back while an `Ack::All` write was pending.
    let silent = named(view, "have not confirmed this write yet", lack(true));
    // A node removal has already warned of the nodes that were down at its start.
    down.into_iter().chain(silent).filter(|text| !written.warnings.contains(text)).collect()
}

/// A warning that names nodes, if there are any.
fn named(view: &View, what: &str, nodes: impl Iterator<Item = NodeId>) -> Option<String> {
    let mut names: Vec<String> = nodes.map(|node| node_name(view, node)).collect();
    names.sort_unstable();
    (!names.is_empty()).then(|| alloc::format!("{what}: {}", listed(names)))
}
