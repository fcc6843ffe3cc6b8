//! The routes under `/v1/addresses` and `/v1/public-zones`: floating addresses and public names.

use std::net::IpAddr;

use dunlin_api::{
    AddAddress, AddPublicZone, ListAddresses, ListPublicZones, RemoveAddress, RemovePublicZone, WrittenBody,
};
use dunlin_core::contract::{AddressRejection, Rejection, Request};
use dunlin_core::query;
use dunlin_gossip::model::FloatingAddress;

use super::router::{ApiCall, Router};

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListAddresses>(query::addresses);
    router.add(add);
    router.add(remove);
    router.add_listing::<ListPublicZones>(query::public_zones);
    router.add(add_zone);
    router.add(remove_zone);
}

fn parse_address(text: &str) -> Result<IpAddr, AddressRejection> {
    text.parse().map_err(|_| AddressRejection::NotAnAddress { text: text.to_owned() })
}

async fn add(mut call: ApiCall<AddAddress>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    let address = parse_address(&body.address)?;
    let mut options = FloatingAddress { is_routed: body.routed, hook: body.hook, constraints: Vec::new() };
    for text in &body.constraints {
        let parsed = dunlin_compose::parse_constraint(text);
        let invalid =
            |it: dunlin_compose::Diagnostic| AddressRejection::InvalidConstraint { error: it.what, remedy: it.remedy };
        options.constraints.extend(parsed.map_err(invalid)?);
    }
    call.submit(Request::AddFloatingAddress { address, options }).await
}

async fn remove(call: ApiCall<RemoveAddress>) -> Result<WrittenBody, Rejection> {
    let address = parse_address(&call.params.id)?;
    call.submit(Request::RemoveFloatingAddress { address, force: call.params.force }).await
}

async fn add_zone(mut call: ApiCall<AddPublicZone>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    call.submit(Request::AddPublicZone { zone: body.name, hook: body.hook }).await
}

async fn remove_zone(call: ApiCall<RemovePublicZone>) -> Result<WrittenBody, Rejection> {
    call.submit(Request::RemovePublicZone { zone: call.params.id.clone() }).await
}
