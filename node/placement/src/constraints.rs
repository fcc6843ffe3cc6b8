//! Compiles the constraints of a specification once, to check them against many nodes.
//!
//! Regular expressions run in linear time and have a size limit. An invalid expression matches no node, and a deploy
//! that contains one is refused before it is written.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Ordering;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Constraint, ConstraintOp, NodeHeader, ServiceSpec};
use regex::{Regex, RegexBuilder};

use super::ports::CLUSTER_PORTS;

/// The size limit of a compiled regular expression.
const REGEX_BYTES: usize = 64 << 10;

/// A node attribute that is `true` on every node, because each serves the cluster's Docker socket.
const CLUSTER_SOCKET: &str = "node.cluster_socket";

/// A node attribute that is `true` on every node. The attached runs that 0.5.0 has started require it.
const ATTACH: &str = "node.attach";

/// The constraint that a node serves the cluster's Docker socket. It is part of stored revisions, so a deploy without it
/// would replace their containers.
#[must_use]
pub fn cluster_socket_constraint() -> Constraint {
    Constraint { attribute: CLUSTER_SOCKET.into(), op: ConstraintOp::Equal, value: "true".into() }
}

/// The compiled constraints of a specification.
#[derive(Clone, Debug)]
pub struct ConstraintSet<'a> {
    tests: Vec<(&'a Constraint, Matcher<'a>)>,
}

#[derive(Clone, Debug)]
enum Matcher<'a> {
    Is(&'a str),
    Pattern(Regex),
    OneOf(Vec<&'a str>),
    Version(fn(Ordering) -> bool, &'a str),
    /// The value is invalid, so no node meets the constraint.
    Invalid,
}

impl<'a> ConstraintSet<'a> {
    /// Compiles the constraints on node attributes. [`Homes`](super::Homes) checks the constraints on volumes.
    #[must_use]
    pub fn of(spec: &'a ServiceSpec) -> Self {
        Self::new(&spec.constraints)
    }

    /// Compiles those of these constraints that are on node attributes.
    #[must_use]
    pub fn new(constraints: &'a [Constraint]) -> Self {
        let of_nodes = constraints.iter().filter(|constraint| constraint.data().is_none());
        Self { tests: of_nodes.map(|constraint| (constraint, test(constraint))).collect() }
    }

    /// The first constraint that a node does not meet.
    #[must_use]
    pub fn violated(&self, node: NodeId, header: &NodeHeader) -> Option<&'a Constraint> {
        self.tests.iter().find(|(constraint, test)| !meets(constraint, test, node, header)).map(|(c, _)| *c)
    }
}

/// The error in a constraint's value. None if the value is valid.
#[must_use]
pub fn value_error(constraint: &Constraint) -> Option<String> {
    match constraint.op {
        ConstraintOp::Matches | ConstraintOp::MatchesNot => {
            // The last line of the error has the message; the lines above it only mark the position.
            let last = |e: regex::Error| e.to_string().lines().last().unwrap_or_default().to_string();
            regex(&constraint.value).err().map(last)
        }
        ConstraintOp::Below | ConstraintOp::AtMost | ConstraintOp::Above | ConstraintOp::AtLeast => {
            let is_version = constraint.value.starts_with(|c: char| c.is_ascii_digit());
            (!is_version).then(|| "a version must begin with a digit".to_string())
        }
        ConstraintOp::Equal | ConstraintOp::NotEqual | ConstraintOp::In | ConstraintOp::NotIn => None,
    }
}

fn regex(text: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(text).size_limit(REGEX_BYTES).build()
}

fn test(constraint: &Constraint) -> Matcher<'_> {
    let value = constraint.value.as_str();
    match constraint.op {
        ConstraintOp::Equal | ConstraintOp::NotEqual => Matcher::Is(value),
        ConstraintOp::Matches | ConstraintOp::MatchesNot => regex(value).map_or(Matcher::Invalid, Matcher::Pattern),
        ConstraintOp::In | ConstraintOp::NotIn => Matcher::OneOf(value.split(',').map(str::trim).collect()),
        ConstraintOp::Below => Matcher::Version(Ordering::is_lt, value),
        ConstraintOp::AtMost => Matcher::Version(Ordering::is_le, value),
        ConstraintOp::Above => Matcher::Version(Ordering::is_gt, value),
        ConstraintOp::AtLeast => Matcher::Version(Ordering::is_ge, value),
    }
}

