//! A real S3 server on the switch of a [`Site`]: `rclone serve s3`, which Debian 12 is too old for.

use std::fs;
use std::process::Command;

use crate::env::{has_program, skip_test};
use crate::https::wait_for;
use crate::site::{self, Site};

/// The start of a script that uses the server. `$BUCKET` is the location of its bucket.
pub const ENVIRONMENT: &str =
    "export AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY=secret BUCKET=s3:http://10.79.0.254:9000/bucket;";

/// True if this machine can run a site with the server and `restic`. If not, it records the test as skipped.
#[must_use]
pub fn can_run(test: &str) -> bool {
    let help = Command::new("rclone").args(["serve", "s3", "--help"]).output();
    if !has_program("restic") || !help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--auth-key")) {
        skip_test(test, "it needs restic, and rclone 1.65 or later");
        return false;
    }
    site::can_run(test)
}

/// Starts the daemon `s3`. The bucket is the switch's folder `/srv/bucket`.
///
/// # Panics
/// If it does not start.
pub fn start(site: &Site) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let rclone = std::env::split_paths(&path).map(|folder| folder.join("rclone")).find(|file| file.exists());
    fs::copy(rclone.expect("rclone"), site.shared_folder().join("rclone")).expect("a copy of rclone");
    site.switch.sh("mkdir -p /srv/bucket");
    // It would hash all objects for each listing, where other servers store their hashes.
    let options = ["--addr=:9000", "--auth-key=tester,secret", "--etag-hash=", "--config="];
    site.switch.start_daemon("s3", &[&["/shared/rclone", "serve", "s3", "/srv"][..], &options].concat());
    wait_for(&site.switch, "curl -sS http://127.0.0.1:9000/", "");
}
