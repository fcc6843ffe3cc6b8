//! The macro that turns the layout of a record into its `Serialize` and `Deserialize`.

use serde::Deserialize;
use serde::de::{Error, SeqAccess};

/// Reads the next field of a payload.
pub(super) fn next<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(seq: &mut A) -> Result<T, A::Error> {
    seq.next_element()?.ok_or_else(|| A::Error::custom("a field is missing"))
}

/// Implements `Serialize` and `Deserialize` for a struct of the model. A field that no list names is a compile error.
///
/// - `fields`: the fields that every payload has, in the order of their bytes.
/// - `tails(value)`: the name, type and value of each tail, in order. `value` is a reference to the struct.
/// - `from_tails`: the fields of the struct that lie in these tails.
/// - `extensions`: `tag => field`, with ascending tags. A tag is never reused.
///
/// Encoding borrows every field and decoding moves it. JSON has the fields, tails and extensions under their names. A
/// struct with tails or extensions must be the last value of its payload.
macro_rules! record {
    ($record:ident {
        fields { $($field:ident),* $(,)? }
        $(
            tails($value:ident) { $($tail:ident: $tail_type:ty = $write:expr),* $(,)? }
            from_tails { $($nested:ident: $read:expr),* $(,)? }
        )?
        extensions { $($tag:literal => $extension:ident),* $(,)? }
    }) => {
        #[allow(non_camel_case_types, reason = "type parameters are named after fields")]
        const _: () = {
            use serde::de::{Deserialize, Deserializer, SeqAccess, Visitor};
            use serde::ser::{Serialize, SerializeStruct, SerializeTuple, Serializer};
            use $crate::wire::v1::extension::{self, Section};
            use $crate::wire::v1::record::next;

            assert!(extension::tags_ascend(&[$($tag),*]), "extension tags must ascend");

            /// The number of fields and tails.
            const FIXED: usize = [$(stringify!($field),)* $($(stringify!($tail),)*)?].len();

            impl $record {
                /// The names of the fields that JSON omits while they have their default.
                pub const EXTENSIONS: &'static [&'static str] = &[$(stringify!($extension)),*];
            }

            impl Serialize for $record {
                fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    $(
                        let $value = self;
                        $(let $tail: $tail_type = $write;)*
                    )?
                    if serializer.is_human_readable() {
                        let length = FIXED $(+ usize::from(!extension::is_default(&self.$extension)))*;
                        let mut json = serializer.serialize_struct(stringify!($record), length)?;
                        $(json.serialize_field(stringify!($field), &self.$field)?;)*
                        $($(json.serialize_field(stringify!($tail), &$tail)?;)*)?
                        $(if !extension::is_default(&self.$extension) {
                            json.serialize_field(stringify!($extension), &self.$extension)?;
                        })*
                        return json.end();
                    }
                    #[allow(unused_mut, reason = "a record may have no extensions")]
                    let mut section = Section::default();
                    $(section.put($tag, &self.$extension);)*
                    let mut bytes = serializer.serialize_tuple(FIXED + 1)?;
                    $(bytes.serialize_element(&self.$field)?;)*
                    $($(bytes.serialize_element(&$tail)?;)*)?
                    bytes.serialize_element(&section)?;
                    bytes.end()
                }
            }

            struct Payload;

            impl<'de> Visitor<'de> for Payload {
                type Value = $record;

                fn expecting(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                    f.write_str(stringify!($record))
                }

                fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<$record, A::Error> {
                    $(let $field = next(&mut seq)?;)*
                    $($(let $tail: $tail_type = next(&mut seq)?;)*)?
                    #[allow(unused_variables, reason = "a record may have no extensions")]
                    let section =
                        if $record::EXTENSIONS.is_empty() { Section::default() } else { Section::read(&mut seq)? };
                    $(let $extension = section.get($tag).map_err(serde::de::Error::custom)?;)*
                    Ok($record { $($field,)* $($($nested: $read,)*)? $($extension,)* })
                }
            }

            impl<'de> Deserialize<'de> for $record {
                fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    // Each field has a type parameter of its own name, so that the lists need not repeat the types.
                    #[derive(serde::Deserialize)]
                    struct $record<$($field,)* $($($tail,)*)? $($extension,)*> {
                        $($field: $field,)*
                        $($(#[serde(default)] $tail: $tail,)*)?
                        $(#[serde(default)] $extension: $extension,)*
                    }
                    if !deserializer.is_human_readable() {
                        return deserializer.deserialize_tuple(FIXED + Section::ELEMENTS, Payload);
                    }
                    let json = $record::deserialize(deserializer)?;
                    $($(let $tail: $tail_type = json.$tail;)*)?
                    Ok(Self { $($field: json.$field,)* $($($nested: $read,)*)? $($extension: json.$extension,)* })
                }
            }
        };
    };
}

pub(super) use record;

#[cfg(test)]
#[allow(unreachable_pub, reason = "the macro is written for public structs")]
mod tests {
    use alloc::string::String;

    use crate::id::hex;
    use crate::wire::codec;

    #[derive(PartialEq, Debug)]
    struct Before {
        name: String,
    }

    record!(Before {
        fields { name }
        extensions {}
    });

    #[derive(PartialEq, Debug)]
    struct After {
        name: String,
        weight: u32,
    }

    record!(After {
        fields { name }
        extensions { 2 => weight }
    });

    #[derive(PartialEq, Debug)]
    struct Newest {
        name: String,
        is_spare: bool,
        weight: u32,
    }

    record!(Newest {
        fields { name }
        extensions { 1 => is_spare, 2 => weight }
    });

    #[test]
    fn added_field_with_default_value_changes_no_bytes() {
        let old = codec::encode(&Before { name: "a".into() });
        assert_eq!(codec::encode(&After { name: "a".into(), weight: 0 }), old);
        assert_eq!(codec::decode(&old), Ok(After { name: "a".into(), weight: 0 }));
    }

    #[test]
    fn added_field_is_read_by_new_code_and_ignored_by_old_code() {
        let new = codec::encode(&After { name: "a".into(), weight: 7 });
        assert_eq!(hex(&new), "0161eeeeef01020107");
        assert_eq!(codec::decode(&new), Ok(After { name: "a".into(), weight: 7 }));
        assert_eq!(codec::decode_known(&new).map(|(value, _)| value), Ok(Before { name: "a".into() }));
    }

    #[test]
    fn unknown_tag_is_skipped() {
        let newest = codec::encode(&Newest { name: "a".into(), is_spare: true, weight: 7 });
        assert_eq!(codec::decode(&newest), Ok(After { name: "a".into(), weight: 7 }));
    }

    #[test]
    fn damaged_section_is_an_error() {
        let cases: [(&str, &[u8]); 4] = [
            ("no count", &[]),
            ("cut value", &[1, 2, 1]),
            ("unreadable value", &[1, 2, 0]),
            ("repeated tag", &[2, 2, 1, 7, 2, 1, 8]),
        ];
        for (case, entries) in cases {
            let payload = [&[1, b'a', 0xee, 0xee, 0xef], entries].concat();
            assert!(codec::decode_known::<After>(&payload).is_err(), "{case}");
        }
    }
}
