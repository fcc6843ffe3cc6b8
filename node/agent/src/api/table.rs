//! The table of all API routes. It drives both request dispatch and the OpenAPI document, so the two cannot drift
//! apart. [`openapi`](super::openapi) has the body and response types of each route.

use hyper::Method;

use crate::run::call::Listing;

/// The handler of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    List(Listing),
    Doctor,
    ResolveName,
    Zone,
    Events,
    Changes,
    Usage,
    Logs,
    Exec,
    RoundTrips,
    OpenApi,
    Explain,
    Plan,
    WhatIf,
    Deploy,
    Add,
    Drop,
    Scale,
    Restart,
    Rollout,
    Remove,
    Resolve,
    OrderNode,
    RemoveNode,
    Leave,
    NewVoters,
    RotateAuthority,
    NewToken,
    RemoveToken,
    RemoveVolume,
    HouseVolume,
    UnnamedVolumes,
    SetNetworkPool,
    Registries,
    RegistryLogin,
    RegistryLogout,
    RegistryDigest,
    Image(ImageRoute),
    Upgrade(UpgradeRoute),
}

/// The routes that replace the binaries of agents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UpgradeRoute {
    Survey,
    Lock,
    Upload,
    Step,
    Finish,
}

/// The routes of the image store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ImageRoute {
    List,
    Transfers,
    Check,
    Prepare,
    Upload,
    Push,
    Remove,
    Endpoint,
}

/// The path that Prometheus scrapes. All other routes are under `/v1`.
pub(super) const METRICS: &str = "/metrics";
/// The placeholder for the last segment of a path.
pub(super) const ID: &str = "{id}";
/// The query parameter that makes a read wait for a given write. Every read of cluster state accepts it.
const AT_LEAST: (&str, &str, bool) = ("at_least", "integer", false);

