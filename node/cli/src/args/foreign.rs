//! Commands of Docker Compose that are not there: refused as any other, with what does the same here.

use clap::Error;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

/// Each with what to type instead.
const INSTEAD: [(&str, &str); 9] = [
    ("up", "`dunlin deploy` runs what a Compose file says"),
    ("down", "`dunlin rm STACK` stops a stack and keeps its volumes"),
    ("stop", "`dunlin scale SERVICE=0` stops a service, `dunlin rm STACK` a whole stack"),
    ("kill", "`dunlin scale SERVICE=0` stops a service, `dunlin rm STACK` a whole stack"),
    ("start", "`dunlin scale SERVICE=N` starts a service that has no replicas"),
    ("config", "`dunlin plan` checks a Compose file, and says what a deploy of it would do"),
    ("build", "`dunlin deploy --build` builds the images and runs them"),
    ("login", "`dunlin registry login HOST` logs all nodes in to a registry"),
    ("pull", "`dunlin deploy` has images pulled where they are needed"),
];

/// What clap says of what was typed, with a hint where it is such a command.
pub(crate) fn hinted(mut error: Error) -> Error {
    let instead = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(typed)) if is_first(&error) => INSTEAD.iter().find(|(word, _)| word == typed),
        _ => None,
    };
    if let Some((_, instead)) = instead {
        // What only looks like it does something else.
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(*instead)]));
    }
    error
}

/// False behind another command, as in `dunlin node stop`, which is about no service: the usage names that one.
fn is_first(error: &Error) -> bool {
    let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) else { return false };
    usage.to_string().split_whitespace().nth(2) == Some("[OPTIONS]")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Typed;

    #[test]
    fn who_knows_compose_is_told_what_to_type() {
        let told = |words: &str| {
            let typed = format!("dunlin {words}");
            hinted(Typed::try_parse_from(typed.split(' ')).expect_err(words)).to_string()
        };
        for (word, instead) in INSTEAD {
            let said = told(word);
            assert!(said.contains(instead) && !said.contains("similar"), "{said}");
        }
        assert!(told("volumes").contains("'volume'"), "others are told what looks like it");
        assert!(!told("node stop n1").contains("dunlin scale"), "it is no service");
    }
}
