//! The macro that declares an enum whose variants have stable codes for scripts.
//!
//! A code is part of the API: once released, it keeps its spelling and its meaning. `docs/src/reference/reasons.md`
//! lists all codes, and a test compares that page with the `CODES` of each enum.

/// Declares an enum from rows of `"code" => Variant { fields }`, with a method `code` and a list `CODES`.
///
/// The doc comment of a variant becomes its row on the reference page, so write it for operators.
///
/// `pub enum Name with Codes` also declares the enum `Codes` of the same variants without their fields, for the readers
/// of a row.
macro_rules! coded_enum {
    (
        $(#[$meta:meta])*
        pub enum $name:ident with $codes:ident {
            $($(#[doc = $doc:literal])+ $code:literal => $variant:ident $({ $($fields:tt)+ })?,)+
        }
    ) => {
        coded_enum! {
            $(#[$meta])*
            pub enum $name { $($(#[doc = $doc])+ $code => $variant $({ $($fields)+ })?,)+ }
        }

        dunlin_gossip::word_enum! {
            #[doc = concat!("The code of a [`", stringify!($name), "`].")]
            pub enum $codes { $($code => $variant,)+ }
        }
    };
    (
        $(#[$meta:meta])*
        pub enum $name:ident {
            $($(#[doc = $doc:literal])+ $code:literal => $variant:ident $({ $($field:ident: $type:ty),+ $(,)? })?,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum $name {
            $($(#[doc = $doc])+ $variant $({ $(#[doc = concat!("The `", stringify!($field), "`.")] $field: $type),+ })?,)+
        }

        impl $name {
            /// Each code and its meaning.
            pub const CODES: &[(&str, &str)] = &[$(($code, concat!($($doc),+))),+];

            /// The stable code, which JSON shows as `reason`.
            #[must_use]
            pub const fn code(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => $code,)+
                }
            }
        }
    };
}

pub(crate) use coded_enum;
