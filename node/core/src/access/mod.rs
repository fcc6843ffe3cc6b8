//! Decides who may do what. See `docs/src/design/access.md`.
//!
//! | module | decides |
//! |---|---|
//! | [`users`] | whose a token is |
//! | [`crate::requests::access`] | which writes a user may submit |
//! | [`confinement`] | which settings keep a container from its host |
//! | [`folders`] | where the relative paths of such containers lie |
//! | [`ownership`] | which volumes, networks, ports and names a stack may use |
//! | [`audit`] | which entries the audit log keeps |

pub mod audit;
pub mod confinement;
pub mod folders;
pub mod ownership;
pub mod users;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::Protocol;
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_network::http::{HTTP, HTTPS};

use crate::contract::edits::AccessEdit;
use crate::contract::{AccessRejection, Ack};
use crate::http::routes;
use crate::snapshot::{Batch, Snapshot};
use crate::view::View;

/// The port of the API over TLS, unless an operator chooses another.
pub const DEFAULT_PORT: u16 = 7443;

impl AccessEdit {
    /// An operator has to know which nodes still admit a removed user, and a new user may log in at any node.
    pub(crate) const fn choose_ack(&self) -> Ack {
        match self {
            Self::Audit(_) | Self::AddUser { is_own: true, .. } => Ack::Nodes(1),
            Self::Configure(_) | Self::AddUser { .. } | Self::RemoveUser(_) => Ack::All,
        }
    }
}

pub(crate) fn plan(cluster: Snapshot<'_>, edit: AccessEdit) -> Result<Batch, AccessRejection> {
    let state = cluster.gossip.state();
    match edit {
        AccessEdit::Configure(settings) => Ok([(RecordId::access(), Some(codec::encode(&settings)))].into()),
        AccessEdit::AddUser { user, may_replace, .. } => users::add(state, &user, may_replace),
        AccessEdit::RemoveUser(name) => users::remove(state, name),
        AccessEdit::Audit(entries) => Ok(audit::append(state, &entries)),
    }
}

/// Checks the port and the name that an operator has chosen.
///
/// # Errors
/// The HTTP proxy or a stack has one of them.
pub fn check_address(view: &View, port: u16, name: Option<&str>) -> Result<(), AccessRejection> {
    let mut ports = view.deployed_specs().flat_map(|(_, service)| &service.spec.ports);
    if [0, HTTP.number, HTTPS.number].contains(&port)
        || ports.any(|it| it.protocol == Protocol::Tcp && it.published == Some(port))
    {
        return Err(AccessRejection::InUse { what: format!("port {port}") });
    }
    match routes::declared(view).find(|(_, it)| Some(it.route.host.as_str()) == name) {
        Some((_, taken)) => Err(AccessRejection::InUse { what: format!("the name {}", taken.route.host) }),
        None => Ok(()),
    }
}

/// The reasons why ports 80 and 443 do not lead to the page, so that its name gets no certificate over HTTP.
#[must_use]
pub fn warn_of_page_name(view: &View) -> Vec<String> {
    let Some(name) = view.http().page_name() else { return Vec::new() };
    let rivals = routes::list_rivals(view).into_iter().map(|it| format!("{} publishes port {}", it.service, it.port));
    let reasons = rivals.chain((!routes::has_proxy(view)).then(|| "no node has the service network".into()));
    reasons.map(|why| format!("{why}, so {name} is not redirected, and gets no certificate over HTTP")).collect()
}
