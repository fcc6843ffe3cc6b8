//! Hints for the subcommands and options of Docker Compose that dunlin lacks, or has only after `compose`.

use clap::Error;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

/// The words that dunlin knows only after `compose`, or by another name.
const TOP_LEVEL: [(&str, &str); 7] = [
    ("kill", "`dunlin compose kill` sends a signal; `dunlin stop` stops services"),
    ("config", "`dunlin compose config` prints the merged file; `dunlin plan` shows what a deploy would change"),
    ("build", "`dunlin compose build` builds the images"),
    ("pull", "`dunlin deploy --pull always` updates the images; so do `dunlin compose pull` and `up`"),
    ("images", "`dunlin compose images` lists the images of a project, `dunlin image ls` the stored ones"),
    ("port", "`dunlin compose port SERVICE PORT` prints the address of a port"),
    ("stats", "`dunlin compose stats` and `dunlin top` show the use of CPU and memory"),
];

/// The subcommands and options of Docker Compose that cannot work on a cluster, each with what to do instead.
const REFUSED: [(&[&str], &str); 14] = [
    (&["create", "--no-start"], "no container exists before it starts; `dunlin plan` checks a project"),
    (&["rm"], "`dunlin compose down SERVICE` removes a service"),
    (&["pause", "unpause"], "`dunlin stop` and `dunlin start` stop and start services"),
    (&["scale"], "`dunlin scale SERVICE=N` sets the number of replicas"),
    (&["events"], "`dunlin events` shows the events"),
    (&["attach"], "`dunlin compose logs -f` shows the output, and `dunlin compose exec` gives a shell"),
    (&["watch", "--watch"], "files reach the nodes only with `dunlin up`"),
    (&["--dry-run"], "`dunlin plan` shows what a deploy would change"),
    (&["--rmi"], "nodes remove unused images by themselves; `dunlin image rm` removes a stored one"),
    (&["-V", "--renew-anon-volumes"], "a deploy discards no data; `dunlin compose down -v SERVICE` does"),
    (&["--privileged"], "set `privileged: true` in the file"),
    (&["--use-aliases"], "the names of a service lead only to its replicas"),
    (&["--compatibility"], "omit it; the keys under `deploy` always apply"),
    (&["push", "--push"], "`dunlin up` sends built images to the nodes; `docker push` sends one to a registry"),
];

/// The other options of Docker Compose 5.5 that dunlin lacks: the verb, its options, and what to do instead.
const REFUSED_BY_VERB: [(&str, &[&str], &str); 18] = [
    ("compose", &["--all-resources", "--parallel"], "omit it; each node decides what it creates, and when"),
    ("up", &["--menu"], "omit it; `dunlin top` is interactive"),
    ("up", &["-t", "--timeout"], "set `stop_grace_period` in the file, or run `dunlin stop -t` first"),
    ("up", &["--quiet-build"], "run `dunlin compose build -q` first"),
    ("run", &["--quiet-build"], "run `dunlin compose build -q` first"),
    ("run", &["-q", "--quiet", "--quiet-pull"], "`dunlin compose --progress quiet run` reports no steps"),
    ("run", &["--pull"], "`dunlin up --pull always` updates the image of a service"),
    ("run", &["--env-from-file"], "set `env_file` in the file, or pass each variable with -e"),
    ("restart", &["--no-deps"], "remove `restart: true` from `depends_on`"),
    ("kill", &["--remove-orphans"], "`dunlin up` and `dunlin down` have this option"),
    ("ps", &["--orphans"], "orphans are always listed; name services to leave out the others"),
    ("exec", &["-d", "--detach"], "`dunlin compose run -d` runs a command in the background"),
    ("cp", &["--all"], "name the job of `run` in place of the service"),
    ("stats", &["-a", "--all"], "`dunlin compose ps -a` lists the containers that do not run"),
    ("pull", &["--policy"], "set `pull_policy` in the file, or use `dunlin up --pull`"),
    (
        "build",
        &["--builder", "--check", "-m", "--memory", "--print", "--provenance", "--sbom", "--ssh"],
        "build with `docker compose build`; `dunlin up` sends the images to the nodes",
    ),
    (
        "config",
        &["--no-consistency", "--no-env-resolution", "--no-normalize", "--no-path-resolution", "--variables"],
        "--no-interpolate prints the merged files with the fewest changes",
    ),
    (
        "config",
        &["--environment", "--hash", "--lock-image-digests", "--models", "--resolve-image-digests"],
        "`docker compose config` reads the same files; `dunlin plan` shows what a deploy would change",
    ),
];

