//! Tests the store on a real directory.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::time::{Duration, UNIX_EPOCH};

use tempfile::TempDir;

use crate::files::{self, Packed};
use crate::{Digest, KEEP_LOOSE_BLOBS, KEEP_UNUSED_IMAGES, Manifest, Password, Store, StoreError, archive};

const CONFIG: &[u8] = br#"{"architecture":"arm64"}"#;

fn open() -> (TempDir, Store) {
    let dir = TempDir::new().unwrap();
    let store = Store::open(dir.path());
    (dir, store)
}

fn ms_from_now(later: Duration) -> u64 {
    u64::try_from((UNIX_EPOCH.elapsed().unwrap() + later).as_millis()).unwrap()
}

fn add(store: &Store, name: &str, layers: &[&[u8]]) -> Digest {
    let layers: Vec<_> = layers.iter().map(|layer| store.put(layer).unwrap()).collect();
    let manifest = store.put(&Manifest::write(&store.put(CONFIG).unwrap(), &layers)).unwrap();
    store.add_image(name, &manifest.digest, 1, 0, ms_from_now(Duration::ZERO)).unwrap().digest
}

fn has(store: &Store, content: &[u8]) -> bool {
    store.size_of(&Digest::of(content)).is_some()
}

fn count_files(dir: &TempDir, folder: &str) -> usize {
    fs::read_dir(dir.path().join(folder)).into_iter().flatten().count()
}

fn tar_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, path, *content).unwrap();
    }
    builder.into_inner().unwrap()
}

/// Reads an archive whose only wanted layer is `layer`. Returns the configuration and the compressed layer.
fn import(archive: &[u8], layer: &[u8]) -> Result<(Vec<u8>, Vec<u8>), StoreError> {
    let scratch = TempDir::new().unwrap();
    let mut compressed = Vec::new();
    let take =
        |layer: archive::Layer<'_>| layer.compress().read_to_end(&mut compressed).map(drop).map_err(StoreError::Io);
    let config = archive::read(archive, [Digest::of(layer)].into(), scratch.path(), take)?;
    Ok((config, compressed))
}

#[test]
fn blob_with_a_wrong_digest_is_not_stored() {
    let (dir, store) = open();
    let mut writer = store.create_blob(0).unwrap();
    writer.append(b"other").unwrap();
    assert_matches!(writer.commit(Some(&Digest::of(b"layer"))), Err(StoreError::WrongDigest { .. }));
    assert_eq!((count_files(&dir, "blobs"), count_files(&dir, "incoming")), (0, 0));
}

#[test]
fn reopening_after_a_crash_keeps_images_and_deletes_unfinished_blobs() {
    let (dir, store) = open();
    add(&store, "a:1", &[b"layer"]);
    std::mem::forget(store.create_blob(0).unwrap());
    assert_eq!(Store::open(dir.path()).entries(), store.entries());
    assert_eq!(count_files(&dir, "incoming"), 0);
}

#[test]
fn blob_larger_than_the_free_space_is_refused_before_its_first_byte() {
    assert_matches!(open().1.create_blob(1 << 60), Err(StoreError::DiskFull { .. }));
}

#[test]
fn image_with_a_missing_layer_is_not_added() {
    let (_dir, store) = open();
    let absent = crate::Descriptor { digest: Digest::of(b"absent"), size: 6 };
    let manifest = store.put(&Manifest::write(&store.put(CONFIG).unwrap(), &[absent])).unwrap();
    assert_matches!(store.add_image("a:1", &manifest.digest, 0, 0, 0), Err(StoreError::MissingBlob(_)));
    assert_eq!(store.entries(), []);
}

#[test]
fn removing_an_image_keeps_shared_layers() {
    let (_dir, store) = open();
    add(&store, "a:1", &[b"base", b"a"]);
    add(&store, "b:1", &[b"base", b"b"]);
    store.remove_images(|entry| entry.name == "a:1").unwrap();
    assert_eq!([has(&store, b"base"), has(&store, b"a"), has(&store, b"b")], [true, false, true]);
}

#[test]
fn removing_an_image_keeps_a_layer_that_an_upload_relies_on() {
    let (_dir, store) = open();
    add(&store, "a:1", &[b"base", b"a"]);
    assert!(store.reuse(&Digest::of(b"base")).is_some());
    store.remove_images(|_| true).unwrap();
    assert_eq!([has(&store, b"base"), has(&store, b"a")], [true, false]);

    add(&store, "b:1", &[b"base"]);
    store.remove_images(|_| true).unwrap();
    assert!(!has(&store, b"base"), "the upload has ended");
}

#[test]
fn sweep_deletes_unreferenced_blobs_and_unused_images_only_after_they_expire() {
    let (_dir, store) = open();
    let in_use = BTreeSet::from([add(&store, "used:1", &[b"used"])]);
    add(&store, "unused:1", &[b"unused"]);
    store.put(b"loose").unwrap();
    let minute = Duration::from_secs(60);
    for (later, expected) in [
        (minute, [true, true, true]),
        (KEEP_LOOSE_BLOBS + minute, [true, true, false]),
        (KEEP_UNUSED_IMAGES + minute, [true, false, false]),
    ] {
        store.sweep(&in_use, ms_from_now(later)).unwrap();
        assert_eq!([has(&store, b"used"), has(&store, b"unused"), has(&store, b"loose")], expected, "{later:?}");
    }
}

#[test]
fn verify_deletes_a_damaged_layer_and_all_images_that_use_it() {
    let (dir, store) = open();
    let image = add(&store, "a:1", &[b"base", b"a"]);
    add(&store, "b:1", &[b"base"]);
    assert!(store.verify_image(&image).unwrap());
    fs::write(dir.path().join("blobs").join(&Digest::of(b"base").as_str()[7..]), b"vase").unwrap();
    assert!(!store.verify_image(&image).unwrap());
    assert_eq!(store.entries(), []);
    assert_eq!([has(&store, b"base"), has(&store, b"a")], [false, true]);
}

