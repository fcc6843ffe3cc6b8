//! Formats a Compose document as YAML.

use alloc::format;
use alloc::string::{String, ToString};

use serde_json::Value;

/// The words that some version of YAML reads as null or as a boolean.
const KEYWORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
/// The key whose list of mappings YAML merges, in order.
pub(super) const MERGE: &str = "<<";

/// Formats a document. Each `$` in a value is doubled, so that the parser does not take it for a variable.
#[must_use]
pub fn to_yaml(document: &Value) -> String {
    let mut text = String::new();
    write_block(document, "", "", &mut text);
    text
}

/// Writes a value on lines of its own. The first line begins with `first`, and the others with `indent`.
fn write_block(value: &Value, first: &str, indent: &str, out: &mut String) {
    let deeper = format!("{indent}  ");
    let prefixes = core::iter::once(first).chain(core::iter::repeat(indent));
    match value {
        Value::Object(entries) if !entries.is_empty() => {
            for ((key, value), prefix) in entries.iter().zip(prefixes) {
                let key = if key == MERGE && value.is_array() { key.clone() } else { quote(key) };
                if is_block(value) {
                    out.push_str(&format!("{prefix}{key}:\n"));
                    write_block(value, &deeper, &deeper, out);
                } else {
                    write_block(value, &format!("{prefix}{key}: "), &deeper, out);
                }
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (item, prefix) in items.iter().zip(prefixes) {
                write_block(item, &format!("{prefix}- "), &deeper, out);
            }
        }
        Value::String(text) => out.push_str(&format!("{first}{}\n", quote(&text.replace('$', "$$")))),
        _ => out.push_str(&format!("{first}{value}\n")),
    }
}

fn is_block(value: &Value) -> bool {
    value.as_object().is_some_and(|entries| !entries.is_empty())
        || value.as_array().is_some_and(|items| !items.is_empty())
}

/// Puts a string in quotes, unless it can only be read as a string.
fn quote(text: &str) -> String {
    let is_plain = (text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/') || text.starts_with("./"))
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:@=".contains(c))
        && !text.ends_with(':')
        && !KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_plain {
        return text.to_string();
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            _ if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}') => {
                quoted.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}
