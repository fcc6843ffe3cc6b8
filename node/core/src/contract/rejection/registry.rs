//! Rejections with logins at image registries. None repeats a password, or text that may hold one.

use alloc::string::String;

use super::table::rejections;
use crate::contract::limits::{MAX_LOGIN_NAME, MAX_LOGIN_PASSWORD};

rejections! {
    /// A login cannot be made or removed.
    pub enum RegistryRejection {
        /// The registry's host, the user's name or the password is malformed.
        "invalid-login" (BadRequest) {
            InvalidHost => error("the registry host is invalid") remedy("write HOST or HOST:PORT, as in ghcr.io"),
            InvalidUser => error("a user name must have 1 to {} bytes and no control characters", MAX_LOGIN_NAME),
            InvalidPassword => error("a password must have 1 to {} bytes", MAX_LOGIN_PASSWORD),
        }
        /// The request for a digest names no image.
        "missing-image" (BadRequest) {
            MissingImage => error("the request names no image") remedy("add ?image=NAME:TAG"),
        }
        /// The registry rejected the password, or could not be reached.
        "login-failed" (Denied) {
            LoginFailed { registry: String, error: String } =>
                error("the login at {registry} failed: {error}")
                remedy("check the host, the user and the password; nothing was changed"),
        }
        /// The registry refuses an image whose `pull_policy` is `always`.
        "pull-refused" (Denied) {
            PullRefused { image: String, error: String } =>
                error("cannot pull {image}: {error}")
                remedy("run dunlin registry login, or check the name; nothing was changed"),
        }
        /// The registry does not answer a pull that the user has asked for.
        "pull-failed" (Unavailable) {
            PullFailed { image: String, error: String } =>
                error("cannot pull {image}: {error}")
                remedy("try again, or keep the images that run with --pull missing; nothing was changed"),
        }
        /// The node has no container engine to check a login with.
        "login-needs-engine" (Unavailable) {
            NoEngine =>
                error("this node has no container engine to check the login") remedy("log in on a node that has one"),
        }
        /// The cluster has no login at the registry.
        "no-such-login" (NotFound) {
            NoSuchLogin { registry: String } => error("there is no login at {registry}") remedy("dunlin registry ls"),
        }
    }
}