/// Method, path and handler of each route.
pub(super) const ROUTES: &[(Method, &str, Route)] = &[
    (Method::GET, METRICS, Route::List(Listing::Metrics)),
    (Method::GET, "/v1/allocations", Route::List(Listing::Allocations)),
    (Method::GET, "/v1/allocations/past", Route::List(Listing::PastAllocations)),
    (Method::POST, "/v1/ca/rotate", Route::RotateAuthority),
    (Method::GET, "/v1/changes", Route::Changes),
    (Method::GET, "/v1/conflicts", Route::List(Listing::Conflicts)),
    (Method::POST, "/v1/conflicts", Route::Resolve),
    (Method::POST, "/v1/deploy", Route::Deploy),
    (Method::GET, "/v1/dns", Route::ResolveName),
    (Method::GET, "/v1/dns/zone", Route::Zone),
    (Method::GET, "/v1/doctor", Route::Doctor),
    (Method::GET, "/v1/events", Route::Events),
    (Method::POST, "/v1/exec", Route::Exec),
    (Method::GET, "/v1/explain", Route::Explain),
    (Method::GET, "/v1/flock", Route::List(Listing::Cluster)),
    (Method::GET, "/v1/images", Route::Image(ImageRoute::List)),
    (Method::POST, "/v1/images", Route::Image(ImageRoute::Push)),
    (Method::POST, "/v1/images/check", Route::Image(ImageRoute::Check)),
    (Method::POST, "/v1/images/endpoint", Route::Image(ImageRoute::Endpoint)),
    (Method::PUT, "/v1/images/layers/{id}", Route::Image(ImageRoute::Upload)),
    (Method::POST, "/v1/images/prepare", Route::Image(ImageRoute::Prepare)),
    (Method::POST, "/v1/images/remove", Route::Image(ImageRoute::Remove)),
    (Method::GET, "/v1/images/transfers", Route::Image(ImageRoute::Transfers)),
    (Method::GET, "/v1/logs", Route::Logs),
    (Method::GET, "/v1/network", Route::List(Listing::Network)),
    (Method::POST, "/v1/network/pool", Route::SetNetworkPool),
    (Method::GET, "/v1/nodes", Route::List(Listing::Nodes)),
    (Method::POST, "/v1/nodes/order", Route::OrderNode),
    (Method::POST, "/v1/nodes/remove", Route::RemoveNode),
    (Method::POST, "/v1/nodes/leave", Route::Leave),
    (Method::POST, "/v1/nodes/voters", Route::NewVoters),
    (Method::GET, "/v1/openapi.json", Route::OpenApi),
    (Method::POST, "/v1/plan", Route::Plan),
    (Method::GET, "/v1/problems", Route::List(Listing::Problems)),
    (Method::GET, "/v1/registries", Route::Registries),
    (Method::POST, "/v1/registries", Route::RegistryLogin),
    (Method::GET, "/v1/registries/digest", Route::RegistryDigest),
    (Method::DELETE, "/v1/registries/{id}", Route::RegistryLogout),
    (Method::POST, "/v1/remove", Route::Remove),
    (Method::POST, "/v1/restart", Route::Restart),
    (Method::GET, "/v1/rollouts", Route::List(Listing::Rollouts)),
    (Method::POST, "/v1/rollouts", Route::Rollout),
    (Method::GET, "/v1/round-trips", Route::RoundTrips),
    (Method::POST, "/v1/scale", Route::Scale),
    (Method::GET, "/v1/services", Route::List(Listing::Services)),
    (Method::POST, "/v1/services", Route::Add),
    (Method::POST, "/v1/services/remove", Route::Drop),
    (Method::GET, "/v1/stacks", Route::List(Listing::Stacks)),
    (Method::GET, "/v1/status", Route::List(Listing::Status)),
    (Method::GET, "/v1/tokens", Route::List(Listing::Tokens)),
    (Method::POST, "/v1/tokens", Route::NewToken),
    (Method::DELETE, "/v1/tokens/{id}", Route::RemoveToken),
    (Method::GET, "/v1/upgrade", Route::Upgrade(UpgradeRoute::Survey)),
    (Method::POST, "/v1/upgrade/runs/{id}", Route::Upgrade(UpgradeRoute::Lock)),
    (Method::PUT, "/v1/upgrade/runs/{id}", Route::Upgrade(UpgradeRoute::Upload)),
    (Method::DELETE, "/v1/upgrade/runs/{id}", Route::Upgrade(UpgradeRoute::Finish)),
    (Method::POST, "/v1/upgrade/steps", Route::Upgrade(UpgradeRoute::Step)),
    (Method::GET, "/v1/usage", Route::Usage),
    (Method::GET, "/v1/unnamed-volumes", Route::UnnamedVolumes),
    (Method::GET, "/v1/volumes", Route::List(Listing::Volumes)),
    (Method::DELETE, "/v1/volumes/{id}", Route::RemoveVolume),
    (Method::POST, "/v1/volumes/{id}", Route::HouseVolume),
    (Method::POST, "/v1/whatif", Route::WhatIf),
];

/// The routes at a path, each with its method and the value of `{id}`.
fn routes_at(path: &str) -> impl Iterator<Item = (&'static Method, Route, &str)> {
    let path = path.trim_end_matches('/');
    ROUTES.iter().filter_map(move |(method, pattern, route)| {
        let id = match pattern.strip_suffix(ID) {
            Some(before) => path.strip_prefix(before).filter(|id| !id.is_empty() && !id.contains('/'))?,
            None => (path == *pattern).then_some("")?,
        };
        Some((method, *route, id))
    })
}

impl ImageRoute {
    const fn about(self) -> &'static str {
        match self {
            Self::List => "Images in the stores of the live nodes",
            Self::Push => "Finish the push of an image, and have a second node copy it",
            Self::Check => "Whether a deploy should push a local image; nothing changes",
            Self::Endpoint => "Open the store's registry API, and return its address and password",
            Self::Upload => "Upload a layer as gzip; the id is its diff id",
            Self::Prepare => "Start a push: which parts of an image this node's store lacks",
            Self::Remove => "Remove the images of a name that no revision needs",
            Self::Transfers => "Replicas that wait for a stored image, with the progress of each transfer",
        }
    }
}

impl UpgradeRoute {
    const fn about(self) -> &'static str {
        match self {
            Self::Survey => "The binary that each node runs, or the node with the given id",
            Self::Lock => "Take or renew the lock for a run of an upgrade; returns the run that holds it",
            Self::Upload => "Upload the binary of a run; returns its digest",
            Self::Step => "Have a node check the uploaded binary, switch to it, or go back",
            Self::Finish => "Free the lock of a run, and delete its upload",
        }
    }
}

