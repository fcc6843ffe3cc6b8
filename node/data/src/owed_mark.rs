//! Spares an unchanged folder the mark of each cut, which would wake its disk and change its time.
//!
//! A file on the agent's own disk says that the folder with one mark is also the folder of a later cut. That stays true
//! whatever becomes of the folder, so the file may be old. The folder gets the later mark before the next offer. If the
//! file is lost, the standby takes the folder for an old state, and refuses it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::Mark;
use dunlin_gossip::wire::codec;
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, CopyError};
use crate::root::{read_mark, write_mark};
use crate::tree::{Entry, has_vanished};
use crate::wire::WirePath;

/// The content of the file. The fields that change have fixed sizes and come first, so a cut overwrites one sector.
#[derive(Serialize, Deserialize)]
struct Record {
    /// A digest of the mark that the folder has.
    present: [u8; 8],
    /// The number of the last cut that has found it unchanged.
    owed: [u8; 8],
    folder: WirePath,
}

fn digest(mark: &Mark) -> [u8; 8] {
    hash64(&codec::encode(mark)).to_be_bytes()
}

/// The open file of one folder. Its lock keeps others from marking that folder.
pub(crate) struct OwedMark(File);

impl OwedMark {
    pub(crate) fn lock(path: &Path) -> io::Result<Self> {
        let is_new = !path.exists();
        if is_new {
            fs::create_dir_all(path.with_file_name(""))?;
        }
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        if is_new {
            path.ancestors().skip(1).take(3).try_for_each(|folder| File::open(folder)?.sync_all())?;
        }
        file.lock().map(|()| Self(file))
    }

    /// Returns once the disk has it that a folder with this mark is owed a later number.
    pub(crate) fn record(&self, folder: &Path, present: &Mark, owed: u64) -> io::Result<()> {
        let record = Record { present: digest(present), owed: owed.to_be_bytes(), folder: folder.into() };
        self.0.write_all_at(&codec::encode(&record), 0)?;
        self.0.sync_data()
    }
}

impl Drop for OwedMark {
    fn drop(&mut self) {
        // A child that is being started shares the file, so closing that may not unlock it.
        let _ends_with_the_file = self.0.unlock();
    }
}

/// Gives a folder the mark that the file at `path` owes it, if any. `place` overrides its recorded path.
///
/// # Errors
/// The file cannot be read, or the folder cannot be marked.
pub fn write_owed_mark(path: &Path, place: Option<&Path>) -> Result<(), CopyError> {
    // The agent's disk may have become read-only.
    let _lock = match File::open(path) {
        Err(error) if has_vanished(&error) => return Ok(()),
        opened => opened.and_then(|file| file.lock().map(|()| OwedMark(file))).at(path)?,
    };
    // The file is empty until a cut has spared its folder.
    let Ok((record, _)) = codec::decode_known::<Record>(&fs::read(path).at(path)?) else { return Ok(()) };
    let folder = place.map_or_else(|| PathBuf::from(record.folder), Path::to_owned);
    let root = match Entry::open_root(&folder) {
        Err(error) if has_vanished(&error) => return Ok(()),
        opened => opened.at(&folder)?,
    };
    match read_mark(&root) {
        Ok(Some(mark)) if digest(&mark) == record.present => {
            write_mark(&root, &Mark { number: u64::from_be_bytes(record.owed), ..mark }).at(&folder)
        }
        Err(error) if error.kind() != io::ErrorKind::Unsupported => Err(error).at(&folder),
        Ok(_) | Err(_) => Ok(()),
    }
}
