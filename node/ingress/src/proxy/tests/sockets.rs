//! Unix sockets that outlive their server. These tests need no rights.

use std::assert_matches;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use super::*;
use crate::proxy::{Error, SocketRoute};

fn socket_in(directory: &Path) -> SocketRoute {
    SocketRoute { listen: directory.join("listen"), target: directory.join("target"), mode: 0o666 }
}

/// Starts a server for one connection, which answers every byte with `name`.
fn serve_once(path: &Path, name: u8) {
    let listener = UnixListener::bind(path).unwrap();
    thread::spawn(move || answer(listener.accept().unwrap().0, name));
}

fn dial_socket(path: &Path) -> UnixStream {
    let stream = UnixStream::connect(path).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

#[test]
fn mounted_file_reaches_a_server_that_restarts() {
    let fixture = Fixture::new();
    let sockets = [socket_in(fixture.root.path())];
    let SocketRoute { listen, target, .. } = &sockets[0];
    fixture.client(0).set_sockets(&sockets).unwrap();
    assert_eq!(fs::metadata(listen).unwrap().mode() & 0o777, 0o666);
    // A hard link holds the inode, as a mount does.
    let mounted = fixture.root.path().join("mounted");
    fs::hard_link(listen, &mounted).unwrap();
    serve_once(target, 1);
    assert_eq!(ask(&mut dial_socket(&mounted)).unwrap(), 1);

    fs::remove_file(target).unwrap();
    let mut waiting = dial_socket(&mounted);
    fixture.client(0).set_sockets(&sockets).unwrap();
    serve_once(target, 2);
    assert_eq!(ask(&mut waiting).unwrap(), 2);
}

#[test]
fn socket_listens_again_after_its_file_or_its_process_was_lost() {
    let fixture = Fixture::new();
    let sockets = [socket_in(fixture.root.path())];
    let listen = sockets[0].listen.as_path();
    let mut proxy = fixture.client(0);
    proxy.set_sockets(&sockets).unwrap();
    fs::remove_file(listen).unwrap();
    fs::create_dir(listen).unwrap();
    proxy.set_sockets(&sockets).unwrap();
    dial_socket(listen);
    dunlin_daemon::stop(&fixture.directory()).unwrap();
    proxy.set_sockets(&sockets).unwrap();
    dial_socket(listen);
    proxy.set_sockets(&[]).unwrap();
    assert!(!listen.exists());
}

#[test]
fn socket_that_cannot_listen_leaves_the_others_open() {
    let fixture = Fixture::new();
    let sockets = [socket_in(&fixture.root.path().join("missing")), socket_in(fixture.root.path())];
    let mut proxy = fixture.client(0);
    assert_matches!(proxy.set_sockets(&sockets), Err(Error::Listen { name, .. }) if name.contains("missing"));
    serve_once(&sockets[1].target, 1);
    assert_eq!(ask(&mut dial_socket(&sockets[1].listen)).unwrap(), 1);
}

#[test]
fn paths_may_be_longer_than_a_socket_address() {
    let fixture = Fixture::new();
    let long = fixture.root.path().join("long".repeat(40));
    let short = fixture.root.path().join("short");
    fs::create_dir(&long).unwrap();
    std::os::unix::fs::symlink(&long, &short).unwrap();
    fixture.client(0).set_sockets(&[socket_in(&long)]).unwrap();
    serve_once(&short.join("target"), 1);
    assert_eq!(ask(&mut dial_socket(&short.join("listen"))).unwrap(), 1);
}
