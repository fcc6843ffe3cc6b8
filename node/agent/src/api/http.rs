//! The API's routes under `/v1/routes`, `/v1/certificates` and `/v1/acme`: HTTPS by name.

use std::net::{IpAddr, SocketAddr};

use dunlin_api::{
    AcmeBody, AddCertificate, AddZone, AddedCertificate, GetHttpSettings, HttpSettings, ListCertificates, ListRequests,
    ListRoutes, RemoveCertificate, RemoveZone, RenewCertificate, Requests, SetAcmeServer, SetRouteSettings,
    WrittenBody, ZoneBody, ZoneRow,
};
use dunlin_certs::acme::Server;
use dunlin_certs::chain::Roots;
use dunlin_certs::dns::{Provider, Zone};
use dunlin_certs::x509::{MAX_PEM, Pair};
use dunlin_core::contract::edits::HttpEdit;
use dunlin_core::contract::{Rejection, Request, RouteRejection};
use dunlin_core::http::needs::{list_verdicts, own_key};
use dunlin_core::{Node, query};
use dunlin_gossip::model::{CredentialPurpose, Issuer};
use dunlin_host::clock;
use dunlin_routes::{ChainVerdict, HostName};

use super::context::Context;
use super::router::{ApiCall, Router};
use crate::http::{chains, requests, sealing, to_request};

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListRoutes>(|node| query::routes(node, clock::wall()));
    router.add_listing::<GetHttpSettings>(read_settings);
    router.add(set_route_settings);
    router.add(list_requests);
    router.add_listing::<ListCertificates>(|node| query::certificates(node, clock::wall()));
    router.add(add_certificate);
    router.add(remove_certificate);
    router.add(renew);
    router.add(set_server);
    router.add(add_zone);
    router.add(remove_zone);
}

fn invalid(why: impl ToString) -> RouteRejection {
    RouteRejection::InvalidSetting { why: why.to_string() }
}

fn parse_name(text: &str) -> Result<String, RouteRejection> {
    HostName::parse(text).map(|name| name.to_string()).ok_or(RouteRejection::InvalidName)
}

fn read_settings(node: &Node) -> HttpSettings {
    let records = node.view().http();
    let zones = records.credentials.values().filter_map(|credential| match credential.purpose.clone() {
        CredentialPurpose::Zone { zone, provider, uses_wildcards } => {
            Some(ZoneRow { zone, provider, wildcard: uses_wildcards })
        }
        _ => None,
    });
    HttpSettings {
        labels: records.settings.reads_labels,
        trusted: records.settings.trusted.clone(),
        directory: records.directory().to_owned(),
        zones: zones.collect(),
        private_ca: records.private_ca().map(|(_, certificate)| certificate.to_owned()),
    }
}

async fn set_route_settings(mut call: ApiCall<SetRouteSettings>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    call.submit(to_request(HttpEdit::SetRouteSettings { reads_labels: body.labels, trusted: body.trusted })).await
}

async fn list_requests(mut call: ApiCall<ListRequests>) -> Result<Requests, Rejection> {
    let body = call.read_body().await?;
    Ok(call.context.agent.run(|agent| requests::gather(agent, body)).await?.await)
}

async fn add_certificate(mut call: ApiCall<AddCertificate>) -> Result<AddedCertificate, Rejection> {
    let body = call.read_body().await?;
    let pair = Pair { chain: body.chain.0, key: body.key.0 };
    let checking = tokio::task::spawn_blocking(move || {
        pair.check(clock::wall()).map(|checked| (Roots::load().judge(&checked.chain, clock::wall()), checked))
    });
    let (verdict, checked) = checking.await.map_err(invalid)?.map_err(invalid)?;

    let register = own_key(checked.names.first().map_or("", HostName::as_str));
    let key = checked.key.clone();
    let hosts = checked.names.clone();
    let sealed = call.context.agent.run(move |agent| {
        let earlier = list_verdicts(agent.node.view(), &hosts, clock::wall());
        (agent.keyring.seal_key(&register, &key), earlier)
    });
    let (key, earlier) = sealed.await?;
    let warning = verdict.map_or(Ok(None), |verdict| admit_chain(&verdict, &earlier))?;

    let certificate =
        sealing::to_record(checked, Issuer::Operator, key.ok_or_else(|| invalid("the key is too large"))?);
    let names = certificate.names.clone();
    let mut written = call.submit(to_request(HttpEdit::AddCertificate(certificate))).await?;
    written.warnings.extend(warning);
    // The caller's next listing must have the verdict.
    let _agent_stops = chains::judge_own(&call.context.agent).await;
    Ok(AddedCertificate { names, written })
}

