//! Expands `${V}` by Compose's rules, in the values of a Compose file (never in keys) and in variable files. The values
//! of a variable file may be secrets, so messages never quote them.
//!
//! An empty result is still a string: `replicas: ${N}` with `N` unset is refused as an empty string, not read as
//! absent.

use alloc::format;
use alloc::string::String;

use crate::diagnostic::{Log, Mark};
use crate::tree::{Kind, Node};
use crate::value::quoted;

/// Looks a variable up.
pub(crate) type Variables<'v> = &'v dyn Fn(&str) -> Option<String>;

/// Maximum nesting depth of variables inside defaults.
const MAX_NESTING: usize = 8;
/// Maximum number of bytes that all expansions in a project may produce.
pub(crate) const MAX_EXPANDED: usize = 8 << 20;

const DOLLAR: &str = "write '$$' for a literal dollar sign";

/// Expands the variables in all values of a tree. `budget` is the number of bytes that expansions may still produce.
pub(crate) fn expand_tree(
    node: &mut Node,
    path: &str,
    variables: Variables<'_>,
    budget: &mut usize,
    log: &mut Log<'_>,
) {
    let mut pass = Expander { variables, log, budget: *budget, is_secret: false };
    pass.expand_node(node, path);
    *budget = pass.budget;
}

/// Expands the variables in one value of a variable file. Logs an error and returns `None` if the value is invalid.
pub(crate) fn expand_secret(
    text: &str,
    path: &str,
    mark: Mark,
    variables: Variables<'_>,
    budget: &mut usize,
    log: &mut Log<'_>,
) -> Option<String> {
    let mut pass = Expander { variables, log, budget: *budget, is_secret: true };
    let found = pass.expand_text(text, path, mark);
    *budget = pass.budget;
    found.map_err(|ExpandError { what, remedy }| log.error_and_mute(mark, path, what, remedy)).ok()
}

struct Expander<'v, 'l, 'f> {
    variables: Variables<'v>,
    log: &'l mut Log<'f>,
    budget: usize,
    /// True if messages must not quote the text: what looks like a variable may be part of a password.
    is_secret: bool,
}

/// An error in an expression, with its remedy.
struct ExpandError {
    what: String,
    remedy: String,
}

fn fail<T>(what: impl Into<String>, remedy: impl Into<String>) -> Result<T, ExpandError> {
    Err(ExpandError { what: what.into(), remedy: remedy.into() })
}

