//! The building blocks of the scenario format. Each one both reads and writes, so every key is declared once and a
//! written file reads back as the same scenario.

use std::rc::Rc;

use super::yaml::{DefinedNames, Map, Value, document, no_files};

/// The notation of a value of type `T` in a scenario file.
pub(super) trait Syntax<T> {
    fn read(&self, value: &Value<'_>) -> Result<T, String>;

    /// Formats the value as YAML. A mapping omits a key whose text is empty.
    fn write(&self, value: &T) -> String;

    /// Reads the value of `key` in a mapping.
    fn take(&self, map: &mut Map<'_>, key: &'static str) -> Result<T, String> {
        self.read(&map.require(key)?)
    }

    /// Reads a text that holds only this value. `place` stands in for the file name in error messages.
    fn read_text(&self, place: &str, text: &str) -> Result<T, String> {
        self.read(&Value::root(place, text, &document(place, text)?, &no_files))
    }
}

/// A single value, such as `5s`.
pub(super) struct Scalar<T> {
    pub(super) parse: fn(&str) -> Option<T>,
    pub(super) format: fn(&T) -> String,
    /// The error message for a text that does not parse.
    pub(super) error: &'static str,
}

impl<T> Syntax<T> for Scalar<T> {
    fn read(&self, value: &Value<'_>) -> Result<T, String> {
        (self.parse)(&value.text()?).ok_or_else(|| value.error(self.error))
    }

    fn write(&self, value: &T) -> String {
        (self.format)(value)
    }
}

/// A value with a notation of its own.
pub(super) struct Custom<T> {
    pub(super) read: fn(&Value<'_>) -> Result<T, String>,
    pub(super) write: fn(&T) -> String,
}

impl<T> Syntax<T> for Custom<T> {
    fn read(&self, value: &Value<'_>) -> Result<T, String> {
        (self.read)(value)
    }

    fn write(&self, value: &T) -> String {
        (self.write)(value)
    }
}

/// One of two or more keywords.
pub(super) struct Words<T: 'static>(pub(super) &'static [(&'static str, T)]);

impl<T: Copy + PartialEq> Syntax<T> for Words<T> {
    fn read(&self, value: &Value<'_>) -> Result<T, String> {
        let text = value.text()?;
        if let Some((_, meaning)) = self.0.iter().find(|(word, _)| *word == text) {
            return Ok(*meaning);
        }
        let mut words: Vec<&str> = self.0.iter().map(|(word, _)| *word).collect();
        let last = words.pop().unwrap_or_default();
        Err(value.error(&format!("must be {} or {last}", words.join(", "))))
    }

    fn write(&self, value: &T) -> String {
        self.0.iter().find(|(_, meaning)| meaning == value).map(|(word, _)| (*word).to_owned()).unwrap_or_default()
    }
}

/// A value that must meet a condition, with the error message for one that does not.
pub(super) struct Checked<'s, T>(pub(super) &'s dyn Syntax<T>, pub(super) fn(&T) -> bool, pub(super) &'static str);

impl<T> Syntax<T> for Checked<'_, T> {
    fn read(&self, value: &Value<'_>) -> Result<T, String> {
        let Self(syntax, is_valid, error) = self;
        Some(syntax.read(value)?).filter(is_valid).ok_or_else(|| value.error(error))
    }

    fn write(&self, value: &T) -> String {
        self.0.write(value)
    }
}

/// The value of a key that may be absent.
pub(super) struct Maybe<'s, T>(pub(super) &'s dyn Syntax<T>);

impl<T> Syntax<Option<T>> for Maybe<'_, T> {
    fn read(&self, value: &Value<'_>) -> Result<Option<T>, String> {
        self.0.read(value).map(Some)
    }

    fn write(&self, value: &Option<T>) -> String {
        value.as_ref().map(|value| self.0.write(value)).unwrap_or_default()
    }

    fn take(&self, map: &mut Map<'_>, key: &'static str) -> Result<Option<T>, String> {
        map.take(key).map_or(Ok(None), |value| self.read(&value))
    }
}

/// A list, written on one line.
pub(super) struct List<'s, T>(pub(super) &'s dyn Syntax<T>);

impl<T> Syntax<Vec<T>> for List<'_, T> {
    fn read(&self, value: &Value<'_>) -> Result<Vec<T>, String> {
        value.items()?.iter().map(|item| self.0.read(item)).collect()
    }

    fn write(&self, items: &Vec<T>) -> String {
        format!("[{}]", items.iter().map(|item| self.0.write(item)).collect::<Vec<_>>().join(", "))
    }
}

/// Formats the value of a top-level key as a list with one item on each line.
pub(super) fn block_list(items: impl Iterator<Item = String>) -> String {
    let lines: String = items.map(|item| "\n  - ".to_owned() + &item).collect();
    if lines.is_empty() { "[]".to_owned() } else { lines }
}

/// Formats a mapping on one line. It omits the keys whose text is empty.
pub(super) fn flow_mapping(entries: &[(impl AsRef<str>, String)]) -> String {
    let present = entries.iter().filter(|(_, text)| !text.is_empty());
    format!("{{{}}}", present.map(|(key, text)| format!("{}: {text}", key.as_ref())).collect::<Vec<_>>().join(", "))
}

