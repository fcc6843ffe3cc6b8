//! Configures the engine's log driver for a container. Keepers store the output of processes ([`logs`](crate::logs)).

use bollard::models::HostConfigLogConfig;
use dunlin_gossip::model::Logging;

/// The default log driver.
const DEFAULT_DRIVER: &str = "json-file";
/// Size limits for the default driver, which would otherwise keep output for ever.
const DEFAULT_LIMITS: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "2")];

/// Converts a service's `logging` to the engine's API.
pub(crate) fn config(Logging { driver, options }: Logging) -> HostConfigLogConfig {
    let driver = driver.unwrap_or_else(|| DEFAULT_DRIVER.to_owned());
    let bounds = DEFAULT_LIMITS.iter().filter(|_| driver == DEFAULT_DRIVER);
    let bounds = bounds.map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    // The Compose file's options come last, so they override the defaults.
    HostConfigLogConfig { config: Some(bounds.chain(options).collect()), typ: Some(driver) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_options_override_default_log_limits() {
        let of = |driver: Option<&str>, options: &[(&str, &str)]| {
            let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let HostConfigLogConfig { typ, config } = config(Logging { driver: driver.map(str::to_owned), options });
            let mut text: Vec<String> = config.unwrap().iter().map(|(key, value)| format!("{key}={value}")).collect();
            text.sort();
            (typ.unwrap(), text.join(" "))
        };
        let expected = |driver: &str, options: &str| (driver.to_owned(), options.to_owned());
        assert_eq!(of(None, &[]), expected("json-file", "max-file=2 max-size=10m"));
        assert_eq!(of(None, &[("max-size", "1m")]), expected("json-file", "max-file=2 max-size=1m"));
        assert_eq!(of(Some("json-file"), &[("max-file", "5")]), expected("json-file", "max-file=5 max-size=10m"));
        assert_eq!(of(Some("journald"), &[]), expected("journald", ""));
    }
}
