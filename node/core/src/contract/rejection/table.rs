//! The macro that declares a table of rejections, and the types of its columns.

use alloc::string::String;
use core::fmt;

dunlin_gossip::word_enum! {
    /// The class of a rejection, which decides the HTTP status and the exit code.
    pub enum RejectionKind {
        /// The request itself is wrong.
        "bad-request" => BadRequest,
        /// The request names something that does not exist.
        "not-found" => NotFound,
        /// The path exists, but does not take the request's method.
        "method-not-allowed" => MethodNotAllowed,
        /// A request over TLS has no valid token.
        "unauthenticated" => Unauthenticated,
        /// The request is not allowed, as with an expired token.
        "denied" => Denied,
        /// A limit is reached, such as a token's uses or a node's write rate.
        "too-many" => TooMany,
        /// The node cannot serve the request now, for example because its disk failed.
        "unavailable" => Unavailable,
        /// The request's time ran out.
        "timed-out" => TimedOut,
    }
}

/// A stable code of rejections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RejectionCode {
    /// The code, which JSON shows as `reason`.
    pub code: &'static str,
    /// The kind of all rejections with this code.
    pub kind: RejectionKind,
    /// The meaning, as the reference page states it.
    pub meaning: &'static str,
}

/// The texts of a rejection. It displays as `error; remedy`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Message {
    /// The description of the error.
    pub error: String,
    /// The remedy. Empty if the error says it all.
    pub remedy: String,
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.error)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

/// Declares an enum of rejections, in groups that share a code:
///
/// ```text
/// /// The meaning of the code, in one line.
/// "code" (Kind) {
///     Variant { field: Type } => error("format {field}") remedy("optional format"),
/// }
/// ```
macro_rules! rejections {
    (
        $(#[$meta:meta])*
        pub enum $name:ident {$(
            #[doc = $meaning:literal]
            $code:literal ($kind:ident) {$(
                $variant:ident $({ $($field:ident: $type:ty),+ })?
                    => error($($error:tt)+) $(remedy($($remedy:tt)+))?,
            )+}
        )+}
    ) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum $name {$($(
            #[doc = $meaning]
            $variant $({ $(#[doc = concat!("The `", stringify!($field), "`.")] $field: $type),+ })?,
        )+)+}

        const _: () = {
            use $crate::contract::rejection::table::{Message, RejectionCode, RejectionKind};

            impl $name {
                pub(super) const CODES: &[RejectionCode] =
                    &[$(RejectionCode { code: $code, kind: RejectionKind::$kind, meaning: $meaning }),+];

                pub(super) const fn entry(&self) -> RejectionCode {
                    match self {$(
                        $(Self::$variant { .. })|+ => {
                            RejectionCode { code: $code, kind: RejectionKind::$kind, meaning: $meaning }
                        }
                    )+}
                }

                pub(super) fn message(&self) -> Message {
                    match self {$($(
                        Self::$variant $({ $($field),+ })? => Message {
                            error: alloc::format!($($error)+),
                            remedy: rejections!(@optional $($($remedy)+)?),
                        },
                    )+)+}
                }
            }
        };
    };
    (@optional) => { alloc::string::String::new() };
    (@optional $($format:tt)+) => { alloc::format!($($format)+) };
}

pub(super) use rejections;
