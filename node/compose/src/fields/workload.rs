//! Reads the workload of a service (`image`, `command`, `entrypoint`, `working_dir`) and its stop policy.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::images::{Reference, WRITTEN_LABEL};
use dunlin_gossip::model::{Exec, Image, StopPolicy, Workload};
use dunlin_gossip::time::Duration;

use super::amounts::duration;
use super::container;
use crate::diagnostic::Log;
use crate::schema::Fields;
use crate::tree::Kind;
use crate::value::{Member, Value, quoted};
use crate::words::{self, ShellSign, Words, WordsError};

const IMAGE: &str = "write an image reference, as in nginx:1.29";
const COMMAND: &str = "write a command as one string, or as a list of strings";
const SHELL: &str = "put it in quotes, or write the list [sh, -c, \"...\"] to have a shell run it";
const SIGNAL: &str = "write a signal's name, as in SIGTERM";
/// Docker's own default.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Linux's signals by number (x86 and ARM), from 1.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];

/// Reads the workload of a service. `implies_image` is true if a key such as `build` makes it a container even without
/// a valid `image`.
pub(crate) fn workload(
    service: &Member<'_>,
    fields: &Fields<'_>,
    implies_image: bool,
    log: &mut Log<'_>,
) -> Option<Workload> {
    let image = fields.get("image");
    let is_container = image.is_some() || implies_image;
    let entrypoint = fields.get("entrypoint").map(|v| argv(v, is_container, log));
    let command = fields.get("command").map(|v| argv(v, is_container, log));
    let working_dir = fields.get("working_dir").map(|v| directory(v, is_container, log));
    let name = image.map(|v| reference(v, log));
    check_build(service, image.is_some(), log);
    let options = if is_container { container::options(fields, log) } else { Vec::new() };
    let user = if is_container { None } else { container::process_user(fields, log) };
    // A container's command must not run on the host just because the image name is missing.
    let nameless = service.value.node.entries().iter().find(|entry| entry.key == "image" && entry.value.is_null());
    if let Some(image) = nameless {
        let remedy = "name an image, or remove the key to run a host process";
        log.error(image.value.mark, &format!("{}.image", service.value.path), "'image' is empty", remedy);
        return None;
    }
    let entrypoint = entrypoint.map_or(Some(None), |found| found.map(Some))?;
    let command = command.map_or(Some(None), |found| found.map(Some))?;
    let working_dir = working_dir.map_or(Some(None), |found| found.map(Some))?;
    if let Some(name) = name {
        return Some(Workload::Docker(Image { image: name?, entrypoint, command, working_dir, options }));
    }
    if implies_image {
        return None;
    }
    let argv: Vec<String> = entrypoint.into_iter().flatten().chain(command.into_iter().flatten()).collect();
    match argv.first() {
        Some(program) if !program.is_empty() => Some(Workload::Exec(Exec { argv, working_dir, user })),
        Some(_) => {
            let at = fields.get("entrypoint").or_else(|| fields.get("command")).unwrap_or(&service.value);
            at.error(log, "the name of the program is empty", "begin with the program to run");
            None
        }
        None => {
            let what = "the service has neither an image nor a command";
            let remedy = "add 'image' to run a container, or 'command' to run a host process";
            log.error(service.mark, &service.value.path, what, remedy);
            None
        }
    }
}

/// Refuses a service whose only source of an image is an empty `build`.
fn check_build(service: &Member<'_>, has_image: bool, log: &mut Log<'_>) {
    if let Some(build) = service.value.node.entries().iter().find(|entry| entry.key == "build" && !has_image) {
        let path = format!("{}.build", service.value.path);
        log.error(build.mark, &path, "'build' is empty", "name the folder with the Dockerfile, as in 'build: .'");
    }
}

fn reference(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let text = value.text(log, IMAGE)?;
    let is_graphic = text.bytes().all(|b| b.is_ascii_graphic());
    if is_graphic && is_reference(text) {
        return Some(text.into());
    }
    let what = format!("{} is not a valid image reference", quoted(text));
    // A simulation does not need the variables in image names, so an unset one only causes a warning. The warning has
    // the key of the affected service, because the variable may be written in another service.
    if is_graphic && !text.is_empty() && log.has_warned(value.mark()) {
        log.warn(value.mark(), &value.path, what, IMAGE);
        return Some(text.into());
    }
    value.error(log, what, IMAGE);
    None
}

/// Reads `x-dunlin.pinned_from`, and returns the label that a deploy adds when it pins that tag to the image's digest.
pub(super) fn pinned_label(dunlin: &Fields<'_>, workload: &Workload, log: &mut Log<'_>) -> Option<(String, String)> {
    let value = dunlin.get("pinned_from")?;
    let written = value.text(log, IMAGE)?;
    let image = workload.image().map(|image| Reference::parse(&image.image));
    if image.is_none_or(|image| image.digest.is_none() || image.tagged() != Reference::parse(written).tagged()) {
        value.warn_once(log, "'pinned_from' has no effect: 'image' is not this tag with a digest", "remove it");
        return None;
    }
    Some((WRITTEN_LABEL.to_string(), written.to_string()))
}