/// Returns the warning about a new chain, or refuses it. `earlier` has the verdicts on the stored chains of its names.
fn admit_chain(verdict: &ChainVerdict, earlier: &[ChainVerdict]) -> Result<Option<String>, RouteRejection> {
    let was_trusted = earlier.contains(&ChainVerdict::Trusted);
    let was_whole = earlier.iter().any(|it| !matches!(it, ChainVerdict::Incomplete(_) | ChainVerdict::Invalid(..)));
    let is_refused = match verdict {
        ChainVerdict::PrivateRoot(_) if was_trusted => false,
        ChainVerdict::Trusted | ChainVerdict::PrivateRoot(_) => return Ok(None),
        // A chain without its private root works, and looks like one without an intermediate.
        ChainVerdict::UnknownIssuer(_) => was_trusted,
        ChainVerdict::Incomplete(_) => was_whole,
        ChainVerdict::Invalid(..) => true,
    };
    let text = format!("the certificate {verdict}");
    if is_refused { Err(invalid(text)) } else { Ok(Some(text)) }
}

async fn remove_certificate(call: ApiCall<RemoveCertificate>) -> Result<WrittenBody, Rejection> {
    call.submit(to_request(HttpEdit::RemoveCertificate(parse_name(&call.params.id)?))).await
}

async fn renew(call: ApiCall<RenewCertificate>) -> Result<WrittenBody, Rejection> {
    call.submit(to_request(HttpEdit::Renew(parse_name(&call.params.id)?))).await
}

/// The request that stores settings as the secret of a credential.
async fn seal(
    context: &Context,
    purpose: CredentialPurpose,
    settings: &impl serde::Serialize,
) -> Result<Request, Rejection> {
    let secret = serde_json::to_string(settings).ok().filter(|text| text.len() <= MAX_PEM);
    let sealed = context.agent.run(move |agent| agent.keyring.seal_credential(purpose, &secret?)).await?;
    let credential = sealed.ok_or_else(|| invalid(format!("the settings may have {} KiB", MAX_PEM >> 10)))?;
    Ok(to_request(HttpEdit::SetCredential(credential)))
}

async fn set_server(mut call: ApiCall<SetAcmeServer>) -> Result<WrittenBody, Rejection> {
    let AcmeBody { directory, email, root, binding } = call.read_body().await?;
    let server = Server { directory: directory.clone(), email, root, binding: binding.map(|(id, key)| (id, key.0)) };
    let request = seal(&call.context, CredentialPurpose::Server { directory }, &server).await?;
    tokio::task::spawn_blocking(move || server.check()).await.map_err(invalid)?.map_err(invalid)?;
    call.submit(request).await
}

async fn add_zone(mut call: ApiCall<AddZone>) -> Result<WrittenBody, Rejection> {
    let ZoneBody { row, target, secret, resolver } = call.read_body().await?;
    let zone = parse_name(row.zone.trim_start_matches("*."))?;
    let provider = Provider::new(&row.provider, target, secret.map(|secret| secret.0)).map_err(invalid)?;
    let resolver =
        resolver.map(|text| text.parse().or_else(|_| text.parse::<IpAddr>().map(|it| SocketAddr::new(it, 53))));
    let resolver = resolver.transpose().map_err(|_| invalid("the resolver must be an address, such as 1.1.1.1"))?;
    let purpose = CredentialPurpose::Zone { zone, provider: row.provider, uses_wildcards: row.wildcard };
    call.submit(seal(&call.context, purpose, &Zone { provider, resolver }).await?).await
}

async fn remove_zone(call: ApiCall<RemoveZone>) -> Result<WrittenBody, Rejection> {
    call.submit(to_request(HttpEdit::RemoveZone(parse_name(&call.params.id)?))).await
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn chain_without_its_top_warns_and_replaces_no_trusted_one() {
        for verdict in [ChainVerdict::UnknownIssuer("i1".into()), ChainVerdict::Incomplete("i2".into())] {
            assert_matches!(admit_chain(&verdict, &[]), Ok(Some(_)));
            assert_matches!(
                admit_chain(&verdict, &[ChainVerdict::Trusted]),
                Err(RouteRejection::InvalidSetting { .. })
            );
        }
    }
}
