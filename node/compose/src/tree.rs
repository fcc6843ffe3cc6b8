//! Parses YAML into a tree of bounded size, with positions, and with anchors and merge keys resolved.
//!
//! The builder uses an explicit stack, so deep nesting costs no call stack. An alias is charged to the size budget
//! *before* it is copied, so a file whose aliases would expand to gigabytes is refused early.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span, Tag};

use crate::diagnostic::{Diagnostic, Log, Mark};
use crate::layout::{self, LineShifts};
use crate::resets::{MergeTag, Resets, Shape, Tagged};
use crate::value::{ScalarType, scalar_type};

/// Maximum size of one file in bytes. Real Compose files have at most about 60 KiB.
pub(crate) const MAX_TEXT: usize = 1 << 20;
/// Maximum nesting depth. Compose itself needs 8.
pub(crate) const MAX_DEPTH: usize = 64;
/// Maximum number of tree nodes in all files of a project, including copies made by aliases and `extends`.
pub(crate) const MAX_NODES: usize = 100_000;
/// Maximum length of a key in bytes. A key is repeated in the path of every value below it.
pub(crate) const MAX_KEY: usize = 256;
/// Maximum total size in bytes of the scalars in all files of a project, including copies.
pub(crate) const MAX_BYTES: usize = 8 << 20;

/// The remedy for a file that exceeds the size budget.
pub(crate) const TOO_MUCH: &str = "use fewer or smaller anchors, or split the file into several stacks";

/// A value and its position.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) mark: Mark,
    /// The content.
    pub kind: Kind,
}

/// The content of a node.
#[derive(Clone, Debug)]
pub enum Kind {
    /// A single value.
    Scalar(Scalar),
    /// A sequence.
    List(Vec<Node>),
    /// A mapping, in the order of the file.
    Map(Vec<Entry>),
}

/// A scalar as written. The reader of each key decides its type.
#[derive(Clone, Debug)]
pub struct Scalar {
    pub(crate) text: String,
    /// True if it is neither quoted nor a block. Only a plain scalar can be null, a number or a boolean.
    pub(crate) plain: bool,
}

/// One key of a mapping.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The text of the key.
    pub key: String,
    pub(crate) mark: Mark,
    /// The value of the key.
    pub value: Node,
}

/// One YAML document of a file.
pub(crate) struct Document {
    pub(crate) root: Node,
    pub(crate) resets: Resets,
}

impl Node {
    /// The text of a scalar; empty for anything else.
    #[must_use]
    pub fn text(&self) -> &str {
        match &self.kind {
            Kind::Scalar(scalar) => &scalar.text,
            Kind::List(_) | Kind::Map(_) => "",
        }
    }

    /// True for a null value: `key:` or `key: null`.
    #[must_use]
    pub fn is_null(&self) -> bool {
        matches!(&self.kind, Kind::Scalar(s) if scalar_type(&s.text, s.plain) == ScalarType::Null)
    }

    /// The value of `true` or `false`, unless it is quoted.
    #[must_use]
    pub fn boolean(&self) -> Option<bool> {
        let Kind::Scalar(scalar) = &self.kind else { return None };
        let ScalarType::Bool(value) = scalar_type(&scalar.text, scalar.plain) else { return None };
        Some(value)
    }

    /// The value of a decimal, hexadecimal or octal integer, unless it is quoted.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        let Kind::Scalar(Scalar { text, plain: true }) = &self.kind else { return None };
        match text.split_at_checked(2) {
            Some(("0x", digits)) => i64::from_str_radix(digits, 16).ok(),
            Some(("0o", digits)) => i64::from_str_radix(digits, 8).ok(),
            _ => text.parse().ok(),
        }
    }

    /// The line on which the value starts, from 1.
    #[must_use]
    pub const fn line(&self) -> u32 {
        self.mark.line
    }

    /// The value of a key of this mapping, unless it is absent or null.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|entry| entry.key == key).map(|entry| &entry.value).filter(|value| !value.is_null())
    }

    /// The entries of a mapping; empty for any other node.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        match &self.kind {
            Kind::Map(entries) => entries,
            Kind::Scalar(_) | Kind::List(_) => &[],
        }
    }

    /// The mutable entries of a mapping; empty for any other node.
    pub(crate) fn entries_mut(&mut self) -> &mut [Entry] {
        match &mut self.kind {
            Kind::Map(entries) => entries,
            Kind::Scalar(_) | Kind::List(_) => &mut [],
        }
    }

    /// Removes a key from this mapping and returns its entry.
    pub(crate) fn take(&mut self, key: &str) -> Option<Entry> {
        let Kind::Map(entries) = &mut self.kind else { return None };
        let at = entries.iter().position(|entry| entry.key == key)?;
        Some(entries.remove(at))
    }
}

