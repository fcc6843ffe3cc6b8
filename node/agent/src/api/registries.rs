//! The routes under `/v1/registries`: logins and digest lookups.

use dunlin_api::{AddLogin, ListRegistries, LookUpDigest, RegistryDigest, RegistryRow, RemoveLogin, WrittenBody};
use dunlin_core::contract::limits::{MAX_LOGIN_NAME, MAX_LOGIN_PASSWORD};
use dunlin_core::contract::{RegistryRejection, Rejection, Request, SealedEdit};
use dunlin_core::images::Resolved;
use dunlin_core::registries::parse_host;
use dunlin_drivers::Login;
use dunlin_host::clock;

use super::digests::ask_registry;
use super::router::{ApiCall, Router};
use crate::registries;

pub(super) fn add_routes(router: &mut Router) {
    router.add(list);
    router.add(login);
    router.add(logout);
    router.add(look_up_digest);
}

async fn list(call: ApiCall<ListRegistries>) -> Result<Vec<RegistryRow>, Rejection> {
    call.context.agent.run(|agent| agent.logins.rows()).await
}

/// Checks a login through the container engine, then encrypts it and writes it to the replicated state.
async fn login(mut call: ApiCall<AddLogin>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    let registry = parse_host(&body.registry)?;
    let body =
        Login { registry: registry.clone(), username: body.username, password: body.password.0, since: clock::wall() };
    if !(1..=MAX_LOGIN_NAME).contains(&body.username.len()) || body.username.contains(char::is_control) {
        return Err(RegistryRejection::InvalidUser.into());
    }
    if !(1..=MAX_LOGIN_PASSWORD).contains(&body.password.len()) {
        return Err(RegistryRejection::InvalidPassword.into());
    }
    call.context.drivers.check_login(&body).await?;
    let login = call.context.agent.run(move |agent| registries::seal(&agent.keyring, &body)).await?;
    let login = login.ok_or(RegistryRejection::InvalidPassword)?;
    call.submit(Request::Sealed(SealedEdit::SetRegistryLogin { registry, login: Some(login) })).await
}

async fn logout(call: ApiCall<RemoveLogin>) -> Result<WrittenBody, Rejection> {
    call.submit(Request::Sealed(SealedEdit::SetRegistryLogin { registry: call.params.id.clone(), login: None })).await
}

async fn look_up_digest(call: ApiCall<LookUpDigest>) -> Result<RegistryDigest, Rejection> {
    let digest = match ask_registry(&call.context, &call.params.image).await? {
        Some(Resolved::Digest(digest)) => Some(digest),
        Some(Resolved::Built | Resolved::Failed { .. }) | None => None,
    };
    Ok(RegistryDigest { digest })
}