/// Prints an error or the help, and exits. Invalid usage of `dunlin compose` exits with 1, as Docker Compose does.
pub(crate) fn exit_with(error: Error) -> ! {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let verb = find_verb(&words);
    let error = add_hint(error, verb.as_deref());
    if verb.is_none() || !error.use_stderr() {
        error.exit();
    }
    let _ignored = error.print();
    std::process::exit(1)
}

/// The verb of Docker Compose in a command line, or `compose` if none follows that. None for other subcommands.
fn find_verb(words: &[String]) -> Option<String> {
    let matches = super::grouped_command().ignore_errors(true).try_get_matches_from(words).ok()?;
    let (name, below) = matches.subcommand()?;
    let verb = below.subcommand_name().unwrap_or(name);
    matches!(name, "compose" | "up" | "down" | "stop" | "start" | "cp").then(|| verb.to_owned())
}

/// Adds a hint to clap's error if the unknown subcommand or option is one of Docker Compose.
fn add_hint(mut error: Error, verb: Option<&str>) -> Error {
    let typed = error.get(ContextKind::InvalidSubcommand).or_else(|| error.get(ContextKind::InvalidArg));
    let Some(ContextValue::String(typed)) = typed else { return error };
    let instead = if let Some(verb) = verb {
        let own =
            REFUSED_BY_VERB.into_iter().filter(|(of, ..)| *of == verb).map(|(_, words, instead)| (words, instead));
        own.chain(REFUSED).find(|(words, _)| words.contains(&typed.as_str())).map(|(_, instead)| instead)
    } else {
        TOP_LEVEL.iter().find(|(word, _)| word == typed && is_top_level(&error)).map(|(_, instead)| *instead)
    };
    if let Some(instead) = instead {
        // Drop clap's suggestions: a similar name does something else.
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(instead)]));
    }
    error
}

/// True if the unknown subcommand comes directly after `dunlin`, judging by the usage line. `dunlin node kill` gets no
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

    fn error_for(line: &str) -> String {
        let words: Vec<String> = format!("dunlin {line}").split(' ').map(str::to_owned).collect();
        add_hint(Cli::try_parse_from(&words).expect_err(line), find_verb(&words).as_deref()).to_string()
    }

    #[test]
    fn verb_without_compose_is_rejected_with_hint() {
        for (word, instead) in TOP_LEVEL {
            let message = error_for(word);
            assert!(message.contains(instead) && !message.contains("similar"), "{message}");
        }
        assert!(error_for("volumes").contains("'volume'"), "other typos get clap's suggestion");
        assert!(!error_for("node kill n1").contains("dunlin stop"), "only top-level subcommands get a hint");
    }

    #[test]
    fn verb_or_option_that_cannot_work_is_refused_by_name() {
        for (words, instead) in REFUSED {
            for word in words {
                let line = if word.starts_with('-') { format!("up {word}") } else { format!("compose {word}") };
                let message = error_for(&line);
                assert!(message.contains(&format!("'{word}'")) && message.contains(instead), "{message}");
            }
        }
    }

    #[test]
    fn option_that_one_verb_lacks_is_refused_with_hint() {
        for (verb, options, instead) in REFUSED_BY_VERB {
            for option in options {
                let prefix = if verb == "compose" { "" } else { "compose " };
                let message = error_for(&format!("{prefix}{verb} {option}"));
                assert!(message.contains(instead), "{verb} {option}: {message}");
            }
        }
    }
}
