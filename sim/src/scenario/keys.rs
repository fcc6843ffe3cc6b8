//! Detects duplicate keys in a mapping. The YAML loader silently keeps the last one, which would drop a value that the
//! author meant to set.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser};

/// A collection that the parser has entered and not yet left.
enum Open {
    /// A list, with the number of items read so far.
    List(usize),
    /// A mapping, with the line of each key and the key whose value comes next.
    Map(BTreeMap<String, usize>, Option<String>),
}

/// Returns an error message for the first duplicate key. Returns `None` if there is none or the text is not YAML.
pub(super) fn find_duplicate_key(file: &str, text: &str) -> Option<String> {
    let mut open: Vec<Open> = Vec::new();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.ok()?;
        let scalar = match event {
            Event::SequenceStart(..) => {
                open.push(Open::List(0));
                continue;
            }
            Event::MappingStart(..) => {
                open.push(Open::Map(BTreeMap::new(), None));
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                open.pop();
                None
            }
            Event::Scalar(text, ..) => Some(text.into_owned()),
            Event::Alias(_) => None,
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) | Event::DocumentEnd => {
                continue;
            }
        };
        match open.last_mut() {
            None => {}
            Some(Open::List(items)) => *items += 1,
            Some(Open::Map(lines, key)) if key.is_none() => {
                let line = span.start.line();
                let first = scalar.clone().and_then(|name| lines.insert(name, line));
                *key = Some(scalar.unwrap_or_default());
                if let Some(first) = first {
                    let path = path(&open);
                    return Some(format!("{file}:{line}: {path}: duplicate key, first at line {first}; remove one"));
                }
            }
            Some(Open::Map(_, key)) => *key = None,
        }
    }
    None
}

/// Formats the path of the innermost collection as in other error messages: `a[1].b`.
fn path(open: &[Open]) -> String {
    let mut path = String::new();
    for one in open {
        match one {
            Open::List(items) => path.push_str(&format!("[{items}]")),
            Open::Map(_, key) => {
                path.push_str(if path.is_empty() { "" } else { "." });
                path.push_str(key.as_deref().unwrap_or_default());
            }
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_key_is_rejected_with_both_lines() {
        for (text, expected) in [
            ("a: 1\nb: 2\na: 3\n", "x:3: a: duplicate key, first at line 1; "),
            ("a: {b: 3, b: 5}\n", "x:1: a.b: duplicate key, first at line 1; "),
            (
                "a:\n  - {at: 1}\n  - {at: 1,\n     b: {c: 1, \"c\": 2}}\n",
                "x:4: a[1].b.c: duplicate key, first at line 4; ",
            ),
        ] {
            let error = find_duplicate_key("x", text).unwrap_or_default();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
        for text in ["a: {b: 1}\nb: {b: 1}\nc: [b, b, {b: 1}, {b: 1}]\n", "a: &x b\nb: [*x, *x]\n", "", "a: [\n"] {
            assert_eq!(find_duplicate_key("x", text), None, "{text}");
        }
    }
}
