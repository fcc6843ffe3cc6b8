//! Gives a copy the SELinux label of the place that it takes.
//!
//! A label belongs to a host and its policy, so no cut carries it. Podman labels a volume only when it creates it.

use std::io;
use std::path::Path;

use rustix::fs::XattrFlags;
use rustix::io::Errno;

use crate::error::{AtPath as _, CopyError};
use crate::staging::DATA;
use crate::tree::{Entry, has_vanished, walk};

const LABEL: &str = "security.selinux";
/// The most bytes of a label: one page, as for the kernel's own interfaces.
const MAX_LABEL: usize = 4_096;

fn read_label(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut value = [0; MAX_LABEL];
    match rustix::fs::getxattr(path, LABEL, &mut value) {
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOENT) => Ok(None),
        read => Ok(Some(value[..read?].to_vec())),
    }
}

/// Gives all entries of the copy in `staging` the label of `place`. Does nothing if `place` has no label, or the root
/// of the copy has that label already.
///
/// # Errors
/// A label cannot be read or written.
pub fn inherit_label(staging: &Path, place: &Path) -> Result<(), CopyError> {
    let Some(label) = read_label(place).at(place)? else { return Ok(()) };
    let root = match Entry::open_root(staging).and_then(|folder| folder.open(Path::new(DATA))) {
        Err(error) if has_vanished(&error) => return Ok(()),
        opened => opened.at(staging)?,
    };
    if read_label(&root.alias()).at(staging)?.as_ref() == Some(&label) {
        return Ok(());
    }

    // The root is labelled last, so that after a crash a labelled root shows that all entries are labelled.
    let set_label = |entry: &Entry| rustix::fs::setxattr(entry.alias(), LABEL, &label, XattrFlags::empty()).at(staging);
    walk(&root, staging, |path, entry| if path.as_os_str().is_empty() { Ok(()) } else { set_label(entry) })?;
    rustix::fs::syncfs(root.open_for_reading().at(staging)?).at(staging)?;
    set_label(&root)
}
