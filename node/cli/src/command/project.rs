//! Finds and reads a Compose project for every command that takes one. It never talks to an agent.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use dunlin_compose::{Beside, Problem, Project, Source, is_reference};
use dunlin_gossip::model::{Service, Workload};

use crate::failure::Failure;

/// So much is read of what a Compose file names, more than is taken: `/dev/zero` has no end.
const LARGEST: u64 = 16 << 20;
/// The file of which Docker Compose reads the first that is there, if nobody names one.
const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// What it lays over that file: the first of these that is there.
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// Reads and parses a Compose file, for this stack and these profiles, or those of the environment; `-` is standard
/// input, and without a name it is that of the current folder. Also gives the stack's name.
///
/// # Errors
/// A usage failure with every problem of the file, one a line, or as [`stack_name`].
pub(super) fn read(
    file: Option<&Path>,
    stack: Option<&String>,
    profiles: &[String],
) -> Result<(String, Project), Failure> {
    let (file, over) = file.map_or_else(|| unnamed(Path::new("")), |file| (file.to_path_buf(), None));
    let name = file.display().to_string();
    let text = if name == "-" {
        let mut text = String::new();
        std::io::stdin().read_to_string(&mut text).map(|_| text)
    } else {
        std::fs::read_to_string(&file)
    };
    let text = text.map_err(|e| Failure::usage(format!("{name}: {e}"), "name the Compose file with -f FILE"))?;
    if let Some(over) = &over {
        eprintln!("{over} is laid over {name}");
    }
    let variables = variables(&file)?;
    let typed = |key: &str| match key {
        "COMPOSE_PROFILES" if !profiles.is_empty() => Some(profiles.join(",")),
        "COMPOSE_PROJECT_NAME" => stack.cloned(),
        _ => None,
    };
    let project = layered((&name, &text), over.as_deref(), &|key| typed(key).or_else(|| variables(key)))?;
    Ok((stack_name(stack, &variables, &file, &project)?, project))
}

/// The Compose file of a folder, and the path of what is laid over it.
fn unnamed(folder: &Path) -> (PathBuf, Option<String>) {
    let first = |names: &[&str]| names.iter().map(|name| folder.join(name)).find(|path| path.is_file());
    let file = first(&NAMES).unwrap_or_else(|| folder.join(NAMES[0]));
    (file, first(&OVERRIDES).map(|path| path.display().to_string()))
}

/// The variables for a Compose file: those of the environment, then those of `.env` in its folder.
///
/// # Errors
/// A usage failure with every problem of `.env`, one a line.
pub(super) fn variables(file: &Path) -> Result<impl Fn(&str) -> Option<String> + use<>, Failure> {
    let here = |key: &str| {
        let value = std::env::var(key).ok();
        if key == "PWD" { working_folder(value) } else { value }
    };
    let beside = file.with_file_name(".env");
    let name = beside.display().to_string();
    let text =
        text_of(&beside).map_err(|e| Failure::usage(format!("{name}: {e}"), "let it be read, or move it away"))?;
    let text = text.unwrap_or_default();
    let found = dunlin_compose::dotenv(Source { file: &name, text: &text }, &here).map_err(refused)?;
    found.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(move |key: &str| here(key).or_else(|| found.variables.get(key).cloned()))
}

/// The folder in which we run, as `PWD` calls it: other hosts may have what a symbolic link stands for elsewhere.
pub(super) fn working_folder(pwd: Option<String>) -> Option<String> {
    let folder = std::env::current_dir().ok()?;
    // Who started us in another folder may not have said so there.
    let is_here = |pwd: &String| pwd.starts_with('/') && Path::new(pwd).canonicalize().is_ok_and(|path| path == folder);
    Some(pwd.filter(is_here).unwrap_or_else(|| folder.display().to_string()))
}

/// The text of a file; none if there is no such file.
fn text_of(path: &Path) -> Result<Option<String>, String> {
    let mut text = String::new();
    match File::open(path).and_then(|file| file.take(LARGEST).read_to_string(&mut text)) {
        Ok(_) => Ok(Some(text)),
        // Python keeps its environments in folders named `.env`.
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => Ok(None),
        Err(e) => Err(e.to_string()),
    }
}

