//! Helpers for tests that move images between hosts.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use serde_json::Value;

use super::Host;

/// Writes a file that does not compress.
///
/// # Panics
/// If the file cannot be written.
pub fn write_random(path: &Path, bytes: u64) {
    let mut random = File::open("/dev/urandom").expect("random bytes").take(bytes);
    io::copy(&mut random, &mut File::create(path).expect("a file")).expect("room");
}

impl Host {
    /// The address of this host's image store, and `USER:PASSWORD`.
    ///
    /// # Panics
    /// If the agent does not answer.
    #[must_use]
    pub fn store_endpoint(&self) -> (String, String) {
        let endpoint = self.json(&["image", "endpoint"]).expect("an endpoint");
        let field = |name: &str| endpoint[name].as_str().expect("a text").to_owned();
        (field("address"), format!("{}:{}", field("username"), field("password")))
    }

    /// The bytes that this host has received from others, headers and gossip included.
    ///
    /// # Panics
    /// If `ip` fails.
    #[must_use]
    pub fn count_received_bytes(&self) -> u64 {
        let link = self.run("ip", &["-j", "-s", "link", "show", "eth0"]).expect("ip");
        let link: Value = serde_json::from_str(&link).expect("JSON");
        link[0]["stats64"]["rx"]["bytes"].as_u64().expect("a count")
    }

    /// Limits the rate at which this host sends.
    ///
    /// # Panics
    /// If `tc` fails.
    pub fn limit_uplink(&self, megabits_per_second: u32) {
        let words = format!("qdisc replace dev eth0 root tbf rate {megabits_per_second}mbit burst 16k latency 50ms");
        self.run("tc", &words.split(' ').collect::<Vec<_>>()).expect("tc");
    }
}
