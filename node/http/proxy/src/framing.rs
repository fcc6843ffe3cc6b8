//! Finds heads that have both `Content-Length` and `Transfer-Encoding`.
//!
//! hyper drops the first of them without a trace. A proxy in front of this one may have used it, and then disagrees
//! about where the request ends. So the raw bytes are watched, and such a request is refused.

const LENGTH: &[u8] = b"content-length:";
const ENCODING: &[u8] = b"transfer-encoding:";

/// Watches the lines of one connection. It does not know where bodies are, so only an empty line ends a head.
#[derive(Debug, Default)]
pub(crate) struct LengthWatch {
    /// The beginning of the current line.
    start: [u8; ENCODING.len()],
    filled: usize,
    has_length: bool,
    has_encoding: bool,
}

impl LengthWatch {
    /// Takes the next bytes. Returns true if they end a head with both headers.
    pub(crate) fn feed(&mut self, mut bytes: &[u8]) -> bool {
        let mut is_found = false;
        while let Some(end) = memchr::memchr(b'\n', bytes) {
            self.extend_line(&bytes[..end]);
            is_found |= self.end_line();
            bytes = &bytes[end + 1..];
        }
        self.extend_line(bytes);
        is_found
    }

    fn extend_line(&mut self, bytes: &[u8]) {
        let count = bytes.len().min(self.start.len() - self.filled);
        self.start[self.filled..][..count].copy_from_slice(&bytes[..count]);
        self.filled += count;
    }

    fn end_line(&mut self) -> bool {
        let line = &self.start[..std::mem::take(&mut self.filled)];
        if matches!(line, b"" | b"\r") {
            let ended = std::mem::take(self);
            return ended.has_length && ended.has_encoding;
        }
        self.has_length |= line.get(..LENGTH.len()).is_some_and(|name| name.eq_ignore_ascii_case(LENGTH));
        self.has_encoding |= line.eq_ignore_ascii_case(ENCODING);
        false
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn last_piece_of_a_head_reports_two_lengths_however_it_is_split(
            lines in "((Content-Length: 1|transfer-ENCODING: a|X-Content-Length: 1|[a-z:]{1,30})\r?\n){0,6}",
            size in 1..40_usize,
        ) {
            let head = format!("POST / HTTP/1.1\r\n{lines}\r\n");
            let mut watch = LengthWatch::default();
            let found: Vec<bool> = head.as_bytes().chunks(size).map(|piece| watch.feed(piece)).collect();
            prop_assert_eq!(found.last(), Some(&(head.contains("\nContent-Length") && head.contains("\ntransfer-E"))));
        }
    }
}
