//! The declaration of a route. The agent's router, the client, the OpenAPI document and `dunlin ui` all read it.

use std::marker::PhantomData;

use dunlin_core::contract::Rejection;
use dunlin_gossip::model::Role;

use crate::content::Content;
use crate::params::{Param, Params};
use crate::{
    access, addresses, backups, copies, definitions, events, health, http, images, move_in, network, nodes, notify,
    registries, replicas, secrets, services, trust, updates, upgrade, volumes,
};

/// The placeholder for the last segment of a path. The parameter `id` has its value.
pub(crate) const ID: &str = "{id}";

/// How a request relates to the cluster's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// It reads the state, and accepts the parameter `at_least` to wait for a write first.
    Read,
    /// It changes nothing that a retry would have to consider.
    Transient,
    /// It applies as soon as the agent accepts it, even if the response is lost. This command shows whether it did.
    Write(&'static str),
}

/// The users who may call a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    /// Every user. If the route concerns stacks, its handler checks them.
    Readers,
    /// Every user. The response is a list, and the router removes the rows of other stacks.
    ReadersByRow,
    /// Every user who is not limited to some stacks.
    ReadersOfAll,
    /// The roles `deploy` and `admin`. The handler or the submitted write checks the stack.
    Deployers,
    /// The role `admin`.
    Admins,
}

impl Audience {
    /// The lowest role among these users.
    #[must_use]
    pub const fn role(self) -> Role {
        match self {
            Self::Readers | Self::ReadersByRow | Self::ReadersOfAll => Role::Read,
            Self::Deployers => Role::Deploy,
            Self::Admins => Role::Admin,
        }
    }
}

/// The facts about a route that do not depend on its types.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    /// The name of its [`Endpoint`].
    pub name: &'static str,
    /// The HTTP method.
    pub method: &'static str,
    /// The path. Its last segment may be `{id}`.
    pub path: &'static str,
    /// A description in one line.
    pub summary: &'static str,
    /// Its parameters, without `at_least`.
    pub params: &'static [Param],
    /// How it relates to the cluster's state.
    pub effect: Effect,
    /// The users who may call it.
    pub audience: Audience,
    /// True if the audit log records its requests.
    pub is_audited: bool,
    /// The HTTP status of a success.
    pub status: u16,
    /// True if `dunlin ui` passes it on for a browser that has logged in.
    pub is_open_to_ui: bool,
    /// True if the client reads the response with [`read_lenient`](crate::read_lenient).
    pub(crate) is_lenient: bool,
}

impl Route {
    pub(crate) const fn new(
        name: &'static str,
        method: &'static str,
        path: &'static str,
        summary: &'static str,
        params: &'static [Param],
        effect: Effect,
        audience: Audience,
    ) -> Self {
        let is_lenient = matches!(effect, Effect::Read);
        let is_audited = matches!(effect, Effect::Write(_));
        Self {
            name,
            method,
            path,
            summary,
            params,
            effect,
            audience,
            is_audited,
            status: 200,
            is_open_to_ui: false,
            is_lenient,
        }
    }

    pub(crate) const fn status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// Adds a route that hands out secrets or access to the audit log, or leaves out a mere step of a larger write.
    pub(crate) const fn audited(self, is_audited: bool) -> Self {
        Self { is_audited, ..self }
    }

    /// Lets a browser use the route. The page must not deploy, run commands, or read tokens and environments.
    pub(crate) const fn open_to_ui(self) -> Self {
        Self { is_open_to_ui: true, ..self }
    }

    /// Makes a missing field an error, for a read on which a program acts.
    pub(crate) const fn strict(self) -> Self {
        Self { is_lenient: false, ..self }
    }

    /// If `path` is this route's, returns the value of `{id}` in it, which is empty for a route without one.
    #[must_use]
    pub fn match_path<'a>(&self, path: &'a str) -> Option<&'a str> {
        let path = path.trim_end_matches('/');
        match self.path.strip_suffix(ID) {
            Some(before) => path.strip_prefix(before).filter(|id| !id.is_empty() && !id.contains('/')),
            None => (path == self.path).then_some(""),
        }
    }
}

/// A route with its types. A value holds the parameters of one request.
pub trait Endpoint: Sized {
    /// The route.
    const ROUTE: Route;
    /// The body of a request.
    type Body;
    /// The body of a successful response.
    type Response;

    /// Reads the parameters of a request.
    ///
    /// # Errors
    /// A parameter is missing or invalid.
    fn from_params(params: &Params) -> Result<Self, Rejection>;

    /// The parameters for a request.
    fn to_params(&self) -> Params;

    /// Asks for the response as the agent sent it, including the fields that this version does not know.
    fn untyped(self) -> ReadAs<Self, serde_json::Value> {
        self.read_as()
    }

    /// Asks for the response as a type of the caller's, such as one with fewer fields.
    fn read_as<T>(self) -> ReadAs<Self, T> {
        ReadAs(self, PhantomData)
    }
}

/// An endpoint whose response is read as a `T`.
#[derive(Clone, Debug)]
pub struct ReadAs<E, T>(E, PhantomData<fn() -> T>);

impl<E: Endpoint, T> Endpoint for ReadAs<E, T> {
    const ROUTE: Route = E::ROUTE.strict();
    type Body = E::Body;
    type Response = T;

    fn from_params(params: &Params) -> Result<Self, Rejection> {
        E::from_params(params).map(E::read_as)
    }

