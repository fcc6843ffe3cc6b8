//! The tunnel's process as a standalone program, for the tests of this package. Agents start the process through
//! `dunlin`.

fn main() -> std::io::Result<()> {
    let directory =
        std::env::args_os().nth(1).ok_or_else(|| std::io::Error::other("usage: tunnel-process DIRECTORY"))?;
    dunlin_tunnel::run(directory.as_ref())
}
