//! What an engine does with the output of a container, and what is shown of it. That of processes is kept by their keepers
//! ([`logs`](crate::driver::logs)).

use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::models::HostConfigLogConfig;
use bytes::Bytes;
use dunlin_gossip::model::Logging;

use super::engine::{status, unanswered};

/// The driver that keeps output unless a file says another.
const USUAL: &str = "json-file";
/// Its options: by itself it keeps output for ever.
const BOUNDS: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "2")];

/// In the words of the engine's API.
pub(in crate::driver) fn config(Logging { driver, options }: Logging) -> HostConfigLogConfig {
    let driver = driver.unwrap_or_else(|| USUAL.to_owned());
    let bounds = BOUNDS.iter().filter(|_| driver == USUAL);
    let bounds = bounds.map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    // What the file says comes last, and counts.
    HostConfigLogConfig { config: Some(bounds.chain(options).collect()), typ: Some(driver) }
}

/// A piece of a container's output; none where that breaks off. An engine that cannot read it back says why in its place.
pub(in crate::driver) fn shown(piece: Result<LogOutput, Error>) -> Option<Bytes> {
    match piece {
        Ok(piece) => Some(piece.into_bytes()),
        // Docker's answer, and Podman's.
        Err(error) if matches!(status(&error), Some(501 | 500)) => {
            let why = unanswered(&error);
            Some(format!("this output cannot be shown: {why}; 'logging' in its Compose file says who has it\n").into())
        }
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_file_says_stands_above_the_bounds_of_the_usual_driver() {
        let of = |driver: Option<&str>, options: &[(&str, &str)]| {
            let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let HostConfigLogConfig { typ, config } = config(Logging { driver: driver.map(str::to_owned), options });
            let mut said: Vec<String> = config.unwrap().iter().map(|(key, value)| format!("{key}={value}")).collect();
            said.sort();
            (typ.unwrap(), said.join(" "))
        };
        let expected = |driver: &str, options: &str| (driver.to_owned(), options.to_owned());
        assert_eq!(of(None, &[]), expected("json-file", "max-file=2 max-size=10m"));
        assert_eq!(of(None, &[("max-size", "1m")]), expected("json-file", "max-file=2 max-size=1m"));
        assert_eq!(of(Some("json-file"), &[("max-file", "5")]), expected("json-file", "max-file=5 max-size=10m"));
        assert_eq!(of(Some("journald"), &[]), expected("journald", ""));
    }

    #[test]
    fn an_engine_that_cannot_read_an_output_says_so_in_its_place() {
        let refused = |status_code| {
            let message = "configured logging driver does not support reading".to_owned();
            shown(Err(Error::DockerResponseServerError { status_code, message }))
        };
        let said = refused(501).unwrap();
        assert!(std::str::from_utf8(&said).unwrap().contains("does not support reading"), "{said:?}");
        assert_eq!(refused(404), None, "it is gone");
    }
}
