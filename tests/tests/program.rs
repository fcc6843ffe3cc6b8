//! Tests of the built binary that need no agent.

use std::io::Write as _;
use std::process::{Command, Stdio};

use dunlin_tests::env;

#[test]
fn prints_version_and_rejects_unknown_subcommand() -> Result<(), std::io::Error> {
    let run = |word: &str| Command::new(env::dunlin()).arg(word).output();
    let text = String::from_utf8_lossy(&run("--version")?.stdout).into_owned();
    assert!(text.contains(env!("CARGO_PKG_VERSION")), "{text}");
    assert_eq!(run("no-such-command")?.status.code(), Some(2), "bad usage");
    Ok(())
}

#[test]
fn internal_subcommands_are_hidden_from_help_and_completions() -> Result<(), std::io::Error> {
    // `DUNLIN_DATA_DIR` must not count as an argument, or `dunlin` alone would not print its help.
    let dunlin =
        |words: &[&str]| Command::new(env::dunlin()).args(words).env("DUNLIN_DATA_DIR", "/no/such/folder").output();
    let alone = dunlin(&[])?;
    let text = String::from_utf8_lossy(&alone.stderr).into_owned();
    assert_eq!(alone.status.code(), Some(2), "{text}");
    assert!(text.contains("Get started:") && !text.contains("demo-guard"), "{text}");
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let script = dunlin(&["completions", shell])?.stdout;
        let script = String::from_utf8_lossy(&script);
        assert!(script.contains("conflicts") && !script.contains("guard"), "{shell}: {script}");
    }
    Ok(())
}

#[test]
fn closed_output_pipe_exits_quietly() -> Result<(), std::io::Error> {
    let closed = || std::io::pipe().map(|(_reader, writer)| writer);
    let dunlin = || Command::new(env::dunlin());
    let result = dunlin().args(["completions", "bash"]).stdout(closed()?).stderr(Stdio::piped()).output()?;
    let text = String::from_utf8_lossy(&result.stderr).into_owned();
    assert_eq!((result.status.code(), text.as_str()), (Some(1), ""));
    // The error about the missing agent goes to a closed standard error.
    let status = dunlin().args(["--data-dir", "/no/such/folder", "events"]).stderr(closed()?).status()?;
    assert_eq!(status.code(), Some(1));
    Ok(())
}

#[test]
fn unknown_score_part_is_rejected_with_valid_values() -> Result<(), std::io::Error> {
    let args = ["sim", "place", "--nodes", "n.csv", "--tasks", "t.csv", "--without", "luck"];
    let result = Command::new(env::dunlin()).args(args).output()?;
    let text = String::from_utf8_lossy(&result.stderr).into_owned();
    assert_eq!(result.status.code(), Some(2), "{text}");
    assert!(text.contains("idle-devices, fragments, uneven, left, size"), "{text}");
    Ok(())
}

#[test]
fn mimalloc_does_not_start_outside_a_simulation() -> Result<(), std::io::Error> {
    // With this variable, mimalloc announces its start.
    let output = Command::new(env::dunlin()).arg("--version").env("MIMALLOC_VERBOSE", "1").output()?;
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    Ok(())
}

#[test]
fn large_scenario_from_pipe_has_same_trace_with_all_threads_and_with_half() -> Result<(), Box<dyn std::error::Error>> {
    let world = "name: x\nabout: y\nhosts: 300\nstart: joined\nservices: [{name: web, replicas: 1}]\ntimeline: []\n\
                 settle: 1s\nend: 2s\n";
    let hash_first_seed = |jobs: &str| -> Result<String, Box<dyn std::error::Error>> {
        let (reader, mut writer) = std::io::pipe()?;
        writer.write_all(world.as_bytes())?;
        drop(writer);
        let mut dunlin = Command::new(env::dunlin());
        dunlin.args(["sim", "run", "/dev/stdin", "--seeds", "1..2", "--jobs", jobs, "--json"]).stdin(reader);
        let outcomes: serde_json::Value = serde_json::from_slice(&dunlin.output()?.stdout)?;
        Ok(outcomes[0]["trace_hash"].as_str().ok_or("no trace hash")?.to_owned())
    };
    // Two jobs share the processors, so each world has half the threads.
    assert_eq!(hash_first_seed("1")?, hash_first_seed("2")?);
    Ok(())
}

#[test]
fn deploy_needs_the_external_secret_that_secret_create_stores() -> Result<(), std::io::Error> {
    use std::os::unix::fs::PermissionsExt as _;

    let dir = std::env::temp_dir().join(format!("dunlin-secret-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    std::fs::write(dir.join("value"), "hunter2")?;
    std::fs::write(
        dir.join("compose.yaml"),
        "services: {s: {image: i, secrets: [db]}}\nsecrets: {db: {external: true}}",
    )?;
    let dunlin = |words: &str| {
        let mut command = Command::new(env::dunlin());
        command.args(words.split(' ')).current_dir(&dir).env("XDG_CONFIG_HOME", &dir).env("DUNLIN_DATA_DIR", &dir);
        let output = command.output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!text.contains("hunter2"), "{text}");
        Ok::<_, std::io::Error>((output.status.code(), text))
    };
    let (code, text) = dunlin("deploy")?;
    assert!(code == Some(2) && text.contains("dunlin secret create db FILE"), "{text}");

    assert_eq!(dunlin("secret create db value")?.0, Some(0));
    assert_eq!(std::fs::metadata(dir.join("dunlin/secrets/db"))?.permissions().mode() & 0o777, 0o600);
    assert!(dunlin("secret ls --json")?.1.contains("\"name\": \"db\""));
    assert!(!dunlin("deploy")?.1.contains("secret create"), "only the agent is missing now");

    assert_eq!(dunlin("secret create ../db value")?.0, Some(2));
    assert_eq!(dunlin("secret rm db")?.0, Some(0));
    assert_eq!(dunlin("secret rm db")?.0, Some(2));
    std::fs::remove_dir_all(&dir)
}

#[test]
fn command_reference_matches_the_command_line() -> Result<(), std::io::Error> {
    let generated = Command::new(env::dunlin()).args(["generate", "reference"]).output()?.stdout;
    let page = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/src/reference/cli.md"))?;
    assert!(page == generated, "the page is stale: cargo run -- generate reference > docs/src/reference/cli.md");
    Ok(())
}