/// True if a node meets a constraint.
fn meets(constraint: &Constraint, test: &Matcher<'_>, node: NodeId, header: &NodeHeader) -> bool {
    if let Some(address) = constraint.address() {
        return header.has_address(address);
    }
    let id = (constraint.attribute == "node.id").then(|| node.to_string());
    allows(constraint.op, test, attribute(&constraint.attribute, id.as_deref(), header))
}

/// The index of the first constraint that contradicts earlier ones on the same attribute, so that no node can meet them
/// all. Among regular expressions and version bounds, only obvious contradictions are found.
#[must_use]
pub fn find_contradiction<'a>(constraints: impl Iterator<Item = &'a Constraint> + Clone) -> Option<usize> {
    constraints.clone().enumerate().position(|(upto, constraint)| {
        let same = || constraints.clone().take(upto + 1).filter(|other| other.attribute == constraint.attribute);
        let is_empty = values(same()).is_some_and(|left| left.is_empty()) || versions_exclude(same());
        // A host can have several addresses, so address constraints never conflict.
        is_empty && constraint.address().is_none()
    })
}

/// The values that the constraints on one attribute allow. None if no constraint lists values.
pub fn values<'a>(constraints: impl Iterator<Item = &'a Constraint> + Clone) -> Option<Vec<&'a str>> {
    let named = |constraint: &'a Constraint| match (constraint.op, test(constraint)) {
        (ConstraintOp::Equal, Matcher::Is(value)) => Some(Vec::from([value])),
        (ConstraintOp::In, Matcher::OneOf(values)) => Some(values),
        _ => None,
    };
    let mut left = constraints.clone().find_map(named)?;
    left.sort_unstable();
    left.dedup();
    for constraint in constraints {
        let test = test(constraint);
        left.retain(|value| allows(constraint.op, &test, Some(value)));
    }
    Some(left)
}

/// True if no version is between the bounds.
fn versions_exclude<'a>(constraints: impl Iterator<Item = &'a Constraint> + Clone) -> bool {
    let bound = |ops: [ConstraintOp; 2]| {
        let bounds = constraints.clone().filter(move |c| ops.contains(&c.op));
        bounds.map(|c| (c.value.as_str(), c.op == ConstraintOp::Above || c.op == ConstraintOp::Below))
    };
    bound([ConstraintOp::AtLeast, ConstraintOp::Above]).any(|(low, above)| {
        bound([ConstraintOp::AtMost, ConstraintOp::Below]).any(|(high, below)| match compare(low, high) {
            Ordering::Less => false,
            Ordering::Equal => above || below,
            Ordering::Greater => true,
        })
    })
}

/// True if a value meets a constraint. A missing label equals nothing, matches nothing and has no version.
fn allows(op: ConstraintOp, test: &Matcher<'_>, actual: Option<&str>) -> bool {
    let holds = match test {
        Matcher::Is(value) => actual == Some(*value),
        Matcher::Pattern(regex) => actual.is_some_and(|actual| regex.is_match(actual)),
        Matcher::OneOf(values) => actual.is_some_and(|actual| values.contains(&actual)),
        Matcher::Version(wanted, value) => actual
            .filter(|actual| actual.starts_with(|c: char| c.is_ascii_digit()))
            .is_some_and(|actual| wanted(compare(actual, value))),
        Matcher::Invalid => return false,
    };
    match op {
        ConstraintOp::NotEqual | ConstraintOp::MatchesNot | ConstraintOp::NotIn => !holds,
        ConstraintOp::Equal
        | ConstraintOp::Matches
        | ConstraintOp::In
        | ConstraintOp::Below
        | ConstraintOp::AtMost
        | ConstraintOp::Above
        | ConstraintOp::AtLeast => holds,
    }
}

/// The value of an attribute on a node.
pub fn attribute<'a>(name: &str, id: Option<&'a str>, header: &'a NodeHeader) -> Option<&'a str> {
    match name {
        "node.hostname" => Some(header.name.as_str()),
        "node.id" => id,
        "node.platform.os" => Some(header.platform.os.as_str()),
        "node.platform.arch" => Some(header.platform.arch.as_str()),
        CLUSTER_PORTS => header.ingress.as_ref().map(|_| "true"),
        CLUSTER_SOCKET | ATTACH => Some("true"),
        other => other.strip_prefix("node.labels.").and_then(|label| header.labels.get(label)).map(String::as_str),
    }
}

