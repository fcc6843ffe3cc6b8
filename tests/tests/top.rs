//! `dunlin top` in a real terminal, which is tmux, against real agents.

mod figures;

use std::path::Path;
use std::process::Command;

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{dunlin, has_faults, has_program, skip_test};
use dunlin_tests::wait::until;
use tempfile::TempDir;

/// `web` prints codes that would set the terminal's title and clear its screen.
const WEB: &str = r#"
services:
  web:
    command: [sh, -c, 'printf "\033]2;changed\007\033[2Jhello from VERSION\nother line\n"; exec sleep 600']
    environment: {WHO: web}
    stop_grace_period: 1s
    deploy: {replicas: 2}
"#;
const CRASHING: &str = "
  db:
    command: [sh, -c, 'echo cannot open the database; exit 3']
    restart: always
";

/// A tmux server of its own, with one pane.
struct Terminal(TempDir);

impl Terminal {
    /// Runs `dunlin top` against the agent with this data directory. Afterwards the pane prints the exit code, and
    /// whether the terminal's modes are as before.
    fn start(data_dir: &Path, environment: &str) -> Self {
        let terminal = Self(TempDir::with_prefix("dunlin-top-").expect("a folder"));
        let script = format!(
            "before=$(stty -g); {environment} sh -c 'echo $$ >pid; exec \"$0\" --data-dir \"$1\" top' \"$0\" \"$1\"; \
             code=$?; [ $before = $(stty -g) ] && echo restored after $code; exec sleep 600"
        );
        let [dir, program, data] = [terminal.0.path(), dunlin(), data_dir].map(|p| p.display().to_string());
        terminal.tmux(&[
            "new-session",
            "-d",
            "-x",
            "120",
            "-y",
            "30",
            "-c",
            &dir,
            "sh",
            "-c",
            &script,
            &program,
            &data,
        ]);
        terminal
    }

    fn command(&self) -> Command {
        let mut command = Command::new("tmux");
        command.args(["-u", "-f", "/dev/null", "-S"]).arg(self.0.path().join("tmux"));
        command
    }

    fn tmux(&self, args: &[&str]) -> String {
        let output = self.command().args(args).output().expect("tmux");
        assert!(output.status.success(), "tmux {args:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Types keys, then waits for a screen that has all these texts. Runs of spaces count as one.
    fn expect(&self, keys: &str, texts: &[&str]) -> String {
        if !keys.is_empty() {
            self.tmux(&["send-keys", "-l", keys]);
        }
        until(&format!("{texts:?} after {keys:?}"), TIMEOUT, || {
            let screen = self.tmux(&["capture-pane", "-p"]);
            let words = screen.split_whitespace().collect::<Vec<_>>().join(" ");
            if texts.iter().all(|text| words.contains(text)) { Ok(words) } else { Err(screen) }
        })
    }

    fn expect_restored(&self, code: u8) {
        self.expect("", &[&format!("restored after {code}")]);
        assert_eq!(self.tmux(&["display", "-p", "#{alternate_on} #{cursor_flag}"]).trim(), "0 1");
    }

    fn pid(&self) -> String {
        std::fs::read_to_string(self.0.path().join("pid")).expect("the process id").trim().to_owned()
    }

    fn signal(&self, name: &str) {
        assert!(Command::new("kill").args(["-s", name, &self.pid()]).status().expect("kill").success());
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _gone = self.command().arg("kill-server").output();
    }
}

fn has_tmux(test: &str) -> bool {
    let has_tmux = has_program("tmux");
    if !has_tmux {
        skip_test(test, "tmux is not installed");
    }
    has_tmux
}

fn deploy(cluster: &Cluster, compose: &str) {
    let output = cluster.deploy(0, compose, &[]);
    assert!(output.status.success(), "{}", text(&output.stderr));
}

#[test]
fn operator_finds_crash_reads_logs_opens_shell_and_steers_rollout() {
    if !has_tmux("top in a terminal") {
        return;
    }
    let mut cluster = Cluster::with_options(2, &["--zone", "cellar"]);
    let top = Terminal::start(&cluster.nodes[0].dir, "");
    top.expect("", &["Nothing is wrong.", "2/2 nodes alive"]);

    deploy(&cluster, &(WEB.replace("VERSION", "one") + CRASHING));
    top.expect("", &["error shop/db", "code 3", "2/3 replicas ready"]);
    top.expect("l", &["Logs of shop/db.1", "cannot open the database"]);

    top.expect(":logs web\r", &["2 logs, 4 lines", "hello from one", "other line"]);
    assert!(!top.tmux(&["display", "-p", "#{pane_title}"]).contains("changed"));
    assert!(!top.expect("/hello\r", &["2 of 4 lines"]).contains("other line"));

    top.expect(":web\r", &["shop/web.1 running", "shop/web.2 running"]);
    top.expect("s", &["Shell in shop/web.1"]);
    top.expect("echo I am $WHO\r", &["I am web"]);
    top.expect("exit\r", &["Replicas of shop/web"]);
    top.expect("d", &["Details of shop/web.1", "score"]);

    top.expect("5", &["zone cellar 2 nodes", "n1 alive", "n2 alive"]);
    top.expect("Gw", &["What if node n2 were lost", "→ lost"]);

    top.expect(":rollouts web\rP", &["Pause the rollouts of shop/web?"]);
    top.expect("y", &["shop/web: paused"]);
    deploy(&cluster, &WEB.replace("VERSION", "two"));
    top.expect("", &["shop/web paused 0/2"]);
    top.expect("Ry", &["shop/web: resumed", "shop/web done 2/2"]);
    top.expect("p", &["Previous logs of shop/web", "hello from one"]);
    top.expect("qUy", &["shop/web: rolling back"]);
    top.expect("l", &["Logs of shop/web", "hello from one"]);

    cluster.kill_node(1);
    top.expect("1", &["error n2", "1/2 nodes alive"]);
    cluster.kill_agent(0);
    top.expect("", &["Lost the agent", "error n2"]);
    cluster.start_agent(0);
    top.expect("", &["dunlin on n1"]);
    top.expect(":q\r", &[]);
    top.expect_restored(0);
}

#[test]
fn terminal_is_restored_after_ctrl_c_signal_and_panic() {
    if !has_tmux("top restores the terminal") {
        return;
    }
    let cluster = Cluster::start(1);
    for (signal, code) in [(None, 0), (Some("HUP"), 129), (Some("INT"), 130), (Some("TERM"), 143)] {
        let top = Terminal::start(&cluster.nodes[0].dir, "");
        top.expect("", &["Nothing is wrong."]);
        match signal {
            Some(name) => top.signal(name),
            None => {
                top.tmux(&["send-keys", "C-c"]);
            }
        }
        top.expect_restored(code);
    }
    if !has_faults() {
        return skip_test("top restores the terminal after a panic", "the binary has no test faults");
    }
    let top = Terminal::start(&cluster.nodes[0].dir, "RUST_BACKTRACE=0 DUNLIN_TEST_TOP_PANIC=1");
    top.expect_restored(101);
    top.expect("", &["a test requested this panic"]);
}

#[test]
fn top_without_terminal_is_a_usage_error() {
    let dir = TempDir::new().expect("a folder");
    let output = Command::new(dunlin()).arg("--data-dir").arg(dir.path()).arg("top").output().expect("dunlin");
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("needs a terminal"), "{}", text(&output.stderr));
}
