//! Turns a line of a workload's output into text that does nothing to a terminal or a page.

use std::iter::Peekable;
use std::str::Chars;

const ESCAPE: char = '\x1b';
const BELL: char = '\x07';

/// Removes escape sequences (ECMA-48), control characters and bidirectional overrides. A tab becomes four spaces. A
/// carriage return becomes one space, so that it hides nothing.
pub(crate) fn to_plain_text(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let mut rest = line.trim_end_matches(['\r', '\n']).chars().peekable();
    let mut plain = String::with_capacity(line.len());
    while let Some(character) = rest.next() {
        match character {
            ESCAPE => skip_sequence(&mut rest),
            '\t' => plain.push_str("    "),
            '\r' | '\n' => plain.push(' '),
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {}
            _ if character.is_control() => {}
            _ => plain.push(character),
        }
    }
    plain
}

/// Consumes the part of an escape sequence that follows the escape character.
fn skip_sequence(rest: &mut Peekable<Chars<'_>>) {
    match rest.next_if(|c| matches!(c, '[' | ']' | 'P' | 'X' | '^' | '_')) {
        // A control sequence has parameters and one final character.
        Some('[') => {
            while rest.next_if(|c| matches!(c, ' '..='?')).is_some() {}
            rest.next_if(|c| matches!(c, '@'..='~'));
        }
        // A control string, such as a window title, runs until a bell or the next escape sequence.
        Some(_) => while rest.next_if(|c| !matches!(*c, BELL | ESCAPE)).is_some() {},
        None => {
            while rest.next_if(|c| matches!(c, ' '..='/')).is_some() {}
            rest.next_if(|c| matches!(c, '0'..='~'));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_codes_are_removed_and_text_stays() {
        for (line, plain) in [
            (&b"\x1b[1;31merror\x1b[0m: <b>\r\n"[..], "error: <b>"),
            (b"\x1b]0;title\x07a\x1b]8;;file:///x\x1b\\link\x1b]8;;\x1b\\", "alink"),
            (b"\x1b(Ba\x1bcb\x08\x00\x1b", "ab"),
            (b"10%\r20%\tdone", "10% 20%    done"),
            ("a\u{202e}b\u{9b}c \u{e5}".as_bytes(), "abc \u{e5}"),
            (b"\xffx", "\u{fffd}x"),
        ] {
            assert_eq!(to_plain_text(line), plain);
        }
    }
}