impl Route {
    /// The route of a request, and the value of `{id}` in its path.
    pub(super) fn of<'a>(method: &Method, path: &'a str) -> Option<(Self, &'a str)> {
        routes_at(path).find(|(verb, ..)| *verb == method).map(|(_, route, id)| (route, id))
    }

    /// The methods that a path accepts; empty if the path is unknown.
    pub(super) fn methods_at(path: &str) -> Vec<&'static str> {
        routes_at(path).map(|(method, ..)| method.as_str()).collect()
    }

    pub(super) const fn about(self) -> &'static str {
        match self {
            Self::List(Listing::Nodes) => "Nodes, with their state and free resources",
            Self::List(Listing::Services) => "Services and their current revisions",
            Self::List(Listing::Allocations) => "Allocations, and replicas that wait for one",
            Self::List(Listing::PastAllocations) => "Ended allocations that this node has seen, newest first",
            Self::List(Listing::Stacks) => "Stacks",
            Self::List(Listing::Status) => "The status of this node, and its view of the cluster",
            Self::List(Listing::Tokens) => "Join tokens, without their secrets",
            Self::List(Listing::Conflicts) => "Concurrent writes that differ",
            Self::List(Listing::Rollouts) => "The rollout progress and the stored revisions of each service",
            Self::List(Listing::Cluster) => {
                "Nodes and services as input for the simulator, without programs and environments"
            }
            Self::List(Listing::Volumes) => "Volumes and folders that have a home, and which node has the data of each",
            Self::List(Listing::Network) => "The service network: its pools, hosts and Compose networks",
            Self::SetNetworkPool => "Move the service network to another address range",
            Self::List(Listing::Metrics) => "Metrics in the Prometheus text format",
            Self::Image(route) => route.about(),
            Self::Upgrade(route) => route.about(),
            Self::Registries => "Logins at image registries, without their passwords",
            Self::RegistryLogin => "Check a login at an image registry, and give it to all nodes",
            Self::RegistryLogout => "Remove the login at a registry; the id is its host",
            Self::RegistryDigest => "The digest of an image in its registry",
            Self::Doctor => "Checks of this node, with verdicts and remedies",
            Self::ResolveName => "The records at a DNS name, and which allocations are excluded and why",
            Self::Zone => "All DNS records as a zone file",
            Self::Events => "This node's recent events; follow=true streams them as server-sent events",
            Self::Changes => "The rows of listings and then their changes, as server-sent events",
            Self::List(Listing::Problems) => "What is wrong now, worst first",
            Self::Usage => "The measured CPU and memory usage of the allocations on some nodes",
            Self::Logs => "Output of a replica wherever it runs, or of a current or past allocation",
            Self::Exec => "Run a command inside an allocation; after the body's first line, both sides send frames",
            Self::RoundTrips => "Round-trip times from every agent to its linked peers",
            Self::OpenApi => "This document",
            Self::Explain => "Why a replica is where it is, and why not elsewhere",
            Self::Plan => "What a deploy would do; nothing changes",
            Self::WhatIf => "What would move if nodes left, joined or were relabelled; nothing changes",
            Self::Deploy => "Deploy a stack, and remove its services that the body does not name",
            Self::Add => "Add one service to a stack",
            Self::Drop => "Stop and remove one service of a stack",
            Self::Scale => "Change how many replicas a service has",
            Self::Restart => "Restart all replicas of services, following their rollout policies",
            Self::Rollout => "Pause, resume, promote or undo a rollout",
            Self::Remove => "Stop and remove a stack",
            Self::Resolve => "Resolve a conflict by keeping one version",
            Self::OrderNode => "Drain or cordon a node, set its labels or taints, or undo one of these",
            Self::RemoveNode => "Remove a node permanently",
            Self::Leave => "Ask some peers to remove this node permanently, and list those that were asked",
            Self::NewVoters => "Appoint new voters after a majority of the old ones is permanently lost",
            Self::RotateAuthority => "Rotate the certificate authority on all nodes",
            Self::NewToken => "Create a join token; only this response shows it",
            Self::RemoveToken => "Revoke a join token",
            Self::RemoveVolume => {
                "Remove an unused volume; the data stays with forget=true, and always for a host folder"
            }
            Self::UnnamedVolumes => "What becomes of the unnamed volumes of each service in a stack",
            Self::HouseVolume => "Set the node that has the data of a volume, or of a folder (percent-encode its path)",
        }
    }

    /// The query parameters of a route: name, type, and whether it is required.
    pub(super) const fn query(self) -> &'static [(&'static str, &'static str, bool)] {
        match self {
            Self::List(Listing::Metrics) | Self::OpenApi | Self::RoundTrips => &[],
            Self::List(Listing::Allocations) => &[("service", "string", false), AT_LEAST],
            Self::List(_) | Self::Doctor | Self::Zone | Self::Plan | Self::WhatIf => &[AT_LEAST],
            Self::Image(ImageRoute::List | ImageRoute::Transfers) => &[AT_LEAST],
            Self::Upgrade(UpgradeRoute::Survey) => &[("node", "string", false), AT_LEAST],
            Self::Image(_) | Self::Upgrade(_) => &[],
            Self::Registries => &[AT_LEAST],
            Self::RegistryDigest => &[("image", "string", true), AT_LEAST],
            Self::RegistryLogin | Self::RegistryLogout => &[],
            Self::ResolveName => &[("name", "string", true), AT_LEAST],
            Self::Events => &[("follow", "boolean", false), AT_LEAST],
            Self::Changes => &[("topics", "string", false), ("since", "string", false), AT_LEAST],
            Self::Usage => &[("nodes", "string", false), AT_LEAST],
            Self::Logs => &[
                ("replica", "string", false),
                ("allocation", "string", false),
                ("follow", "boolean", false),
                ("tail", "integer", false),
                AT_LEAST,
            ],
            Self::Explain => &[("replica", "string", true), AT_LEAST],
            Self::RemoveVolume => &[("forget", "boolean", false)],
            Self::UnnamedVolumes => &[("stack", "string", true), AT_LEAST],
            Self::HouseVolume => &[("node", "string", true), ("now", "boolean", false)],
            Self::SetNetworkPool => &[("range", "string", true)],
            Self::NewVoters => &[("lost_are_off", "boolean", false)],
            Self::Exec
            | Self::Deploy
            | Self::Add
            | Self::Drop
            | Self::Scale
            | Self::Restart
            | Self::Rollout
            | Self::Remove
            | Self::Resolve
            | Self::OrderNode
            | Self::Leave
            | Self::RemoveNode => &[],
            Self::NewToken | Self::RemoveToken | Self::RotateAuthority => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::openapi::document;

    #[test]
    fn route_is_found_by_method_and_path() {
        assert_eq!(Route::of(&Method::GET, "/v1/nodes/"), Some((Route::List(Listing::Nodes), "")));
        assert_eq!(Route::of(&Method::POST, "/v1/conflicts"), Some((Route::Resolve, "")));
        assert_eq!(Route::of(&Method::DELETE, "/v1/tokens/00ff"), Some((Route::RemoveToken, "00ff")));
        let not = [(Method::POST, "/v1/nodes"), (Method::GET, "/nodes"), (Method::DELETE, "/v1/tokens/")];
        assert!(not.iter().all(|(method, path)| Route::of(method, path).is_none()));
    }

    #[test]
    fn openapi_document_has_every_route_with_its_parameters() {
        let document = document();
        for (method, path, route) in ROUTES {
            let operation = &document["paths"][path][method.as_str().to_lowercase()];
            assert_eq!(operation["summary"], route.about(), "{path}");
            assert_eq!(Route::of(method, &path.replace(ID, "7")).map(|(found, _)| found), Some(*route), "{path}");
        }
        assert_eq!(document["paths"]["/v1/logs"]["get"]["parameters"][0]["name"], "replica");
    }

    #[test]
    fn every_read_of_cluster_state_accepts_at_least() {
        let others = [Route::List(Listing::Metrics), Route::OpenApi, Route::RoundTrips];
        for (method, path, route) in ROUTES {
            let is_read = method == Method::GET || matches!(route, Route::Plan | Route::WhatIf);
            assert_eq!(route.query().contains(&AT_LEAST), is_read && !others.contains(route), "{method} {path}");
        }
    }
}
