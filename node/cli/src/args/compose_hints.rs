//! Hints for Docker Compose subcommands that dunlin does not have.

use clap::Error;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

/// Each missing subcommand, with a hint that names dunlin's equivalent.
const HINTS: [(&str, &str); 9] = [
    ("up", "`dunlin deploy` deploys a Compose file"),
    ("down", "`dunlin rm STACK` stops a stack and keeps its volumes"),
    ("stop", "`dunlin scale SERVICE=0` stops a service, `dunlin rm STACK` a whole stack"),
    ("kill", "`dunlin scale SERVICE=0` stops a service, `dunlin rm STACK` a whole stack"),
    ("start", "`dunlin scale SERVICE=N` starts a service that has no replicas"),
    ("config", "`dunlin plan` checks a Compose file and shows what a deploy would change"),
    ("build", "`dunlin deploy --build` builds the images and runs them"),
    ("login", "`dunlin registry login HOST` logs all nodes in to a registry"),
    ("pull", "`dunlin deploy` pulls images on the nodes that need them"),
];

/// Adds a hint to clap's error if the unknown subcommand is one of Docker Compose.
pub(crate) fn add_hint(mut error: Error) -> Error {
    let instead = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(typed)) if is_top_level(&error) => HINTS.iter().find(|(word, _)| word == typed),
        _ => None,
    };
    if let Some((_, instead)) = instead {
        // Drop clap's suggestion: a subcommand with a similar name does something else.
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(*instead)]));
    }
    error
}

/// True if the unknown subcommand comes directly after `dunlin`, judging by the usage line. `dunlin node stop` gets no
/// hint, since it is not about a service.
fn is_top_level(error: &Error) -> bool {
    let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) else { return false };
    usage.to_string().split_whitespace().nth(2) == Some("[OPTIONS]")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn compose_subcommand_is_rejected_with_hint() {
        let error_for = |words: &str| {
            let typed = format!("dunlin {words}");
            add_hint(Cli::try_parse_from(typed.split(' ')).expect_err(words)).to_string()
        };
        for (word, instead) in HINTS {
            let message = error_for(word);
            assert!(message.contains(instead) && !message.contains("similar"), "{message}");
        }
        assert!(error_for("volumes").contains("'volume'"), "other typos get clap's suggestion");
        assert!(!error_for("node stop n1").contains("dunlin scale"), "only top-level subcommands get a hint");
    }
}
