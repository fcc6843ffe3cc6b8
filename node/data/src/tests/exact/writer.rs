//! Changes a folder at random, and notes the digest of each state *before* it makes that state.
//!
//! A freeze can come between any two instructions, so each step is one atomic change: one system call, or a change of
//! one word for the ways that go on outside a system call.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use dunlin_gossip::hash::{hash64, mix};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{CWD, FallocateFlags, RenameFlags};

use crate::write_events::ways::{self, ALIGNMENT, MappedFile};

/// Two of these exist at a time, at first the first two.
pub(super) const FOLDERS: [&str; 3] = ["d", "e", "f"];
/// Mappings and hard links can stop a tail, as direct I/O can before Linux 6.4. So beside a tail, the writer uses them
/// only in the first steps of each cycle.
const CYCLE: usize = 400;
const MAPPING_STEPS: usize = 40;
const DIRECT_STEPS: usize = 200;
/// A byte of the standard input that asks for a few writes through mappings, with short sleeps between them.
pub(super) const MAPPED_BURST: u8 = 1;
const PAGE_WORDS: usize = ALIGNMENT / 8;
/// Files have about this many pages, which is several blocks.
const PAGES: usize = 24;

/// The content and the mode of a file.
pub(super) struct Inode {
    pub(super) words: Vec<u64>,
    pub(super) mode: u32,
}

impl Inode {
    pub(super) fn digest(&self) -> u64 {
        let start = mix(self.words.len() as u64, self.mode.into());
        let words = self.words.iter().enumerate().filter(|(_, word)| **word != 0);
        words.fold(start, |digest, (index, word)| digest.wrapping_add(mix(index as u64, *word)))
    }
}

/// The digest of a folder, from the number of the file of each name, and the digests of those files.
pub(super) fn digest_folder(names: &BTreeMap<String, u64>, digest_file: impl Fn(u64) -> u64) -> u64 {
    let mut first_names = BTreeMap::new();
    names.iter().fold(0, |digest, (name, file)| {
        let name = hash64(name.as_bytes());
        let first_name = *first_names.entry(*file).or_insert(name);
        mix(mix(digest, name), mix(first_name, digest_file(*file)))
    })
}

/// The way in which the writer keeps a file open.
enum Held {
    Not,
    Buffered(File),
    Direct(File),
    /// The file's descriptor is closed. The mapping has this many words.
    Mapped(MappedFile, usize),
    /// A mapping that `mprotect` has made read-only.
    Protected(MappedFile, usize),
}

/// A change of whole pages that not every file system offers.
#[derive(Clone, Copy)]
enum Reshape {
    Allocate,
    Zero,
    Insert,
    Collapse,
    Reflink,
}

impl Reshape {
    /// The ones that work on the file system of the working folder.
    fn list_supported() -> Vec<Self> {
        let is_supported = |reshape: &Self| {
            let probe = tempfile::tempfile_in("..").unwrap();
            probe.set_len(2 * ALIGNMENT as u64).unwrap();
            reshape.apply(&probe, 0, &[0; PAGE_WORDS]).is_ok()
        };
        [Self::Allocate, Self::Zero, Self::Insert, Self::Collapse, Self::Reflink]
            .into_iter()
            .filter(is_supported)
            .collect()
    }

    /// Changes a file from the word `start` on. Only a reflink uses more of `words` than their number.
    fn apply(self, file: &File, start: usize, words: &[u64]) -> io::Result<()> {
        let offset = 8 * start as u64;
        let mode = match self {
            Self::Allocate => FallocateFlags::empty(),
            Self::Zero => FallocateFlags::ZERO_RANGE,
            Self::Insert => FallocateFlags::INSERT_RANGE,
            Self::Collapse => FallocateFlags::COLLAPSE_RANGE,
            Self::Reflink => return ways::clone_into(file, offset, &to_bytes(words), "..".as_ref()),
        };
        Ok(rustix::fs::fallocate(file, mode, offset, 8 * words.len() as u64)?)
    }
}