/// Compares versions numerically, part by part. A missing part counts as 0, and a `-` suffix marks a pre-release, as in
/// semantic versioning: 1.2-rc1 < 1.2 = 1.2.0 < 1.10.
fn compare(a: &str, b: &str) -> Ordering {
    let split = |text: &str| -> (Vec<u64>, Option<String>) {
        let (numbers, rest) = text.split_once('-').map_or((text, None), |(numbers, rest)| (numbers, Some(rest)));
        let number = |part: &str| {
            let digits = part.bytes().take_while(u8::is_ascii_digit).count();
            part.get(..digits).and_then(|digits| digits.parse().ok()).unwrap_or(0)
        };
        let mut numbers: Vec<u64> = numbers.split('.').map(number).collect();
        while numbers.last() == Some(&0) {
            numbers.pop();
        }
        (numbers, rest.map(ToString::to_string))
    };
    let (a, pre_a) = split(a);
    let (b, pre_b) = split(b);
    a.cmp(&b).then_with(|| match (pre_a, pre_b) {
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
        (Some(a), Some(b)) => a.cmp(&b),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        for (a, b, expected) in [
            ("1.2", "1.10", Ordering::Less),
            ("1.2", "1.2.0", Ordering::Equal),
            ("6.18.5", "5.10", Ordering::Greater),
            ("1.2-rc1", "1.2", Ordering::Less),
            ("1.2-rc1", "1.2-rc2", Ordering::Less),
            ("2", "1.99", Ordering::Greater),
        ] {
            assert_eq!(compare(a, b), expected, "{a} {b}");
            assert_eq!(compare(b, a), expected.reverse(), "{b} {a}");
        }
    }

    #[test]
    fn contradiction_is_found_only_when_no_node_can_match() {
        use ConstraintOp::{Above, AtLeast, AtMost, Below, Equal, In, Matches, NotEqual, NotIn};
        let found = |terms: &[(&str, ConstraintOp, &str)]| {
            let constraint = |(attribute, op, value): &(&str, ConstraintOp, &str)| Constraint {
                attribute: attribute.to_string(),
                op: *op,
                value: value.to_string(),
            };
            let all: Vec<Constraint> = terms.iter().map(constraint).collect();
            find_contradiction(all.iter())
        };
        for never in [
            [("node.id", Equal, "a"), ("node.id", Equal, "b")],
            [("x", Equal, "1"), ("x", NotEqual, "1")],
            [("x", In, "a, b"), ("x", In, "c,d")],
            [("x", In, "a, b"), ("x", NotIn, "b, a, c")],
            [("x", Matches, "^b"), ("x", Equal, "ab")],
            [("x", AtLeast, "2"), ("x", Equal, "1.9")],
            [("x", AtLeast, "2"), ("x", Below, "1.10")],
            [("x", Above, "2"), ("x", AtMost, "2.0")],
        ] {
            assert_eq!(found(&never), Some(1), "{never:?}");
        }
        for some in [
            [("x", Equal, "1"), ("y", NotEqual, "1")],
            [("x", In, "a, b"), ("x", In, "b, c")],
            [("x", AtLeast, "2"), ("x", AtMost, "2.0")],
            [("x", NotEqual, "1"), ("x", NotEqual, "2")],
            [("x", Matches, "^a"), ("x", Matches, "^b|c")],
        ] {
            assert_eq!(found(&some), None, "{some:?}");
        }
    }

    #[test]
    fn invalid_regex_or_version_is_reported() {
        let of = |op, value: &str| {
            value_error(&Constraint { attribute: "node.hostname".to_string(), op, value: value.to_string() })
        };
        assert!(of(ConstraintOp::Matches, "(").is_some());
        assert!(of(ConstraintOp::MatchesNot, "x{1000}{1000}{1000}").is_some());
        assert_eq!(of(ConstraintOp::Matches, "^web-[0-9]+$"), None);
        assert!(of(ConstraintOp::AtLeast, "latest").is_some());
        assert_eq!(of(ConstraintOp::AtLeast, "5.10"), None);
    }
}
