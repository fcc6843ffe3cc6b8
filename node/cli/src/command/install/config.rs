//! Adds the options of `dunlin install` to the agent's configuration file, without changing what is in it.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use dunlin_agent::settings::PORT;
use toml::{Table, Value};

use super::files::read_if_present;
use crate::args::Install;
use crate::failure::Failure;

const HEADER: &str = "\
# The configuration of dunlin's agent. The keys are the options of `dunlin agent`; see `man dunlin-agent`.
# Apply changes with `systemctl restart dunlin`. Workloads keep running.
";

/// Returns the text that the file should have.
///
/// # Errors
/// The file is invalid, or sets an option to another value.
pub(super) fn merge(path: &Path, args: &Install) -> Result<String, Failure> {
    let mut text = read_if_present(path)?.unwrap_or_else(|| HEADER.to_owned());
    let existing: Table =
        text.parse().map_err(|error| Failure::usage(format!("{}: {error}", path.display()), "correct the file"))?;
    let list = |values: Vec<String>| (!values.is_empty()).then(|| Value::from(values));
    let options = [
        ("join", list(seeds(args))),
        ("name", args.name.clone().map(Value::from)),
        ("advertise", args.advertise.map(|address| Value::from(address.to_string()))),
        ("zone", args.zone.clone().map(Value::from)),
        ("label", list(args.label.clone())),
    ];
    // An unprivileged agent cannot replace its binary. With `off`, an upgrade of all nodes goes on without it.
    let upgrades = (args.unprivileged && !existing.contains_key("upgrades")).then(|| Value::from("off"));
    let options = options.into_iter().chain([("upgrades", upgrades)]);
    for (key, value) in options.filter_map(|(key, value)| Some((key, value?))) {
        match existing.get(key) {
            None => {
                let line_break = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
                text += &format!("{line_break}{key} = {value}\n");
            }
            // Any member can admit a node, so another seed is no contradiction.
            Some(old) if *old == value || key == "join" => {}
            Some(old) => {
                let message = format!("{} sets {key} = {old}, which differs from --{key}", path.display());
                return Err(Failure::usage(message, format!("edit the file, or omit --{key}")));
            }
        }
    }
    Ok(text)
}

/// Turns the lines that set these keys into comments.
pub(super) fn comment_out(text: &str, keys: &[&str]) -> String {
    let mut changed = String::new();
    for line in text.split_inclusive('\n') {
        if line.split_once('=').is_some_and(|(key, _)| keys.contains(&key.trim().trim_matches(['"', '\'']))) {
            changed += "# ";
        }
        changed += line;
    }
    changed
}

/// The values of `--join`, each with a port.
pub(super) fn seeds(args: &Install) -> Vec<String> {
    args.join.iter().map(|seed| with_port(seed)).collect()
}

pub(super) fn with_port(seed: &str) -> String {
    match seed.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(address) => SocketAddr::new(address, PORT).to_string(),
        Err(_) if seed.contains(':') => seed.to_owned(),
        Err(_) => format!("{seed}:{PORT}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_given_keys_are_commented_out() {
        let text = "# name = 'a'\n\"name\"='b'\nzone = 'name'\n";
        assert_eq!(comment_out(text, &["name"]), "# name = 'a'\n# \"name\"='b'\nzone = 'name'\n");
    }

    #[test]
    fn seed_without_port_gets_the_default() {
        let seeds = ["oslo", "oslo:1", "192.0.2.7", "2001:db8::7", "[2001:db8::7]", "[2001:db8::7]:1"].map(with_port);
        let v6 = "[2001:db8::7]:7400";
        assert_eq!(seeds, ["oslo:7400", "oslo:1", "192.0.2.7:7400", v6, v6, "[2001:db8::7]:1"]);
    }
}
