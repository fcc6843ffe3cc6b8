//! The texts of the files that a Compose file names: each is asked for and decoded once.

use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};

use super::{Files, Reader};
use crate::encoding::{decode_compose, decode_utf8};
use crate::problem::Log;
use crate::tree::MAX_TEXT;
use crate::value::Value;

/// How often files may be named in all, be it the same one: four times for each service of the largest stack.
const MAX_NAMED: usize = 4_000;
const FILE: &str = "name a file that can be read here; its path is relative to the file that names it";

/// The text of a file; none if there is no such file.
pub(super) type Loaded = Result<Option<Rc<str>>, Unreadable>;

/// What a file holds, which decides the encodings that it may have.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    Compose,
    Plain,
}

/// Why a file cannot be read, and what to do.
#[derive(Clone)]
pub(super) struct Unreadable {
    pub(super) what: String,
    remedy: &'static str,
}

impl Unreadable {
    const fn new(what: String) -> Self {
        Self { what, remedy: FILE }
    }

    pub(super) fn missing() -> Self {
        Self::new("there is no such file".to_string())
    }
}

impl Files<'_> {
    /// Counts one mention of a file, and loads it the first time.
    pub(super) fn ask(&mut self, path: &str, format: Format) -> Loaded {
        self.named += 1;
        if self.named > MAX_NAMED {
            return Err(Unreadable::new(format!("files are named more than {MAX_NAMED} times")));
        }
        let reader = self.reader;
        self.texts.entry((path.to_string(), format)).or_insert_with(|| load(reader, path, format)).clone()
    }

    /// What a file says that is named at a place. It has to be there.
    pub(super) fn text(&mut self, path: &str, format: Format, at: &Value<'_>, log: &mut Log<'_>) -> Option<Rc<str>> {
        let found = self.ask(path, format).and_then(|text| text.ok_or_else(Unreadable::missing));
        found.map_err(|why| at.error(log, format!("{path}: {}", why.what), why.remedy)).ok()
    }

    /// What a file of variables says that need not be there.
    pub(super) fn text_if_any(&mut self, path: &str, at: &Value<'_>, log: &mut Log<'_>) -> Option<Rc<str>> {
        let found = self.ask(path, Format::Plain);
        found.map_err(|why| at.error(log, format!("{path}: {}", why.what), why.remedy)).ok().flatten()
    }
}

/// Reads and decodes a file; none if there is no such file.
fn load(reader: Reader<'_>, path: &str, format: Format) -> Loaded {
    let Some(bytes) = reader(path).map_err(Unreadable::new)? else { return Ok(None) };
    if bytes.len() > MAX_TEXT {
        let what = format!("the file has {} bytes, more than the {MAX_TEXT} that are read", bytes.len());
        return Err(Unreadable::new(what));
    }
    let text = match format {
        Format::Compose => decode_compose(&bytes),
        Format::Plain => decode_utf8(&bytes),
    };
    text.map(|text| Some(text.into())).map_err(|error| Unreadable { what: error.to_string(), remedy: error.remedy() })
}
