//! Decodes the text files that people save: Compose files, variables, settings and passwords.
//!
//! They are UTF-8, or UTF-16 with a byte order mark. Nothing is guessed: a wrong guess would silently change a
//! password. No message quotes the content of the file.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use encoding_rs::{DecoderResult, Encoding, UTF_8};

/// Why a file cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EncodingError {
    /// This line is not UTF-8.
    NotUtf8(usize),
    /// This line of a UTF-16 file has half a character.
    BrokenUtf16(usize),
    /// This line has a NUL character.
    Nul(usize),
}

impl EncodingError {
    /// How to fix the file.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::NotUtf8(_) => "save the file as UTF-8, or convert it with iconv -f WINDOWS-1252 -t UTF-8",
            Self::BrokenUtf16(_) => "correct that line, and save the file as UTF-8",
            Self::Nul(_) => {
                "save the file as UTF-8, or convert it from its encoding, as with iconv -f UTF-16LE -t UTF-8"
            }
        }
    }
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotUtf8(line) => write!(f, "line {line} is not UTF-8, probably Latin-1 or Windows-1252"),
            Self::BrokenUtf16(line) => write!(f, "line {line} is not valid UTF-16"),
            Self::Nul(line) => write!(f, "line {line} has a NUL, as in UTF-16 without a byte order mark, or in UTF-32"),
        }
    }
}

impl core::error::Error for EncodingError {}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark. Line ends stay as they are.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode_text(bytes: &[u8]) -> Result<String, EncodingError> {
    let encoding = find_encoding(bytes);
    // Two bytes of UTF-16 become three at most. The decoder wants room for one more character.
    let mut text = String::with_capacity(2 * bytes.len() + 4);
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);

    let line_after = |before: &str| before.matches('\n').count() + 1;
    match result {
        _ if let Some((before, _)) = text.split_once('\0') => Err(EncodingError::Nul(line_after(before))),
        DecoderResult::InputEmpty => Ok(text.trim_start_matches('\u{feff}').to_string()),
        _ if encoding == UTF_8 => Err(EncodingError::NotUtf8(line_after(&text))),
        _ => Err(EncodingError::BrokenUtf16(line_after(&text))),
    }
}

/// True for text in UTF-16. PowerShell saves a password so, and few programs in a container can read it.
#[must_use]
pub fn is_utf16(bytes: &[u8]) -> bool {
    find_encoding(bytes) != UTF_8 && decode_text(bytes).is_ok()
}

fn find_encoding(bytes: &[u8]) -> &'static Encoding {
    Encoding::for_bom(bytes).map_or(UTF_8, |(encoding, _)| encoding)
}

/// Writes each byte as one character, so that a scalar of the YAML tree can carry a binary file.
pub(crate) fn pack_bytes(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Returns the bytes that [`pack_bytes`] has written.
pub(crate) fn unpack_bytes(text: &str) -> Vec<u8> {
    text.chars().map(|letter| letter as u8).collect()
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    const TEXT: &str = "name: a\r\n# Grüße 🐦\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn utf8_and_marked_utf16_decode() {
        for text in [TEXT, "", "語", &"語".repeat(100)] {
            let marked = format!("\u{feff}{text}");
            let forms =
                [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into(), text.into()];
            for bytes in forms {
                assert_eq!(decode_text(&bytes).as_deref(), Ok(text), "{bytes:?}");
            }
        }
    }

    #[test]
    fn utf16_without_mark_and_utf32_are_refused_for_their_nul() {
        let utf32 = |bytes: fn(u32) -> [u8; 4]| "\u{feff}a".chars().flat_map(|c| bytes(c.into())).collect();
        for bytes in [
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
            utf32(u32::to_le_bytes),
            utf32(u32::to_be_bytes),
        ] {
            assert_eq!(decode_text(&bytes), Err(EncodingError::Nul(1)), "{bytes:?}");
        }
    }

    #[test]
    fn undecodable_bytes_are_refused_with_their_line() {
        assert_eq!(decode_text(b"a: 1\r\nb: 2\r\nc: Gr\xfc\xdfe\r\n"), Err(EncodingError::NotUtf8(3)));
        assert_eq!(decode_text(b"\xff\xfea\0\n\0b"), Err(EncodingError::BrokenUtf16(2)));
        assert_eq!(decode_text(b"\xff\xfea\0\n\0\0\xd8b\0"), Err(EncodingError::BrokenUtf16(2)));
        assert_eq!(decode_text(b"a: 1\nb: \0\n"), Err(EncodingError::Nul(2)));
    }
}
