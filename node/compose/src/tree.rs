//! YAML as a tree that knows its places, bounded in size, with anchors and merges resolved.
//!
//! Built from the parser's events with an explicit stack, so depth costs no call stack, and with a budget that aliases are
//! charged to *before* they are copied: a file whose aliases would unfold into gigabytes is refused, not unfolded.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span, Tag};

use crate::layout::{self, Moved};
use crate::problem::{Log, Mark};
use crate::resets::{MergeTag, Resets, Shape, Tagged};
use crate::value::{Look, look};

/// Largest text of one file. Real Compose files have at most some 60 KiB.
pub(crate) const MAX_TEXT: usize = 1 << 20;
/// Deepest nesting. Compose itself needs 8.
pub(crate) const MAX_DEPTH: usize = 64;
/// Nodes of the trees of a file and of all that it names, copies by aliases and 'extends' included.
pub(crate) const MAX_NODES: usize = 100_000;
/// Bytes of one key: keys are repeated in the paths of all that is below them.
pub(crate) const MAX_KEY: usize = 256;
/// Bytes of all their scalars, copies included.
pub(crate) const MAX_BYTES: usize = 8 << 20;

/// What to do about a file that holds too much.
pub(crate) const TOO_MUCH: &str = "use fewer or smaller anchors, or split the file into several stacks";

/// A value and where it begins.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) mark: Mark,
    pub(crate) kind: Kind,
}

/// What a value is.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Scalar(Scalar),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// A scalar as written; what it means follows from who reads it.
#[derive(Clone, Debug)]
pub(crate) struct Scalar {
    pub(crate) text: String,
    /// Neither quoted nor a block: only such a scalar can be null, a number or a boolean.
    pub(crate) plain: bool,
}

/// One key of a mapping.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) mark: Mark,
    pub(crate) value: Node,
}

/// One YAML document of a file.
pub(crate) struct Document {
    pub(crate) root: Node,
    pub(crate) resets: Resets,
}

impl Node {
    /// The text of a scalar; empty for anything else.
    pub(crate) fn text(&self) -> &str {
        match &self.kind {
            Kind::Scalar(scalar) => &scalar.text,
            Kind::List(_) | Kind::Map(_) => "",
        }
    }

    /// True for a value that is not there: `key:` or `key: null`.
    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.kind, Kind::Scalar(s) if look(&s.text, s.plain) == Look::Null)
    }

    /// The value of a key of this mapping, unless it is absent or null.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|entry| entry.key == key).map(|entry| &entry.value).filter(|value| !value.is_null())
    }

    /// The keys of this mapping; none of anything else.
    pub(crate) fn entries(&self) -> &[Entry] {
        match &self.kind {
            Kind::Map(entries) => entries,
            Kind::Scalar(_) | Kind::List(_) => &[],
        }
    }

    /// The same, to be changed.
    pub(crate) fn entries_mut(&mut self) -> &mut [Entry] {
        match &mut self.kind {
            Kind::Map(entries) => entries,
            Kind::Scalar(_) | Kind::List(_) => &mut [],
        }
    }

    /// Takes a key out of this mapping.
    pub(crate) fn take(&mut self, key: &str) -> Option<Entry> {
        let Kind::Map(entries) = &mut self.kind else { return None };
        let at = entries.iter().position(|entry| entry.key == key)?;
        Some(entries.remove(at))
    }
}

/// What a copy of a subtree costs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    nodes: usize,
    bytes: usize,
    depth: usize,
}

impl Cost {
    /// What it costs to read a text that has a value on each line.
    pub(crate) fn of_text(text: &str) -> Self {
        Self { nodes: text.lines().count(), bytes: text.len(), depth: 0 }
    }

    /// What it costs to keep a text as one value.
    pub(crate) const fn of_value(text: &str) -> Self {
        Self { nodes: 1, bytes: text.len(), depth: 0 }
    }
}

/// What a file and all that it names hold so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct Held {
    nodes: usize,
    bytes: usize,
}

impl Held {
    /// Counts more in, or says what there is too much of.
    pub(crate) fn charge(&mut self, cost: Cost) -> Result<(), String> {
        self.nodes = self.nodes.saturating_add(cost.nodes);
        self.bytes = self.bytes.saturating_add(cost.bytes);
        if self.nodes > MAX_NODES {
            return Err(format!("the file holds more than {MAX_NODES} values, with what it names"));
        }
        if self.bytes > MAX_BYTES {
            return Err(format!("the values of the file have more than {MAX_BYTES} bytes, with what it names"));
        }
        Ok(())
    }
}

/// What a copy of a node costs.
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
    /// Where each key was first given.
    seen: BTreeMap<String, Mark>,
    merges: Vec<(Mark, Node)>,
    key: Option<Key>,
}

/// A key whose value has not come yet.
struct Key {
    text: String,
    mark: Mark,
    plain: bool,
}

/// Reading cannot go on; what was wrong is in the log.
struct Stop;

/// What the scanner says of a text that it cannot read, and where.
struct Unread {
    mark: Mark,
    path: String,
    what: String,
}

struct Builder<'l, 'f> {
    file: u32,
    moved: Moved,
    held: &'l mut Held,
    log: &'l mut Log<'f>,
    stack: Vec<Open>,
    anchors: BTreeMap<usize, Node>,
    tagged: Tagged,
    roots: Vec<Node>,
}

