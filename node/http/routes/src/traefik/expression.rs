//! Translates a regular expression from Go's syntax into that of the crate `regex`.
//!
//! | written | in Go | in `regex` |
//! |---|---|---|
//! | `[\w-.]`, `[[]`, `[a&&b]`, `[+--]` | characters and ranges | errors, or operations on sets |
//! | `{id}`, `a{,2}`, `\<` | text | errors, or the start of a word |
//! | `\Q.\E`, `\056` | quoted text, an octal code | errors |
//! | `\d`, `\s`, `\w`, `\b` | ASCII | Unicode |

use alloc::format;
use alloc::string::{String, ToString};

/// Returns `None` for some invalid expressions. The compiler finds the others.
pub(super) fn translate(pattern: &str) -> Option<String> {
    let mut reader = Reader { rest: pattern };
    let mut translated = String::new();
    while let Some(next) = reader.take() {
        match next {
            '\\' if reader.accept("Q") => translated += &regex::escape(reader.take_until(r"\E")),
            '\\' => translated += &reader.read_escape()?,
            '[' => translated += &reader.read_class()?,
            '{' if !reader.is_at_counts() => translated += r"\{",
            _ => translated.push(next),
        }
    }
    Some(translated)
}

struct Reader<'a> {
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn take(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let next = characters.next();
        self.rest = characters.as_str();
        next
    }

    fn accept(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    /// Takes the text before `end`, or else all text.
    fn take_until(&mut self, end: &str) -> &'a str {
        let (text, rest) = self.rest.split_once(end).unwrap_or((self.rest, ""));
        self.rest = rest;
        text
    }

    /// True before `2}`, `2,}` or `2,5}`.
    fn is_at_counts(&self) -> bool {
        let is_digit = |it: char| it.is_ascii_digit();
        let after_first = self.rest.trim_start_matches(is_digit);
        let after_both = after_first.trim_prefix(',').trim_start_matches(is_digit);
        self.rest.starts_with(is_digit) && after_both.starts_with('}')
    }

    /// Reads what follows a backslash.
    fn read_escape(&mut self) -> Option<String> {
        let octal_digits = self.rest.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
        if octal_digits > 1 || self.rest.starts_with('0') {
            let (digits, rest) = self.rest.split_at(octal_digits);
            self.rest = rest;
            return Some(format!(r"\x{{{:x}}}", u32::from_str_radix(digits, 8).ok()?));
        }
        let letter = self.take()?;
        let negation = if letter.is_ascii_uppercase() { "^" } else { "" };
        Some(match letter {
            'd' | 'D' => format!("[{negation}0-9]"),
            's' | 'S' => format!(r"[{negation}\t\n\f\r ]"),
            'w' | 'W' => format!("[{negation}0-9A-Za-z_]"),
            'b' | 'B' => format!(r"(?-u:\{letter})"),
            'x' | 'p' | 'P' if self.accept("{") => format!(r"\{letter}{{{}}}", self.take_until("}")),
            'x' => format!(r"\x{}{}", self.take()?, self.take()?),
            '<' | '>' => letter.to_string(),
            _ => format!(r"\{letter}"),
        })
    }

    /// Reads what follows an opening bracket. The first member may be a closing one.
    fn read_class(&mut self) -> Option<String> {
        let mut class = String::from(if self.accept("^") { "[^" } else { "[" });
        loop {
            let member = self.read_member()?;
            class += &member;
            let is_character = !member.starts_with('[');
            if is_character && !self.rest.starts_with("-]") && self.accept("-") {
                class.push('-');
                class += &self.read_member().filter(|last| !last.starts_with('['))?;
            }
            if self.accept("]") {
                return Some(class + "]");
            }
        }
    }

    /// Reads one character of a class, or a set such as `\d` or `[:alpha:]`. A set is returned in brackets.
    fn read_member(&mut self) -> Option<String> {
        match self.take()? {
            '[' if self.is_at_set_name() => Some(format!("[{}]", self.take_until("]"))),
            '\\' if self.rest.starts_with(['b', 'B']) => None,
            '\\' => self.read_escape(),
            other => Some(format!(r"\x{{{:x}}}", u32::from(other))),
        }
    }

    /// True before `:alpha:]` or `:^alpha:]`.
    fn is_at_set_name(&self) -> bool {
        let Some(name) = self.rest.strip_prefix(':') else { return false };
        name.trim_start_matches(|it: char| it.is_ascii_lowercase() || it == '^').starts_with(":]")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use regex::Regex;

    use super::*;

    fn compile(pattern: &str) -> Option<Regex> {
        Regex::new(&translate(pattern)?).ok()
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_text_is_read_without_a_panic_and_is_literal_when_quoted(text in r"[\[\]\\{}^:,Qxpwb07é-]{0,12}") {
            let _may_be_invalid = compile(&text);
            let quoted = format!(r"^\Q{text}\E$");
            prop_assert!(compile(&quoted).unwrap().is_match(&text));
        }

        #[test]
        fn class_has_exactly_its_members(members in r"\]?[\[a&~|é]{1,6}-?", probe in r"[\[\]ab&~|é-]") {
            let class = format!("[{members}]");
            prop_assert_eq!(compile(&class).unwrap().is_match(&probe), members.contains(&probe));
        }

        #[test]
        fn syntax_that_both_share_keeps_its_meaning(
            pattern in r"((a|\.|\\[dDwsS.]|\\x61|\(a\|1\)|\[\^?(a-c|\\d|\\W|\[:alpha:\]){1,2}\])([*+?]|\{1,2\})?){1,3}",
            text in "[abZ1. /]{0,12}",
        ) {
            let [own, plain] = [compile(&pattern).unwrap(), Regex::new(&pattern).unwrap()];
            prop_assert_eq!(own.replace_all(&text, "_"), plain.replace_all(&text, "_"));
        }
    }
}
