//! The routes under `/v1/access`, `/v1/users` and `/v1/audit`.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dunlin_api::{
    AccessStatus, AddUser, AuditRow, GetAccess, GetIdentity, Identity, ListAudit, ListUsers, NewUser, Password,
    Permissions, RemoveUser, SetAccess, UserBody, UserRow, WrittenBody,
};
use dunlin_certs::pinning::Pin;
use dunlin_core::access::{audit, users, warn_of_page_name};
use dunlin_core::contract::edits::AccessEdit;
use dunlin_core::contract::limits::MAX_USER_DAYS;
use dunlin_core::contract::{AccessRejection, Rejection};
use dunlin_core::{Node, query};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AuditEntry, Channel, Grant, User};
use dunlin_gossip::time::Wall;
use dunlin_host::clock;
use futures_util::{StreamExt as _, stream};

use super::context::Context;
use super::lookup;
use super::router::{ApiCall, Router};
use crate::access::{HashedToken, LISTENER, to_request};
use crate::run::read;

/// The most nodes whose addresses a login has.
const MAX_ADDRESSES: usize = 7;
/// The nodes that are asked at a time whether they listen.
const CONCURRENCY: usize = 128;
/// The time in which a node has to apply new settings, and the pause between two questions.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const APPLY_POLL: Duration = Duration::from_millis(200);

pub(super) fn add_routes(router: &mut Router) {
    router.add(identify);
    router.add(read_status);
    router.add(configure);
    router.add_listing::<ListUsers>(|node| users::list(node.gossip().state()).into_iter().map(describe_user).collect());
    router.add(add_user);
    router.add(remove_user);
    router
        .add_listing::<ListAudit>(|node| audit::list(node.gossip().state()).into_iter().map(describe_entry).collect());
}

fn describe_grant(name: &str, grant: &Grant) -> Permissions {
    let stacks = grant.stacks.iter().map(ToString::to_string).collect();
    Permissions { name: name.to_owned(), role: grant.role, stacks, paths: grant.paths.iter().cloned().collect() }
}

fn describe_user(user: User) -> UserRow {
    let User { name, grant, added_by, since, expires, .. } = user;
    UserRow { user: describe_grant(&name, &grant), added_by, since_ms: since.0, expires_ms: expires.0 }
}

fn describe_entry(entry: AuditEntry) -> AuditRow {
    let AuditEntry { at, user, channel, node, action, subject, error } = entry;
    let (via, from) = match channel {
        Channel::Socket => ("socket", None),
        Channel::Ssh(address) => ("ssh", Some(address.to_string())),
        Channel::Tls(address) => ("tls", Some(address.to_string())),
    };
    AuditRow { at_ms: at.0, user, via: via.to_owned(), from, node, action, subject, error }
}

async fn identify(call: ApiCall<GetIdentity>) -> Result<Identity, Rejection> {
    let by = call.by;
    let read = move |node: &Node| Identity {
        user: describe_grant(by.name.as_str(), &by.grant),
        expires_ms: by.token().and_then(|token| token.authenticate(node).ok()).map(|user| user.expires.0),
        node: read::name(node, node.view().me()),
        cut_off: by.check_token(node).is_err(),
    };
    call.context.handle.read(read).await
}

/// The place and the key of the API over TLS.
struct ApiLocation {
    since: Wall,
    /// The addresses that outlast a host come first.
    addresses: Vec<String>,
    pin: String,
}

fn locate_api(node: &Node) -> Option<ApiLocation> {
    let view = node.view();
    let settings = view.http().open_access()?;
    let mut nodes: Vec<_> = view.nodes().iter().filter_map(|(id, it)| Some((*id, it.header.as_ref()?))).collect();
    nodes.sort_by_key(|(id, header)| (*id != view.me(), !view.is_up(*id), &header.name));
    let of_nodes = nodes.into_iter().take(MAX_ADDRESSES).flat_map(|(id, header)| {
        let own = header.addresses.first().map(SocketAddr::ip);
        // Behind a cloud's NAT, the internet reaches a node at an address that it does not advertise.
        let outside = view.sites().entries().get(&id).copied().filter(|outside| Some(*outside) != own);
        outside.into_iter().chain(own)
    });
    let floating = query::addresses(node).into_iter().find_map(|row| row.address.parse().ok());
    let by_number = floating.into_iter().chain(of_nodes).map(|ip| SocketAddr::new(ip, settings.port).to_string());
    let addresses = settings.name.iter().map(|name| format!("{name}:{}", settings.port)).chain(by_number).collect();
    let pin = BASE64_STANDARD.encode(Pin::of_pem(&settings.certificate)?.0);
    Some(ApiLocation { since: settings.since, addresses, pin })
}