struct Writer {
    rng: ChaCha8Rng,
    notes: File,
    /// The position in the [`CYCLE`].
    phase: usize,
    /// The last one does not exist.
    folders: [&'static str; 3],
    names: BTreeMap<String, u64>,
    files: BTreeMap<u64, (Inode, Held)>,
    digests: BTreeMap<u64, u64>,
    reshapes: Vec<Reshape>,
}

fn open(name: &str) -> File {
    File::options().read(true).write(true).open(name).unwrap()
}

fn to_bytes(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

/// Makes one step in `original` for each byte of the standard input.
pub(super) fn run(folder: &Path, has_tail: bool) {
    std::env::set_current_dir(folder.join("original")).unwrap();
    let mut writer = Writer {
        rng: ChaCha8Rng::seed_from_u64(std::process::id().into()),
        notes: File::options().append(true).open(folder.join("notes")).unwrap(),
        phase: 0,
        folders: FOLDERS,
        names: BTreeMap::new(),
        files: BTreeMap::new(),
        digests: BTreeMap::new(),
        reshapes: Reshape::list_supported(),
    };
    let mut request = [0];
    while rustix::io::retry_on_intr(|| rustix::io::read(io::stdin(), &mut request)) == Ok(1) {
        if request == [MAPPED_BURST] {
            writer.write_mapped_burst();
        } else {
            writer.step();
        }
        if has_tail {
            writer.advance_phase();
        }
    }
}

impl Writer {
    /// Notes the state that the next change makes.
    fn note(&mut self, changed: u64) {
        self.digests.insert(changed, self.files[&changed].0.digest());
        let digest = digest_folder(&self.names, |file| self.digests[&file]);
        self.notes.write_all(&digest.to_ne_bytes()).unwrap();
    }

    fn advance_phase(&mut self) {
        self.phase = (self.phase + 1) % CYCLE;
        for (_, held) in self.files.values_mut() {
            *held = match std::mem::replace(held, Held::Not) {
                Held::Mapped(mut mapped, length) if self.phase >= MAPPING_STEPS => {
                    mapped.set_writable(false);
                    Held::Protected(mapped, length)
                }
                Held::Direct(_) if self.phase >= DIRECT_STEPS => Held::Not,
                other => other,
            };
        }
    }

    fn choose_name(&mut self) -> String {
        let folder = ["", self.folders[0], self.folders[1]][self.rng.random_range(0..3)];
        Path::new(folder).join(self.rng.random_range(0..3).to_string()).display().to_string()
    }

    fn step(&mut self) {
        self.files.retain(|file, _| self.names.values().any(|named| named == file));
        let name = self.choose_name();
        let other = self.choose_name();
        let Some(&number) = self.names.get(&name) else {
            let number = self.digests.len() as u64;
            self.files.insert(number, (Inode { words: Vec::new(), mode: 0o600 }, Held::Not));
            self.names.insert(name.clone(), number);
            self.note(number);
            File::options().write(true).create_new(true).mode(0o600).open(name).unwrap();
            return;
        };
        let (inode, held) = self.files.get_mut(&number).unwrap();
        match self.rng.random_range(0..100) {
            0 => {
                self.names.remove(&name);
                self.note(number);
                fs::remove_file(name).unwrap();
            }
            1..=2 if self.names.get(&other) != Some(&number) => {
                self.names.remove(&name);
                self.names.insert(other.clone(), number);
                self.note(number);
                fs::rename(name, other).unwrap();
            }
            3 => self.rename_folder(number),
            4..=12 if self.phase < MAPPING_STEPS && !self.names.contains_key(&other) => {
                self.names.insert(other.clone(), number);
                self.note(number);
                fs::hard_link(name, other).unwrap();
            }
            13 => {
                inode.mode ^= 0o044;
                let mode = Permissions::from_mode(inode.mode);
                self.note(number);
                fs::set_permissions(name, mode).unwrap();
            }
            14..=17 if !matches!(held, Held::Mapped(..) | Held::Protected(..)) => {
                let length = self.rng.random_range(0..PAGES * PAGE_WORDS);
                inode.words.resize(length, 0);
                self.note(number);
                open(&name).set_len(8 * length as u64).unwrap();
            }
            18..=24 => {
                *held = match self.rng.random_range(0..5) {
                    0 => Held::Buffered(open(&name)),
                    1 if self.phase < DIRECT_STEPS => Held::Direct(ways::open_direct(&open(&name))),
                    3 => Held::Buffered(File::options().write(true).custom_flags(libc::O_DSYNC).open(&name).unwrap()),
                    2 if self.phase < MAPPING_STEPS && !inode.words.is_empty() => {
                        Held::Mapped(MappedFile::new(&open(&name)), inode.words.len())
                    }
                    _ => Held::Not,
                };
            }
            25..=26 => {
                let start = self.rng.random_range(0..PAGES * PAGE_WORDS);
                let length = self.rng.random_range(1..4 * PAGE_WORDS);
                inode.words.iter_mut().skip(start).take(length).for_each(|word| *word = 0);
                self.note(number);
                let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                rustix::fs::fallocate(open(&name), mode, 8 * start as u64, 8 * length as u64).unwrap();
            }
            27..=28 if !matches!(held, Held::Mapped(..) | Held::Protected(..)) => self.reshape(&name, number),
            _ => {
                let mut kept = std::mem::replace(held, Held::Not);
                self.write(&name, number, &mut kept);
                self.files.get_mut(&number).unwrap().1 = kept;
            }
        }
    }

    /// Changes each mapped file twice. None of those writes sends an event.
    fn write_mapped_burst(&mut self) {
        let mapped = self.files.iter().filter(|(_, (_, held))| matches!(held, Held::Mapped(..)));
        let numbers: Vec<u64> = mapped.map(|(number, _)| *number).collect();
        for number in numbers.repeat(2) {
            let mut kept = std::mem::replace(&mut self.files.get_mut(&number).unwrap().1, Held::Not);
            self.write("", number, &mut kept);
            self.files.get_mut(&number).unwrap().1 = kept;
            std::thread::park_timeout(Duration::from_micros(200));
        }
    }

    fn reshape(&mut self, name: &str, number: u64) {
        let reshape = self.reshapes[self.rng.random_range(0..self.reshapes.len())];
        let start = self.rng.random_range(0..PAGES) * PAGE_WORDS;
        let page = [self.rng.random::<u64>(); PAGE_WORDS];
        let end = start + PAGE_WORDS;
        let words = &mut self.files.get_mut(&number).unwrap().0.words;
        match reshape {
            Reshape::Allocate => words.resize(words.len().max(end), 0),
            // The kernel refuses to insert or collapse at the end of a file.
            _ if words.len() <= end => return,
            Reshape::Zero => words[start..end].fill(0),
            Reshape::Insert => {
                words.splice(start..start, [0; PAGE_WORDS]);
            }
            Reshape::Collapse => {
                words.drain(start..end);
            }
            Reshape::Reflink => words[start..end].copy_from_slice(&page),
        }
        self.note(number);
        reshape.apply(&open(name), start, &page).unwrap();
    }

    /// Swaps the two folders, or gives the first one the free name.
    fn rename_folder(&mut self, any_file: u64) {
        let (other, flags) = if self.rng.random() { (1, RenameFlags::EXCHANGE) } else { (2, RenameFlags::NOREPLACE) };
        let from = self.folders[0];
        let to = self.folders[other];
        self.folders.swap(0, other);
        let swap = |name: String| match name.split_once('/') {
            Some((folder, name)) if folder == from => format!("{to}/{name}"),
            Some((folder, name)) if folder == to => format!("{from}/{name}"),
            _ => name,
        };
        self.names = std::mem::take(&mut self.names).into_iter().map(|(name, file)| (swap(name), file)).collect();
        self.note(any_file);
        rustix::fs::renameat_with(CWD, from, CWD, to, flags).unwrap();
    }

    fn write(&mut self, name: &str, number: u64, held: &mut Held) {
        let length = self.files[&number].0.words.len();
        let direct = [ways::by_pwrite, ways::by_libaio, ways::by_io_uring][self.rng.random_range(0..3)];
        match (held, self.rng.random_range(0..10)) {
            (Held::Mapped(mapped, length), _) => {
                let (offset, bytes) = self.change_word(number, *length);
                mapped.write(offset, &bytes);
            }
            (Held::Protected(mapped, length), 0..=1) => {
                let (offset, bytes) = self.change_word(number, *length);
                mapped.set_writable(true);
                mapped.write(offset, &bytes);
                mapped.set_writable(false);
            }
            (Held::Not, 0) if self.phase < MAPPING_STEPS && length > 0 => {
                let (offset, bytes) = self.change_word(number, length);
                ways::by_mmap(&open(name), offset, &bytes);
            }
            (Held::Direct(file), _) => self.write_direct(file, number, direct),
            (Held::Not, 1..=3) if self.phase < DIRECT_STEPS => {
                self.write_direct(&ways::open_direct(&open(name)), number, direct)
            }
            (Held::Buffered(file), _) => self.write_buffered(file, number),
            (Held::Not | Held::Protected(..), _) => self.write_buffered(&open(name), number),
        }
    }

    /// Changes one of the first words of a file in the model, and returns its offset and its bytes.
    fn change_word(&mut self, number: u64, among: usize) -> (u64, [u8; 8]) {
        // Few pages, so that most writes find their page dirty.
        let index = self.rng.random_range(0..among.min(3 * PAGE_WORDS));
        let word = self.rng.random();
        self.files.get_mut(&number).unwrap().0.words[index] = word;
        self.note(number);
        (8 * index as u64, word.to_ne_bytes())
    }

    fn write_direct(&mut self, file: &File, number: u64, way: ways::Way) {
        let start = self.rng.random_range(0..PAGES) * PAGE_WORDS;
        let words = &mut self.files.get_mut(&number).unwrap().0.words;
        // XFS raises the size after the data has arrived, even in a freeze. So a write that grows a file keeps its old
        // words, or it would be two changes.
        let end = start + PAGE_WORDS;
        let first = if words.len() < end { words.len().max(start) } else { start };
        words.resize(words.len().max(end), 0);
        words[self.rng.random_range(first..end)] = self.rng.random();
        let bytes = to_bytes(&words[start..end]);
        self.note(number);
        way(file, 8 * start as u64, &bytes);
    }

    fn write_buffered(&mut self, file: &File, number: u64) {
        let start = self.rng.random_range(0..PAGES * PAGE_WORDS);
        // Some ways take a call for each page. A reader can see half of a call that writes several.
        let (way, most) = match ways::BUFFERED.get(self.rng.random_range(0..ways::BUFFERED.len() + 3)) {
            Some((_, way)) => (*way, PAGE_WORDS - start % PAGE_WORDS),
            None => (ways::by_pwrite as ways::Way, 6 * PAGE_WORDS),
        };
        let end = start + self.rng.random_range(1..=most);
        let words = &mut self.files.get_mut(&number).unwrap().0.words;
        words.resize(words.len().max(end), 0);
        words[start..end].fill(if self.rng.random_bool(0.1) { 0 } else { self.rng.random() });
        let bytes = to_bytes(&words[start..end]);
        self.note(number);
        way(file, 8 * start as u64, &bytes);
    }
}
