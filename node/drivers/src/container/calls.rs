//! Limits the time of a call to the engine, and reads its errors.

use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::ImageInspect;
use bollard::query_parameters::InspectImageOptions;
use tokio::time::timeout;

/// Timeout of a call. A working engine answers within this, even on a busy host.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn call<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(CALL_TIMEOUT, call).await.unwrap_or(Err(Error::RequestTimeoutError))
}

/// Describes an image as it is on this host's platform.
pub(crate) async fn inspect_image(docker: &Docker, name: &str) -> Result<ImageInspect, Error> {
    call(docker.inspect_image(name, None::<InspectImageOptions>)).await
}

pub(crate) fn status(error: &Error) -> Option<u16> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

pub(crate) fn text(error: &Error) -> String {
    match error {
        Error::DockerResponseServerError { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

pub(crate) fn describe_error(error: &Error) -> String {
    match error {
        Error::RequestTimeoutError => format!("the container engine did not answer within {CALL_TIMEOUT:?}"),
        other => format!("the container engine refused: {}", text(other)),
    }
}
