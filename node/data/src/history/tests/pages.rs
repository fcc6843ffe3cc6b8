//! Tests of files that are stored in chunks of one page.

use super::*;
use crate::history::packs::{BlobType, Index};
use crate::history::pages::{PAGE, find_unsaved};
use crate::history::save::Store;
use crate::history::witness::Witness;

/// The chunks of the smallest file that has pages.
const CHUNKS: u64 = 64;

/// Saves `data/db` in whole chunks, as version 0.5.0 does.
fn save_in_whole_chunks(fixture: &mut Fixture) -> Point {
    fs::write(fixture.path("data/db"), [make_noise(1, CHUNKS), vec![1]].concat()).unwrap();
    fixture.save();
    File::options().write(true).open(fixture.path("data/db")).unwrap().set_len(CHUNKS * CHUNK).unwrap();
    fixture.save()
}

#[test]
fn scattered_writes_add_their_pages_even_after_the_size_turns_odd() {
    let mut fixture = Fixture::new();
    let db = fixture.path("data/db");
    fs::write(&db, make_noise(1, CHUNKS)).unwrap();
    fixture.save();
    let before = fixture.count_stored();

    for (chunk, page) in (0..).zip(make_noise(2, 4).chunks(PAGE as usize)) {
        write_at(&db, 2 * chunk * CHUNK + chunk % 8 * PAGE, page);
    }
    write_at(&db, CHUNKS * CHUNK, b"end");
    let index = Index::load(&fixture.history.repository).unwrap();
    assert_eq!(find_unsaved(&index, &fs::read(&db).unwrap()[..CHUNK as usize]).len() as u64, PAGE);
    let point = fixture.save();

    assert_eq!((fixture.count_stored() - before) / CHUNK, 4);
    fixture.assert_restores_data(&point);
    if process::Command::new("restic").arg("version").output().is_ok() {
        fixture.run_restic(&["restore", &point.id, "--target", "out"]);
        assert_eq!(describe(&fixture.path("out/volumes/data")), describe(&fixture.path("data")));
    }
}

#[test]
fn renamed_file_shares_the_whole_chunks_of_an_earlier_point() {
    let mut fixture = Fixture::new();
    save_in_whole_chunks(&mut fixture);
    fs::rename(fixture.path("data/db"), fixture.path("data/new")).unwrap();
    write_at(&fixture.path("data/new"), 5 * CHUNK, b"row");
    let point = fixture.save();

    assert_eq!(fixture.count_stored() / CHUNK, CHUNKS + 1);
    fixture.assert_restores_data(&point);
}

#[test]
fn new_data_gets_whole_chunks_beyond_the_limit_of_pages() {
    let fixture = Fixture::new();
    let mut store = Store::open(&fixture.history.repository, Reuse::Listed, &|| false).unwrap();
    store.spare_pages = 8;
    let mut count_chunks = |chunk: &[u8]| {
        let mut content = Vec::new();
        store.add_pages(chunk, &mut content).unwrap();
        content.len()
    };
    let mut first = make_noise(1, 1);
    assert_eq!(count_chunks(&first), 8);
    assert_eq!(count_chunks(&make_noise(2, 1)), 1);
    first[0] ^= 1;
    assert_eq!(count_chunks(&first), 8);
}

#[test]
fn comparison_ignores_the_sizes_of_chunks() {
    let mut fixture = Fixture::new();
    let db = fixture.path("data/db");
    let whole = save_in_whole_chunks(&mut fixture);
    // Two changes store all pages of the first chunk.
    let mut changed = Vec::new();
    for offset in [0, PAGE as usize] {
        flip_byte(&db, offset);
        changed.push(fixture.save());
        flip_byte(&db, offset);
    }
    let paged = fixture.save();

    let compare = |point| fixture.history.compare(point, Some(&whole.id)).unwrap().to_string();
    assert_eq!(compare(&paged), ChangedFiles::default().to_string());
    assert_eq!(compare(&changed[1]), r#""data/db""#);
}

#[test]
fn witness_judges_the_page_around_an_offset() {
    let mut fixture = Fixture::new();
    let db = fixture.path("data/db");
    fs::write(&db, make_noise(1, CHUNKS)).unwrap();
    fixture.save();
    let index = Index::load(&fixture.history.repository).unwrap();
    assert!(index.blobs.iter().all(|blob| blob.kind == BlobType::Tree || blob.plain_length() == PAGE));
    let modified = fs::metadata(&db).unwrap().modified().unwrap();
    flip_byte(&db, 9 * PAGE as usize);
    File::open(&db).unwrap().set_modified(modified).unwrap();

    Witness::consult(&fixture.path("history"), |witness| {
        let file = Entry::open_root(&db).unwrap();
        let confirms = |offset| witness.confirms(&VolumeName("data".into()), Path::new("db"), &file, offset).unwrap();
        assert_eq!(confirms(9 * PAGE - 1), Some(true));
        assert_eq!(confirms(9 * PAGE), Some(false));
        Ok(())
    })
    .unwrap();
}
