//! Lets the linker of a release build merge identical functions, if it can. Many instances of generic functions have
//! the same machine code. LLD merges them, but GNU ld rejects the option.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

const MERGE_FUNCTIONS: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") && can_link_with(MERGE_FUNCTIONS) {
        println!("cargo::rustc-link-arg-bins={MERGE_FUNCTIONS}");
    }
}

/// True if an empty program links with this option, for the target and with the flags of this build.
fn can_link_with(option: &str) -> bool {
    let folder = PathBuf::from(read_variable("OUT_DIR"));
    let source = folder.join("empty.rs");
    fs::write(&source, "fn main() {}").expect("Cargo's folder is writable");

    let mut rustc = Command::new(read_variable("RUSTC"));
    rustc.arg(source).arg("--out-dir").arg(folder).args(["--target", &read_variable("TARGET")]);
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }
    rustc.args(read_variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'));
    rustc.arg(format!("-Clink-arg={option}")).output().is_ok_and(|output| output.status.success())
}

fn read_variable(name: &str) -> String {
    env::var(name).expect("Cargo sets this variable")
}
