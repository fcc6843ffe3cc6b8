//! `dunlin inspect`, and the lines in which `plan`, `deploy` and `export` say what changes.

use dunlin_api::{ChangedService, Deployment, InspectService, OutlineService, ServiceDefinition};
use dunlin_compose::export::to_yaml;

use super::CommandResult;
use super::listing::{fetch, show};
use crate::args::Inspect;
use crate::client::Client;
use crate::failure::Cause;
use crate::render::table::short_id;
use crate::render::{self, age};

pub(super) fn run(client: &Client, args: &Inspect) -> CommandResult {
    let request = InspectService { service: Some(args.service.clone()), revision: args.revision.clone() };
    let document = match fetch(client, request.clone(), &args.listing) {
        Err(failure) if failure.cause == Cause::Denied => {
            fetch(client, OutlineService { service: request.service, revision: request.revision }, &args.listing)
        }
        answer => answer,
    };
    show(&document?, &args.listing, |found: ServiceDefinition| {
        let deployed = deployment_clause(found.deployed.as_ref());
        render::print_line(&format!("# {}, revision {}{deployed}", found.service, found.revision))?;
        render::print(to_yaml(&found.compose).as_bytes())
    })
}

/// Formats a change: `shop/web: environment.A, nginx.conf (was 5f2a91c0, deployed 2h ago by ann on oslo)`.
pub(super) fn describe_change(change: &ChangedService) -> String {
    let deployed = deployment_clause(change.deployed.as_ref());
    format!("{}: {} (was {}{deployed})", change.service, change.fields.join(", "), short_id(&change.from))
}

/// Formats a deployment: `2h ago by ann on oslo`.
pub(super) fn describe_deployment(deployed: &Deployment) -> String {
    // A node that finishes a rollback with data writes without a user.
    let author = if deployed.author.is_empty() { String::new() } else { format!(" by {}", deployed.author) };
    format!("{} ago{author} on {}", age(deployed.at_ms), deployed.node)
}

fn deployment_clause(deployed: Option<&Deployment>) -> String {
    deployed.map(|deployed| format!(", deployed {}", describe_deployment(deployed))).unwrap_or_default()
}
