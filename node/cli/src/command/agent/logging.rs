//! The agent's log, and the filter that `DUNLIN_LOG` sets.

use std::io::IsTerminal as _;

use tracing_subscriber::EnvFilter;

const DEFAULT_FILTER: &str = "info,hickory_proto=error";

/// Log targets of 0.1.0 and 0.2.0, each with the target that its code has now.
const MOVED_TARGETS: [(&str, &str); 3] = [
    ("dunlin_net", "dunlin_transport"),
    ("dunlin_agent::driver", "dunlin_drivers"),
    ("dunlin_agent::keeper", "dunlin_drivers::keeper"),
];

/// The packages that a directive for all of `dunlin_agent` covers too.
const AGENT_PARTS: [&str; 4] = ["dunlin_data", "dunlin_drivers", "dunlin_host", "dunlin_peer"];

/// Sends the log to standard error.
pub(super) fn start() {
    let chosen = std::env::var("DUNLIN_LOG").ok().and_then(|text| EnvFilter::try_new(add_moved_targets(&text)).ok());
    let filter = chosen.unwrap_or_else(|| EnvFilter::new(DEFAULT_FILTER));
    // The HTTP client's own messages quote the URLs of notification targets.
    let filter = "ureq=off".parse().into_iter().fold(filter, EnvFilter::add_directive);
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
}

/// Extends a filter, so that one written for an earlier release selects the same messages. The additions come first,
/// because the last directive for a target wins.
fn add_moved_targets(filter: &str) -> String {
    let mut general = Vec::new();
    let mut specific = Vec::new();
    for directive in filter.split(',') {
        let (target, rest) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        if target == "dunlin_agent" {
            general.extend(AGENT_PARTS.map(|part| format!("{part}{rest}")));
        }
        for (old, new) in MOVED_TARGETS {
            if let Some(module) = target.strip_prefix(old)
                && (module.is_empty() || module.starts_with("::"))
            {
                specific.push(format!("{new}{module}{rest}"));
            }
        }
    }
    [general, specific, vec![filter.to_owned()]].concat().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_of_an_earlier_release_selects_the_moved_code() {
        for (filter, added) in [
            ("info,dunlin_net=trace", "dunlin_transport=trace,"),
            ("dunlin_net::link", "dunlin_transport::link,"),
            ("dunlin_agent::driver::probe=debug", "dunlin_drivers::probe=debug,"),
            ("dunlin_agent=off", "dunlin_data=off,dunlin_drivers=off,dunlin_host=off,dunlin_peer=off,"),
            (
                "dunlin_agent::driver=info,dunlin_agent=off",
                "dunlin_data=off,dunlin_drivers=off,dunlin_host=off,dunlin_peer=off,dunlin_drivers=info,",
            ),
            ("debug,dunlin_network=trace,dunlin_agent::run=warn", ""),
        ] {
            assert_eq!(add_moved_targets(filter), format!("{added}{filter}"));
        }
    }
}