async fn read_status(call: ApiCall<GetAccess>) -> Result<AccessStatus, Rejection> {
    let context = &call.context;
    let Some(ApiLocation { since, addresses, pin }) = context.handle.read(locate_api).await? else {
        return Ok(AccessStatus::default());
    };
    let page = addresses.first().map(|address| format!("https://{address}"));
    Ok(AccessStatus { on: true, page, pin: Some(pin), faults: list_faults(context, since).await? })
}

/// Asks all live nodes whether they listen with the settings of this time.
async fn list_faults(context: &Context, since: Wall) -> Result<Vec<String>, Rejection> {
    let nodes = context.handle.read(|node| {
        let live = node.view().nodes().keys().filter(|id| node.view().is_up(**id));
        live.map(|id| (*id, read::name(node, *id))).collect::<Vec<_>>()
    });
    let ask = |(node, name): (NodeId, String)| async move {
        let fault = tokio::time::timeout(APPLY_TIMEOUT, await_listener(context, node, since)).await;
        Some(format!("{name} does not listen: {}", fault.unwrap_or_else(|_| Some("it is slow to answer".to_owned()))?))
    };
    let answers: Vec<_> = stream::iter(nodes.await?).map(ask).buffered(CONCURRENCY).collect().await;
    Ok(answers.into_iter().flatten().collect())
}

async fn await_listener(context: &Context, node: NodeId, since: Wall) -> Option<String> {
    loop {
        let state = if node == context.me {
            context.agent.run(|agent| agent.listener.clone()).await.ok()
        } else {
            LISTENER.ask(&context.net, node, &()).await.ok()
        };
        match state {
            None => return Some("it does not answer".to_owned()),
            Some((applied, fault)) if applied == since => return fault,
            Some(_) => tokio::time::sleep(APPLY_POLL).await,
        }
    }
}

async fn configure(mut call: ApiCall<SetAccess>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    if body.new_key && call.by.token().is_some() {
        return Err(AccessRejection::WouldLockOut.into());
    }
    let settings = call.context.agent.run(move |agent| agent.edit_access(body)).await??;
    let since = settings.is_on.then_some(settings.since);
    let mut written = call.submit(to_request(AccessEdit::Configure(settings))).await?;
    if let Some(since) = since {
        written.warnings.extend(list_faults(&call.context, since).await?);
        written.warnings.extend(call.context.handle.read(|node| warn_of_page_name(node.view())).await?);
        let addresses = call.context.handle.read(locate_api).await?.map(|it| it.addresses).unwrap_or_default();
        written.notes.extend(addresses.first().map(|address| format!("the page is at https://{address}")));
    }
    Ok(written)
}

async fn add_user(mut call: ApiCall<AddUser>) -> Result<NewUser, Rejection> {
    let UserBody { user: Permissions { name, role, stacks, paths }, days, replace } = call.read_body().await?;
    if !(1..=MAX_USER_DAYS).contains(&days) {
        return Err(AccessRejection::InvalidLifetime.into());
    }
    let stacks = stacks.iter().map(|stack| lookup::stack_name(stack)).collect::<Result<_, _>>()?;
    let ApiLocation { addresses, pin, .. } =
        call.context.handle.read(locate_api).await?.ok_or(AccessRejection::IsOff)?;
    let (HashedToken { id, hash }, token) = HashedToken::generate()?;
    let is_own = call.by.token().is_some() && call.by.name.as_str() == name;
    let user = User {
        id,
        name,
        grant: Grant { role, stacks, paths: paths.iter().map(|path| path.trim_end_matches('/').to_owned()).collect() },
        token_hash: hash,
        added_by: call.by.name.as_str().to_owned(),
        since: clock::wall(),
        expires: clock::wall().plus(Duration::from_hours(24) * days),
    };
    let written = call.submit(to_request(AccessEdit::AddUser { user, may_replace: replace, is_own })).await?;
    Ok(NewUser { token: Password(token), addresses, pin, written })
}

async fn remove_user(call: ApiCall<RemoveUser>) -> Result<WrittenBody, Rejection> {
    let name = &call.params.id;
    let mut written = call.submit(to_request(AccessEdit::RemoveUser(name.clone()))).await?;
    let others = call.context.handle.read(|node| users::list(node.gossip().state())).await?;
    let added = others.into_iter().filter(|user| user.added_by == *name);
    written.warnings.extend(added.map(|user| format!("{name} has added the user {}, who stays", user.name)));
    Ok(written)
}
