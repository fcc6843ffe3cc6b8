//! Keeps the [`Details`] of the listed containers, and decides which host to ask for which.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_core::docker::Client;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::{Duration, Instant};

use crate::catalog::Catalog;
use crate::container::Container;
use crate::details::Details;
use crate::listing::{Listing, Run, sees};

/// How long after a question without an answer the host is asked again. A guess.
pub(crate) const RETRY: Duration = Duration::from_secs(15);
/// The most containers in one question. It keeps a request's header small.
const MAX_PER_QUESTION: usize = 32;

/// An allocation and its number of restarts. Each restart creates another container.
type RunKey = (AllocId, u32);

#[derive(Debug)]
enum Entry {
    /// The first question is under way. The container is not shown yet, because its id is unknown.
    Asked,
    /// The host has not told. The container is shown with restored details, or with what the view knows.
    Missing {
        retry_at: Instant,
    },
    Known(Arc<Details>),
}

/// A request to one host for the details of its containers. It must end in [`Inventory::record`].
#[derive(Debug)]
pub struct Question {
    /// The node to ask.
    pub node: NodeId,
    runs: Vec<RunKey>,
}

impl Question {
    /// The allocations whose containers are wanted.
    #[must_use]
    pub fn allocations(&self) -> Vec<AllocId> {
        self.runs.iter().map(|(alloc, _)| *alloc).collect()
    }
}

/// The details of the containers that some client sees.
#[derive(Debug, Default)]
pub struct Inventory {
    entries: BTreeMap<RunKey, Entry>,
    /// True once no first question was open.
    was_complete: bool,
    /// The details that an earlier agent saved. They stand in while a host does not answer.
    restored: BTreeMap<RunKey, Arc<Details>>,
    has_unsaved: bool,
}

impl Inventory {
    /// Starts from a text of [`Self::take_unsaved`]. A damaged text counts as empty.
    #[must_use]
    pub fn restore(saved: &str) -> Self {
        let rows: Vec<(u64, u32, Details)> = serde_json::from_str(saved).unwrap_or_default();
        let restored = rows.into_iter().map(|(alloc, restarts, it)| ((AllocId(alloc), restarts), Arc::new(it)));
        Self { restored: restored.collect(), ..Self::default() }
    }

    /// The details of the listed containers as a text for the next agent, if some have arrived since the last call.
    pub fn take_unsaved(&mut self) -> Option<String> {
        if !core::mem::take(&mut self.has_unsaved) {
            return None;
        }
        let rows = self.entries.keys().filter_map(|key| Some((key.0.0, key.1, &**self.find_known(*key)?)));
        serde_json::to_string(&rows.collect::<Vec<_>>()).ok()
    }

    /// Forgets all answers. The next catalogs wait for first questions again.
    pub fn clear(&mut self) {
        *self = Self { restored: core::mem::take(&mut self.restored), ..Self::default() };
    }

    /// Forgets the containers that have gone, and returns the questions that are due.
    pub fn update(&mut self, listing: &Listing, now: Instant) -> Vec<Question> {
        let mut before = core::mem::take(&mut self.entries);
        let mut due: BTreeMap<NodeId, Vec<RunKey>> = BTreeMap::new();
        for run in &listing.runs {
            let key = (run.alloc, run.restarts);
            let (entry, is_due) = match before.remove(&key) {
                None => (Entry::Asked, true),
                Some(Entry::Missing { retry_at }) if retry_at <= now => {
                    (Entry::Missing { retry_at: now + RETRY }, true)
                }
                Some(entry) => (entry, false),
            };
            self.entries.insert(key, entry);
            if is_due {
                due.entry(run.node).or_default().push(key);
            }
        }
        self.was_complete |= !self.entries.values().any(|entry| matches!(entry, Entry::Asked));
        let mut questions = Vec::new();
        for (node, runs) in due {
            questions.extend(runs.chunks(MAX_PER_QUESTION).map(|runs| Question { node, runs: runs.to_vec() }));
        }
        questions
    }

    /// Takes the answer to a question, in the order of its allocations. The answer of a silent host is empty.
    pub fn record(&mut self, question: &Question, answer: Vec<Option<Details>>, now: Instant) {
        let mut answer = answer.into_iter();
        for key in &question.runs {
            let details = answer.next().flatten();
            if let Some(entry @ (Entry::Asked | Entry::Missing { .. })) = self.entries.get_mut(key) {
                self.has_unsaved |= details.is_some();
                *entry = details.map_or(Entry::Missing { retry_at: now + RETRY }, |it| Entry::Known(Arc::new(it)));
            }
        }
    }

    /// The catalog of each client. There are none before all hosts have had their first question, because a proxy
    /// removes the routes of the containers that a catalog lacks.
    #[must_use]
    pub fn build_catalogs(&self, listing: &Listing) -> BTreeMap<Client, Catalog> {
        let mut catalogs = BTreeMap::new();
        for (client, scope) in listing.scopes.iter().filter(|_| self.was_complete) {
            let scope = scope.as_ref();
            let seen = listing
                .runs
                .iter()
                .filter(|run| run.service.is_host_site || sees(client, scope, &run.service.key, &run.service.networks));
            let containers = seen.filter_map(|run| Some(Container::new(run, self.find_details(run, listing)?, scope)));
            catalogs.insert(client.clone(), Catalog::new(client.clone(), listing.capacity, containers));
        }
        catalogs
    }

    fn find_details(&self, run: &Run, listing: &Listing) -> Option<Arc<Details>> {
        let key = (run.alloc, run.restarts);
        match (self.find_known(key), self.entries.get(&key)?) {
            (Some(details), _) => Some(Arc::clone(details)),
            (None, Entry::Asked) => None,
            (None, _) => Some(Arc::new(self.guess_details(run, listing))),
        }
    }

    fn find_known(&self, key: RunKey) -> Option<&Arc<Details>> {
        match self.entries.get(&key)? {
            Entry::Known(details) => Some(details),
            Entry::Asked | Entry::Missing { .. } => self.restored.get(&key),
        }
    }

    /// Makes up an id, and takes the facts about the image from another container of the service.
    fn guess_details(&self, run: &Run, listing: &Listing) -> Details {
        let mut siblings = listing.runs.iter().filter(|other| Arc::ptr_eq(&other.service, &run.service));
        let known = siblings.find_map(|other| self.find_known((other.alloc, other.restarts)));
        Details {
            id: alloc::format!("{}{:048x}", run.alloc, run.restarts),
            environment: run.service.environment.clone(),
            hostname: run.name.clone(),
            started_ms: run.since.0,
            address: None,
            ..known.map(|details| Details::clone(details)).unwrap_or_default()
        }
    }
}