/// The size of a subtree, which a copy charges to the budget.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    nodes: usize,
    bytes: usize,
    depth: usize,
}

impl Cost {
    /// The cost of a text that has one value per line.
    pub(crate) fn of_text(text: &str) -> Self {
        Self { nodes: text.lines().count(), bytes: text.len(), depth: 0 }
    }

    /// The cost of a text that is kept as one value.
    pub(crate) const fn of_value(text: &str) -> Self {
        Self { nodes: 1, bytes: text.len(), depth: 0 }
    }
}

/// The part of the size budget that the files of a project have used so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct SizeBudget {
    /// True for a file that is not a Compose file. Only its depth is limited.
    is_unlimited: bool,
    nodes: usize,
    bytes: usize,
}

impl SizeBudget {
    /// Adds a cost. Returns an error message if a limit is exceeded.
    pub(crate) fn charge(&mut self, cost: Cost) -> Result<(), String> {
        if self.is_unlimited {
            return Ok(());
        }
        self.nodes = self.nodes.saturating_add(cost.nodes);
        self.bytes = self.bytes.saturating_add(cost.bytes);
        if self.nodes > MAX_NODES {
            return Err(format!("the file holds more than {MAX_NODES} values, including referenced files"));
        }
        if self.bytes > MAX_BYTES {
            return Err(format!("the values of the file exceed {MAX_BYTES} bytes, including referenced files"));
        }
        Ok(())
    }
}

/// Computes the cost of copying a node.
pub(crate) fn cost(node: &Node) -> Cost {
    let add = |sum: Cost, part: Cost| Cost {
        nodes: sum.nodes + part.nodes,
        bytes: sum.bytes + part.bytes,
        depth: sum.depth.max(part.depth),
    };
    let inner = match &node.kind {
        Kind::Scalar(scalar) => Cost { bytes: scalar.text.len(), ..Cost::default() },
        Kind::List(items) => items.iter().map(cost).fold(Cost::default(), add),
        Kind::Map(entries) => entries
            .iter()
            .map(|e| {
                let value = cost(&e.value);
                Cost { bytes: value.bytes + e.key.len(), ..value }
            })
            .fold(Cost::default(), add),
    };
    Cost { nodes: inner.nodes + 1, bytes: inner.bytes, depth: inner.depth + 1 }
}

/// A collection that is not closed yet.
enum Open {
    List { mark: Mark, anchor: usize, items: Vec<Node> },
    Map(OpenMap),
}

/// A mapping that is not closed yet.
struct OpenMap {
    mark: Mark,
    anchor: usize,
    entries: Vec<Entry>,
    /// The position of the first occurrence of each key.
    seen: BTreeMap<String, Mark>,
    merges: Vec<(Mark, Node)>,
    key: Option<Key>,
}

/// A key whose value has not been read yet.
struct Key {
    text: String,
    mark: Mark,
    plain: bool,
}

/// Parsing cannot continue. The error is already in the log.
struct Stop;

/// A syntax error from the YAML scanner, with its position.
struct SyntaxError {
    mark: Mark,
    path: String,
    what: String,
}

struct Builder<'l, 'f> {
    file: u32,
    moved: LineShifts,
    budget: &'l mut SizeBudget,
    log: &'l mut Log<'f>,
    stack: Vec<Open>,
    anchors: BTreeMap<usize, Node>,
    tagged: Tagged,
    roots: Vec<Node>,
}

