//! `!reset` and `!override`: tags that remove keys from the earlier document in a merge.
//!
//! Both tags remove the earlier value. `!override` then keeps its own value, and `!reset` drops it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::diagnostic::Mark;
use crate::tree::{Entry, Kind, Node};

/// One of the two tags.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MergeTag {
    Reset,
    Override,
}

/// The kind of a node. It tells a mapping from its first value, which can start at the same position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Shape {
    Scalar,
    List,
    Map,
}

/// The tagged nodes of a file. A copy made by an alias keeps its position, and therefore its tag.
pub(crate) type Tagged = BTreeMap<(Mark, Shape), MergeTag>;

/// The tagged keys of a mapping. A key maps to `None` if it is tagged itself, or else to the tagged keys below it.
#[derive(Default, Debug)]
pub(crate) struct Resets(BTreeMap<String, Option<Self>>);

impl Resets {
    /// Collects the tagged keys of a tree, and removes the values tagged `!reset`. The recursion is no deeper than the
    /// tree.
    pub(crate) fn extract(node: &mut Node, tagged: &Tagged) -> Self {
        let mut found = BTreeMap::new();
        match &mut node.kind {
            Kind::Scalar(_) => {}
            Kind::List(items) => items.retain_mut(|item| {
                Self::extract(item, tagged);
                tag_of(item, tagged) != Some(MergeTag::Reset)
            }),
            Kind::Map(entries) => entries.retain_mut(|entry| {
                let tag = tag_of(&entry.value, tagged);
                let below = Self::extract(&mut entry.value, tagged);
                if tag.is_some() || !below.0.is_empty() {
                    found.insert(entry.key.clone(), tag.is_none().then_some(below));
                }
                tag != Some(MergeTag::Reset)
            }),
        }
        Self(found)
    }

    /// The tagged keys below one key.
    pub(crate) fn below(&self, key: &str) -> Option<&Self> {
        self.0.get(key)?.as_ref()
    }

    /// Removes the tagged keys from an earlier value. A list of `NAME=value` items counts as a mapping.
    pub(crate) fn apply(&self, node: &mut Node) {
        match &mut node.kind {
            Kind::Scalar(_) => {}
            Kind::List(items) => items.retain(|item| {
                let Kind::Scalar(item) = &item.kind else { return true };
                !matches!(self.0.get(item.text.split('=').next().unwrap_or_default()), Some(None))
            }),
            Kind::Map(entries) => self.apply_to_entries(entries),
        }
    }

    /// Removes the tagged keys from the earlier entries of one section, such as `services`.
    pub(crate) fn apply_to_section(&self, key: &str, entries: &mut Vec<Entry>) {
        match self.0.get(key) {
            None => {}
            Some(None) => entries.clear(),
            Some(Some(below)) => below.apply_to_entries(entries),
        }
    }

    fn apply_to_entries(&self, entries: &mut Vec<Entry>) {
        entries.retain(|entry| !matches!(self.0.get(&entry.key), Some(None)));
        for entry in entries {
            if let Some(below) = self.below(&entry.key) {
                below.apply(&mut entry.value);
            }
        }
    }
}

fn tag_of(node: &Node, tagged: &Tagged) -> Option<MergeTag> {
    let shape = match node.kind {
        Kind::Scalar(_) => Shape::Scalar,
        Kind::List(_) => Shape::List,
        Kind::Map(_) => Shape::Map,
    };
    tagged.get(&(node.mark, shape)).copied()
}
