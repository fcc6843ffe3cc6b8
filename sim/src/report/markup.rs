//! A writer for HTML and SVG. It escapes all text and keeps tags properly nested. It knows nothing about reports.

use std::fmt::{Display, Write as _};

/// A document that is being written.
#[derive(Debug, Default)]
pub(super) struct Markup {
    text: String,
    open: Vec<&'static str>,
}

/// Attributes of an element.
pub(super) type Attributes<'a> = [(&'static str, &'a dyn Display)];

impl Markup {
    /// Opens an element.
    pub(super) fn open(&mut self, tag: &'static str, attributes: &Attributes<'_>) {
        self.tag(tag, attributes);
        self.text.push('>');
        self.open.push(tag);
    }

    /// Closes the innermost open element.
    pub(super) fn close(&mut self) {
        if let Some(tag) = self.open.pop() {
            let _infallible = write!(self.text, "</{tag}>");
            if matches!(tag, "section" | "svg" | "table" | "tr" | "g" | "p" | "div" | "head") {
                self.text.push('\n');
            }
        }
    }

    /// Writes escaped text.
    pub(super) fn write_text(&mut self, text: impl Display) {
        escape(&mut self.text, &text.to_string());
    }

    /// Writes an element that contains only text.
    pub(super) fn leaf(&mut self, tag: &'static str, attributes: &Attributes<'_>, text: impl Display) {
        self.open(tag, attributes);
        self.write_text(text);
        self.close();
    }

    /// Writes a self-closing SVG element.
    pub(super) fn shape(&mut self, tag: &'static str, attributes: &Attributes<'_>) {
        self.tag(tag, attributes);
        self.text.push_str("/>");
    }

    /// Writes a void HTML element, which has no closing tag.
    pub(super) fn void(&mut self, tag: &'static str, attributes: &Attributes<'_>) {
        self.tag(tag, attributes);
        self.text.push('>');
    }

    /// Writes an SVG element with a tooltip.
    pub(super) fn tooltip(&mut self, tag: &'static str, attributes: &Attributes<'_>, title: impl Display) {
        self.open(tag, attributes);
        self.leaf("title", &[], title);
        self.close();
    }

    /// Writes the label of a tick or a legend in a drawing. `anchor` is `start`, `middle` or `end`.
    pub(super) fn label(&mut self, x: f64, y: f64, anchor: &str, text: impl Display) {
        self.leaf("text", &[("x", &px(x)), ("y", &px(y)), ("text-anchor", &anchor), ("class", &"tick")], text);
    }

    /// Writes an SVG text with a tooltip.
    pub(super) fn tooltip_text(&mut self, attributes: &Attributes<'_>, text: impl Display, title: impl Display) {
        self.open("text", attributes);
        self.leaf("title", &[], title);
        self.write_text(text);
        self.close();
    }

    /// Writes constant markup without escaping, such as the style sheet or the doctype.
    pub(super) fn write_raw(&mut self, text: &'static str) {
        self.text.push_str(text);
    }

    /// Closes all open elements and returns the document.
    pub(super) fn end(mut self) -> String {
        while !self.open.is_empty() {
            self.close();
        }
        self.text
    }

    fn tag(&mut self, tag: &'static str, attributes: &Attributes<'_>) {
        let _infallible = write!(self.text, "<{tag}");
        for (name, value) in attributes {
            let _infallible = write!(self.text, " {name}=\"");
            escape(&mut self.text, &value.to_string());
            self.text.push('"');
        }
    }
}

/// Escapes the characters that could end a text or an attribute, and replaces control characters.
fn escape(to: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => to.push_str("&amp;"),
            '<' => to.push_str("&lt;"),
            '>' => to.push_str("&gt;"),
            '"' => to.push_str("&quot;"),
            '\'' => to.push_str("&#39;"),
            c if c.is_control() && c != '\n' => to.push('\u{fffd}'),
            c => to.push(c),
        }
    }
}

/// Formats a coordinate with at most one decimal.
pub(super) fn px(at: f64) -> String {
    let text = format!("{at:.1}");
    text.strip_suffix(".0").map_or_else(|| text.clone(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_attributes_cannot_become_markup() {
        let mut page = Markup::default();
        page.open("p", &[("title", &"\"><script>")]);
        page.write_text("<b>'&\u{1}\n");
        assert_eq!(page.end(), "<p title=\"&quot;&gt;&lt;script&gt;\">&lt;b&gt;&#39;&amp;\u{fffd}\n</p>\n");
    }

    #[test]
    fn coordinates_are_short() {
        assert_eq!((px(3.0), px(3.04), px(-0.25)), ("3".to_owned(), "3".to_owned(), "-0.2".to_owned()));
    }
}
