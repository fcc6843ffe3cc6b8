//! Points to `x-dunlin.port_variable` if a container that gets `PORT` says that an address is in use.
//!
//! The hint is best effort: it never fails a command. Each service gets it once.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use dunlin_api::{ListAllocations, OutlineService, ReadLogs};
use parking_lot::Mutex;
use serde_json::Value;

use super::logs::note;
use super::output::logs_of;
use crate::client::Client;

/// The lines and bytes that a deploy reads of one replica. A stack trace often follows the error.
const LINES: usize = 100;
const MAX_BYTES: u64 = 64 * 1024;
/// The total time that a deploy waits for the output, since a node or its engine may hang.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The services whose output has had the error.
static SEEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The hint for this output of a replica, if it needs one.
pub(super) fn find(client: &Client, replica: &str, output: &[u8]) -> Option<String> {
    let (service, _) = replica.rsplit_once('.')?;
    if !has_error(output) || !SEEN.lock().insert(service.to_owned()) {
        return None;
    }
    let outline = client.get(OutlineService { service: Some(service.to_owned()), revision: None }).ok()?;
    let (_, name) = service.split_once('/')?;
    gets_variable(&outline.compose["services"][name]).then(|| {
        format!(
            "hint: {service} says that an address is in use, and dunlin sets PORT to its published port\n  \
             if a server inside reads PORT, add `x-dunlin: {{port_variable: false}}`"
        )
    })
}

/// Prints the hints for a stack, from one replica of each service with ports. A replica with the error may be ready.
pub(super) fn show_stack(client: &Client, stack: &str) {
    let client = client.clone();
    let prefix = format!("{stack}/");
    let (to, hints) = mpsc::channel();
    std::thread::spawn(move || {
        let mut rows = client.get(ListAllocations::default()).unwrap_or_default();
        rows.retain(|row| row.service.starts_with(&prefix) && row.image.is_some() && !row.endpoint.is_empty());
        let mut services = BTreeSet::new();
        for row in rows.iter().filter(|row| services.insert(&row.service)) {
            let logs = ReadLogs { allocation: Some(row.id.clone()), ..logs_of(&row.replica, false, Some(LINES)) };
            let mut output = Vec::new();
            if client.stream(logs).is_ok_and(|stream| stream.take(MAX_BYTES).read_to_end(&mut output).is_ok())
                && let Some(hint) = find(&client, &row.replica, &output)
                && to.send(hint).is_err()
            {
                return;
            }
        }
    });
    let until = Instant::now() + TIMEOUT;
    while let Ok(hint) = hints.recv_timeout(until.saturating_duration_since(Instant::now())) {
        note(&hint);
    }
}

/// True if output has the text of `EADDRINUSE`, as glibc or musl words it.
fn has_error(output: &[u8]) -> bool {
    let text = String::from_utf8_lossy(output);
    text.contains("ddress already in use") || text.contains("ddress in use")
}

/// True if dunlin gives `PORT` to a service, which is written as in a Compose file.
fn gets_variable(service: &Value) -> bool {
    service["image"].is_string()
        && service["ports"].is_array()
        && service["environment"].get("PORT").is_none()
        && service["x-dunlin"]["port_variable"] != false
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn error_is_found_in_the_words_of_node_glibc_and_musl() {
        assert!(has_error(b"Error: listen EADDRINUSE: address already in use :::7575"));
        assert!(has_error(b"\xff httpd: bind: Address already in use"));
        assert!(has_error(b"bind() to 0.0.0.0:80 failed (98: Address in use)"));
        assert!(!has_error(b"listening on address 0.0.0.0"));
    }

    #[test]
    fn only_a_container_whose_port_variable_is_from_dunlin_gets_the_hint() {
        assert!(gets_variable(&json!({"image": "i", "ports": [80]})));
        for other in [
            json!({"image": "i"}),
            json!({"command": "i", "ports": [80]}),
            json!({"image": "i", "ports": [80], "environment": {"PORT": "***"}}),
            json!({"image": "i", "ports": [80], "x-dunlin": {"port_variable": false}}),
        ] {
            assert!(!gets_variable(&other), "{other}");
        }
    }
}
