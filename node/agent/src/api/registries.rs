//! The routes under `/v1/registries`: logins and digest lookups.

use std::sync::Arc;

use dunlin_api::{LoginBody, RegistryDigest};
use dunlin_core::contract::{Problem, RegistryProblem, Request};
use dunlin_core::registries::{MAX_NAME, MAX_PASSWORD, parse_host};
use dunlin_drivers::Login;
use dunlin_gossip::model::Requester;
use dunlin_host::clock;
use dunlin_transport::VaultKey;
use hyper::StatusCode;

use super::Context;
use super::routes::{Answer, answer_write, decode, json};
use crate::{images, registries};

/// Checks a login through the container engine, then encrypts it and writes it to the replicated state.
pub(super) async fn login(context: &Arc<Context>, by: &Requester, body: LoginBody) -> Result<Answer, Problem> {
    let body = Login { registry: parse_host(&body.registry)?, username: body.username, password: body.password.0 };
    if !(1..=MAX_NAME).contains(&body.username.len()) || body.username.contains(char::is_control) {
        return Err(RegistryProblem::InvalidUser.into());
    }
    if !(1..=MAX_PASSWORD).contains(&body.password.len()) {
        return Err(RegistryProblem::InvalidPassword.into());
    }
    context.drivers.check_login(&body).await?;
    let key = VaultKey::new(&context.net.credentials().authority);
    let login = registries::seal(&key, &body, clock::wall()).ok_or(RegistryProblem::InvalidPassword)?;
    answer_write(context, by, Request::SetRegistryLogin { registry: body.registry, login: Some(login) }).await
}

pub(super) async fn logout(context: &Arc<Context>, by: &Requester, id: &str) -> Result<Answer, Problem> {
    let registry = decode(id).ok_or(RegistryProblem::InvalidHost)?;
    answer_write(context, by, Request::SetRegistryLogin { registry, login: None }).await
}

pub(super) async fn digest(context: &Context, image: Option<&str>) -> Result<Answer, Problem> {
    let image = image.ok_or(RegistryProblem::MissingImage)?;
    json(StatusCode::OK, &RegistryDigest { digest: images::digest_in_registry(context, image).await? })
}
