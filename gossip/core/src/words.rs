//! The macros for enums that the API shows as words, such as `alive` or `set-aside`.
//!
//! A row keeps such a field as a `String`, because a newer agent may send a word that this version does not
//! know. Code that fills the field takes the word from the enum, and code that decides reads it through an accessor.

/// Declares an enum from rows of `"word" => Variant`, with `ALL`, `as_str`, `parse` and `Display`.
#[macro_export]
macro_rules! word_enum {
    (
        $(#[$meta:meta])*
        pub enum $name:ident {
            $($(#[$variant_meta:meta])* $word:literal => $variant:ident,)+
        }
    ) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        $(#[$meta])*
        pub enum $name {
            $($(#[$variant_meta])* #[doc = concat!("Shown as `", $word, "`.")] $variant,)+
        }

        impl $name {
            /// All variants, in the order of their declaration.
            pub const ALL: [Self; [$($word),+].len()] = [$(Self::$variant),+];

            /// The stable word, which JSON shows.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }

            /// The variant with this word; none if this version does not know the word.
            #[must_use]
            pub fn parse(word: &str) -> Option<Self> {
                Self::ALL.into_iter().find(|variant| variant.as_str() == word)
            }
        }

        impl ::core::fmt::Display for $name {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

/// For each `Row.field: Enum`, adds the method `Row::field() -> Option<Enum>`. The field is a `String` or an
/// `Option<String>`, and the enum comes from [`word_enum!`].
#[macro_export]
macro_rules! word_accessors {
    ($($row:ident.$field:ident: $type:ident,)+) => {
        $(impl $row {
            #[doc = concat!("The field `", stringify!($field), "`; none unless it has a word of the enum.")]
            #[must_use]
            pub fn $field(&self) -> Option<$type> {
                $type::parse(Option::<&String>::from(&self.$field)?)
            }
        })+
    };
}

#[cfg(test)]
mod tests {
    use crate::contract::{MemberState, NoticeLevel};
    use crate::model::{Phase, ProtectionLevel, ServiceKind};

    #[test]
    fn enums_keep_their_released_words() {
        assert_eq!(MemberState::ALL.map(MemberState::as_str), ["alive", "suspect", "down", "left"]);
        assert_eq!(NoticeLevel::ALL.map(NoticeLevel::as_str), ["info", "warn", "error"]);
        assert_eq!(ProtectionLevel::ALL.map(ProtectionLevel::as_str), ["off", "standby", "failover"]);
        assert_eq!(ServiceKind::ALL.map(ServiceKind::as_str), ["service", "global", "job", "global-job", "cron"]);
        assert_eq!(
            Phase::ALL.map(Phase::as_str),
            ["pending", "starting", "running", "healthy", "unhealthy", "stopping", "exited", "failed"]
        );
    }

    #[test]
    fn parse_accepts_only_the_exact_word() {
        assert_eq!(ServiceKind::parse("global-job"), Some(ServiceKind::GlobalJob));
        for unknown in ["", "Global", "global-", "daemon"] {
            assert_eq!(ServiceKind::parse(unknown), None, "{unknown}");
        }
    }
}
