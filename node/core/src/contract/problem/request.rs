//! Problems with the form of a request: its path, query, body and names.

use alloc::string::String;
use alloc::vec::Vec;

use super::table::problems;

problems! {
    /// The request is malformed or ambiguous.
    pub enum RequestProblem {
        /// The API has no such path.
        "no-such-route" (NotFound) {
            NoSuchRoute { method: String, path: String } =>
                error("there is nothing to {method} at {path}") remedy("GET /v1/openapi.json lists what there is"),
        }
        /// The path does not take this method.
        "method-not-allowed" (MethodNotAllowed) {
            WrongMethod { method: String, path: String, allowed: Vec<String> } =>
                error("{path} does not take {method}") remedy("use {}", allowed.join(" or ")),
        }
        /// The query lacks a required parameter.
        "missing-parameter" (BadRequest) {
            MissingReplica { route: &'static str } => error("say which replica: {route}?replica=shop/web.1"),
            MissingRange => error("say which range: ?range=10.200.0.0/16"),
            MissingName => error("say which name: dns?name=web.shop"),
            MissingNode => error("say which node has its data by now: ?node=NAME"),
        }
        /// A parameter or a part of the path cannot be parsed.
        "invalid-parameter" (BadRequest) {
            NotPercentEncoded { what: String } => error("{what} is not percent-encoded UTF-8"),
            NotANumber { key: String, text: String } => error("{key}={text} is no number"),
            NotARange { text: String } => error("{text} is no range of IPv4 addresses") remedy("write 10.200.0.0/16"),
            NotABoolean { key: String, text: String } => error("{key}={text} is neither true nor false"),
            NotAnAllocation => error("allocation is no allocation's id"),
            NotAVersion { text: String } => error("{text} names no version") remedy("`dunlin conflicts` lists them"),
            NotAToken { text: String } => error("{text} is no token's id") remedy("`dunlin token ls` lists them"),
        }
        /// The body is too large or cannot be parsed.
        "invalid-body" (BadRequest) {
            UnreadableBody { error: String, limit: usize } =>
                error("the request's body: {error}") remedy("at most {limit} bytes are taken"),
            InvalidJson { error: String } => error("the request's body: {error}"),
            MissingCommandLine => error("the request's body has no first line, with the command as JSON"),
            InvalidCommand => error("there is no program, or no allocation with that id"),
            CommandTooLong { limit: usize } =>
                error("the command is longer than {limit} bytes") remedy("let it read the rest from its input"),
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
            NotAServiceKey { text: String } => error("{text} is no service") remedy("write STACK/SERVICE"),
        }
        /// A name or the beginning of an id matches several things.
        "ambiguous" (BadRequest) {
            AmbiguousName { text: String, matches: Vec<String> } =>
                error("{text} could be {}", matches.join(" or ")) remedy("write the stack as well"),
            AmbiguousNode { text: String, matches: Vec<String> } =>
                error("{text} could be node {}", matches.join(" or ")) remedy("use the id"),
            DuplicateNodeName { text: String } => error("{text} is the name of several nodes") remedy("write the id"),
            AmbiguousRevision { text: String, matches: Vec<String> } =>
                error("{text} could be {}", matches.join(" or ")) remedy("write more of it"),
            ServiceOrStack { text: String, service: String, stack: String } =>
                error("{text} could be {service} or the whole stack") remedy("write {service}, or {stack}/"),
        }
        /// A what-if question names no nodes, or asks for too many.
        "invalid-what-if" (BadRequest) {
            InvalidSelector { text: String } =>
                error("{text} names no nodes") remedy("write node=a,b or zone=z or another label"),
            UnknownLabel { label: String, value: String } =>
                error("no node has the label {label}={value}") remedy("`dunlin nodes --json` shows labels"),
            UnknownNode { text: String } => error("there is no node {text}") remedy("`dunlin nodes` lists them"),
            NodeCountOutOfRange { count: u32, like: String, limit: u32 } =>
                error("{count} new nodes like {like}") remedy("suppose 1 to {limit} in all"),
            ResourcesUnknown { node: String } =>
                error("what node {node} has is not known here yet") remedy("ask again"),
            LabelsUnknown { node: String } => error("the labels of {node} are not known here yet"),
        }
        /// The conflict or the chosen version does not exist.
        "no-such-conflict" (NotFound) {
            NoSuchConflict { text: String } =>
                error("{text} is in no conflict") remedy("`dunlin conflicts` lists what is"),
            NoSuchVersion =>
                error("this version is not held any more, or not yet") remedy("`dunlin conflicts` lists what is"),
        }
        /// Records of this kind have no conflicts.
        "cannot-conflict" (BadRequest) {
            CannotConflict => error("nothing of this kind can be in conflict"),
        }
    }
}
