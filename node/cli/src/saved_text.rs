//! Reads text that a person has saved, from a file or a pipe, in each encoding that [`decode_text`] knows.

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use dunlin_compose::decode_text;

/// The most bytes of a single value, since a pipe may never end.
const MAX_VALUE: u64 = 1 << 20;

/// Reads a whole file. Its lines may end in CRLF.
pub(crate) fn read_file(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Reads a password, a token or a URL, without the line ends after it. Spaces stay, since a password may have them.
pub(crate) fn read_value(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.take(MAX_VALUE + 1).read_to_end(&mut bytes)? as u64 > MAX_VALUE {
        return Err(io::Error::other(format!("it has more than {MAX_VALUE} bytes")));
    }
    Ok(decode(&bytes)?.trim_end_matches(['\r', '\n']).to_owned())
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    decode_text(bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, format!("{error}; {}", error.remedy())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_the_same_however_it_was_saved() {
        for end in ["", "\n", "\r\n", "\r\n\r\n"] {
            let marked = format!("\u{feff} paß word {end}");
            let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [utf16, marked.into_bytes(), format!(" paß word {end}").into_bytes()] {
                assert_eq!(read_value(bytes.as_slice()).unwrap(), " paß word ", "{bytes:?}");
            }
        }
    }

    #[test]
    fn endless_value_is_refused() {
        assert!(read_value(io::repeat(b'a')).is_err());
    }
}
