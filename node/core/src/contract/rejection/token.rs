//! Rejections with join tokens.

use alloc::string::String;

use super::table::rejections;

rejections! {
    /// A token cannot be created, used or removed.
    pub enum TokenRejection {
        /// The lifetime, label or number of uses is not allowed.
        "invalid-token-request" (BadRequest) {
            NoUses => error("a token with 0 uses admits no node") remedy("give at least 1"),
            LimitedForTooLong =>
                error("a token with limited uses can be valid for at most 720 hours")
                remedy("shorten its lifetime, or remove the limit"),
            InvalidLifetimeOrLabel => error("a token needs a lifetime above 0 s and a label of at most 200 bytes"),
        }
        /// The token does not exist.
        "no-such-token" (NotFound) {
            NoSuchToken { names: String } => error("there is no token {names}"),
        }
        /// The token is unknown, was removed or has a wrong secret.
        "token-rejected" (Denied) {
            Unknown => error("the token is unknown here or was removed") remedy("make one with `dunlin token create`"),
            WrongSecret => error("the token's secret is wrong") remedy("copy the whole token"),
            RemovedMeanwhile => error("the token was removed meanwhile"),
        }
        /// The token has expired.
        "token-expired" (Denied) {
            Expired => error("the token has expired") remedy("make one with `dunlin token create`"),
        }
        /// The token has admitted as many nodes as it may.
        "token-used-up" (TooMany) {
            UsedUp { limit: u32 } =>
                error("the token was already used {}, which is its limit", times(*limit))
                remedy("make one with `dunlin token create` on any member"),
        }
    }
}

fn times(count: u32) -> String {
    if count == 1 { "once".into() } else { alloc::format!("{count} times") }
}