impl Expander<'_, '_, '_> {
    /// Expands all values below a node. The depth limit of the tree bounds the recursion.
    fn expand_node(&mut self, node: &mut Node, path: &str) {
        let mark = node.mark;
        match &mut node.kind {
            Kind::List(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    self.expand_node(item, &format!("{path}[{i}]"));
                }
            }
            Kind::Map(entries) => {
                for entry in entries {
                    self.expand_node(&mut entry.value, &format!("{path}.{}", entry.key));
                }
            }
            Kind::Scalar(scalar) if scalar.text.contains('$') => match self.expand_text(&scalar.text, path, mark) {
                Ok(text) => {
                    // An expanded value is a string. Readers of numbers and booleans accept strings too.
                    scalar.plain = false;
                    scalar.text = text;
                }
                Err(ExpandError { what, remedy }) => self.log.error_and_mute(mark, path, what, remedy),
            },
            Kind::Scalar(_) => {}
        }
    }

    fn expand_text(&mut self, text: &str, path: &str, mark: Mark) -> Result<String, ExpandError> {
        let mut rest = text;
        let out = self.expand_template(&mut rest, 0, path, mark)?;
        self.budget = self.budget.saturating_sub(out.len());
        if self.budget == 0 {
            return fail(
                format!("the variables of this file expand to more than {MAX_EXPANDED} bytes"),
                "move large values into files that the service reads",
            );
        }
        Ok(out)
    }

    /// Expands up to the end of the text, or inside braces (`depth > 0`) up to the closing brace.
    fn expand_template(
        &mut self,
        rest: &mut &str,
        depth: usize,
        path: &str,
        mark: Mark,
    ) -> Result<String, ExpandError> {
        let mut out = String::new();
        let mut braces = 0_usize;
        while let Some(c) = rest.chars().next() {
            match c {
                '}' if depth > 0 && braces == 0 => return Ok(out),
                '$' => {
                    *rest = rest.get(1..).unwrap_or_default();
                    let value = self.expand_variable(rest, depth, path, mark)?;
                    out.push_str(&value);
                    if out.len() > MAX_EXPANDED {
                        return fail("this value expands to too many bytes", "shorten the variables");
                    }
                    continue;
                }
                '{' if depth > 0 => braces += 1,
                '}' if depth > 0 => braces -= 1,
                _ => {}
            }
            out.push(c);
            *rest = rest.get(c.len_utf8()..).unwrap_or_default();
        }
        if depth > 0 { fail("a '${' is never closed", "add the missing '}'") } else { Ok(out) }
    }

    /// Expands the expression after a dollar sign.
    fn expand_variable(
        &mut self,
        rest: &mut &str,
        depth: usize,
        path: &str,
        mark: Mark,
    ) -> Result<String, ExpandError> {
        if let Some(after) = rest.strip_prefix('$') {
            *rest = after;
            return Ok("$".into());
        }
        if let Some(inner) = rest.strip_prefix('{') {
            if depth >= MAX_NESTING {
                return fail(format!("variables are nested more than {MAX_NESTING} deep"), "reduce the nesting");
            }
            *rest = inner;
            return self.expand_braced(rest, depth + 1, path, mark);
        }
        let name = take_name(rest);
        if name.is_empty() {
            return Ok("$".into());
        }
        Ok(self.expand_plain(name, path, mark))
    }

    /// Expands the expression after `${`, and consumes the closing brace.
    fn expand_braced(&mut self, rest: &mut &str, depth: usize, path: &str, mark: Mark) -> Result<String, ExpandError> {
        let begin = *rest;
        let name = take_name(rest);
        if name.is_empty() {
            return fail(
                format!("'${{' is not followed by a variable's name in {}", self.quote_expression(begin)),
                DOLLAR,
            );
        }
        if let Some(after) = rest.strip_prefix('}') {
            *rest = after;
            return Ok(self.expand_plain(name, path, mark));
        }
        let (empty_counts, after) = rest.strip_prefix(':').map_or((true, *rest), |after| (false, after));
        let operator = after.chars().next();
        let Some(operator @ ('-' | '?' | '+')) = operator else {
            return fail(
                format!("{} is not a valid variable expression", self.quote_expression(begin)),
                "write ${V}, ${V:-default}, ${V-default}, ${V:?message} or ${V:+replacement}",
            );
        };
        *rest = after.get(1..).unwrap_or_default();
        let set = (self.variables)(name).filter(|value| empty_counts || !value.is_empty());
        let wanted = match operator {
            '+' => set.is_some(),
            _ => set.is_none(),
        };
        let word = if wanted { self.expand_template(rest, depth, path, mark)? } else { skip(rest)? };
        *rest = rest.trim_prefix('}');
        match (operator, set) {
            ('-', Some(value)) | ('?', Some(value)) => Ok(value),
            ('?', None) => {
                let why = if word.is_empty() { String::new() } else { format!(": {word}") };
                fail(format!("the required variable {name} is not set{why}"), format!("set {name} and try again"))
            }
            // `word` is the expansion for `-` with an unset variable, or for `+` with a set one. Otherwise it is empty.
            (_, _) => Ok(word),
        }
    }

    /// Expands `$V` or `${V}`. As in Compose, an unset variable is empty and causes a warning.
    fn expand_plain(&mut self, name: &str, path: &str, mark: Mark) -> String {
        (self.variables)(name).unwrap_or_else(|| {
            let (what, remedy): (String, String) = if self.is_secret {
                ("a variable in this value is not set and counts as empty".into(), DOLLAR.into())
            } else {
                let what = format!("the variable {name} is not set and counts as empty");
                (what, format!("set it, or write ${{{name}:-default}}, or $${name} to expand it in the replica"))
            };
            self.log.warn(mark, path, what, remedy);
            String::new()
        })
    }

    /// Formats the expression after `${` for a message, and hides it if it may be secret.
    fn quote_expression(&self, begin: &str) -> String {
        if self.is_secret { "'${...}'".into() } else { quoted(&format!("${{{begin}")) }
    }
}

