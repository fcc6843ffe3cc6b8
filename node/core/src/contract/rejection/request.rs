//! Rejections with the form of a request: its path, query, body and names.

use alloc::string::String;
use alloc::vec::Vec;

use super::table::rejections;

rejections! {
    /// The request is malformed or ambiguous.
    pub enum RequestRejection {
        /// The API has no such path.
        "no-such-route" (NotFound) {
            NoSuchRoute { method: String, path: String } =>
                error("there is no route {method} {path}") remedy("GET /v1/openapi.json lists the routes"),
        }
        /// The path does not take this method.
        "method-not-allowed" (MethodNotAllowed) {
            WrongMethod { method: String, path: String, allowed: Vec<String> } =>
                error("{path} does not take {method}") remedy("use {}", allowed.join(" or ")),
        }
        /// The query lacks a required parameter.
        "missing-parameter" (BadRequest) {
            MissingReplica { route: &'static str } => error("specify the replica: {route}?replica=shop/web.1"),
            MissingRange => error("specify the range: ?range=10.200.0.0/16"),
            MissingName => error("specify the name: dns?name=web.shop"),
            MissingNode => error("specify the node that has the data: ?node=NAME"),
        }
        /// A parameter or a part of the path cannot be parsed.
        "invalid-parameter" (BadRequest) {
            NotPercentEncoded { what: String } => error("{what} is not percent-encoded UTF-8"),
            NotANumber { key: String, text: String } => error("{key}={text} is not a number"),
            NotARange { text: String } => error("{text} is not an IPv4 range") remedy("write 10.200.0.0/16"),
            NotABoolean { key: String, text: String } => error("{key}={text} is neither true nor false"),
            NotATopic { text: String, topics: String } =>
                error("{text} is not a topic") remedy("choose from {topics}"),
            NotNodeIds { limit: usize } => error("nodes is not a list of at most {limit} node ids"),
            NotAnAllocation => error("allocation is not a valid allocation id"),
            NotAVersion { text: String } => error("{text} is not a version") remedy("`dunlin conflicts` lists them"),
            NotAToken { text: String } => error("{text} is not a token id") remedy("`dunlin token ls` lists them"),
        }
        /// The body is too large or cannot be parsed.
        "invalid-body" (BadRequest) {
            UnreadableBody { error: String, limit: usize } =>
                error("the request's body: {error}") remedy("the limit is {limit} bytes"),
            InvalidJson { error: String } => error("the request's body: {error}"),
            MissingCommandLine => error("the request's body must start with a line that has the command as JSON"),
            InvalidCommand => error("the command is empty, or the allocation id is invalid"),
            CommandTooLong { limit: usize } =>
                error("the command is longer than {limit} bytes") remedy("pass the rest on standard input"),
        }
        /// The body did not arrive in time.
        "body-timed-out" (TimedOut) {
            BodyTimedOut => error("the request's body did not arrive in time"),
        }
        /// A name is not allowed.
        "invalid-name" (BadRequest) {
            InvalidName { error: String } => error("{error}"),
            InvalidStackName { name: String, error: String } => error("the stack's name '{name}': {error}"),
            ReservedStackName { name: String, why: &'static str } =>
                error("the stack's name '{name}' {why}") remedy("choose another"),
            InvalidServiceName { name: String, error: String } => error("the service's name '{name}': {error}"),
            NotAServiceKey { text: String } => error("{text} is not a service name") remedy("write STACK/SERVICE"),
        }
        /// A name or the beginning of an id matches several things.
        "ambiguous" (BadRequest) {
            AmbiguousName { text: String, matches: Vec<String> } =>
                error("{text} could be {}", matches.join(" or ")) remedy("write the stack as well"),
            AmbiguousNode { text: String, matches: Vec<String> } =>
                error("{text} could be node {}", matches.join(" or ")) remedy("use the id"),
            DuplicateNodeName { text: String } => error("{text} is the name of several nodes") remedy("write the id"),
            AmbiguousRevision { text: String, matches: Vec<String> } =>
                error("{text} could be {}", matches.join(" or ")) remedy("write more digits"),
            ServiceOrStack { text: String, service: String, stack: String } =>
                error("{text} could be {service} or the whole stack") remedy("write {service}, or {stack}/"),
        }
        /// A what-if question names no nodes, or asks for too many.
        "invalid-what-if" (BadRequest) {
            InvalidSelector { text: String } =>
                error("{text} is not a node selector") remedy("write node=a,b or zone=z or another label"),
            UnknownLabel { label: String, value: String } =>
                error("no node has the label {label}={value}") remedy("`dunlin nodes --json` shows labels"),
            UnknownNode { text: String } => error("there is no node {text}") remedy("`dunlin nodes` lists them"),
            UnknownSite { text: String } =>
                error("{text} is neither a site nor a node with a known site") remedy("`dunlin nodes` shows sites"),
            NodeCountOutOfRange { count: u32, like: String, limit: u32 } =>
                error("{count} new nodes like {like}") remedy("add 1 to {limit} nodes in total"),
            ResourcesUnknown { node: String } =>
                error("the resources of node {node} are not known here yet") remedy("retry"),
            LabelsUnknown { node: String } => error("the labels of {node} are not known here yet"),
        }
        /// The conflict or the chosen version does not exist.
        "no-such-conflict" (NotFound) {
            NoSuchConflict { text: String } =>
                error("{text} has no conflict") remedy("`dunlin conflicts` lists them"),
            NoSuchVersion =>
                error("this node does not have that version") remedy("`dunlin conflicts` lists the versions"),
        }
        /// Records of this kind have no conflicts.
        "cannot-conflict" (BadRequest) {
            CannotConflict => error("records of this kind cannot conflict"),
        }
    }
}
