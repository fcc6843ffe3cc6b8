//! Rejections with users and their roles.

use alloc::string::String;

use dunlin_gossip::model::{Role, ServiceKey, StackName};

use super::table::rejections;
use crate::contract::limits::{MAX_GRANT_NAMES, MAX_USER_DAYS, MAX_USERS};

rejections! {
    /// A user cannot be managed, or may not send a request.
    pub enum AccessRejection {
        /// The request has no token, or one that is unknown, removed or expired.
        "not-logged-in" (Unauthenticated) {
            UnknownToken => error("the login is unknown here, or was removed") remedy("ask an admin for a new one"),
            Expired { name: String } => error("the login of {name} has expired") remedy("ask an admin for a new one"),
        }
        /// The user's role does not allow the request.
        "role-too-low" (Denied) {
            NeedsRole { needed: Role } =>
                error("this needs the role {}", needed.as_str()) remedy("`dunlin whoami` shows your role"),
        }
        /// The request concerns a stack that the user was not given.
        "other-stack" (Denied) {
            OtherStack { what: String } =>
                error("{what} is outside your stacks")
                remedy("`dunlin whoami` lists them, and `dunlin volume ls` the paths of their data"),
            NeedsAllStacks => error("this shows all stacks, and you may see only some"),
        }
        /// A service has a setting that only an admin may deploy.
        "needs-admin" (Denied) {
            Setting { key: ServiceKey, setting: String } => error("{key}: {setting} needs the role admin"),
            UploadOfUser { key: ServiceKey, image: String } =>
                error("{key} would run a user's image {image} with settings or paths that need an admin")
                remedy("replace it with --build or `pull_policy: always`; to trust it, write its name as 'image'"),
            HostPath { key: ServiceKey, path: String } =>
                error("{key}: the role deploy may not mount {path}")
                remedy("use a volume or a relative path; an admin can allow it with `dunlin user add --paths`"),
            NestedPaths { outer: String, inner: String } =>
                error("the role deploy cannot mount both {outer} and {inner} unless both are read-only")
                remedy("mount one of them, or move the inner one"),
            NestedData { new: String, old: String } =>
                error("{new} would be a separate folder, without the data in {old}")
                remedy("mount the old path, or give its data up: dunlin volume rm {old}"),
            AdminsStack { stack: StackName, why: String } =>
                error("only an admin may change or enter stack {stack}, which runs or could roll back to:\n{why}")
                remedy("have an admin deploy it without that, and then restart it"),
        }
        /// A service uses a volume, network, port, name or secret that its stack does not own.
        "not-owned" (Denied) {
            Taken { what: String } => error("{what} belongs to another stack or to the admins") remedy("choose another"),
            NotGiven { key: ServiceKey, what: String } =>
                error("{key}: {what} is new to the stack, and only an admin may add it")
                remedy("have an admin deploy the stack with it once"),
            SecretNotGiven { what: String, stack: StackName } =>
                error("the cluster's {what} is not meant for stack {stack}")
                remedy("choose another name, or have an admin store it with `--stacks {stack}`"),
        }
        /// The node reaches fewer than half of the nodes, so it may have missed the removal of a user.
        "cut-off" (Unavailable) {
            CutOff =>
                error("this node reaches fewer than half of the nodes, so it takes no changes by token")
                remedy("use another node, or SSH"),
            CatchingUp => error("this node has just started, and is catching up") remedy("try again in a moment"),
        }
        /// The user has too many connections to the node.
        "too-many-connections" (TooMany) {
            TooManyConnections { limit: usize } => error("a user may have {limit} connections to a node"),
        }
        /// The settings of a user or of access are not valid.
        "invalid-access-request" (BadRequest) {
            InvalidName => error("a user's name has 1 to 40 of a-z, 0-9 and single '-' between those"),
            InvalidLifetime => error("a login lasts 1 to {MAX_USER_DAYS} days"),
            LimitedAdmin => error("an admin has all stacks and paths") remedy("omit --stacks and --paths"),
            InvalidPaths =>
                error("--paths is for the role deploy, and takes absolute paths that lie in no other of any user"),
            TooMany => error("a cluster may have {MAX_USERS} users, and each {MAX_GRANT_NAMES} stacks and paths"),
            UserExists { name: String } =>
                error("the user {name} exists") remedy("--replace gives it a new login and ends the old one"),
            IsOff => error("access is off") remedy("dunlin access on"),
            InvalidHost => error("the page's name must be a host name such as dunlin.example.com"),
            InUse { what: String } => error("{what} is in use") remedy("choose another"),
            KeyIsLost => error("`ca rotate` has missed the API's key") remedy("dunlin access on --new-key"),
            WouldLockOut => error("this would end your own login") remedy("run it on a node or over SSH"),
            SecretNeedsStacks => error("the value needs the stacks that may use it") remedy("add --stacks NAME"),
        }
        /// The user does not exist.
        "no-such-user" (NotFound) {
            NoSuchUser { name: String } => error("there is no user {name:.63}") remedy("dunlin user ls"),
        }
    }
}
