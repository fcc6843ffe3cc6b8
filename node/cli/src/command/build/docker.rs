//! Runs `docker build`. The program's help says which options its builder has: buildx, the BuildKit of older clients,
//! or the classic builder.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use dunlin_compose::{Build, BuildContext, BuildSecret, Dockerfile};
use dunlin_core::images::BUILT_LABEL;
use dunlin_gossip::model::ServiceName;

use crate::failure::{Failure, Kind};

const INSTALL_BUILDX: &str = "install Docker's buildx plugin and leave DOCKER_BUILDKIT unset, or remove that setting";

/// The `docker` program, with an engine that answers.
pub(super) struct Builder {
    /// The options of `docker build`.
    options: BTreeSet<String>,
    /// True if `DOCKER_BUILDKIT=1` must be set. Clients before version 23 use BuildKit only then.
    asks_for_buildkit: bool,
    /// True if images get the label of a deploy's build.
    is_for_deploy: bool,
    /// True if the builder prints nothing unless it fails.
    is_quiet: bool,
}

/// One run of `docker build`. It has no `Debug`, since it holds secrets.
#[derive(Default)]
struct Invocation {
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    warnings: Vec<String>,
}

/// A `docker` command for the engine that images are uploaded from, regardless of `docker context`.
fn docker() -> Command {
    let mut command = Command::new("docker");
    if std::env::var_os("DOCKER_HOST").is_none_or(|host| host.is_empty()) {
        command.env("DOCKER_HOST", "unix:///var/run/docker.sock");
    }
    command.stdin(Stdio::null());
    command
}

/// A command's output, or the first line of its error.
fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot run docker: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("docker has failed").to_owned())
}

impl Builder {
    /// Finds the program and its engine, or says why there is none.
    pub(super) fn find() -> Result<Self, String> {
        output_of(docker().arg("version"))?;
        let help = |command: &mut Command| output_of(command.args(["build", "--help"]));
        let is_free = std::env::var_os("DOCKER_BUILDKIT").is_none_or(|choice| choice.is_empty());
        match is_free.then(|| help(docker().env("DOCKER_BUILDKIT", "1"))) {
            Some(Ok(text)) => Ok(Self::from_help(&text, true)),
            Some(Err(_)) | None => Ok(Self::from_help(&help(&mut docker())?, false)),
        }
    }

    fn from_help(help: &str, asks_for_buildkit: bool) -> Self {
        let options = help.split_whitespace().filter(|word| word.starts_with("--")).map(str::to_owned).collect();
        Self { options, asks_for_buildkit, is_for_deploy: true, is_quiet: false }
    }

    /// A builder whose images are like those of `docker build`.
    pub(super) fn by_hand(self, is_quiet: bool) -> Self {
        Self { is_for_deploy: false, is_quiet, ..self }
    }

    fn has(&self, option: &str) -> bool {
        self.options.contains(option)
    }

    /// Builds one image. The builder's output goes to standard error as it comes.
    pub(super) fn build(
        &self,
        name: &ServiceName,
        build: &Build,
        all: &BTreeMap<ServiceName, Build>,
    ) -> Result<(), Failure> {
        let refuse = |(what, remedy)| Failure::usage(format!("services.{name}.build: {what}"), remedy);
        let Invocation { arguments, environment, warnings } = self.invocation(build, all).map_err(refuse)?;
        warnings.iter().for_each(|warning| eprintln!("warning: services.{name}.build: {warning}"));
        eprintln!("{name}: building {}", build.image);
        let mut command = docker();
        command.arg("build").args(arguments).envs(environment).stdin(Stdio::piped()).stdout(io::stderr());
        // Attestations hold the time, so each build would give a new digest.
        command.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
        command.envs(self.asks_for_buildkit.then_some(("DOCKER_BUILDKIT", "1")));
        let cannot_run = |error| Failure::failed(format!("cannot run docker build: {error}"));
        let mut child = command.spawn().map_err(cannot_run)?;
        if let Some(mut input) = child.stdin.take()
            && let Dockerfile::Inline(text) = &build.dockerfile
        {
            // If the builder exits before reading this, it fails with its own message.
            let _unread = input.write_all(text.as_bytes());
        }
        if child.wait().map_err(cannot_run)?.success() {
            return Ok(());
        }
        Err(Failure::new(
            Kind::Failed,
            format!("the build of {name} failed"),
            "see its output above; nothing was deployed",
        ))
    }

