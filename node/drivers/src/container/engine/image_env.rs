//! Lets an image's own `ENV` win over the variables that dunlin sets only as defaults, such as `PORT`.

use bollard::Docker;
use bollard::models::ContainerCreateBody;
use dunlin_core::contract::{StartFailure, StartSpec};

use super::CreateError;
use crate::container::calls::{describe_error, inspect_image, status};

/// Removes from the request each default variable that the image sets itself.
pub(super) async fn drop_defaults(
    docker: &Docker,
    spec: &StartSpec,
    body: &mut ContainerCreateBody,
) -> Result<(), CreateError> {
    let Some(image) = body.image.as_deref().filter(|_| !spec.default_variables.is_empty()) else { return Ok(()) };
    let of_image = match inspect_image(docker, image).await {
        Ok(image) => image.config.and_then(|config| config.env).unwrap_or_default(),
        // The image is missing. Creating the container then fails too, which triggers a pull and a retry.
        Err(error) if status(&error) == Some(404) => return Ok(()),
        // The engine has the image, but the client library cannot parse its description.
        Err(bollard::errors::Error::JsonDataError { .. }) => return Ok(()),
        Err(error) => return Err(CreateError::Failed(StartFailure::Other(describe_error(&error)))),
    };
    let yields = |line: &str| {
        spec.default_variables.contains(name_of(line)) && of_image.iter().any(|own| name_of(own) == name_of(line))
    };
    body.env.iter_mut().for_each(|lines| lines.retain(|line| !yields(line)));
    Ok(())
}

fn name_of(line: &str) -> &str {
    line.split_once('=').map_or(line, |(name, _)| name)
}
