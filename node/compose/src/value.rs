//! Typed reading of the tree. On a mismatch, each reader logs what it expected and what it found.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::diagnostic::{Log, Mark};
use crate::tree::{Kind, Node};

/// A value of the document and its path.
#[derive(Clone, Debug)]
pub(crate) struct Value<'t> {
    pub(crate) path: String,
    pub(crate) node: &'t Node,
}

/// The position and path of a value, kept for later messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    pub(crate) mark: Mark,
    pub(crate) path: String,
}

/// A key of a mapping and its value.
#[derive(Clone, Debug)]
pub(crate) struct Member<'t> {
    pub(crate) name: &'t str,
    /// The position of the key.
    pub(crate) mark: Mark,
    pub(crate) value: Value<'t>,
}

/// The type of a scalar in YAML's core schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScalarType {
    Null,
    Bool(bool),
    Number,
    Text,
}

/// Returns the type of a scalar. `plain` is true if it is neither quoted nor a block.
pub(crate) fn scalar_type(text: &str, plain: bool) -> ScalarType {
    if !plain {
        return ScalarType::Text;
    }
    match text {
        "" | "~" | "null" | "Null" | "NULL" => ScalarType::Null,
        "true" | "True" | "TRUE" => ScalarType::Bool(true),
        "false" | "False" | "FALSE" => ScalarType::Bool(false),
        _ if is_number(text) => ScalarType::Number,
        _ => ScalarType::Text,
    }
}

fn is_number(text: &str) -> bool {
    let digits = |t: &str| !t.is_empty() && t.bytes().all(|b| b.is_ascii_digit());
    if let Some(hex) = text.strip_prefix("0x") {
        return !hex.is_empty() && hex.bytes().all(|b| b.is_ascii_hexdigit());
    }
    if let Some(octal) = text.strip_prefix("0o") {
        return digits(octal);
    }
    let unsigned = text.trim_prefix(['+', '-']);
    if matches!(unsigned, ".inf" | ".Inf" | ".INF") || matches!(text, ".nan" | ".NaN" | ".NAN") {
        return true;
    }
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).map_or((unsigned, None), |(m, e)| (m, Some(e)));
    let mantissa_ok = match mantissa.split_once('.') {
        None => digits(mantissa),
        Some((whole, "")) => digits(whole),
        Some((whole, fraction)) => (whole.is_empty() || digits(whole)) && digits(fraction),
    };
    mantissa_ok && exponent.is_none_or(|e| digits(e.trim_prefix(['+', '-'])))
}

/// Maximum number of characters of a value that a message quotes.
const MAX_QUOTED: usize = 60;

/// Quotes a text for a message. Truncates a long text, and escapes control characters.
pub(crate) fn quoted(text: &str) -> String {
    let mut short: String = text.chars().take(MAX_QUOTED).flat_map(char::escape_debug).collect();
    if text.chars().nth(MAX_QUOTED).is_some() {
        short.push('…');
    }
    format!("\"{short}\"")
}

impl<'t> Value<'t> {
    pub(crate) const fn new(path: String, node: &'t Node) -> Self {
        Self { path, node }
    }

    pub(crate) const fn mark(&self) -> Mark {
        self.node.mark
    }

    /// The position and path of this value.
    pub(crate) fn place(&self) -> Place {
        Place { mark: self.node.mark, path: self.path.clone() }
    }

    /// Records an error at this value.
    pub(crate) fn error(&self, log: &mut Log<'_>, what: impl Into<String>, remedy: impl Into<String>) {
        log.error(self.node.mark, &self.path, what, remedy);
    }

    /// Records a warning at this value, unless the same warning occurs at an earlier position.
    pub(crate) fn warn_once(&self, log: &mut Log<'_>, what: impl Into<String>, remedy: impl Into<String>) {
        log.warn_once(self.node.mark, &self.path, what, remedy);
    }

    /// True for a null value: `key:` or `key: null`.
    pub(crate) fn is_null(&self) -> bool {
        self.node.is_null()
    }