    /// The command line of a build, or what this builder cannot do and the remedy.
    fn invocation(
        &self,
        build: &Build,
        all: &BTreeMap<ServiceName, Build>,
    ) -> Result<Invocation, (String, &'static str)> {
        let mut run = Invocation::default();
        let mut options = plain_options(build);
        options.retain(|(.., value)| self.is_for_deploy || !value.starts_with(BUILT_LABEL));
        for (name, context) in &build.additional_contexts {
            options.push(("additional_contexts", "--build-context", format!("{name}={}", location(context, all)?)));
        }
        for (number, (id, secret)) in build.secrets.iter().enumerate() {
            let source = match secret {
                BuildSecret::File(path) => format!("src={path}"),
                BuildSecret::Value(value) => {
                    // Other users can read a command line.
                    let variable = format!("DUNLIN_BUILD_SECRET_{number}");
                    run.environment.push((variable.clone(), value.0.clone()));
                    format!("env={variable}")
                }
                BuildSecret::UnsetVariable(variable) => {
                    return Err((format!("the variable {variable} of the secret {id} is not set"), "set it"));
                }
            };
            options.push(("secrets", "--secret", format!("{},{}", csv_field(&format!("id={id}")), csv_field(&source))));
        }
        options.extend(self.cache_options(build, &mut run.warnings));
        match build.platforms.as_slice() {
            [] => {}
            [platform] => options.push(("platforms", "--platform", platform.clone())),
            _ => run
                .warnings
                .push("'platforms' has several entries; only the engine's is built, or set 'platform'".into()),
        }
        let lacking: BTreeSet<_> = options.iter().filter(|(_, option, _)| !self.has(option)).map(|it| it.0).collect();
        if !lacking.is_empty() {
            return Err((
                format!("this host's builder does not support {}", Vec::from_iter(lacking).join(", ")),
                INSTALL_BUILDX,
            ));
        }
        run.arguments.extend(options.iter().map(|(_, option, value)| format!("{option}={value}")));
        let switches = [
            ("--no-cache", build.no_cache),
            ("--pull", build.pull),
            ("--load", self.has("--load")),
            ("--quiet", self.is_quiet),
        ];
        run.arguments.extend(switches.iter().filter(|(_, is_on)| *is_on).map(|(option, _)| (*option).to_owned()));
        run.arguments.extend(self.dockerfile(build)?.map(|file| format!("--file={file}")));
        run.arguments.extend(["--".to_owned(), location(&build.context, all)?]);
        Ok(run)
    }

    /// Returns the cache options that this builder supports. The Compose specification says that the others must not
    /// fail a build.
    fn cache_options(&self, build: &Build, warnings: &mut Vec<String>) -> Vec<BuildOption> {
        let from = build.cache_from.iter().map(|cache| ("cache_from", "--cache-from", cache.clone()));
        let to = build.cache_to.iter().map(|cache| ("cache_to", "--cache-to", cache.clone()));
        let is_usable =
            |(key, _, cache): &BuildOption| self.has("--cache-to") || (*key == "cache_from" && !cache.contains('='));
        let (usable, others): (Vec<_>, Vec<_>) = from.chain(to).partition(is_usable);
        let keys: BTreeSet<_> = others.iter().map(|(key, ..)| *key).collect();
        warnings
            .extend(keys.iter().map(|key| format!("a cache of '{key}' is not used: it needs Docker's buildx plugin")));
        usable
    }

    /// The value of `--file`, if the build needs one.
    fn dockerfile(&self, build: &Build) -> Result<Option<String>, (String, &'static str)> {
        let path = match &build.dockerfile {
            Dockerfile::Inline(_) => return Ok(Some("-".to_owned())),
            Dockerfile::Path(path) => Some(path.as_str()),
            Dockerfile::Default => None,
        };
        let BuildContext::Folder(folder) = &build.context else { return Ok(path.map(str::to_owned)) };
        let file = Path::new(folder).join(path.unwrap_or("Dockerfile")).display().to_string();
        let ignore_file = format!("{file}.dockerignore");
        // The classic builder ignores this file, and would put the excluded files into the image.
        if !self.has("--secret") && Path::new(&ignore_file).exists() {
            return Err((format!("this host's builder does not read {ignore_file}"), INSTALL_BUILDX));
        }
        Ok(path.map(|_| file))
    }
}

/// A key of `build`, the option that stands for it, and one value.
type BuildOption = (&'static str, &'static str, String);

/// The options that are the same with every builder that has them.
fn plain_options(build: &Build) -> Vec<BuildOption> {
    let assigned = |map: &BTreeMap<String, String>| map.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let one = |value: &Option<String>| Vec::from_iter(value.clone());
    let ssh =
        build.ssh.iter().map(|(id, path)| path.as_ref().map_or_else(|| id.clone(), |path| format!("{id}={path}")));
    let ulimits = build.ulimits.iter().map(|(name, limit)| format!("{name}={}:{}", limit.soft, limit.hard));
    let table: [(&'static str, &'static str, Vec<String>); 16] = [
        ("image", "--tag", vec![build.image.clone()]),
        ("tags", "--tag", build.tags.clone()),
        ("args", "--build-arg", build.args.iter().map(|(name, value)| build_argument(name, value)).collect()),
        ("labels", "--label", assigned(&build.labels)),
        ("labels", "--label", vec![format!("{BUILT_LABEL}={}", build.image)]),
        ("target", "--target", one(&build.target)),
        ("network", "--network", one(&build.network)),
        ("isolation", "--isolation", one(&build.isolation)),
        ("ssh", "--ssh", ssh.collect()),
        ("no_cache_filter", "--no-cache-filter", build.no_cache_filter.clone()),
        ("shm_size", "--shm-size", one(&build.shm_size.map(|bytes| bytes.to_string()))),
        ("extra_hosts", "--add-host", build.extra_hosts.clone()),
        ("ulimits", "--ulimit", ulimits.collect()),
        ("entitlements or privileged", "--allow", build.entitlements.clone()),
        ("provenance", "--provenance", one(&build.provenance)),
        ("sbom", "--sbom", one(&build.sbom)),
    ];
    table
        .into_iter()
        .flat_map(|(key, option, values)| values.into_iter().map(move |value| (key, option, value)))
        .collect()
}