/// Skips an unused default or replacement up to its closing brace. Its variables need not be set.
fn skip(rest: &mut &str) -> Result<String, ExpandError> {
    let mut braces = 0_usize;
    for (i, c) in rest.char_indices() {
        match c {
            '}' if braces == 0 => {
                *rest = rest.get(i..).unwrap_or_default();
                return Ok(String::new());
            }
            '}' => braces -= 1,
            '{' => braces += 1,
            _ => {}
        }
    }
    fail("a '${' is never closed", "add the missing '}'")
}

fn take_name<'t>(rest: &mut &'t str) -> &'t str {
    let inner = |(i, c): (usize, char)| c == '_' || c.is_ascii_alphabetic() || (i > 0 && c.is_ascii_digit());
    let end = rest.char_indices().find(|&at| !inner(at)).map_or(rest.len(), |(i, _)| i);
    let (name, after) = rest.split_at_checked(end).unwrap_or((rest, ""));
    *rest = after;
    name
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use crate::tree::Scalar;

    fn expand(text: &str) -> Result<String, String> {
        let variables = |name: &str| match name {
            "V" => Some("v".to_string()),
            "W" => Some("w$X".to_string()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        let mut log = Log::new("f");
        let scalar = Scalar { text: text.to_string(), plain: true };
        let mut node = Node { mark: Mark::start(0), kind: Kind::Scalar(scalar) };
        expand_tree(&mut node, "k", &variables, &mut { MAX_EXPANDED }, &mut log);
        if let Some(diagnostic) = log.finish().0.into_iter().next() {
            return Err(diagnostic.what);
        }
        match node.kind {
            Kind::Scalar(s) => Ok(s.text),
            Kind::List(_) | Kind::Map(_) => Err("no scalar".into()),
        }
    }

    #[test]
    fn expressions_expand_like_compose_or_are_refused() {
        let good: &[(&str, &str)] = &[
            ("a$V.b", "av.b"),
            ("${V}x", "vx"),
            ("$$V", "$V"),
            ("$$$V", "$v"),
            ("$W", "w$X"),
            ("[$NO]", "[]"),
            ("${NO:-d}", "d"),
            ("${NO-d}", "d"),
            ("${EMPTY:-d}", "d"),
            ("${EMPTY-d}", ""),
            ("${V:-d}", "v"),
            ("${NO:-}", ""),
            ("${NO:-a:b/c-d}", "a:b/c-d"),
            ("${NO:-${V}!}", "v!"),
            ("${NO:-${NO2:-deep}}", "deep"),
            ("${NO:-{\"a\":1}}", "{\"a\":1}"),
            ("${V:-${NO:?never asked}}", "v"),
            ("${V:+r}", "r"),
            ("${NO:+r}", ""),
            ("${EMPTY:+r}", ""),
            ("${EMPTY+r}", "r"),
            ("${V:?e}", "v"),
            ("${EMPTY?e}", ""),
            ("ä${V}ö", "ävö"),
            ("$", "$"),
            ("a $1 $(x) ^$V$", "a $1 $(x) ^v$"),
            ("${NO:-$!}", "$!"),
        ];
        for (text, expect) in good {
            assert_eq!(expand(text).as_deref(), Ok(*expect), "{text}");
        }
        let bad: &[(&str, &str)] = &[
            ("${}", "'${' is not followed"),
            ("${1}", "'${' is not followed"),
            ("${V", "not a valid variable expression"),
            ("${V!x}", "not a valid variable expression"),
            ("${V:x}", "not a valid variable expression"),
            ("${NO:-x", "never closed"),
            ("${V:-x", "never closed"),
            ("${NO:?give it}", "the required variable NO is not set: give it"),
            ("${EMPTY:?}", "the required variable EMPTY is not set"),
        ];
        for (text, expect) in bad {
            let what = expand(text).expect_err(text);
            assert!(what.contains(expect), "{text}: {what}");
        }
        let deep = "${A:-".repeat(20) + &"}".repeat(20);
        assert!(expand(&deep).expect_err("too deep").contains("nested"));
    }
}