/// A mapping with fixed keys.
pub(super) struct Mapping<T> {
    /// Holds the defaults of the keys. Reading starts from a copy of it.
    pub(super) defaults: T,
    /// Declares the keys of a value, in the order in which they are read and written. It also gets the defaults.
    pub(super) keys: fn(&mut T, &T, &mut Keys<'_>),
}

impl<T: Clone> Mapping<T> {
    /// Returns the keys to write, each with its text.
    pub(super) fn entries(&self, value: &T) -> Vec<(&'static str, String)> {
        let mut keys = Keys::default();
        (self.keys)(&mut value.clone(), &self.defaults, &mut keys);
        keys.written
    }
}

impl<T: Clone> Syntax<T> for Mapping<T> {
    fn read(&self, value: &Value<'_>) -> Result<T, String> {
        let mut result = self.defaults.clone();
        let mut keys = Keys { source: Some(value.map()?), ..Keys::default() };
        (self.keys)(&mut result, &self.defaults, &mut keys);
        // An unknown key is reported first: it may be the misspelling of a missing one.
        if let Some(map) = &keys.source {
            map.reject_unknown(keys.hint)?;
        }
        keys.error.map_or(Ok(result), Err)
    }

    fn write(&self, value: &T) -> String {
        flow_mapping(&self.entries(value))
    }
}

/// Visits the keys of a [`Mapping`], to read or to write them. After an error it only collects the known keys.
#[derive(Default)]
pub(super) struct Keys<'a> {
    /// The mapping to read. `None` when writing.
    source: Option<Map<'a>>,
    error: Option<String>,
    written: Vec<(&'static str, String)>,
    /// Follows the list of known keys in the message about an unknown one.
    pub(super) hint: &'static str,
}

impl<'a> Keys<'a> {
    /// Declares a key that a file must have.
    pub(super) fn required<T>(&mut self, key: &'static str, field: &mut T, syntax: &dyn Syntax<T>) {
        if let Some(map) = &mut self.source
            && let Err(missing) = map.require(key)
        {
            self.error.get_or_insert(missing);
        }
        self.always(key, field, syntax);
    }

    /// Declares a key that a file may omit, and that is always written.
    pub(super) fn always<T>(&mut self, key: &'static str, field: &mut T, syntax: &dyn Syntax<T>) {
        self.on_read(key, &mut |value| syntax.read(value).map(|read| *field = read));
        self.on_write(key, &|| syntax.write(field));
    }

    /// Declares a key that a file may omit, and that is written only if it differs from its default.
    pub(super) fn optional<T: PartialEq>(
        &mut self,
        key: &'static str,
        field: &mut T,
        default: &T,
        syntax: &dyn Syntax<T>,
    ) {
        if self.source.is_some() || field != default {
            self.always(key, field, syntax);
        }
    }

    /// Declares a key whose absence means `None`.
    pub(super) fn maybe<T>(&mut self, key: &'static str, field: &mut Option<T>, syntax: &dyn Syntax<T>) {
        self.always(key, field, &Maybe(syntax));
    }

    /// Reports an error at `key` if the file has that key and `is_valid` is false.
    pub(super) fn check(&mut self, key: &'static str, is_valid: bool, error: &str) {
        self.on_read(key, &mut |value| if is_valid { Ok(()) } else { Err(value.error(error)) });
    }

    /// Calls `read` with the value of `key`, if the file has that key and no error so far.
    pub(super) fn on_read(&mut self, key: &'static str, read: &mut dyn FnMut(&Value<'a>) -> Result<(), String>) {
        if let Some(value) = self.source.as_mut().and_then(|map| map.take(key))
            && self.error.is_none()
        {
            self.error = read(&value).err();
        }
    }

    /// Writes `key`, unless its text is empty. Does nothing when reading.
    pub(super) fn on_write(&mut self, key: &'static str, write: &dyn Fn() -> String) {
        if self.source.is_none() {
            self.written.extend(Some((key, write())).filter(|(_, text)| !text.is_empty()));
        }
    }

    /// True if the file that is being read has this key.
    pub(super) fn has(&self, key: &str) -> bool {
        self.source.as_ref().is_some_and(|map| map.value.has(key))
    }

    /// Sets the names that the following keys may refer to.
    pub(super) fn define(&mut self, names: impl FnOnce() -> DefinedNames) {
        if let Some(map) = self.source.as_mut().filter(|_| self.error.is_none()) {
            map.value.names = Rc::new(names());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::notation::U32;
    use super::*;

    const COLOUR: Words<u8> = Words(&[("red", 0), ("green", 1), ("blue", 2)]);

    #[derive(Clone, PartialEq, Debug, Default)]
    struct Example {
        size: u32,
        colour: u8,
        parts: Option<Vec<u32>>,
    }

    fn example() -> Mapping<Example> {
        Mapping {
            defaults: Example { colour: 1, ..Example::default() },
            keys: |example, defaults, keys| {
                keys.required("size", &mut example.size, &U32);
                keys.optional("colour", &mut example.colour, &defaults.colour, &COLOUR);
                keys.maybe("parts", &mut example.parts, &List(&U32));
                keys.check("parts", example.size > 0, "needs a size");
            },
        }
    }

    #[test]
    fn mapping_is_written_in_declared_order_without_defaults() -> Result<(), String> {
        for (text, written) in [
            ("{size: 0x10, colour: green}", "{size: 16}"),
            ("{parts: [+1, 02], colour: red, size: 3}", "{size: 3, colour: red, parts: [1, 2]}"),
        ] {
            assert_eq!(example().write(&example().read_text("x", text)?), written);
        }
        Ok(())
    }

    #[test]
    fn mapping_reports_an_unknown_key_before_any_other_error() {
        for (text, expected) in [
            ("{colour: pink, sise: 1}", ".sise: is not known; keys here are size, colour, parts"),
            ("{colour: pink}", ".size: is missing; a scenario needs it"),
            ("{size: 1, colour: pink}", ".colour: must be red, green or blue"),
            ("{size: 0, parts: []}", ".parts: needs a size"),
        ] {
            assert_eq!(example().read_text("x", text), Err(format!("x:1: {text}{expected}")));
        }
    }
}