/// Parses the documents of a file. An empty file has one null document. Logs an error and returns `None` on failure.
pub(crate) fn read(text: &str, file: u32, budget: &mut SizeBudget, log: &mut Log<'_>) -> Option<Vec<Document>> {
    if text.len() > MAX_TEXT {
        let what = format!("the file has {} bytes, and the limit is {MAX_TEXT}", text.len());
        log.error(Mark::start(file), "", what, "split it into several stacks");
        return None;
    }
    let (roots, tagged) = read_roots(text, file, budget, log)?;
    Some(roots.into_iter().map(|mut root| Document { resets: Resets::extract(&mut root, &tagged), root }).collect())
}

/// Parses the documents of a YAML file that is not a Compose file, such as a scenario of the simulator. Its size is not
/// limited, and `!reset` has no effect. An empty file has one null document.
///
/// # Errors
/// Returns the first problem: invalid YAML, a duplicate key, or too deep nesting.
pub fn parse_documents(file: &str, text: &str) -> Result<Vec<Node>, Diagnostic> {
    let mut log = Log::new(file);
    let found = read_roots(text, 0, &mut SizeBudget { is_unlimited: true, ..SizeBudget::default() }, &mut log);
    let (errors, _warnings) = log.finish();
    errors.into_iter().next().map_or_else(|| Ok(found.unwrap_or_default().0), Err)
}

/// Parses the root of each document, and the merge tags in them. Logs an error and returns `None` on failure.
fn read_roots(text: &str, file: u32, budget: &mut SizeBudget, log: &mut Log<'_>) -> Option<(Vec<Node>, Tagged)> {
    let text = text.trim_prefix('\u{feff}');
    log.set_last_line(file, last_line(text));
    let before = *budget;
    let mut found = build(text, LineShifts::new(), file, budget, log);
    if matches!(found, Err(Some(_)))
        && let Some((text, moved)) = layout::reindent(text)
    {
        *budget = before;
        found = build(&text, moved, file, budget, log);
    }
    if let Err(Some(SyntaxError { mark, path, what })) = &found {
        let what = format!("this is not valid YAML: {what}");
        log.error(*mark, path, what, syntax_remedy(text, mark.line));
    }
    found.ok()
}

/// Parses a text whose lines are shifted by `moved`. `Err(None)` means that the error is already in the log.
fn build(
    text: &str,
    moved: LineShifts,
    file: u32,
    budget: &mut SizeBudget,
    log: &mut Log<'_>,
) -> Result<(Vec<Node>, Tagged), Option<SyntaxError>> {
    let stack = Vec::new();
    let anchors = BTreeMap::new();
    let mut builder = Builder { file, moved, budget, log, stack, anchors, tagged: Tagged::new(), roots: Vec::new() };
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| {
            let mark = builder.place(error.marker());
            let path = builder.path();
            Some(SyntaxError { mark, path, what: error.info().to_string() })
        })?;
        if builder.event(event, span).is_err() {
            return Err(None);
        }
    }
    let Builder { mut roots, tagged, .. } = builder;
    roots.retain(|root| !root.is_null());
    if roots.is_empty() {
        roots.push(Node { mark: Mark::start(file), kind: Kind::Scalar(Scalar { text: String::new(), plain: true }) });
    }
    Ok((roots, tagged))
}

/// The remedy for a syntax error. Text copied from a web page can have non-breaking spaces, which YAML rejects.
fn syntax_remedy(text: &str, line: u32) -> String {
    let mut nearby = text.lines().zip(1..=line).filter(|(_, number)| line - number <= 1);
    nearby.find(|(text, _)| text.contains('\u{a0}')).map_or_else(
        || "check the indentation, quotes and colons here and on the line above".to_string(),
        |(_, number)| format!("replace the non-breaking space (U+00A0) in line {number} with a plain one"),
    )
}

/// The number of a text's last line; a lone carriage return ends a line, too (YAML 1.2, section 5.4).
fn last_line(text: &str) -> u32 {
    let pairs = text.matches("\r\n").count();
    let breaks = text.matches(['\n', '\r']).count() - pairs;
    u32::try_from(breaks).unwrap_or(u32::MAX).saturating_add(1)
}

