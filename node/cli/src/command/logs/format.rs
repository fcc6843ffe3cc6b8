//! Turns the frames of one replica's log into what `dunlin logs` prints.

use std::io::{IsTerminal as _, Write as _};

use dunlin_api::log_frames::{Frame, FrameKind};
use jiff::Timestamp;

use super::lines::{Lines, LogTime};
use super::merge::Ordered;
use crate::args::Logs;
use crate::failure::Failure;
use crate::render;

/// Longer lines are split.
const MAX_LINE: usize = 64 * 1024;
/// The colours that tell replicas apart, as codes of ECMA-48. Red is left for errors.
const COLOURS: [u8; 5] = [36, 33, 32, 35, 34];
/// The length of a printed time.
const TIME_WIDTH: usize = "2026-01-31T12:00:00.000000000Z".len();

/// Something to print. An error comes with the line prefix of its replica.
#[derive(Debug)]
pub(super) enum Item {
    Output(Vec<u8>),
    /// A line for standard error.
    Note(String),
    /// Reading failed and will be retried.
    Retried(Box<(String, Failure)>),
    Failed(Box<(String, Failure)>),
}

/// The text of the mark at a restart.
pub(super) fn describe_restart(time_ns: Option<u64>) -> String {
    let at = time_ns.map(|time| format!(" at {}", render::clock(time / 1_000_000)));
    format!("--- restarted{} ---", at.unwrap_or_default())
}

/// Formats the log of one replica.
pub(super) struct Formatter {
    /// None to pass the output through unchanged.
    lines: Option<Lines>,
    batch: Batch,
}

/// The items since the last [`Formatter::take`].
struct Batch {
    prefix: String,
    has_times: bool,
    /// True if no other log is merged with this one, so that its lines need not be separate items.
    is_alone: bool,
    items: Vec<Ordered<Item>>,
    /// The order of the last item, also of an earlier batch.
    order: u64,
}

impl Formatter {
    /// Creates the formatter for the replica at `index` of `count`.
    pub(super) fn new(args: &Logs, replica: &str, index: usize, count: usize) -> Self {
        let is_alone = count == 1;
        let has_colour = !args.no_color
            && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            && std::io::stdout().is_terminal();
        let prefix = if is_alone || args.no_log_prefix {
            String::new()
        } else if has_colour {
            format!("\x1b[{}m{replica} |\x1b[0m ", COLOURS[index % COLOURS.len()])
        } else {
            format!("{replica} | ")
        };
        let lines = (!is_alone || args.timestamps).then(|| Lines::new(MAX_LINE));
        Self { lines, batch: Batch { prefix, has_times: args.timestamps, is_alone, items: Vec::new(), order: 0 } }
    }

    pub(super) fn prefix(&self) -> &str {
        &self.batch.prefix
    }

    pub(super) fn push(&mut self, time: LogTime, frame: Frame<'_>) {
        match (frame.kind, &mut self.lines) {
            (FrameKind::Output, Some(lines)) => {
                lines.push(time, frame.payload, |time, line| self.batch.add_line(time, line));
            }
            (FrameKind::Output, None) => self.batch.add_output(time.order, frame.payload),
            (FrameKind::Restart, _) => self.mark(time, describe_restart(time.written_ns)),
            (FrameKind::CaughtUp, _) => {}
        }
    }

    /// Adds a line of dunlin's own. Without prefixes, standard output has only what the replicas wrote.
    pub(super) fn mark(&mut self, time: LogTime, text: String) {
        self.finish_line();
        if self.batch.prefix.is_empty() {
            self.batch.add(time.order, Item::Note(text));
        } else {
            self.batch.add_line(time, text.as_bytes());
        }
    }

    /// Adds an item right after the previous one.
    pub(super) fn add(&mut self, item: Item) {
        self.batch.add(0, item);
    }

    /// Ends a line that has no newline yet.
    pub(super) fn finish_line(&mut self) {
        if let Some(lines) = &mut self.lines {
            lines.finish(|time, line| self.batch.add_line(time, line));
        }
    }

    pub(super) fn take(&mut self) -> Vec<Ordered<Item>> {
        std::mem::take(&mut self.batch.items)
    }
}

impl Batch {
    fn add(&mut self, order: u64, item: Item) {
        self.order = self.order.max(order);
        self.items.push((self.order, item));
    }

    /// Appends to the last item, unless output of another log may belong in between.
    fn add_output(&mut self, order: u64, output: &[u8]) {
        match self.items.last_mut() {
            Some((last, Item::Output(bytes))) if self.is_alone || *last >= order => bytes.extend_from_slice(output),
            _ => self.add(order, Item::Output(output.to_vec())),
        }
    }

    fn add_line(&mut self, time: LogTime, line: &[u8]) {
        let mut text = Vec::with_capacity(self.prefix.len() + TIME_WIDTH + line.len() + 2);
        text.extend_from_slice(self.prefix.as_bytes());
        if self.has_times {
            write_time(&mut text, time.written_ns);
        }
        text.extend_from_slice(line);
        text.push(b'\n');
        self.add_output(time.order, &text);
    }
}

/// Writes a time as `docker logs` does, or a dash of the same width.
fn write_time(to: &mut Vec<u8>, time_ns: Option<u64>) {
    let _infallible = match time_ns.and_then(|time| Timestamp::from_nanosecond(time.into()).ok()) {
        Some(time) => write!(to, "{time:.9} "),
        None => write!(to, "{:TIME_WIDTH$} ", "-"),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats output without a time, a restart and output with a time. A note is shown in brackets.
    fn format(args: &Logs, count: usize) -> String {
        let mut formatter = Formatter::new(args, "s/a.1", 0, count);
        for frame in [Frame::output(None, b"old"), Frame::restart(Some(1_000_000)), Frame::output(Some(7), b"new\n")] {
            formatter.push(LogTime { written_ns: frame.time_ns, order: 0 }, frame);
        }
        let text = |(_, item)| match item {
            Item::Output(bytes) => String::from_utf8(bytes).expect("text"),
            Item::Note(text) => format!("[{text}]"),
            other => panic!("{other:?}"),
        };
        formatter.take().into_iter().map(text).collect::<String>().replace(&describe_restart(Some(1_000_000)), "MARK")
    }

    #[test]
    fn mark_is_output_only_if_lines_have_names() {
        let args = Logs { no_color: true, ..Logs::default() };
        assert_eq!(format(&args, 1), "old[MARK]new\n");
        assert_eq!(format(&args, 2), "s/a.1 | old\ns/a.1 | MARK\ns/a.1 | new\n");
        assert_eq!(format(&Logs { no_log_prefix: true, ..args }, 2), "old\n[MARK]new\n");
    }

    #[test]
    fn times_have_one_width() {
        let expected = "-                              old\n[MARK]1970-01-01T00:00:00.000000007Z new\n";
        assert_eq!(format(&Logs { timestamps: true, ..Logs::default() }, 1), expected);
    }
}
