//! The agent's log, and the filter that `DUNLIN_LOG` sets.

use std::io::IsTerminal as _;

use tracing_subscriber::EnvFilter;

const DEFAULT_FILTER: &str = "info,hickory_proto=error";

/// The packages that a directive for all of `dunlin_agent` covers too.
const AGENT_PARTS: [&str; 4] = ["dunlin_data", "dunlin_drivers", "dunlin_host", "dunlin_peer"];

/// Sends the log to standard error.
pub(super) fn start() {
    let chosen = std::env::var("DUNLIN_LOG").ok().and_then(|text| EnvFilter::try_new(add_agent_parts(&text)).ok());
    let filter = chosen.unwrap_or_else(|| EnvFilter::new(DEFAULT_FILTER));
    // The HTTP client's own messages quote the URLs of notification targets.
    let filter = "ureq=off".parse().into_iter().fold(filter, EnvFilter::add_directive);
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
}

/// Repeats each directive for `dunlin_agent` for its parts. They come first, because the last directive for a target
/// wins.
fn add_agent_parts(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (target, rest) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        if target == "dunlin_agent" {
            directives.extend(AGENT_PARTS.map(|part| format!("{part}{rest}")));
        }
    }
    directives.push(filter.to_owned());
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directive_for_the_whole_agent_covers_its_parts() {
        let parts = "dunlin_data=off,dunlin_drivers=off,dunlin_host=off,dunlin_peer=off";
        assert_eq!(add_agent_parts("info,dunlin_agent=off"), format!("{parts},info,dunlin_agent=off"));
        assert_eq!(add_agent_parts("dunlin_agent::run=warn"), "dunlin_agent::run=warn");
    }
}
