//! Generates the Compose project and the files from a seed.

use dunlin_gossip::rng::{Ratio, Rng, Seed};

/// The keys that all services have.
pub(super) const COMMON_KEYS: &str = "image: busybox, pull_policy: never, init: true, restart: unless-stopped";
/// The service that the commands change. No other depends on it.
pub(super) const CHANGED: &str = "s000";
/// The service with the long log.
pub(super) const TALKER: &str = "s001";
/// A line of that log, without its number.
pub(super) const LOG_LINE: &str =
    "203.0.113.7 GET orders 200 Mozilla 5.0 X11 Linux x86_64 Gecko 20100101 Firefox 140.0 request ";

const FILES_PER_FOLDER: u64 = 40;

fn draw_word(rng: &mut Rng) -> String {
    (0..rng.range(3..12)).map(|_| char::from(b'a' + rng.below(26) as u8)).collect()
}

/// A Compose file with the services `s000`, `s001` and so on. Only [`CHANGED`] depends on `version`.
pub(super) fn generate_project(seed: Seed, services: u64, log_lines: usize, version: u32) -> String {
    let mut file = String::from("services:\n");
    for number in 0..services {
        let rng = &mut seed.split("services").nth(number).rng();
        let name = format!("s{number:03}");
        let mut variables = vec![format!("LABEL={name}.{}", if name == CHANGED { version } else { 1 })];
        variables.extend((0..rng.below(20)).map(|index| format!("SETTING_{index}={}", draw_word(rng))));

        let mut keys = vec![COMMON_KEYS.to_owned(), format!("environment: [{}]", variables.join(", "))];
        let mut first_step = "httpd".to_owned();
        if name == TALKER {
            first_step = format!("busybox seq {log_lines} | busybox sed \"s/^/{LOG_LINE}/\"");
            keys.push("deploy: {placement: {constraints: [node.hostname==h1]}}".to_owned());
        } else if name != CHANGED {
            let options = [
                "healthcheck: {test: [CMD, ls, /], interval: 10s}".to_owned(),
                format!("ports: ['{}:80']", 8_000 + number),
                format!("depends_on: [s{:03}]", rng.range(1..number)),
                format!("labels: {{team: '{}'}}", draw_word(rng)),
                format!("mem_limit: {}m", rng.range(16..64)),
                "tmpfs: [/tmp]".to_owned(),
            ];
            keys.extend(options.into_iter().filter(|_| rng.chance(Ratio::percent(30))));
        }
        keys.push(format!("command: [sh, -c, '{first_step}; exec /bin/sleep 86400']"));
        file.push_str(&format!("  {name}: {{{}}}\n", keys.join(", ")));
    }
    file
}

/// An endless source of files in nested folders. They have 128 bytes to 64 KiB, and 11 KB on average. Half of them are
/// text, and the others do not compress.
pub(super) struct Files {
    rng: Rng,
    words: Vec<String>,
    folders: Vec<String>,
    /// The relative paths of all files so far.
    paths: Vec<String>,
}

impl Files {
    pub(super) fn new(seed: Seed) -> Self {
        let mut rng = seed.split("files").rng();
        let words = (0..500).map(|_| draw_word(&mut rng) + " ").collect();
        Self { rng, words, folders: vec![String::new()], paths: Vec::new() }
    }

    /// The path and the content of a new file.
    pub(super) fn create(&mut self) -> (String, Vec<u8>) {
        let folder = self.rng.pick(&self.folders).expect("the top folder").clone();
        let name = format!("{}-{}", draw_word(&mut self.rng), self.paths.len());
        let mut path = format!("{folder}{name}");
        if self.rng.below(FILES_PER_FOLDER) == 0 {
            self.folders.push(format!("{path}/"));
            path = format!("{path}/{name}");
        }
        self.paths.push(path.clone());
        (path, self.draw_content())
    }

    /// The path of an earlier file, and a new content for it.
    pub(super) fn rewrite(&mut self) -> (String, Vec<u8>) {
        (self.rng.pick(&self.paths).expect("a file").clone(), self.draw_content())
    }

    fn draw_content(&mut self) -> Vec<u8> {
        let least = 1 << self.rng.range(7..16);
        let length = self.rng.range(least..2 * least) as usize;
        let is_text = self.rng.chance(Ratio::percent(50));
        let mut content = Vec::with_capacity(length);
        while content.len() < length {
            if is_text {
                content.extend_from_slice(self.rng.pick(&self.words).expect("a word").as_bytes());
            } else {
                content.extend_from_slice(&self.rng.next_u64().to_le_bytes());
            }
        }
        content.truncate(length);
        content
    }
}
