//! The program as it is built: with this test cargo builds it beside the others, with the same features, which spares the tests
//! of whole clusters a build of their own (`.ci/run`).

use std::io::Write as _;
use std::process::{Command, Stdio};

#[test]
fn it_says_its_version_and_refuses_what_it_does_not_know() -> Result<(), std::io::Error> {
    let run = |word: &str| Command::new(env!("CARGO_BIN_EXE_dunlin")).arg(word).output();
    let said = String::from_utf8_lossy(&run("--version")?.stdout).into_owned();
    assert!(said.contains(env!("CARGO_PKG_VERSION")), "{said}");
    assert_eq!(run("no-such-command")?.status.code(), Some(2), "bad usage");
    Ok(())
}

#[test]
fn what_only_the_program_calls_is_offered_to_nobody() -> Result<(), std::io::Error> {
    // The variable does not count as typed.
    let dunlin = |words: &[&str]| {
        Command::new(env!("CARGO_BIN_EXE_dunlin")).args(words).env("DUNLIN_DATA_DIR", "/no/such/folder").output()
    };
    let alone = dunlin(&[])?;
    let said = String::from_utf8_lossy(&alone.stderr).into_owned();
    assert_eq!(alone.status.code(), Some(2), "{said}");
    assert!(said.contains("Begin with:") && !said.contains("demo-guard"), "{said}");
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let script = dunlin(&["completions", shell])?.stdout;
        let script = String::from_utf8_lossy(&script);
        assert!(script.contains("conflicts") && !script.contains("guard"), "{shell}: {script}");
    }
    Ok(())
}

#[test]
fn whoever_reads_no_further_ends_it_quietly() -> Result<(), std::io::Error> {
    let closed = || std::io::pipe().map(|(_reader, writer)| writer);
    let dunlin = || Command::new(env!("CARGO_BIN_EXE_dunlin"));
    let answer = dunlin().args(["completions", "bash"]).stdout(closed()?).stderr(Stdio::piped()).output()?;
    let said = String::from_utf8_lossy(&answer.stderr).into_owned();
    assert_eq!((answer.status.code(), said.as_str()), (Some(1), ""));
    // No agent answers there, which nobody hears.
    let status = dunlin().args(["--data-dir", "/no/such/folder", "events"]).stderr(closed()?).status()?;
    assert_eq!(status.code(), Some(1));
    Ok(())
}

#[test]
fn a_part_of_the_order_that_is_not_there_is_refused_with_those_that_are() -> Result<(), std::io::Error> {
    let typed = ["sim", "place", "--nodes", "n.csv", "--tasks", "t.csv", "--without", "luck"];
    let answer = Command::new(env!("CARGO_BIN_EXE_dunlin")).args(typed).output()?;
    let said = String::from_utf8_lossy(&answer.stderr).into_owned();
    assert_eq!(answer.status.code(), Some(2), "{said}");
    assert!(said.contains("idle-devices, fragments, uneven, left, size"), "{said}");
    Ok(())
}

#[test]
fn a_large_world_comes_through_a_pipe_and_is_the_same_with_large_pages() -> Result<(), Box<dyn std::error::Error>> {
    let world = "name: x\nabout: y\nhosts: 300\nstart: joined\nservices: [{name: web, replicas: 1}]\ntimeline: []\n\
                 settle: 1s\nend: 2s\n";
    // Whoever has set something for the allocator keeps that.
    let hash = |tunables: Option<&str>| -> Result<String, Box<dyn std::error::Error>> {
        let (reader, mut writer) = std::io::pipe()?;
        writer.write_all(world.as_bytes())?;
        drop(writer);
        let mut dunlin = Command::new(env!("CARGO_BIN_EXE_dunlin"));
        dunlin
            .args(["sim", "run", "/dev/stdin", "--nodes", "300", "--json"])
            .stdin(reader)
            .env_remove("GLIBC_TUNABLES");
        let answer = dunlin.envs(tunables.map(|value| ("GLIBC_TUNABLES", value))).output()?;
        let said: serde_json::Value = serde_json::from_slice(&answer.stdout)?;
        Ok(said["trace_hash"].as_str().ok_or("no trace hash")?.to_owned())
    };
    assert_eq!(hash(None)?, hash(Some("glibc.malloc.check=0"))?);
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
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunlin"));
        command.args(words.split(' ')).current_dir(&dir).env("XDG_CONFIG_HOME", &dir).env("DUNLIN_DATA_DIR", &dir);
        let output = command.output()?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!said.contains("hunter2"), "{said}");
        Ok::<_, std::io::Error>((output.status.code(), said))
    };
    let (code, said) = dunlin("deploy")?;
    assert!(code == Some(2) && said.contains("dunlin secret create db FILE"), "{said}");

    assert_eq!(dunlin("secret create db value")?.0, Some(0));
    assert_eq!(std::fs::metadata(dir.join("dunlin/secrets/db"))?.permissions().mode() & 0o777, 0o600);
    assert!(dunlin("secret ls --json")?.1.contains("\"name\": \"db\""));
    assert!(!dunlin("deploy")?.1.contains("secret create"), "only the agent is missing now");

    assert_eq!(dunlin("secret create ../db value")?.0, Some(2));
    assert_eq!(dunlin("secret rm db")?.0, Some(0));
    assert_eq!(dunlin("secret rm db")?.0, Some(2));
    std::fs::remove_dir_all(&dir)
}