impl Builder<'_, '_> {
    /// Converts a scanner position to a position in the original file.
    fn place(&self, marker: &Marker) -> Mark {
        let small = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let moved = self.moved.get(&marker.line()).copied().unwrap_or_default();
        let column = marker.col().saturating_sub(moved).saturating_add(1);
        Mark { file: self.file, line: small(marker.line().max(1)), column: small(column) }
    }

    fn event(&mut self, event: Event<'_>, span: Span) -> Result<(), Stop> {
        let mark = self.place(&span.start);
        match event {
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) | Event::DocumentEnd => {
                Ok(())
            }
            Event::Alias(id) => self.alias(id, mark),
            Event::Scalar(text, style, anchor, tag) => self.scalar(&text, style, anchor, tag.as_ref(), mark),
            Event::SequenceStart(anchor, tag) => {
                self.tag(tag.as_ref(), mark, Shape::List);
                self.open(Open::List { mark, anchor, items: Vec::new() }, mark)
            }
            Event::MappingStart(anchor, tag) => {
                self.tag(tag.as_ref(), mark, Shape::Map);
                let entries = Vec::new();
                let seen = BTreeMap::new();
                let merges = Vec::new();
                self.open(Open::Map(OpenMap { mark, anchor, entries, seen, merges, key: None }), mark)
            }
            Event::SequenceEnd | Event::MappingEnd => self.close(),
        }
    }

    fn stop(&mut self, mark: Mark, what: impl Into<String>, remedy: impl Into<String>) -> Result<(), Stop> {
        let path = self.path();
        self.log.error(mark, &path, what, remedy);
        Err(Stop)
    }

    /// The path of the current value, in the format of [`Diagnostic::key`](crate::Diagnostic::key).
    fn path(&self) -> String {
        let mut path = String::new();
        for open in &self.stack {
            match open {
                Open::List { items, .. } => path.push_str(&format!("[{}]", items.len())),
                Open::Map(OpenMap { key: Some(key), .. }) => {
                    if !path.is_empty() {
                        path.push('.');
                    }
                    path.push_str(&key.text);
                }
                Open::Map(_) => {}
            }
        }
        path
    }

    /// Records the tag of a node. Returns true if the tag forces a scalar to be a string.
    fn tag(&mut self, tag: Option<&Cow<'_, Tag>>, mark: Mark, shape: Shape) -> bool {
        let Some(tag) = tag else { return false };
        let merge_tag = match (tag.is_yaml_core_schema(), tag.suffix.as_str()) {
            (true, "str") => return true,
            (true, "int" | "float" | "bool" | "null" | "merge" | "map" | "seq") => return false,
            (false, "reset") => MergeTag::Reset,
            (false, "override") => MergeTag::Override,
            _ => {
                let what = format!("the YAML tag {tag} is ignored");
                self.log.warn_once(mark, &self.path(), what, "Compose has only !reset and !override");
                return true;
            }
        };
        self.tagged.insert((mark, shape), merge_tag);
        false
    }

    fn charge(&mut self, cost: Cost, mark: Mark) -> Result<(), Stop> {
        if let Err(what) = self.budget.charge(cost) {
            return self.stop(mark, what, TOO_MUCH);
        }
        if self.stack.len().saturating_add(cost.depth) > MAX_DEPTH {
            return self.stop(mark, format!("values are nested more than {MAX_DEPTH} deep"), "reduce the nesting");
        }
        Ok(())
    }

    fn open(&mut self, open: Open, mark: Mark) -> Result<(), Stop> {
        if let Some(Open::Map(OpenMap { key: None, .. })) = self.stack.last() {
            return self.stop(mark, "a key must be a string, not a list or mapping", "write a plain key");
        }
        self.charge(Cost { nodes: 1, bytes: 0, depth: 1 }, mark)?;
        self.stack.push(open);
        Ok(())
    }

    fn alias(&mut self, id: usize, mark: Mark) -> Result<(), Stop> {
        let Some(node) = self.anchors.get(&id) else {
            return self.stop(mark, "an alias is used inside its own anchor", "write the value out");
        };
        let cost = cost(node);
        self.charge(cost, mark)?;
        let node = self.anchors.get(&id).cloned();
        let Some(node) = node else { return Ok(()) };
        self.attach(node, mark)
    }

    fn scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Cow<'_, Tag>>,
        mark: Mark,
    ) -> Result<(), Stop> {
        self.charge(Cost { nodes: 1, bytes: text.len(), depth: 1 }, mark)?;
        let is_plain = style == ScalarStyle::Plain;
        let mark = match self.stack.last() {
            // A message about an empty value points at its key.
            Some(Open::Map(OpenMap { key: Some(key), .. })) if is_plain && text.is_empty() => key.mark,
            _ => mark,
        };
        let plain = !self.tag(tag, mark, Shape::Scalar) && is_plain;
        let node = Node { mark, kind: Kind::Scalar(Scalar { text: text.to_string(), plain }) };
        self.store_anchor(anchor, &node)?;
        self.attach(node, mark)
    }

    /// Stores a copy of an anchored node, and charges the copy to the budget.
    fn store_anchor(&mut self, anchor: usize, node: &Node) -> Result<(), Stop> {
        if anchor != 0 {
            self.charge(Cost { depth: 0, ..cost(node) }, node.mark)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(())
    }

    fn close(&mut self) -> Result<(), Stop> {
        let (node, anchor) = match self.stack.pop() {
            None => return Ok(()),
            Some(Open::List { mark, anchor, items }) => (Node { mark, kind: Kind::List(items) }, anchor),
            Some(Open::Map(map)) => {
                let mark = map.mark;
                let anchor = map.anchor;
                (Node { mark, kind: Kind::Map(self.merge(map)?) }, anchor)
            }
        };
        self.store_anchor(anchor, &node)?;
        let mark = node.mark;
        self.attach(node, mark)
    }

    /// Applies the `<<` keys of a mapping. Its own keys win, then those of the earliest merged mapping.
    fn merge(&mut self, map: OpenMap) -> Result<Vec<Entry>, Stop> {
        let OpenMap { mut entries, mut seen, merges, .. } = map;
        for (mark, merged) in merges {
            let sources = match merged.kind {
                Kind::List(items) => items,
                Kind::Map(_) | Kind::Scalar(_) => vec![merged],
            };
            for source in sources {
                let Kind::Map(found) = source.kind else {
                    let what = "'<<' can only merge mappings";
                    self.stop(mark, what, "name an anchor of a mapping, as in '<<: *base'")?;
                    continue;
                };
                for entry in found {
                    if !seen.contains_key(&entry.key) {
                        seen.insert(entry.key.clone(), entry.mark);
                        entries.push(entry);
                    }
                }
            }
        }
        Ok(entries)
    }

    /// Adds a finished node to the open collection: as an item, as a key, or as the value of the pending key.
    fn attach(&mut self, node: Node, mark: Mark) -> Result<(), Stop> {
        let map = match self.stack.last_mut() {
            None => {
                self.roots.push(node);
                return Ok(());
            }
            Some(Open::List { items, .. }) => {
                items.push(node);
                return Ok(());
            }
            Some(Open::Map(map)) => map,
        };
        let Some(key) = map.key.take() else {
            let Kind::Scalar(Scalar { text, plain }) = node.kind else {
                return self.stop(mark, "a key must be a string, not a list or mapping", "write a plain key");
            };
            if text.len() > MAX_KEY && !self.budget.is_unlimited {
                return self.stop(mark, format!("a key has more than {MAX_KEY} bytes"), "shorten it");
            }
            map.key = Some(Key { text, mark, plain });
            return Ok(());
        };
        if key.plain && key.text == "<<" {
            map.merges.push((key.mark, node));
        } else if let Some(first) = map.seen.get(&key.text) {
            let what = format!("the key '{}' is given twice, first at {}", key.text, self.log.format_mark(*first));
            let path = self.path();
            let path = if path.is_empty() { key.text } else { format!("{path}.{}", key.text) };
            self.log.error(key.mark, &path, what, "keep one of the two");
        } else {
            map.seen.insert(key.text.clone(), key.mark);
            map.entries.push(Entry { key: key.text, mark: key.mark, value: node });
        }
        Ok(())
    }
}