/// The text of a file that a Compose file names, with the rights of whoever deploys it; none if there is no such file.
///
/// # Errors
/// Why it cannot be read.
pub(super) fn named(path: &str) -> Result<Option<String>, String> {
    text_of(Path::new(path))
}

/// Parses a Compose file's text.
///
/// # Errors
/// A usage failure with every problem of the file, one a line.
pub(crate) fn parse(name: &str, text: &str, variables: &dyn Fn(&str) -> Option<String>) -> Result<Project, Failure> {
    layered((name, text), None, variables)
}

/// The same, with a further file over it.
fn layered(
    (name, text): (&str, &str),
    over: Option<&str>,
    variables: &dyn Fn(&str) -> Option<String>,
) -> Result<Project, Failure> {
    let folder = of_folder(Path::new(name));
    let beside = Beside { stack: folder.as_deref(), over };
    let source = Source { file: name, text };
    let project = dunlin_compose::parse_with(source, beside, variables, &named).map_err(refused)?;
    let cut = unset(&project);
    if cut.is_empty() { Ok(project) } else { Err(refused(cut)) }
}

/// The variables that are not set and of which nothing is left that an engine could run, or that a config or secret is to say. The
/// parser only warns of them: to simulators these mean nothing.
fn unset(project: &Project) -> Vec<Problem> {
    let is_cut =
        |service: &Service| matches!(&service.spec.workload, Workload::Docker(image) if !is_reference(&image.image));
    let cut = project.services.iter().filter(|(_, service)| is_cut(service));
    let keys: BTreeSet<String> = cut.map(|(name, _)| format!("services.{name}.image")).collect();
    // The variable can stand in a service from which this one has its image.
    let place = |warning: &Problem| (warning.file.clone(), warning.line, warning.column);
    let places: BTreeSet<_> = project.warnings.iter().filter(|told| keys.contains(&told.key)).map(place).collect();
    let is_text =
        |key: &str| (key.starts_with("configs.") || key.starts_with("secrets.")) && key.ends_with(".environment");
    let is_missed = |warning: &&Problem| places.contains(&place(warning)) || is_text(&warning.key);
    project.warnings.iter().filter(is_missed).cloned().collect()
}

fn refused(problems: Vec<Problem>) -> Failure {
    let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    Failure::usage(lines.join("\n"), "correct the file; nothing was changed")
}

/// The stack that is meant, as in Compose: what was typed, else `COMPOSE_PROJECT_NAME`, else what the file says, else
/// its folder.
///
/// # Errors
/// A usage failure where nothing names it, or the name is none for DNS.
pub(super) fn stack_name(
    typed: Option<&String>,
    variables: &dyn Fn(&str) -> Option<String>,
    file: &Path,
    project: &Project,
) -> Result<String, Failure> {
    let of_variable = || variables("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty());
    let said = typed.cloned().or_else(of_variable);
    if let (None, Some(name)) = (&said, &project.name) {
        return Ok(name.to_string());
    }
    let remedy = "give --stack NAME, or set COMPOSE_PROJECT_NAME, or `name:` in the file";
    let name = said.or_else(|| of_folder(file)).filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| Failure::usage("the stack has no name", remedy))?;
    let wrong = |(what, _)| Failure::usage(format!("the stack's name: {what}"), remedy);
    dunlin_compose::stack_name(&name).map(|name| name.to_string()).map_err(wrong)
}

