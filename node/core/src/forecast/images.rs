//! Adds to a forecast the images that services would wait for. No record has those, so the agent asks the hosts.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Mode, ServiceKey, StackName, VolumeName};

use super::{DataAction, Risk, Supposed};
use crate::data::updates::describe_image;
use crate::images::Reference;
use crate::images::spares::can_fetch;
use crate::text::{listed, node_name};
use crate::view::View;
use crate::view::processors::find_foreign_image;

/// The images that one stack needs on a node where its interrupted services would start.
#[derive(Clone, Debug)]
pub struct NeededImages {
    stack: StackName,
    /// The node that would be lost.
    from: NodeId,
    /// The node to ask.
    pub node: NodeId,
    images: BTreeMap<String, NeededImage>,
}

#[derive(Clone, Debug)]
struct NeededImage {
    /// The reference with a short digest.
    name: String,
    source: Source,
}

/// How an image gets to a node before a loss. The later variants need more of an operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Source {
    /// The node fetches it as the standby.
    Standby,
    /// The node fetches it as a spare image, if it has the room.
    Spare,
    Operator,
}

impl NeededImages {
    /// The references of the images.
    pub fn references(&self) -> impl Iterator<Item = &String> {
        self.images.keys()
    }

    fn judge(&self, view: &View, present: Option<&BTreeMap<String, String>>) -> Option<Risk> {
        let host = node_name(view, self.node);
        let Some(present) = present else {
            let why = format!("{host} did not say whether it has the images");
            return Some(Risk { why, remedy: "dunlin nodes".to_string() });
        };
        if let Some((image, architecture)) = find_foreign_image(view, self.from, self.node, present) {
            let name = &self.images.get(image)?.name;
            let why = format!("{host} cannot run the image {name}, which is built for {architecture} only");
            return Some(Risk { why, remedy: format!("set `platform: linux/{architecture}` for its service") });
        }

        let missing = || self.images.iter().filter(|(image, _)| !present.contains_key(*image)).map(|(_, it)| it);
        let remedy = match missing().map(|image| image.source).max()? {
            Source::Standby => "dunlin whatif --lose-any --wait".to_string(),
            Source::Spare => {
                format!("dunlin whatif --lose-any --wait # if it lasts, see --spare-images and the log on {host}")
            }
            Source::Operator => format!("pull or load the image on {host}"),
        };
        let names: Vec<String> = missing().map(|image| image.name.clone()).collect();
        let noun = if names.len() == 1 { "image" } else { "images" };
        Some(Risk { why: format!("{host} does not have the {noun} {} yet", listed(names)), remedy })
    }
}

impl Supposed {
    /// Lists the needs of the stacks that would survive otherwise. A standby takes over while its images are still on
    /// their way, but the services then wait for those.
    #[must_use]
    pub fn list_needed_images(&self, view: &View) -> Vec<NeededImages> {
        let mut starts: BTreeMap<ServiceKey, (NodeId, NodeId, Source)> = BTreeMap::new();
        for (key, _) in view.services().iter().filter(|(_, it)| matches!(it.service.mode, Mode::Replicated(_))) {
            let Some(to) = self.find_next_host(view, key) else { continue };
            if let Some((from, ..)) = view.of_service(key).find(|(.., alloc)| alloc.ready) {
                starts.insert(key.clone(), (from, to, Source::Spare));
            }
        }
        for change in self.data.iter().filter(|change| change.action() == Some(DataAction::TakeOver)) {
            let group = change.volumes.iter().find_map(|name| view.group_of(&VolumeName(name.clone())));
            let Some((group, to)) = group.and_then(|(_, group)| Some((group, group.standby?))) else { continue };
            let set = view.without_stopped(&view.data_set(group.home, group.members.keys()));
            starts.extend(set.services.into_iter().map(|key| (key, (group.home, to, Source::Standby))));
        }

        let mut needs = BTreeMap::new();
        for (key, (from, node, source)) in starts {
            let Some(spec) = view.services().get(&key).map(|current| &current.service.spec) else { continue };
            let Some(image) = spec.workload.image() else { continue };
            if !self.applications.iter().any(|it| it.survives && it.stack == key.stack.as_str()) {
                continue;
            }
            let is_fetched =
                can_fetch(image) && (source == Source::Standby || Reference::parse(&image.image).digest.is_some());
            let source = if is_fetched { source } else { Source::Operator };
            let empty = NeededImages { stack: key.stack.clone(), from, node, images: BTreeMap::new() };
            let need = needs.entry((key.stack, from, node)).or_insert(empty);
            need.images.insert(image.image.clone(), NeededImage { name: describe_image(spec), source });
        }
        needs.into_values().collect()
    }

    /// Records which of the needed images a host has, each with its architecture. `None` if it has not answered.
    pub fn record_images(&mut self, view: &View, need: &NeededImages, present: Option<&BTreeMap<String, String>>) {
        if let Some(risk) = need.judge(view, present) {
            self.add_risk(&need.stack, risk);
        }
    }
}