#[test]
fn all_archive_formats_give_the_same_compressed_layer() {
    let old = tar_of(&[("1/layer.tar", b"layer"), ("c.json", CONFIG), ("manifest.json", br#"[{"Config":"c.json"}]"#)]);
    let expected = import(&old, b"layer").unwrap();
    assert_eq!(expected.0, CONFIG);
    for layer in [b"layer", expected.1.as_slice()] {
        let listing = br#"[{"Config":"blobs/sha256/c"}]"#;
        let oci = tar_of(&[("blobs/sha256/c", CONFIG), ("blobs/sha256/1", layer), ("manifest.json", listing)]);
        assert_eq!(import(&oci, b"layer").unwrap(), expected);
    }
    assert!(import(&old, b"absent").unwrap_err().to_string().contains("lacks the layer"));
}

#[test]
fn layer_in_zstd_frames_is_read() {
    // The output of `zstd` for "lay" and for "er", and a skippable frame such as `zstd:chunked` writes.
    let first = b"\x28\xb5\x2f\xfd\x00\x58\x19\x00\x00lay".as_slice();
    let second = b"\x28\xb5\x2f\xfd\x00\x58\x11\x00\x00er".as_slice();
    let skippable = b"\x50\x2a\x4d\x18\x02\x00\x00\x00..".as_slice();
    let read = |frames: &[&[u8]]| {
        let archive = tar_of(&[("1", &frames.concat()), ("c", CONFIG), ("manifest.json", br#"[{"Config":"c"}]"#)]);
        import(&archive, b"layer").map(|(config, _)| config).map_err(|error| error.to_string())
    };
    assert_eq!(read(&[first, second]).as_deref(), Ok(CONFIG));
    assert_eq!(read(&[skippable, first, skippable, second, skippable]).as_deref(), Ok(CONFIG));
    assert!(read(&[first, &second[..9]]).unwrap_err().contains("cannot decompress"));
    let wants_a_gibibyte = b"\x28\xb5\x2f\xfd\x00\xa0\x29\x00\x00layer".as_slice();
    assert!(read(&[wants_a_gibibyte]).unwrap_err().contains("cannot decompress"));
}

#[test]
fn imported_archive_becomes_an_image_only_if_it_has_the_expected_layers() {
    let (_dir, store) = open();
    let diff_ids = [Digest::of(b"layer")];
    let config = format!(r#"{{"rootfs":{{"diff_ids":["{}"]}}}}"#, diff_ids[0]);
    let listing = br#"[{"Config":"config"}]"#;
    let saved = tar_of(&[("a/layer.tar", b"layer"), ("config", config.as_bytes()), ("manifest.json", listing)]);
    assert_matches!(archive::import(&store, saved.as_slice(), &[]), Err(StoreError::Invalid(_)));
    let image = archive::import(&store, saved.as_slice(), &diff_ids).unwrap();
    assert_eq!(store.manifest(&image).unwrap().blobs().count(), 2);
    assert!(store.verify_image(&image).unwrap());
}

#[test]
fn written_archive_can_be_read_again() {
    let (_dir, store) = open();
    let mut bytes = Vec::new();
    archive::write(&store, &add(&store, "a:1", &[b"layer"]), "arm64", "a:1").unwrap().read_to_end(&mut bytes).unwrap();
    assert_eq!(import(&bytes, b"layer").unwrap().0, CONFIG);
}

#[test]
fn packed_folder_has_the_announced_digest_and_unpacks_in_order() {
    let (_dir, store) = open();
    let folder = TempDir::new().unwrap();
    fs::create_dir(folder.path().join("b")).unwrap();
    fs::write(folder.path().join("b/page"), "hello").unwrap();
    std::os::unix::fs::symlink("/etc/passwd", folder.path().join("a")).unwrap();
    let pack = |max_bytes| Packed::new(folder.path(), max_bytes, &std::env::temp_dir()).unwrap();
    assert!(pack(4).is_none());
    let packed = pack(1 << 20).unwrap();
    let mut layer = Vec::new();
    packed.layer().read_to_end(&mut layer).unwrap();
    let manifest = Manifest::write(&store.put(packed.config.as_bytes()).unwrap(), &[store.put(&layer).unwrap()]);
    assert_eq!(store.put(&manifest).unwrap().digest, packed.digest);

    let mut seen = Vec::new();
    let note = |entry: files::PackedEntry, content: &mut dyn std::io::Read| {
        seen.push(format!("{} {:?} {}", entry.path.display(), entry.kind, std::io::read_to_string(content)?));
        Ok(())
    };
    files::unpack(&store, &packed.digest, note).unwrap();
    assert_eq!(seen, [" Folder ", r#"a Link("/etc/passwd") "#, "b Folder ", "b/page File hello"]);

    fs::File::open(folder.path().join("b/page")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    assert_eq!(pack(1 << 20).unwrap().digest, packed.digest, "the digest must not depend on modification times");
}

#[test]
fn digest_with_path_traversal_does_not_parse() {
    assert_eq!(Digest::parse(&format!("sha256:../{}", "0".repeat(61))), None);
    assert!(serde_json::from_str::<Digest>(r#""sha256:../x""#).is_err());
}

#[test]
fn password_refuses_an_empty_and_a_wrong_header() {
    let password = Password::generate().unwrap();
    assert!(!password.accepts(b"") && !password.accepts(b"Basic ZHVubGluOg=="));
}