/// True for a valid image reference: `[HOST[:PORT]/]NAME[:TAG][@DIGEST]`.
#[must_use]
pub fn is_reference(text: &str) -> bool {
    let (named, digest) = text.split_once('@').map_or((text, None), |(named, digest)| (named, Some(digest)));
    // A colon before a slash starts the registry's port, not a tag.
    let tagged = named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (name, tag) = tagged.map_or((named, None), |(name, tag)| (name, Some(tag)));
    let is_host = |first: &str| {
        first.contains(['.', ':']) || first == "localhost" || first.contains(|c: char| c.is_ascii_uppercase())
    };
    let path = name.split_once('/').filter(|(first, _)| is_host(first)).map_or(name, |(_, path)| path);
    path.split('/').all(is_path_component) && tag.is_none_or(is_tag) && digest.is_none_or(is_digest)
}

/// True for a path component of an image name: lower-case letters and digits, joined by `.`, `_`, `__` or dashes.
fn is_path_component(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let joins = |between: &str| matches!(between, "." | "_" | "__") || between.bytes().all(|b| b == b'-');
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.split(is_plain).all(joins)
}

fn is_tag(text: &str) -> bool {
    let is_sign = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    (1..=128).contains(&text.len()) && !text.starts_with(['.', '-']) && text.bytes().all(is_sign)
}

fn is_digest(text: &str) -> bool {
    let is_hash = |hash: &str| hash.len() >= 32 && hash.bytes().all(|b| b.is_ascii_hexdigit());
    text.split_once(':').is_some_and(|(algorithm, hash)| !algorithm.is_empty() && is_hash(hash))
}

/// Reads a command as an argument list. A string is split as in Compose, without a shell.
pub(super) fn argv(value: &Value<'_>, is_container: bool, log: &mut Log<'_>) -> Option<Vec<String>> {
    match &value.node.kind {
        Kind::Map(_) => {
            value.type_error(log, "a string or a list", COMMAND);
            None
        }
        Kind::List(items) => {
            let words: Vec<Option<&str>> = value.items(items).iter().map(|item| item.text(log, COMMAND)).collect();
            words.into_iter().map(|word| word.map(ToString::to_string)).collect()
        }
        Kind::Scalar(_) => match words::split(value.text(log, COMMAND)?) {
            Ok(Words { words, shell_sign: None }) => Some(words),
            Ok(Words { words, shell_sign: Some(sign) }) if is_container => {
                if let ShellSign::Ends(sign) = sign {
                    let what =
                        format!("no shell runs this command, so it ends before the '{sign}', as in Docker Compose");
                    log.warn(value.mark(), &value.path, what, SHELL);
                }
                Some(words)
            }
            Err(WordsError::Unclosed(quote)) => {
                value.error(log, format!("a {quote} is never closed"), "close it");
                None
            }
            Err(WordsError::LoneBackslash) => {
                value.error(log, "the command ends in a lone backslash", "remove it, or write two");
                None
            }
            Ok(Words { shell_sign: Some(ShellSign::Ends(sign) | ShellSign::Stays(sign)), .. })
            | Err(WordsError::Shell(sign)) => {
                value.error(log, format!("'{sign}' needs a shell, but no shell runs this command"), SHELL);
                None
            }
        },
    }
}

fn directory(value: &Value<'_>, is_container: bool, log: &mut Log<'_>) -> Option<String> {
    let text = value.text(log, "write an absolute path")?;
    if !text.starts_with('/') && is_container {
        value.warn_once(
            log,
            "a relative working_dir is resolved against the container's root",
            "write an absolute path",
        );
        return Some(format!("/{text}"));
    }
    if !text.starts_with('/') {
        let what = format!("{} is relative, but a host process needs an absolute path", quoted(text));
        value.error(log, what, "write an absolute path");
        return None;
    }
    Some(text.into())
}

/// `stop_signal` and `stop_grace_period`.
pub(crate) fn stop(fields: &Fields<'_>, is_process: bool, log: &mut Log<'_>) -> StopPolicy {
    let signal = match fields.get("stop_signal").and_then(|v| signal(v, is_process, log)) {
        // A stored `SIGTERM` stands for the image's signal. Engines and nodes of all versions know the short name too.
        Some(name) if name == "SIGTERM" && !is_process => "TERM".into(),
        Some(name) => name,
        None => "SIGTERM".into(),
    };
    let grace = fields.get("stop_grace_period").and_then(|v| duration(v, log)).unwrap_or(DEFAULT_GRACE);
    StopPolicy { signal, grace }
}

/// Reads a signal in any form that Docker accepts, and returns its full name.
fn signal(value: &Value<'_>, is_process: bool, log: &mut Log<'_>) -> Option<String> {
    let text = value.scalar(log, "a signal", SIGNAL)?;
    let upper = text.to_ascii_uppercase();
    let short = upper.trim_prefix("SIG");
    let by_number = || text.parse::<usize>().ok().and_then(|n| n.checked_sub(1)).and_then(|i| SIGNALS.get(i)).copied();
    let real_time = Some(short).filter(|name| !is_process && is_real_time(name));
    let found = SIGNALS.iter().copied().find(|name| *name == short).or_else(by_number).or(real_time);
    if found.is_none() {
        let what = if is_real_time(short) {
            format!("only a container can be stopped by a real-time signal ({text})")
        } else {
            format!("there is no signal {}", quoted(text))
        };
        value.error(log, what, SIGNAL);
    }
    found.map(|name| format!("SIG{name}"))
}

/// True for the real-time signals that Docker knows, such as the `RTMIN+3` that stops systemd.
fn is_real_time(name: &str) -> bool {
    let has_offset = |prefix: &str, most: u8| (1..=most).any(|offset| name == format!("{prefix}{offset}"));
    matches!(name, "RTMIN" | "RTMAX") || has_offset("RTMIN+", 15) || has_offset("RTMAX-", 14)
}
