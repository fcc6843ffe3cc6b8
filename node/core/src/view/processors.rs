//! Compares the processors of two nodes, for services and data that would go from one to the other.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::DataGroup;

use super::View;
use super::headers::header_of;
use crate::text::node_name;

/// The architectures of two nodes, if both are known and differ.
pub(crate) fn compare_processors(view: &View, from: NodeId, to: NodeId) -> Option<(&str, &str)> {
    let from = header_of(view, from)?.platform.arch.as_str();
    let to = header_of(view, to)?.platform.arch.as_str();
    (from != to).then_some((from, to))
}

/// An image that `to` has and cannot run, with its architecture. An engine pulls an image of a single architecture
/// without an error. Between equal processors none counts, because an image may be mislabelled or emulated on both.
pub(crate) fn find_foreign_image<'a>(
    view: &View,
    from: NodeId,
    to: NodeId,
    architectures: &'a BTreeMap<String, String>,
) -> Option<(&'a String, &'a String)> {
    let (_, host) = compare_processors(view, from, to)?;
    architectures.iter().find(|(_, built_for)| {
        *built_for != host && !matches!((host, built_for.as_str()), (_, "") | ("amd64", "386") | ("arm64", "arm"))
    })
}

/// The warning for a group whose standby has another processor than its home. The files of some databases depend on
/// that, as PostgreSQL's trigram indexes do.
pub(crate) fn warn_of_other_processor(view: &View, group: &DataGroup) -> Option<String> {
    let standby = group.standby?;
    let (own, other) = compare_processors(view, group.home, standby)?;
    let name = node_name(view, standby);
    Some(format!("its standby {name} is {other}, not {own}; a database may need its indexes rebuilt there"))
}