/// Formats a build context as an argument for the builder.
fn location(context: &BuildContext, all: &BTreeMap<ServiceName, Build>) -> Result<String, (String, &'static str)> {
    match context {
        BuildContext::Folder(path) if Path::new(path).is_dir() => Ok(path.clone()),
        BuildContext::Folder(path) => {
            Err((format!("the context {path} is not a folder"), "name one, relative to the Compose file"))
        }
        BuildContext::Address(address) => Ok(address.clone()),
        BuildContext::Service(name) => match all.get(name) {
            Some(base) => Ok(format!("docker-image://{}", base.image)),
            None => Err((format!("the 'build' of {name} is invalid"), "correct it; a warning says how")),
        },
    }
}

/// The builder reads the value of `--secret` as one line of CSV.
fn csv_field(text: &str) -> String {
    if text.contains([',', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.to_owned() }
}

/// `NAME=VALUE`, or only the name if `docker` inherits that value. Every user of the host can read a command line.
fn build_argument(name: &str, value: &str) -> String {
    if std::env::var(name).is_ok_and(|set| set == value) { name.to_owned() } else { format!("{name}={value}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLASSIC: &str = "--tag --label --build-arg --cache-from --target --platform";
    const BUILDX: &str = "--tag --label --cache-from --cache-to --secret --ssh --build-context --load";

    /// The invocation for the service `s` of a file that also has the service `base` and the secret `key`.
    fn invocation(help: &str, build: &str) -> Result<Invocation, String> {
        let text =
            format!("services: {{s: {{build: {build}}}, base: {{build: .}}}}\nsecrets: {{key: {{environment: K}}}}");
        let variables = |name: &str| (name == "K").then(|| "hunter2".to_owned());
        let builds = crate::command::project::parse("c.yaml", &text, &variables).expect("a project").builds;
        let build = &builds[&ServiceName::new("s").expect("a name")];
        Builder::from_help(help, false).invocation(build, &builds).map_err(|(what, _)| what)
    }

    #[test]
    fn dockerfile_is_relative_to_the_context() {
        let arguments = |build| invocation(CLASSIC, build).expect("a command line").arguments[2..].join(" ");
        assert_eq!(arguments("{context: src, dockerfile: a/File}"), "--file=./src/a/File -- ./src");
        assert_eq!(arguments("{context: 'git://h/r#b:d', dockerfile: File}"), "--file=File -- git://h/r#b:d");
        assert_eq!(arguments("{dockerfile_inline: FROM scratch}"), "--file=- -- .");
    }

    #[test]
    fn secret_from_a_variable_stays_off_the_command_line() {
        let run = invocation(BUILDX, "{secrets: [key]}").expect("a command line");
        assert!(run.arguments.contains(&"--secret=id=key,env=DUNLIN_BUILD_SECRET_0".to_owned()));
        assert_eq!(run.environment, [("DUNLIN_BUILD_SECRET_0".to_owned(), "hunter2".to_owned())]);
    }

    #[test]
    fn service_context_becomes_its_image() {
        let run = invocation(BUILDX, "{additional_contexts: ['b=service:base']}").expect("a command line");
        assert!(run.arguments.contains(&"--build-context=b=docker-image://base".to_owned()));
    }

    #[test]
    fn keys_that_the_builder_lacks_are_refused_together() {
        let refused = invocation(CLASSIC, "{secrets: [key], ssh: [default], target: a}").err();
        assert_eq!(refused.as_deref(), Some("this host's builder does not support secrets, ssh"));
    }

    #[test]
    fn unsupported_caches_only_give_warnings() {
        let run = invocation(CLASSIC, "{cache_from: [a, 'type=gha'], cache_to: ['type=inline']}").expect("it builds");
        assert_eq!(run.arguments[2..], ["--cache-from=a", "--", "."]);
        assert_eq!(run.warnings.len(), 2);
    }

    #[test]
    fn ignore_file_of_a_dockerfile_is_refused_by_the_classic_builder() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::write(dir.path().join("Dockerfile.dockerignore"), ".env").expect("a file");
        let build = dir.path().display().to_string();
        assert!(invocation(CLASSIC, &build).err().is_some_and(|what| what.contains("Dockerfile.dockerignore")));
        assert!(invocation(BUILDX, &build).is_ok());
    }
}