/// The documents of a file: one null for an empty file. None if it cannot be read at all, and the log says why.
pub(crate) fn read(text: &str, file: u32, held: &mut Held, log: &mut Log<'_>) -> Option<Vec<Document>> {
    if text.len() > MAX_TEXT {
        let what = format!("the file has {} bytes, more than the {MAX_TEXT} that are read", text.len());
        log.error(Mark::start(file), "", what, "split it into several stacks");
        return None;
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    log.ends_at(file, last_line(text));
    let before = *held;
    let mut found = build(text, Moved::new(), file, held, log);
    if matches!(found, Err(Some(_)))
        && let Some((text, moved)) = layout::deepened(text)
    {
        *held = before;
        found = build(&text, moved, file, held, log);
    }
    if let Err(Some(Unread { mark, path, what })) = &found {
        let what = format!("this is not valid YAML: {what}");
        log.error(*mark, path, what, syntax_remedy(text, mark.line));
    }
    found.ok()
}

/// The documents of a text whose lines were moved so far; else what the scanner says, or nothing if the log says why.
fn build(
    text: &str,
    moved: Moved,
    file: u32,
    held: &mut Held,
    log: &mut Log<'_>,
) -> Result<Vec<Document>, Option<Unread>> {
    let (stack, anchors) = (Vec::new(), BTreeMap::new());
    let mut builder = Builder { file, moved, held, log, stack, anchors, tagged: Tagged::new(), roots: Vec::new() };
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| {
            let (mark, path) = (builder.place(error.marker()), builder.path());
            Some(Unread { mark, path, what: error.info().to_string() })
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
    Ok(roots.into_iter().map(|mut root| Document { resets: Resets::extract(&mut root, &tagged), root }).collect())
}

/// What to do about a syntax error in a line. Text copied from a web page can have spaces that YAML does not know.
fn syntax_remedy(text: &str, line: u32) -> String {
    let mut nearby = text.lines().zip(1..=line).filter(|(_, number)| line - number <= 1);
    nearby.find(|(text, _)| text.contains('\u{a0}')).map_or_else(
        || "look at indentation, quotes and colons here and on the line above".to_string(),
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
    /// Where something stands in the file.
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
            Event::Scalar(text, style, anchor, tag) => self.scalar(&text, style, anchor, tag.as_ref(), mark, &span),
            Event::SequenceStart(anchor, tag) => {
                self.tag(tag.as_ref(), mark, Shape::List);
                self.open(Open::List { mark, anchor, items: Vec::new() }, mark)
            }
            Event::MappingStart(anchor, tag) => {
                self.tag(tag.as_ref(), mark, Shape::Map);
                let (entries, seen, merges) = (Vec::new(), BTreeMap::new(), Vec::new());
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

    /// The path of what is being read, as [`Problem::key`](crate::Problem::key) has it.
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

    /// Records the tag of a node. True if it makes a text of a scalar.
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
        if let Err(what) = self.held.charge(cost) {
            return self.stop(mark, what, TOO_MUCH);
        }
        if self.stack.len().saturating_add(cost.depth) > MAX_DEPTH {
            return self.stop(mark, format!("values are nested more than {MAX_DEPTH} deep"), "nest less deeply");
        }
        Ok(())
    }

    fn open(&mut self, open: Open, mark: Mark) -> Result<(), Stop> {
        if let Some(Open::Map(OpenMap { key: None, .. })) = self.stack.last() {
            return self.stop(mark, "a key must be a text, not a list or mapping", "write a plain key");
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
        self.put(node, mark)
    }

    fn scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Cow<'_, Tag>>,
        mark: Mark,
        span: &Span,
    ) -> Result<(), Stop> {
        self.charge(Cost { nodes: 1, bytes: text.len(), depth: 1 }, mark)?;
        let is_plain = style == ScalarStyle::Plain;
        let mark = match self.stack.last() {
            // A value that is not there has no place of its own: its key's is where the reader looks.
            Some(Open::Map(OpenMap { key: Some(key), .. })) if is_plain && (span.is_empty() || text.is_empty()) => {
                key.mark
            }
            _ => mark,
        };
        let plain = !self.tag(tag, mark, Shape::Scalar) && is_plain;
        let node = Node { mark, kind: Kind::Scalar(Scalar { text: text.to_string(), plain }) };
        self.remember(anchor, &node)?;
        self.put(node, mark)
    }

    /// Anchored nodes are kept twice, so they are charged twice.
    fn remember(&mut self, anchor: usize, node: &Node) -> Result<(), Stop> {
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
                let (mark, anchor) = (map.mark, map.anchor);
                (Node { mark, kind: Kind::Map(self.merge(map)?) }, anchor)
            }
        };
        self.remember(anchor, &node)?;
        let mark = node.mark;
        self.put(node, mark)
    }

    /// Adds what `<<` names: a key of the mapping itself wins, then the earlier of several merged mappings.
    fn merge(&mut self, map: OpenMap) -> Result<Vec<Entry>, Stop> {
        let OpenMap { mut entries, mut seen, merges, .. } = map;
        for (mark, merged) in merges {
            let sources = match merged.kind {
                Kind::List(items) => items,
                Kind::Map(_) | Kind::Scalar(_) => vec![merged],
            };
            for source in sources {
                let Kind::Map(found) = source.kind else {
                    let what = "'<<' merges mappings, and this is none";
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

    /// Gives a finished node to what is open: as an item, as a key, or as the value of the key before it.
    fn put(&mut self, node: Node, mark: Mark) -> Result<(), Stop> {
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
                return self.stop(mark, "a key must be a text, not a list or mapping", "write a plain key");
            };
            if text.len() > MAX_KEY {
                return self.stop(mark, format!("a key has more than {MAX_KEY} bytes"), "shorten it");
            }
            map.key = Some(Key { text, mark, plain });
            return Ok(());
        };
        if key.plain && key.text == "<<" {
            map.merges.push((key.mark, node));
        } else if let Some(first) = map.seen.get(&key.text) {
            let what = format!("the key '{}' is given twice, first at {}", key.text, self.log.place(*first));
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
