//! The macro that turns the table of kinds into constants, enums and constructors.

/// Declares kinds of records, in one group for each class:
///
/// ```text
/// pub enum DesiredKind in ManyWriters {
///     /// The meaning of the record.
///     NAME = number, Variant(ValueType), constructor(argument: KeyType) => key bytes;
/// }
/// ```
///
/// Each row gives a constant of `Kind`, a variant of its group's enum, and a constructor of `RecordId`. A number that
/// appears twice is a compile error.
macro_rules! declare_kinds {
    ($(
        $(#[$group_doc:meta])+
        pub enum $group:ident in $class:ident {$(
            $(#[$doc:meta])+
            $name:ident = $number:literal, $variant:ident($value:ty),
            $constructor:ident($($argument:ident: $key_type:ty),*) => $key:expr;
        )+}
    )+) => {
        impl Kind {
            $($($(#[$doc])+ pub const $name: Self = Self($number);)+)+

            /// All kinds that this version knows.
            pub const ALL: &[Self] = &[$($(Self::$name,)+)+];

            /// The class of this kind's records. `None` for an unknown kind.
            #[must_use]
            #[deny(unreachable_patterns)]
            pub const fn class(self) -> Option<Class> {
                match self {
                    $($(Self::$name)|+ => Some(Class::$class),)+
                    _ => None,
                }
            }

            /// Decodes a payload as this kind's value and encodes it again, which drops the fields of later versions.
            /// `None` for an unknown kind or an unreadable payload.
            #[must_use]
            pub fn reencode(self, payload: &[u8]) -> Option<Vec<u8>> {
                match self {
                    $($(Self::$name => codec::decode_known::<$value>(payload).ok().map(|(v, _)| codec::encode(&v)),)+)+
                    _ => None,
                }
            }
        }

        impl RecordId {$($(
            $(#[$doc])+
            #[must_use]
            pub fn $constructor($($argument: $key_type),*) -> Self {
                Self::new(Class::$class, Kind::$name, $key.as_ref())
            }
        )+)+}

        $(
            $(#[$group_doc])+
            #[derive(Clone, Copy, PartialEq, Eq, Debug)]
            pub enum $group {$($(#[$doc])+ $variant,)+}

            impl $group {
                /// The kind of a register. `None` if it has another class, or a kind that this version does not know.
                #[must_use]
                pub const fn of(id: &RecordId) -> Option<Self> {
                    match (id.class, id.kind) {
                        $((Class::$class, Kind::$name) => Some(Self::$variant),)+
                        _ => None,
                    }
                }
            }
        )+
    };
}

pub(super) use declare_kinds;
