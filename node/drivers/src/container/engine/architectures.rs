//! Tells which images the engine has, and for which processors. It starts no pull.

use std::collections::{BTreeMap, BTreeSet};

use bollard::errors::Error;

use super::with_default_tag;
use crate::Drivers;
use crate::container::calls::{inspect_image, status};

impl Drivers {
    /// Those of these images that the engine has, each with its architecture, or an empty text if that is unknown. None
    /// if the engine does not answer.
    pub async fn inspect_images(&self, images: &BTreeSet<String>) -> Option<BTreeMap<String, String>> {
        let engine = &self.shared.engine;
        let docker = engine.client().ok()?;
        let mut present = BTreeMap::new();
        for image in images {
            let name = engine.find_name(&docker, image).await;
            let architecture = match inspect_image(&docker, &with_default_tag(&name)).await {
                Ok(found) => found.architecture.unwrap_or_default(),
                // The image exists even if the client library cannot parse its description.
                Err(Error::JsonDataError { .. }) => String::new(),
                Err(error) if status(&error) == Some(404) => continue,
                Err(_) => return None,
            };
            present.insert(image.clone(), architecture);
        }
        Some(present)
    }
}
