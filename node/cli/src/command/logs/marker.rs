//! Puts a replica's name before each line of its output, and changes no byte of the lines.

/// A prefixed line is split at this length, because an unfinished line is buffered while other replicas print.
const MAX_LINE: usize = 64 * 1024;

/// Turns chunks of one replica's output into whole prefixed lines. With an empty prefix, it passes the chunks through
/// unchanged.
pub(super) struct Marker<'a> {
    mark: &'a str,
    /// The unfinished line.
    line: Vec<u8>,
}

impl<'a> Marker<'a> {
    pub(super) const fn new(mark: &'a str) -> Self {
        Self { mark, line: Vec::new() }
    }

    /// Takes the next piece, and returns what can be printed now.
    pub(super) fn push(&mut self, piece: &[u8]) -> Vec<u8> {
        if self.mark.is_empty() {
            return piece.to_vec();
        }
        let mut marked = Vec::new();
        for &byte in piece {
            if byte == b'\n' || self.line.len() == MAX_LINE {
                self.end_line(&mut marked);
            }
            if byte != b'\n' {
                self.line.push(byte);
            }
        }
        marked
    }

    /// Returns the unfinished line, if there is one.
    pub(super) fn finish(mut self) -> Vec<u8> {
        let mut marked = Vec::new();
        if !self.line.is_empty() {
            self.end_line(&mut marked);
        }
        marked
    }

    fn end_line(&mut self, marked: &mut Vec<u8>) {
        marked.extend_from_slice(self.mark.as_bytes());
        marked.append(&mut self.line);
        marked.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_lines_keep_spaces_carriage_returns_and_invalid_utf8() {
        let mut marker = Marker::new("a | ");
        assert_eq!(marker.push(b"one \r\n\n\xff"), b"a | one \r\na | \n");
        assert_eq!(marker.push(b"two\t"), b"");
        assert_eq!(marker.finish(), b"a | \xfftwo\t\n");
    }

    #[test]
    fn endless_line_is_split_and_does_not_grow_in_memory() {
        let mut marker = Marker::new("a | ");
        let marked = marker.push(&vec![b'x'; 3 * MAX_LINE + 1]);
        assert_eq!(marked.len(), 3 * ("a | ".len() + MAX_LINE + 1));
        assert_eq!(marker.finish(), b"a | x\n");
    }
}
