//! `dunlin generate`: writes the files that the documentation and the packages derive from this binary.

use std::process::ExitCode;

use super::{CommandResult, install};
use crate::args::Generate;
use crate::{manual, render};

pub(super) fn run(what: &Generate) -> CommandResult {
    match what {
        Generate::Reference => render::print(manual::reference().as_bytes())?,
        Generate::PackageFiles { root } => install::write_package_files(root)?,
    }
    Ok(ExitCode::SUCCESS)
}