    fn to_params(&self) -> Params {
        self.0.to_params()
    }
}

/// A route with the schemas of its types. Only the OpenAPI document needs those.
pub(crate) struct Declared {
    pub(crate) route: Route,
    pub(crate) body: Describe,
    pub(crate) response: Describe,
}

/// The signature of [`Content::describe`].
type Describe = fn(&mut schemars::SchemaGenerator) -> Option<serde_json::Value>;

impl Declared {
    pub(crate) const fn of<E: Endpoint<Body: Content, Response: Content>>() -> Self {
        Self { route: E::ROUTE, body: E::Body::describe, response: E::Response::describe }
    }
}

/// All routes of the API.
pub fn all_routes() -> impl Iterator<Item = &'static Route> {
    declarations().map(|declared| &declared.route)
}

pub(crate) fn declarations() -> impl Iterator<Item = &'static Declared> {
    let subjects = [
        addresses::ROUTES,
        events::ROUTES,
        health::ROUTES,
        images::ROUTES,
        network::ROUTES,
        nodes::ROUTES,
        notify::ROUTES,
        registries::ROUTES,
        updates::ROUTES,
        replicas::ROUTES,
        secrets::ROUTES,
        http::ROUTES,
        definitions::ROUTES,
        services::ROUTES,
        trust::ROUTES,
        upgrade::ROUTES,
        move_in::ROUTES,
        volumes::ROUTES,
        copies::ROUTES,
        backups::ROUTES,
        access::ROUTES,
    ];
    subjects.into_iter().flatten()
}

/// Declares the routes of a module: an [`Endpoint`] type for each, and the list `ROUTES`.
///
/// ```text
/// /// The summary
/// METHOD "/v1/path" Name { parameter: Type, } (Body) -> Response, Effect, Audience, option();
/// ```
///
/// Parameters, body and options may be left out. An option is a method of [`Route`]. A `String` parameter is required,
/// and `= REJECTION` after its type is the error for a request without it. Otherwise a missing one is empty.
macro_rules! routes {
    ($(
        #[doc = $summary:literal]
        $method:ident $path:literal $name:ident
        $({ $($(#[$doc:meta])* $param:ident: $type:ty $(= $missing:expr)?,)* })?
        $(($body:ty))? -> $response:ty, $effect:ident $(($check:literal))?, $audience:ident
        $(, $option:ident($($value:expr)?))*;
    )*) => {
        pub(crate) const ROUTES: &[$crate::route::Declared] = &[$($crate::route::Declared::of::<$name>()),*];

        $(
            routes!(@struct concat!("`", stringify!($method), " ", $path, "`:", $summary, "."), $name
                $({ $($(#[$doc])* pub $param: $type,)* })?);

            impl $crate::Endpoint for $name {
                const ROUTE: $crate::Route = $crate::Route::new(
                    stringify!($name),
                    stringify!($method),
                    $path,
                    $summary.trim_ascii(),
                    &[$($($crate::Param::of::<$type>(stringify!($param))),*)?],
                    $crate::Effect::$effect $(($check))?,
                    $crate::Audience::$audience,
                )$(.$option($($value)?))*;
                type Body = routes!(@body $($body)?);
                type Response = $response;

                fn from_params(_params: &$crate::Params) -> Result<Self, dunlin_core::contract::Rejection> {
                    $($($(_params.text(stringify!($param)).ok_or($missing)?;)?)*)?
                    Ok(Self { $($($param: _params.get(stringify!($param))?,)*)? })
                }

                fn to_params(&self) -> $crate::Params {
                    $crate::Params::default()$($(.with(stringify!($param), &self.$param))*)?
                }
            }
        )*
    };
    (@struct $doc:expr, $name:ident) => {
        #[doc = $doc]
        #[derive(Clone, Copy, Debug, Default)]
        pub struct $name;
    };
    (@struct $doc:expr, $name:ident $params:tt) => {
        #[doc = $doc]
        #[derive(Clone, Debug, Default)]
        pub struct $name $params
    };
    (@body) => { $crate::NoBody };
    (@body $body:ty) => { $body };
}
pub(crate) use routes;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ListNodes, RevokeToken};

    #[test]
    fn path_matches_with_a_trailing_slash_and_yields_its_id() {
        assert_eq!(ListNodes::ROUTE.match_path("/v1/nodes/"), Some(""));
        assert_eq!(ListNodes::ROUTE.match_path("/nodes"), None);
        assert_eq!(RevokeToken::ROUTE.match_path("/v1/tokens/00ff"), Some("00ff"));
        assert_eq!(RevokeToken::ROUTE.match_path("/v1/tokens/"), None);
        assert_eq!(RevokeToken::ROUTE.match_path("/v1/tokens/a/b"), None);
    }

    #[test]
    fn no_two_routes_match_the_same_request() {
        for route in all_routes() {
            let path = route.path.replace(ID, "7");
            let found = all_routes().filter(|other| other.method == route.method && other.match_path(&path).is_some());
            assert_eq!(found.count(), 1, "{} {path}", route.method);
        }
    }

    #[test]
    fn every_get_of_cluster_state_accepts_at_least() {
        let others = all_routes().filter(|route| route.method == "GET" && route.effect != Effect::Read);
        let others: Vec<&str> = others.map(|route| route.path).collect();
        assert_eq!(others, ["/metrics", "/v1/round-trips", "/v1/openapi.json"]);
    }
}
