//! Configures the engine's log driver for a container. Keepers store the output of processes ([`logs`](crate::logs)).
//!
//! A service without a driver gets the engine's default, if the engine can read that back. The request always names the
//! driver, and the limits of `json-file`, so that a wrong idea of the engine's settings cannot leave a log unbounded.

use std::collections::BTreeMap;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::HostConfigLogConfig;
use dunlin_gossip::model::{ContainerOption, Logging};

use super::engine::Engine;
use crate::Drivers;

/// Docker's own default, and the driver that replaces one that cannot be read.
const JSON_FILE: &str = "json-file";
/// Size limits for `json-file`, which would otherwise keep output for ever.
const DEFAULT_LIMITS: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "2")];
/// The options that only the drivers `json-file` and `local` accept.
const FILE_OPTIONS: [&str; 3] = ["max-size", "max-file", "compress"];
/// How long the default driver is reused. A restart of the engine, which may change it, takes longer.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// Reads the engine's `log-opts`, which its API does not tell. It may block.
pub type ReadLogOptions = fn() -> BTreeMap<String, String>;

/// The engine's settings for containers that name no log driver.
#[derive(Clone, Debug)]
pub struct LogDefaults {
    /// Its `log-driver`.
    pub driver: String,
    /// Its `log-opts`. Empty if the agent cannot see them.
    pub options: BTreeMap<String, String>,
}

impl Default for LogDefaults {
    fn default() -> Self {
        Self { driver: JSON_FILE.to_owned(), options: BTreeMap::new() }
    }
}

impl LogDefaults {
    /// True if the engine can read the output back. For a driver that only sends, it keeps a bounded copy.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        let is_true = |value: &String| ["true", "t", "1"].contains(&value.to_ascii_lowercase().as_str());
        match self.driver.as_str() {
            JSON_FILE | "local" | "journald" => true,
            "none" => false,
            _ => !self.options.get("cache-disabled").is_some_and(is_true),
        }
    }

    /// The driver for a service that names none. Its options must suit the driver, or the engine refuses the container.
    fn choose_driver(&self, options: &BTreeMap<String, String>) -> &str {
        let needs_files = FILE_OPTIONS.iter().any(|key| options.contains_key(*key));
        if self.is_readable() && (!needs_files || self.driver == "local") { &self.driver } else { JSON_FILE }
    }

    /// One of the engine's limits for `json-file`, if it is a positive number or size.
    fn find_limit(&self, key: &str) -> Option<&str> {
        let value = self.options.get(key)?;
        let number = value.to_ascii_lowercase();
        let is_valid = match key {
            "max-size" => {
                let number = number.trim_end_matches(['k', 'm', 'g', 'i', 'b', ' ']);
                number.starts_with(|c: char| c.is_ascii_digit()) && number.parse().is_ok_and(|size: f64| size > 0.0)
            }
            _ => number.parse().is_ok_and(|count: u32| count > 0),
        };
        (is_valid && self.driver == JSON_FILE).then_some(value)
    }

    /// Converts the `logging` among a service's options to the engine's API.
    pub(crate) fn configure(&self, options: &[ContainerOption]) -> HostConfigLogConfig {
        let written = options.iter().find_map(|option| {
            if let ContainerOption::Logging(logging) = option { Some(logging.clone()) } else { None }
        });
        let Logging { driver, mut options } = written.unwrap_or_default();
        let driver = driver.unwrap_or_else(|| self.choose_driver(&options).to_owned());
        if driver == JSON_FILE {
            for (key, fallback) in DEFAULT_LIMITS {
                options.entry(key.to_owned()).or_insert_with(|| self.find_limit(key).unwrap_or(fallback).to_owned());
            }
        }
        HostConfigLogConfig { config: Some(options.into_iter().collect()), typ: Some(driver) }
    }
}

impl Drivers {
    /// Gives the drivers a way to read the engine's `log-opts`. Call it before the first command.
    pub fn set_log_options(&self, read: ReadLogOptions) {
        self.shared.engine.read_log_options.get_or_init(|| read);
    }

    /// The engine's default log settings. None if it does not answer, or is Podman.
    pub async fn find_log_defaults(&self) -> Option<LogDefaults> {
        self.shared.engine.find_log_defaults().await.ok()?
    }
}

impl Engine {
    /// None if the engine does not tell them, and an error if it does not answer. Podman is not asked, because it needs
    /// seconds for the answer.
    pub(crate) async fn find_log_defaults(&self) -> Result<Option<LogDefaults>, Error> {
        if self.is_podman() {
            return Ok(None);
        }
        let driver = match self.describe_newer_than(FRESH_FOR).await {
            Ok(description) => description.log_driver.clone(),
            // A proxy in front of the engine may refuse the question, in JSON or not.
            Err(Error::DockerResponseServerError { .. } | Error::JsonSerdeError { .. }) => None,
            Err(error) => return Err(error),
        };
        let Some(driver) = driver else { return Ok(None) };
        let options = match self.read_log_options.get() {
            Some(read) => tokio::task::spawn_blocking(*read).await.unwrap_or_default(),
            None => BTreeMap::new(),
        };
        Ok(Some(LogDefaults { driver, options }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `DRIVER KEY=VALUE...`, where the driver may be missing.
    fn parse(text: &str) -> Logging {
        let pairs = text.split_whitespace().filter_map(|word| word.split_once('='));
        Logging {
            driver: text.split_whitespace().find(|word| !word.contains('=')).map(str::to_owned),
            options: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        }
    }

    fn configure(engine: &str, service: &str) -> String {
        let Logging { driver, options } = parse(engine);
        let defaults = LogDefaults { driver: driver.unwrap(), options };
        let HostConfigLogConfig { typ, config } = defaults.configure(&[ContainerOption::Logging(parse(service))]);
        let mut words: Vec<String> = config.unwrap().iter().map(|(key, value)| format!("{key}={value}")).collect();
        words.sort();
        words.insert(0, typ.unwrap());
        words.join(" ")
    }

    #[test]
    fn limits_come_from_the_file_then_from_the_engine_then_from_dunlin() {
        assert_eq!(configure("json-file", ""), "json-file max-file=2 max-size=10m");
        assert_eq!(configure("json-file max-size=1.5g max-file=5", ""), "json-file max-file=5 max-size=1.5g");
        assert_eq!(configure("json-file max-size=1g max-file=5", "max-size=1m"), "json-file max-file=5 max-size=1m");
        assert_eq!(configure("local max-file=9", "json-file"), "json-file max-file=2 max-size=10m");
    }

    #[test]
    fn limit_of_the_engine_that_bounds_nothing_is_replaced() {
        for size in ["-1", "0", "ten", "inf", ""] {
            let engine = format!("json-file max-size={size} max-file={size}");
            assert_eq!(configure(&engine, ""), "json-file max-file=2 max-size=10m");
        }
    }

    #[test]
    fn default_driver_is_used_only_if_it_can_be_read() {
        for driver in ["journald", "local", "syslog"] {
            assert_eq!(configure(driver, "tag=a"), format!("{driver} tag=a"));
        }
        for engine in ["none", "syslog cache-disabled=true"] {
            assert_eq!(configure(engine, ""), "json-file max-file=2 max-size=10m");
        }
        assert_eq!(configure("journald", "none"), "none");
    }

    #[test]
    fn size_limit_without_a_driver_selects_one_that_accepts_it() {
        assert_eq!(configure("journald", "max-size=1m"), "json-file max-file=2 max-size=1m");
        assert_eq!(configure("local", "max-size=1m"), "local max-size=1m");
    }
}
