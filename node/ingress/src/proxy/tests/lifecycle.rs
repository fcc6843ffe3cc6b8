//! How the process starts, is adopted, is replaced and ends.

use dunlin_test_host::wait;

use super::*;

fn wait_for_exit(lock: &fs::File) {
    wait::until("the process's exit", PATIENCE, || lock.try_lock().map_err(|error| error.to_string()));
}

fn open_lock(fixture: &Fixture) -> fs::File {
    fs::File::open(fixture.directory().join("lock")).unwrap()
}

#[test]
fn no_process_starts_without_routes_and_sockets() {
    let fixture = Fixture::new();
    let mut proxy = fixture.client(0);
    assert!(proxy.set_routes(&[]).unwrap().is_empty());
    proxy.set_sockets(&[]).unwrap();
    assert!(!proxy.repair().unwrap());
    assert!(!fixture.directory().exists());
}

#[test]
fn next_agent_adopts_ports_and_connections() {
    in_namespace(|| {
        let fixture = Fixture::new();
        let port = set_route(&mut fixture.client(MARK), Protocol::Tcp, &[tcp_backend(1)]);
        let mut open = connect(port);
        assert_eq!(ask(&mut open).unwrap(), 1);

        let mut proxy = fixture.client(MARK);
        assert_eq!(set_route(&mut proxy, Protocol::Tcp, &[tcp_backend(2)]), port);
        assert!(!proxy.repair().unwrap());
        assert_eq!(ask(&mut open).unwrap(), 1);
        assert_eq!(ask(&mut connect(port)).unwrap(), 2);
    });
}

#[test]
fn dead_or_hung_process_is_replaced() {
    in_namespace(|| {
        let fixture = Fixture::new();
        let mut proxy = fixture.client(MARK);
        let backends = [tcp_backend(1)];
        set_route(&mut proxy, Protocol::Tcp, &backends);
        for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
            fixture.signal(signal);
            wait::until("the repair", PATIENCE, || proxy.repair().unwrap().ok_or_else(String::new));
            let port = set_route(&mut proxy, Protocol::Tcp, &backends);
            assert_eq!(ask(&mut connect(port)).unwrap(), 1);
            assert!(!proxy.repair().unwrap());
        }
    });
}

#[test]
fn process_without_routes_exits_after_its_last_connection() {
    in_namespace(|| {
        let fixture = Fixture::new();
        let mut proxy = fixture.client(MARK);
        let port = set_route(&mut proxy, Protocol::Tcp, &[tcp_backend(1)]);
        let mut open = connect(port);
        ask(&mut open).unwrap();
        proxy.set_routes(&[]).unwrap();
        wait::until("the port to close", PATIENCE, || dial(REDIRECTED[0], port).err().ok_or_else(String::new));
        assert_eq!(ask(&mut open).unwrap(), 1);
        drop(open);
        wait_for_exit(&open_lock(&fixture));
    });
}

#[test]
fn process_exits_when_its_directory_is_deleted_or_removed() {
    in_namespace(|| {
        let fixture = Fixture::new();
        set_route(&mut fixture.client(MARK), Protocol::Tcp, &[]);
        let lock = open_lock(&fixture);
        fs::remove_dir_all(fixture.directory()).unwrap();
        wait_for_exit(&lock);

        set_route(&mut fixture.client(MARK), Protocol::Tcp, &[]);
        let lock = open_lock(&fixture);
        crate::proxy::remove(&fixture.directory()).unwrap();
        lock.try_lock().unwrap();
        assert!(!fixture.directory().exists());
    });
}

#[test]
fn request_of_a_later_version_is_answered_as_unsupported() {
    in_namespace(|| {
        let fixture = Fixture::new();
        set_route(&mut fixture.client(MARK), Protocol::Tcp, &[]);
        let mut control = dunlin_daemon::Client::connect(&fixture.directory()).unwrap();
        assert_eq!(control.ask::<String>(&serde_json::json!({"dance": {}})).unwrap(), "unsupported");
        assert_eq!(control.ask::<String>(&"ping").unwrap(), "pong");
    });
}
