//! Splits a string command into arguments, by the rules of the library that Compose uses.
//!
//! Quotes group words, and a backslash escapes the next character (`\n` and `\t` are a line feed and a tab). No shell
//! runs the result. `$(...)` and backticks group too, and stay in the argument. An unquoted `;`, `&`, `|`, `<` or `>`
//! ends the command.

use alloc::string::String;
use alloc::vec::Vec;

/// The arguments of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Words {
    pub(crate) words: Vec<String>,
    /// The shell character that ended the command, or else the start of the first substitution.
    pub(crate) shell_sign: Option<ShellSign>,
}

/// A character that only a shell understands, and its effect on the split.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ShellSign {
    /// The command ends at this character.
    Ends(char),
    /// The character starts a substitution, which stays unexpanded in the argument.
    Stays(char),
}

/// Why a text cannot be split.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WordsError {
    /// A quote is never closed.
    Unclosed(char),
    /// The text ends in a lone backslash.
    LoneBackslash,
    /// A parenthesis outside of quotes.
    Shell(char),
}

/// Splits a text into arguments.
pub(crate) fn split(text: &str) -> Result<Words, WordsError> {
    let mut words = Vec::new();
    let mut shell_sign = None;
    let mut word: Option<String> = None;
    let mut open: Option<char> = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, open) {
            ('\\', None | Some('"')) => {
                let taken = match chars.next().ok_or(WordsError::LoneBackslash)? {
                    'n' => '\n',
                    't' => '\t',
                    other => other,
                };
                word.get_or_insert_default().push(taken);
            }
            ('"', Some('"')) | ('\'', Some('\'')) => open = None,
            ('`', Some('`')) | (')', Some('(')) => {
                open = None;
                word.get_or_insert_default().push(c);
            }
            (_, Some(_)) => word.get_or_insert_default().push(c),
            ('"' | '\'', None) => {
                open = Some(c);
                word.get_or_insert_default();
            }
            ('`' | '(', None) if c == '`' || word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                open = Some(c);
                shell_sign.get_or_insert(ShellSign::Stays(c));
                word.get_or_insert_default().push(c);
            }
            ('(' | ')', None) => return Err(WordsError::Shell(c)),
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // The `2` of `2>&1` belongs to the redirection.
                word = word.filter(|word| c != '>' || !word.bytes().all(|b| b.is_ascii_digit()));
                shell_sign = Some(ShellSign::Ends(c));
                break;
            }
            (_, None) => word.get_or_insert_default().push(c),
        }
    }
    if let Some(open) = open {
        return Err(WordsError::Unclosed(open));
    }
    words.extend(word);
    Ok(Words { words, shell_sign })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_as_compose_does() {
        let cases: &[(&str, &[&str])] = &[
            ("", &[]),
            ("  a  b\tc\n", &["a", "b", "c"]),
            (r#"sh -c "echo 'x y' && z""#, &["sh", "-c", "echo 'x y' && z"]),
            (r"a\ b c", &["a b", "c"]),
            (r#"'a\b' "a\"b" "#, &[r"a\b", "a\"b"]),
            (r#""" x ''"#, &["", "x", ""]),
            (r"a\nb", &["a\nb"]),
            (r#"--x="1 2"3"#, &["--x=1 23"]),
            ("a$b #c", &["a$b", "#c"]),
        ];
        for (text, expect) in cases {
            assert_eq!(split(text).expect(text).words, *expect);
        }
    }

    #[test]
    fn shell_sign_ends_command_or_stays_in_argument() {
        let cases: &[(&str, &[&str], ShellSign)] = &[
            ("a && b", &["a"], ShellSign::Ends('&')),
            ("a b; c 'd", &["a", "b"], ShellSign::Ends(';')),
            ("a 2>&1 b", &["a"], ShellSign::Ends('>')),
            ("echo `a b` c", &["echo", "`a b`", "c"], ShellSign::Stays('`')),
            ("echo $(date | x) y", &["echo", "$(date | x)", "y"], ShellSign::Stays('(')),
        ];
        for (text, expect, sign) in cases {
            let Words { words, shell_sign } = split(text).expect(text);
            assert_eq!(words, *expect);
            assert_eq!(shell_sign, Some(*sign), "{text}");
        }
    }

    #[test]
    fn malformed_command_is_refused() {
        assert_eq!(split("echo (a)"), Err(WordsError::Shell('(')));
        assert_eq!(split("echo 'x"), Err(WordsError::Unclosed('\'')));
        assert_eq!(split("echo x\\"), Err(WordsError::LoneBackslash));
    }
}
