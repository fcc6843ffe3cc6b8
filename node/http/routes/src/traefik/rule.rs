//! Parses a router's rule into pairs of a host name and a path.
//!
//! An unknown matcher counts as true and refuses the rule. The pairs then cover at least the requests of the real rule.

use alloc::string::ToString;
use alloc::vec::Vec;

use crate::route::parse_path;
use crate::{HostName, MAX_ROUTES, PathMatch, Refusal};

/// The deepest nesting of brackets and negations.
const MAX_DEPTH: usize = 16;

/// One alternative of a rule. A missing part matches everything.
#[derive(Clone, Default)]
pub(super) struct Match {
    pub(super) host: Option<HostName>,
    pub(super) path: Option<PathMatch>,
}

pub(super) struct Rule {
    pub(super) matches: Vec<Match>,
    pub(super) refusal: Option<Refusal>,
}

/// Returns `None` for a syntax error, an invalid host name, or too many alternatives.
pub(super) fn parse(text: &str) -> Option<Rule> {
    let mut parser = Parser { rest: text, refusal: None };
    let matches = parser.parse_alternatives(0)?;
    parser.rest.trim().is_empty().then_some(Rule { matches, refusal: parser.refusal })
}

struct Parser<'a> {
    rest: &'a str,
    refusal: Option<Refusal>,
}

impl<'a> Parser<'a> {
    fn accept(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.trim_start().strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn refuse(&mut self, what: &str) -> Match {
        self.refusal.get_or_insert_with(|| Refusal::UnknownMatcher(what.to_string()));
        Match::default()
    }

    fn parse_alternatives(&mut self, depth: usize) -> Option<Vec<Match>> {
        let mut all = self.parse_conjunction(depth)?;
        while all.len() <= MAX_ROUTES && self.accept("||") {
            all.extend(self.parse_conjunction(depth)?);
        }
        (all.len() <= MAX_ROUTES).then_some(all)
    }

    fn parse_conjunction(&mut self, depth: usize) -> Option<Vec<Match>> {
        let mut all = self.parse_operand(depth)?;
        while self.accept("&&") {
            let further = self.parse_operand(depth).filter(|further| all.len() * further.len() <= MAX_ROUTES)?;
            let pairs = all.iter().flat_map(|left| further.iter().map(move |right| (left, right)));
            all = pairs.map(|(left, right)| self.intersect(left.clone(), right.clone())).collect();
        }
        Some(all)
    }

    fn intersect(&mut self, left: Match, right: Match) -> Match {
        if left.host.is_some() && right.host.is_some() || left.path.is_some() && right.path.is_some() {
            self.refuse("&& between two hosts or two paths");
        }
        Match { host: left.host.or(right.host), path: left.path.or(right.path) }
    }

    fn parse_operand(&mut self, depth: usize) -> Option<Vec<Match>> {
        if depth > MAX_DEPTH {
            return None;
        }
        if self.accept("!") {
            self.parse_operand(depth + 1)?;
            return Some([self.refuse("a negation")].into());
        }
        if self.accept("(") {
            let inner = self.parse_alternatives(depth + 1)?;
            return self.accept(")").then_some(inner);
        }
        let (name, rest) = self.rest.split_once('(')?;
        let name =
            Some(name.trim()).filter(|name| !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphabetic()))?;
        self.rest = rest;
        let arguments = self.parse_arguments()?.into_iter();
        let kind = match name.to_ascii_lowercase().as_str() {
            "host" | "hostheader" => {
                return arguments.map(|host| Some(Match { host: Some(HostName::parse(host)?), path: None })).collect();
            }
            "path" => PathMatch::Exact,
            "pathprefix" => PathMatch::Prefix,
            _ => return Some([self.refuse(name)].into()),
        };
        let paths = arguments.map(|text| match parse_path(text) {
            Some(path) => Match { host: None, path: Some(kind(path)) },
            None => self.refuse("a path with a pattern or special characters"),
        });
        Some(paths.collect())
    }

    fn parse_arguments(&mut self) -> Option<Vec<&'a str>> {
        let mut arguments = Vec::new();
        loop {
            let quote = ["`", "\""].into_iter().find(|quote| self.accept(quote))?;
            let (argument, rest) = self.rest.split_once(quote)?;
            self.rest = rest;
            arguments.push(argument);
            if !self.accept(",") {
                return self.accept(")").then_some(arguments);
            }
        }
    }
}
