//! The OpenAPI 3.1 document. Paths come from the route table, and schemas from the types that the routes use.
//!
//! A new route needs one line in [`types_of`], and `#[derive(JsonSchema)]` on its types.

use dunlin_api::session::ExecBody;
use dunlin_api::{self as types, ErrorBody, EventRow, WrittenBody};
use dunlin_core::query;
use dunlin_core::query::ask::{Explained, Planned, Supposed};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::table::{ID, ImageRoute, ROUTES, Route, UpgradeRoute};
use crate::dns;
use crate::run::call::Listing;
use crate::status::snapshot::StatusSnapshot;

const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

/// Makes a schema, and registers the named schemas that it refers to.
type Describe = fn(&mut SchemaGenerator) -> Schema;

/// The content of a request body or a response.
enum Content {
    Json(Describe),
    /// Text of this media type.
    Text(&'static str),
    /// Bytes, with a description.
    Bytes(&'static str),
    /// A JSON array of events, or a stream of server-sent events.
    Events,
}

fn of<T: JsonSchema>() -> Content {
    Content::Json(T::json_schema)
}

/// A route without a body that answers with `A`.
fn answers<A: JsonSchema>() -> (Option<Content>, Content) {
    (None, of::<A>())
}

/// A route that takes the body `B` and answers with `A`.
fn takes<B: JsonSchema, A: JsonSchema>() -> (Option<Content>, Content) {
    (Some(of::<B>()), of::<A>())
}

/// The request body and the response of a route.
fn types_of(route: Route) -> (Option<Content>, Content) {
    match route {
        Route::List(Listing::Nodes) => answers::<Vec<query::NodeRow>>(),
        Route::List(Listing::Services) => answers::<Vec<query::ServiceRow>>(),
        Route::List(Listing::Allocations) => answers::<Vec<query::AllocationRow>>(),
        Route::List(Listing::PastAllocations) => answers::<Vec<query::PastAllocationRow>>(),
        Route::List(Listing::Stacks) => answers::<Vec<query::StackRow>>(),
        Route::List(Listing::Status) => answers::<StatusSnapshot>(),
        Route::List(Listing::Tokens) => answers::<Vec<query::TokenRow>>(),
        Route::List(Listing::Conflicts) => answers::<Vec<query::ConflictRow>>(),
        Route::List(Listing::Rollouts) => answers::<Vec<query::RolloutRow>>(),
        Route::List(Listing::Cluster) => answers::<query::ClusterExport>(),
        Route::List(Listing::Network) => answers::<query::NetworkReport>(),
        Route::SetNetworkPool => answers::<WrittenBody>(),
        Route::List(Listing::Volumes) => answers::<Vec<query::VolumeRow>>(),
        Route::List(Listing::Metrics) => (None, Content::Text("text/plain")),
        Route::Image(ImageRoute::List) => answers::<Vec<types::ImageRow>>(),
        Route::Image(ImageRoute::Transfers) => answers::<Vec<types::TransferRow>>(),
        Route::Image(ImageRoute::Check) => takes::<types::LocalImageBody, types::PushAdvice>(),
        Route::Image(ImageRoute::Prepare) => takes::<types::LocalImageBody, types::MissingParts>(),
        Route::Image(ImageRoute::Upload) => (Some(Content::Bytes("A tar archive as gzip")), of::<types::StoredLayer>()),
        Route::Image(ImageRoute::Push) => takes::<types::PushBody, types::PushedImage>(),
        Route::Image(ImageRoute::Remove) => takes::<types::RemoveImageBody, types::RemovedImages>(),
        Route::Image(ImageRoute::Endpoint) => answers::<types::ImageEndpoint>(),
        Route::Upgrade(route) => upgrade_types(route),
        Route::Doctor => answers::<Vec<types::CheckRow>>(),
        Route::ResolveName => answers::<dns::Explained>(),
        Route::Zone => (None, Content::Text("text/dns")),
        Route::Events => (None, Content::Events),
        Route::Changes => (None, Content::Text("text/event-stream")),
        Route::List(Listing::Problems) => answers::<Vec<query::ProblemRow>>(),
        Route::Usage => answers::<Vec<types::UsageRow>>(),
        Route::Logs => (None, Content::Bytes("The replica's output and errors, unchanged")),
        Route::Exec => (
            Some(of::<ExecBody>()),
            Content::Bytes("Frames: one byte for the kind, four for the length (big endian), then the content"),
        ),
        Route::RoundTrips => answers::<Vec<types::RoundTripsRow>>(),
        Route::OpenApi => answers::<Map<String, Value>>(),
        Route::Explain => answers::<Explained>(),
        Route::Plan => takes::<types::DeployBody, Planned>(),
        Route::WhatIf => takes::<types::WhatIfBody, Supposed>(),
        Route::Deploy => takes::<types::DeployBody, WrittenBody>(),
        Route::Add => takes::<types::AddBody, WrittenBody>(),
        Route::Drop => takes::<types::DropBody, WrittenBody>(),
        Route::Scale => takes::<types::ScaleBody, WrittenBody>(),
        Route::Restart => takes::<types::RestartBody, types::Restarted>(),
        Route::Rollout => takes::<types::RolloutBody, WrittenBody>(),
        Route::Remove => takes::<types::RemoveBody, WrittenBody>(),
        Route::Resolve => takes::<types::ResolveBody, WrittenBody>(),
        Route::OrderNode => takes::<types::OrderNodeBody, types::OrderedNode>(),
        Route::RemoveNode => takes::<types::RemoveNodeBody, types::RemovedNode>(),
        Route::Leave => answers::<Vec<String>>(),
        Route::NewVoters => answers::<WrittenBody>(),
        Route::RotateAuthority => answers::<types::Rotation>(),
        Route::NewToken => takes::<types::TokenBody, types::NewToken>(),
        Route::Registries => answers::<Vec<types::RegistryRow>>(),
        Route::RegistryLogin => takes::<types::LoginBody, WrittenBody>(),
        Route::RegistryLogout => answers::<WrittenBody>(),
        Route::RegistryDigest => answers::<types::RegistryDigest>(),
        Route::RemoveToken => answers::<WrittenBody>(),
        Route::RemoveVolume => answers::<WrittenBody>(),
        Route::UnnamedVolumes => answers::<Vec<types::UnnamedVolumesRow>>(),
        Route::HouseVolume => answers::<WrittenBody>(),
    }
}

fn upgrade_types(route: UpgradeRoute) -> (Option<Content>, Content) {
    match route {
        UpgradeRoute::Survey => answers::<Vec<types::NodeBinary>>(),
        UpgradeRoute::Lock => answers::<types::RunHolder>(),
        UpgradeRoute::Upload => (Some(Content::Bytes("A dunlin binary")), of::<String>()),
        UpgradeRoute::Step => takes::<types::StepBody, ()>(),
        UpgradeRoute::Finish => answers::<()>(),
    }
}

impl Content {
    /// The `content` object: a schema for each media type.
    fn describe(&self, schemas: &mut SchemaGenerator) -> Value {
        match *self {
            Self::Json(describe) => json!({JSON: {"schema": describe(schemas)}}),
            Self::Text(media) => json!({media: {"schema": {"type": "string"}}}),
            Self::Bytes(about) => json!({BYTES: {"schema": {"contentMediaType": BYTES, "description": about}}}),
            Self::Events => {
                let event = schemas.subschema_for::<EventRow>();
                let data = json!({"type": "string", "contentMediaType": JSON, "contentSchema": event});
                let item = json!({"type": "object", "properties": {"data": data}, "required": ["data"]});
                json!({
                    JSON: {"schema": {"type": "array", "items": event}},
                    "text/event-stream": {"schema": {"type": "array", "items": item}},
                })
            }
        }
    }
}

/// Request bodies may omit fields that have a default, but responses never do. So each side has its own generator.
struct Generators {
    bodies: SchemaGenerator,
    answers: SchemaGenerator,
}

/// Builds the document.
pub(super) fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|with| with.definitions_path = "/components/schemas".into());
    let bodies = settings.clone().for_deserialize().into_generator();
    let mut generators = Generators { bodies, answers: settings.for_serialize().into_generator() };
    let mut paths = json!({});
    for (method, path, route) in ROUTES {
        paths[path][method.as_str().to_lowercase()] = operation(path, *route, &mut generators);
    }
    let mut schemas: Map<String, Value> = generators.answers.take_definitions(true);
    schemas.extend(generators.bodies.take_definitions(true));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "dunlin",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Served on the unix socket in the agent's data directory.",
        },
        "paths": paths,
        "components": {"schemas": schemas},
    })
}

