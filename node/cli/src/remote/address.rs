//! The address of an agent on another host: `ssh://[USER@]HOST[:PORT][/DATA_DIR][?sudo&program=PATH]`.

use std::fmt;
use std::str::FromStr;

use dunlin_core::text::quoted;

/// The address of an agent. It is displayed without its data directory and options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Address {
    /// The address as it was written.
    text: String,
    user: Option<String>,
    /// A name, an IP address or an alias of the user's SSH configuration.
    host: String,
    port: Option<u16>,
    data_dir: Option<String>,
    uses_sudo: bool,
    /// The path of `dunlin` on the host, if it is not on the `PATH` there.
    program: Option<String>,
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("ssh://").ok_or("expected ssh://[USER@]HOST[:PORT]")?;
        if rest.contains(|c: char| c == ',' || c.is_control()) {
            return Err("an address cannot contain commas or control characters".to_owned());
        }
        let (rest, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (user, host) = authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        if user.is_some_and(|user| !is_name(user, "._-@")) {
            return Err("the user is not a valid name; an address cannot contain a password".to_owned());
        }
        let (host, port) = split_port(host)?;
        let mut address = Self {
            text: text.to_owned(),
            user: user.map(str::to_owned),
            host: host.to_owned(),
            port,
            data_dir: (path.len() > 1).then(|| path.to_owned()),
            uses_sudo: false,
            program: None,
        };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.strip_prefix("program=") {
                Some(program) if !program.is_empty() && !program.starts_with('-') => {
                    address.program = Some(program.to_owned());
                }
                None if option == "sudo" => address.uses_sudo = true,
                Some(_) | None => return Err(format!("invalid option {option:?}; expected sudo or program=PATH")),
            }
        }
        Ok(address)
    }
}

/// Splits `HOST[:PORT]`. An IPv6 address is written in brackets, and returned without them.
pub(super) fn split_port(text: &str) -> Result<(&str, Option<u16>), String> {
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some(parts) => parts,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    if !is_name(host, "._-:%") {
        return Err(format!("{host:?} is not a host name"));
    }
    if port.is_empty() {
        return Ok((host, None));
    }
    let number = port.strip_prefix(':').and_then(|digits| digits.parse().ok()).filter(|number| *number != 0);
    Ok((host, Some(number.ok_or("the port must be from 1 to 65535; write an IPv6 address in brackets")?)))
}

/// True if `ssh` cannot take the text for an option, and no shell for more than a word.
fn is_name(text: &str, punctuation: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

impl Address {
    /// The address as it was written.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Sets the agent's data directory, in place of the one that the address names.
    pub(crate) fn set_data_dir(&mut self, dir: &str) {
        self.data_dir = Some(dir.to_owned());
    }

    /// The address as it is written with the option `sudo`.
    pub(super) fn with_sudo(&self) -> String {
        format!("{}{}sudo", self.text, if self.text.contains('?') { '&' } else { '?' })
    }

    /// The options and the destination that make `ssh` log in to this host.
    pub(crate) fn ssh_arguments(&self) -> Vec<String> {
        let user = self.user.iter().flat_map(|user| ["-l".to_owned(), user.clone()]);
        let port = self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]);
        user.chain(port).chain([self.host.clone()]).collect()
    }

    /// The line that the remote user's shell runs.
    pub(super) fn relay_command(&self) -> String {
        // `sshd` starts the shell in the home directory, and a quoted `~` would not be expanded.
        let path =
            |path: &str| quoted(&path.strip_prefix("~/").map_or_else(|| path.to_owned(), |rest| format!("./{rest}")));
        // Standard input carries the session, so `sudo` cannot ask for a password.
        let sudo = if self.uses_sudo { "sudo -n " } else { "" };
        let data_dir = self.data_dir.as_ref().map(|dir| format!(" --data-dir {}", path(dir))).unwrap_or_default();
        format!("{sudo}{} relay{data_dir}", path(self.program.as_deref().unwrap_or("dunlin")))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        let (open, close) = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "ssh://{user}{open}{}{close}{port}", self.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Address {
        text.parse().expect(text)
    }

    #[test]
    fn user_host_and_port_become_arguments_of_ssh() {
        for (text, arguments) in [
            ("ssh://oslo", "oslo"),
            ("ssh://ann@oslo.example:2222", "-l ann -p 2222 oslo.example"),
            ("ssh://ann@corp@[2001:db8::7]:22", "-l ann@corp -p 22 2001:db8::7"),
        ] {
            assert_eq!(parse(text).ssh_arguments().join(" "), arguments);
            assert_eq!(parse(text).to_string(), text);
        }
    }

    #[test]
    fn path_and_options_are_quoted_in_relay_command() {
        for (text, command) in [
            ("ssh://oslo/", "dunlin relay"),
            ("ssh://oslo/srv/dunlin?sudo", "sudo -n dunlin relay --data-dir /srv/dunlin"),
            ("ssh://oslo?program=~/.cargo/bin/dunlin", "./.cargo/bin/dunlin relay"),
            ("ssh://oslo/ann's $data", r"dunlin relay --data-dir '/ann'\''s $data'"),
        ] {
            assert_eq!(parse(text).relay_command(), command);
        }
    }

    #[test]
    fn malformed_address_is_rejected() {
        let hosts = ["", "-v", "a b", "a:0", "a:x", "a:", "::1", "[::1", "[::1]x", "@a", "ann:pw@a", "-v@a", "a,b"];
        let options = ["a?root", "a?program=", "a?program=-s", "a/x\ny"];
        for text in hosts.iter().chain(&options).map(|rest| format!("ssh://{rest}")).chain(["oslo".to_owned()]) {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