/// The name of a file's folder, with what Compose leaves of it in a project's name.
fn of_folder(file: &Path) -> Option<String> {
    let absolute = std::path::absolute(file).ok().filter(|_| file != Path::new("-"))?;
    let folder = absolute.parent()?;
    // One that ends in `..` has its name elsewhere.
    let name =
        folder.file_name().map(ToOwned::to_owned).or_else(|| Some(folder.canonicalize().ok()?.file_name()?.into()))?;
    let is_kept = |c: &char| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_');
    let kept: String = name.to_string_lossy().to_lowercase().chars().filter(is_kept).collect();
    Some(kept.trim_start_matches(['-', '_']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_of_which_a_variable_is_missing_is_refused() {
        let file = "services:\n  web: {image: 'shop/web:${TAG}'}\n  own: {image: 'shop/${NAME:-own}'}\n";
        let read = |tag: Option<&str>| {
            let tag = tag.map(ToOwned::to_owned);
            parse("c.yaml", file, &move |key| tag.clone().filter(|_| key == "TAG"))
        };
        assert!(read(Some("1.2")).is_ok());
        let refused = read(None).expect_err("shop/web: is no reference").what().to_owned();
        assert!(refused.contains("c.yaml:2") && refused.contains("TAG is not set"), "{refused}");
        let file = "services:\n  a: &a {image: 'shop/web:${TAG}', profiles: [x]}\n  web: {<<: *a, profiles: []}\n";
        let refused = parse("c.yaml", file, &|_| None).expect_err("it has the image of the other").what().to_owned();
        assert!(refused.contains("services.web.image") && refused.contains("TAG is not set"), "{refused}");
    }

    #[test]
    fn a_file_that_nobody_named_has_its_override_over_it() {
        let dir = std::env::temp_dir().join(format!("dunlin-override-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        assert_eq!(unnamed(&dir), (dir.join("compose.yaml"), None));
        std::fs::write(dir.join("docker-compose.yml"), "services: {}").expect("a file");
        assert_eq!(unnamed(&dir), (dir.join("docker-compose.yml"), None));
        std::fs::write(dir.join("compose.override.yaml"), "services: {web: {image: over}}").expect("a file");
        let (_, over) = unnamed(&dir);
        let text = "services: {web: {image: below}}";
        let project = layered(("c.yaml", text), over.as_deref(), &|_| None).expect("both are good");
        let service = project.services.into_values().next().expect("one service");
        assert!(matches!(service.spec.workload, Workload::Docker(image) if image.image == "over"));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn variables_come_from_the_environment_then_from_the_file_beside() {
        let dir = std::env::temp_dir().join(format!("dunlin-deploy-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let file = dir.join("compose.yaml");
        std::fs::write(&file, "services:\n  web:\n    command: x\n    environment: [PATH, HERE]\n").expect("a file");
        let here = |file: &Path| {
            let (_, project) = read(Some(file), None, &[]).map_err(|e| format!("{e:?}"))?;
            Ok::<_, String>(project.services.into_values().next().expect("one").spec.environment)
        };
        assert_eq!(here(&file).expect("no .env").get("HERE"), None);
        std::fs::write(dir.join(".env"), "PATH=nowhere\nHERE=there\n").expect("a file");
        let found = here(&file).expect("both");
        assert_eq!((found["HERE"].as_str(), Some(&found["PATH"])), ("there", std::env::var("PATH").ok().as_ref()));
        std::fs::write(dir.join(".env"), "HERE=there\nno name=1\n").expect("a file");
        assert!(here(&file).expect_err("refused").contains(".env:2:1: "));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn the_working_folder_keeps_its_symbolic_links() {
        let real = std::env::current_dir().expect("a folder");
        let link = std::env::temp_dir().join(format!("dunlin-link-{}", std::process::id()));
        std::os::unix::fs::symlink(&real, &link).expect("a link");
        let (real, link) = (real.to_str().expect("text"), link.to_str().expect("text"));
        let found = [Some(link), Some("/"), Some("."), None].map(|pwd| working_folder(pwd.map(str::to_owned)));
        std::fs::remove_file(link).expect("it was made");
        assert_eq!(found.each_ref().map(Option::as_deref), [link, real, real, real].map(Some));
    }

    #[test]
    fn other_files_are_found_beside_the_file_and_profiles_choose() {
        let dir = std::env::temp_dir().join(format!("dunlin-files-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("sub")).expect("a folder");
        let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).expect("a file");
        write(
            "compose.yaml",
            "include: [sub/db.yaml]\nservices: {web: {image: i, profiles: [web]}, x: {image: i, profiles: [x]}}",
        );
        write("sub/db.yaml", "services: {db: {image: i, env_file: db.env}}");
        write("sub/db.env", "A=1");
        write(".env", "COMPOSE_PROFILES=web");
        let names = |profiles: &[&str]| {
            let profiles: Vec<String> = profiles.iter().map(ToString::to_string).collect();
            let services = read(Some(&dir.join("compose.yaml")), None, &profiles).map(|(_, project)| project.services);
            services.map(|all| all.keys().map(ToString::to_string).collect::<Vec<_>>()).map_err(|e| format!("{e:?}"))
        };
        assert_eq!(names(&[]).expect("it can be read"), ["db", "web"]);
        assert_eq!(names(&["x"]).expect("it can be read"), ["db", "x"]);
        assert_eq!(names(&["x", "web"]).expect("it can be read"), ["db", "web", "x"]);
        write("sub/db.yaml", "services: {db: {image: i, env_file: /dev/zero}}");
        assert!(names(&[]).expect_err("it has no end").contains("more than the 1048576 that are read"));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn a_secret_is_not_empty_because_its_variable_is_not_set() {
        let text = "services: {web: {image: i, secrets: [a]}}\nsecrets: {a: {environment: GONE}}";
        let refused = parse("x", text, &|_| None).expect_err("nobody says it");
        assert!(format!("{refused:?}").contains("the variable GONE is not set"), "{refused:?}");
        assert!(parse("x", text, &|key| (key == "GONE").then(String::new)).is_ok(), "it is set to nothing");
    }

    #[test]
    fn a_stack_has_a_name_that_dns_can_answer_for() {
        let source = Source { file: "x", text: "services: {web: {image: i}}" };
        let project = dunlin_compose::parse(source, &|_| None, &named).expect("it parses");
        let name = |typed: Option<&str>, file: &str| {
            let typed = typed.map(str::to_owned);
            stack_name(typed.as_ref(), &|_| None, Path::new(file), &project).map_err(|e| format!("{e:?}"))
        };
        for (file, expect) in [
            ("/srv/example.com/compose.yaml", "examplecom"),
            ("/srv/My App/compose.yaml", "myapp"),
            ("/srv/_my_app-2/compose.yaml", "my_app-2"),
            ("/srv/x/../shop/compose.yaml", "shop"),
        ] {
            assert_eq!(name(None, file).as_deref(), Ok(expect), "{file}");
        }
        let package = Path::new(env!("CARGO_MANIFEST_DIR")).file_name().and_then(|name| name.to_str());
        assert_eq!(name(None, concat!(env!("CARGO_MANIFEST_DIR"), "/src/../compose.yaml")).ok().as_deref(), package);
        assert_eq!(name(Some("shop"), "-").as_deref(), Ok("shop"));
        for (typed, file) in [
            (None, "/srv/node/compose.yaml"),
            (None, "/srv/2024/c.yaml"),
            (Some("a.b"), "/srv/a/c.yaml"),
            (Some("Shop"), "-"),
        ] {
            assert!(name(typed, file).expect_err("refused").contains("DNS"), "{typed:?} {file}");
        }
        for file in ["-", "/compose.yaml", "/srv/.../compose.yaml"] {
            assert!(name(None, file).expect_err("refused").contains("has no name"), "{file}");
        }
    }

    #[test]
    fn a_variable_names_the_stack_before_its_file_does() {
        let dir = std::env::temp_dir().join(format!("dunlin-name-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let file = dir.join("compose.yaml");
        std::fs::write(&file, "name: written\nservices: {web: {image: i}}").expect("a file");
        let name = |variable: &str, typed: Option<&str>| {
            std::fs::write(dir.join(".env"), format!("COMPOSE_PROJECT_NAME={variable}")).expect("a file");
            let typed = typed.map(str::to_owned);
            read(Some(&file), typed.as_ref(), &[]).map(|(stack, _)| stack).map_err(|e| format!("{e:?}"))
        };
        assert_eq!(name("set", None).as_deref(), Ok("set"));
        assert_eq!(name("", None).as_deref(), Ok("written"));
        assert_eq!(name("a.b", Some("typed")).as_deref(), Ok("typed"));
        assert!(name("a.b", None).expect_err("refused").contains("COMPOSE_PROJECT_NAME"));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn the_example_is_what_it_says() {
        let text = include_str!("../../../../examples/web.compose.yaml");
        let project = parse("web", text, &|_| None).expect("the example parses");
        assert_eq!(project.services.len(), 1);
        assert_eq!(project.warnings.len(), 0);
    }
}