fn operation(path: &str, route: Route, generators: &mut Generators) -> Value {
    let parameter = |name: &str, place: &str, kind: &str, required: bool| json!({"name": name, "in": place, "required": required, "schema": {"type": kind}});
    let query = route.query().iter().map(|(name, kind, required)| parameter(name, "query", kind, *required));
    let id = path.ends_with(ID).then(|| parameter("id", "path", "string", true));
    let (body, answer) = types_of(route);
    let error = Content::Json(SchemaGenerator::subschema_for::<ErrorBody>).describe(&mut generators.answers);
    let status = if route == Route::NewToken { "201" } else { "200" };
    let mut operation = json!({
        "summary": route.about(),
        "parameters": query.chain(id).collect::<Vec<_>>(),
        "responses": {
            "default": {"description": "Error: what is wrong, and what to do", "content": error},
            status: {"description": "Done", "content": answer.describe(&mut generators.answers)},
        },
    });
    if let Some(body) = body {
        operation["requestBody"] = json!({"required": true, "content": body.describe(&mut generators.bodies)});
    }
    operation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_leads_to_a_schema() {
        let document = document();
        let text = document.to_string();
        let targets: Vec<&str> =
            text.split(r##""$ref":"#"##).skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(targets.contains(&"/components/schemas/Error"));
        for target in targets {
            assert!(document.pointer(target).is_some(), "{target}");
        }
    }

    #[test]
    fn body_requires_only_the_fields_without_a_default() {
        let document = document();
        let schema = &document["paths"]["/v1/scale"]["post"]["requestBody"]["content"][JSON]["schema"];
        assert_eq!(schema["required"], json!(["service", "replicas"]));
        assert_eq!(schema["properties"]["ack"]["$ref"], "#/components/schemas/Ack");
    }

    #[test]
    fn event_stream_has_the_schema_of_its_events() {
        let document = document();
        let stream = &document["paths"]["/v1/events"]["get"]["responses"]["200"]["content"]["text/event-stream"];
        let data = &stream["schema"]["items"]["properties"]["data"];
        assert_eq!(data["contentSchema"]["$ref"], "#/components/schemas/EventRow");
    }
}