    /// Describes this value for a message, as in "the number 5".
    pub(crate) fn describe(&self) -> String {
        match &self.node.kind {
            Kind::List(_) => "a list".into(),
            Kind::Map(_) => "a mapping".into(),
            Kind::Scalar(s) => match scalar_type(&s.text, s.plain) {
                ScalarType::Null => "nothing".into(),
                ScalarType::Bool(b) => format!("the boolean {b}"),
                ScalarType::Number => format!("the number {}", s.text),
                ScalarType::Text if s.text.is_empty() => "an empty string".into(),
                ScalarType::Text => format!("the string {}", quoted(&s.text)),
            },
        }
    }

    /// Records an "expected ..., found ..." error at this value.
    pub(crate) fn type_error(&self, log: &mut Log<'_>, expected: &str, remedy: impl Into<String>) {
        self.error(log, format!("expected {expected}, found {}", self.describe()), remedy);
    }

    /// Reads the text of a non-null scalar of any type.
    pub(crate) fn scalar(&self, log: &mut Log<'_>, expected: &str, remedy: &str) -> Option<&'t str> {
        match &self.node.kind {
            Kind::Scalar(s) if !self.is_null() => self.without_nul(log, &s.text),
            Kind::Scalar(_) | Kind::List(_) | Kind::Map(_) => {
                self.type_error(log, expected, remedy);
                None
            }
        }
    }

    /// Reads a string. As in Compose, a number or a boolean counts as a string only if it is quoted.
    pub(crate) fn text(&self, log: &mut Log<'_>, remedy: &str) -> Option<&'t str> {
        let Kind::Scalar(s) = &self.node.kind else {
            self.type_error(log, "a string", remedy);
            return None;
        };
        match scalar_type(&s.text, s.plain) {
            ScalarType::Text => self.without_nul(log, &s.text),
            ScalarType::Number | ScalarType::Bool(_) => {
                self.type_error(log, "a string", format!("put it in quotes: \"{}\"", s.text));
                None
            }
            ScalarType::Null => {
                self.type_error(log, "a string", remedy);
                None
            }
        }
    }

    /// Refuses a text that contains NUL, which no argument, variable or path can hold.
    fn without_nul(&self, log: &mut Log<'_>, text: &'t str) -> Option<&'t str> {
        if text.contains('\0') {
            self.error(log, "the string contains a NUL character", "remove it");
            return None;
        }
        Some(text)
    }

    /// Reads a whole number from `least` to `most`, quoted or not.
    pub(crate) fn number(&self, log: &mut Log<'_>, least: u32, most: u32) -> Option<u32> {
        let remedy = format!("write a number from {least} to {most}");
        let expected = "a whole number";
        let text = self.scalar(log, expected, &remedy)?;
        let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        if !digits {
            self.type_error(log, expected, remedy);
            return None;
        }
        match text.parse::<u32>() {
            Ok(n) if (least..=most).contains(&n) => Some(n),
            Ok(_) | Err(_) => {
                self.error(log, format!("{text} is not between {least} and {most}"), remedy);
                None
            }
        }
    }

    /// Reads a boolean, quoted or not. Also accepts the YAML 1.1 spellings, such as `yes` and `off`.
    pub(crate) fn boolean(&self, log: &mut Log<'_>) -> Option<bool> {
        match self.node.text().to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => {
                self.type_error(log, "a boolean", "write true or false");
                None
            }
        }
    }

    /// Reads the items of a list.
    pub(crate) fn list(&self, log: &mut Log<'_>, remedy: &str) -> Option<Vec<Self>> {
        let Kind::List(items) = &self.node.kind else {
            self.type_error(log, "a list", remedy);
            return None;
        };
        Some(self.items(items))
    }

    /// Wraps the items of this list as values with their paths.
    pub(crate) fn items(&self, items: &'t [Node]) -> Vec<Self> {
        items.iter().enumerate().map(|(i, node)| Self::new(format!("{}[{i}]", self.path), node)).collect()
    }

    /// Reads the entries of a mapping, without checking its keys against a table.
    pub(crate) fn map(&self, log: &mut Log<'_>, remedy: &str) -> Option<Vec<Member<'t>>> {
        let Kind::Map(entries) = &self.node.kind else {
            self.type_error(log, "a mapping", remedy);
            return None;
        };
        let path = |key: &str| {
            if self.path.is_empty() { key.to_string() } else { format!("{}.{key}", self.path) }
        };
        Some(
            entries
                .iter()
                .map(|e| Member { name: &e.key, mark: e.mark, value: Value::new(path(&e.key), &e.value) })
                .collect(),
        )
    }
}
