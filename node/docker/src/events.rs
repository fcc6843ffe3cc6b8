//! A stream of events, made from the differences between a client's catalogs.
//!
//! A stream has no queue. A reader that is slow gets one batch for several changes.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::time::Wall;
use serde_json::{Value, json};

use crate::catalog::{Catalog, is_image};
use crate::container::Container;
use crate::filters::Filters;
use crate::route::Refusal;

/// The state of one `GET /events`.
#[derive(Debug)]
pub struct Events {
    filters: Filters,
    /// The catalog that the events so far lead to.
    last: Option<Arc<Catalog>>,
}

impl Events {
    /// Opens a stream.
    ///
    /// # Errors
    /// The filters are malformed or unknown.
    pub fn new(filters: &str) -> Result<Self, Refusal> {
        let filters = Filters::parse(filters, &["container", "event", "image", "label", "scope", "type"])?;
        Ok(Self { filters, last: None })
    }

    /// The events that lead to this catalog.
    ///
    /// The first batch repeats the health of one container. Traefik lists containers before it opens the stream, and
    /// again at each event. So it also learns of a change between the two requests, even across an agent's restart.
    pub fn advance(&mut self, catalog: &Arc<Catalog>, now: Wall) -> Vec<Value> {
        let Some(last) = self.last.replace(Arc::clone(catalog)) else {
            let mut all = catalog.containers.values();
            return all.find_map(|it| self.describe(&health_action(it), it, now)).into_iter().collect();
        };
        let mut events = Vec::new();
        for (id, container) in &catalog.containers {
            let action = match last.containers.get(id) {
                None => "start".to_string(),
                // Docker has no event for other labels or another address. This one makes proxies look again.
                Some(before) if before != container => health_action(container),
                Some(_) => continue,
            };
            events.extend(self.describe(&action, container, now));
        }
        for (_, container) in last.containers.iter().filter(|(id, _)| !catalog.containers.contains_key(*id)) {
            events.extend(["die", "destroy"].into_iter().filter_map(|action| self.describe(action, container, now)));
        }
        events
    }

    /// The document of an event, unless the filters exclude it.
    fn describe(&self, action: &str, container: &Container, now: Wall) -> Option<Value> {
        let id = &container.details.id;
        let image = &container.run.service.image;
        let mut attributes = container.labels();
        attributes.insert("name".to_string(), container.name().to_string());
        attributes.insert("image".to_string(), image.clone());
        let is_wanted = self.filters.allows("type", |kind| kind == "container")
            && self.filters.allows("scope", |scope| scope == "local")
            && self.filters.allows("event", |wanted| wanted == action || action.split(':').next() == Some(wanted))
            && self.filters.allows("container", |wanted| wanted == container.name() || id.starts_with(wanted))
            && self.filters.allows("image", |wanted| is_image(wanted, image))
            && self.filters.allows_labels(&attributes);
        is_wanted.then(|| {
            json!({
                "Type": "container",
                "Action": action,
                "Actor": {"ID": id, "Attributes": attributes},
                "scope": "local",
                "time": now.0 / 1_000,
                "timeNano": now.0.saturating_mul(1_000_000),
                // docker-gen reads these older fields.
                "status": action,
                "id": id,
                "from": image,
            })
        })
    }
}

fn health_action(container: &Container) -> String {
    format!("health_status: {}", container.run.health.as_str())
}
