//! Joins and splits pieces of output into lines, and changes no byte of them.

use memchr::memchr;

/// The time of a piece of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct LogTime {
    /// When it was written, in nanoseconds since 1970. Releases up to 0.2.0 recorded no time.
    pub(super) written_ns: Option<u64>,
    /// Its place among the pieces of all logs. It never falls within one log.
    pub(super) order: u64,
}

/// Turns the output of one replica into lines. A line has the time of its first byte.
pub(super) struct Lines {
    /// Longer lines are split, because an unfinished line is buffered.
    max_length: usize,
    unfinished: Vec<u8>,
    began: LogTime,
}

impl Lines {
    pub(super) fn new(max_length: usize) -> Self {
        Self { max_length, unfinished: Vec::new(), began: LogTime::default() }
    }

    /// Takes the next piece, and passes each finished line to `visit`, without its newline.
    pub(super) fn push(&mut self, time: LogTime, mut piece: &[u8], mut visit: impl FnMut(LogTime, &[u8])) {
        while !piece.is_empty() {
            if self.unfinished.is_empty() {
                self.began = time;
            }
            let room = self.max_length - self.unfinished.len();
            let (end, next) = match memchr(b'\n', piece) {
                Some(end) if end <= room => (end, end + 1),
                _ if piece.len() > room => (room, room),
                _ => return self.unfinished.extend_from_slice(piece),
            };
            if self.unfinished.is_empty() {
                visit(time, &piece[..end]);
            } else {
                self.unfinished.extend_from_slice(&piece[..end]);
                self.finish(&mut visit);
            }
            piece = &piece[next..];
        }
    }

    /// Passes on the unfinished line, if there is one.
    pub(super) fn finish(&mut self, visit: impl FnOnce(LogTime, &[u8])) {
        if !self.unfinished.is_empty() {
            visit(self.began, &self.unfinished);
            self.unfinished.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits pieces whose times count from 0.
    fn split<'a>(max_length: usize, pieces: impl IntoIterator<Item = &'a [u8]>) -> Vec<(u64, Vec<u8>)> {
        let mut lines = Lines::new(max_length);
        let mut found = Vec::new();
        let mut add = |time: LogTime, line: &[u8]| found.push((time.order, line.to_vec()));
        for (order, piece) in (0..).zip(pieces) {
            lines.push(LogTime { written_ns: None, order }, piece, &mut add);
        }
        lines.finish(&mut add);
        found
    }

    #[test]
    fn lines_keep_their_bytes_and_the_time_of_their_start() {
        let expected = [(0, &b"one \r"[..]), (0, b""), (0, b"\xfftwo\t"), (1, b"x")];
        assert_eq!(split(9, [&b"one \r\n\n\xff"[..], b"two\t\nx"]), expected.map(|(at, line)| (at, line.to_vec())));
    }

    #[test]
    fn long_line_is_split_at_the_same_places_for_any_size_of_piece() {
        let output = b"abc\nabcdefg\n";
        for size in 1..=output.len() {
            let lines: Vec<Vec<u8>> = split(3, output.chunks(size)).into_iter().map(|(_, line)| line).collect();
            assert_eq!(lines, [&b"abc"[..], b"abc", b"def", b"g"], "pieces of {size}");
        }
    }
}
