//! TCP and UDP traffic through routes.

use std::assert_matches;
use std::io::ErrorKind;
use std::net::{Shutdown, SocketAddr, UdpSocket};

use dunlin_test_host::wait;
use socket2::SockRef;

use super::*;
use crate::proxy::Error;
use crate::proxy::udp::MAX_SESSIONS;

/// Runs `test` with a client of a proxy that has no routes yet.
fn with_proxy(test: impl FnOnce(&mut Proxy) + Send) {
    in_namespace(|| {
        let fixture = Fixture::new();
        test(&mut fixture.client(MARK));
    });
}

/// Starts a UDP server that answers every datagram with `name` and the sender's port.
fn udp_backend(name: u8) -> SocketAddrV4 {
    let socket = UdpSocket::bind(loopback(0)).unwrap();
    let address = loopback(socket.local_addr().unwrap().port());
    thread::spawn(move || {
        while let Ok((_, sender)) = socket.recv_from(&mut [0; 8]) {
            let [high, low] = sender.port().to_be_bytes();
            socket.send_to(&[name, high, low], sender).unwrap();
        }
    });
    address
}

/// The socket is connected, so it gets only replies that come from `to`.
fn udp_client(from: &str, to: &str, port: u16) -> UdpSocket {
    let client = UdpSocket::bind((from, 0)).unwrap();
    client.connect((to, port)).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    client
}

/// Returns the backend's name, and the port of the client's session.
fn ask_udp(client: &UdpSocket) -> std::io::Result<(u8, u16)> {
    let mut reply = [0; 3];
    client.send(b"?")?;
    client.recv(&mut reply)?;
    Ok((reply[0], u16::from_be_bytes([reply[1], reply[2]])))
}

#[test]
fn tcp_clients_of_both_ip_versions_get_the_backends_in_turn() {
    with_proxy(|proxy| {
        let port = set_route(proxy, Protocol::Tcp, &[tcp_backend(1), tcp_backend(2)]);
        for address in REDIRECTED {
            assert_eq!([(); 2].map(|()| ask(&mut dial(address, port).unwrap()).unwrap()), [1, 2]);
        }
    });
}

#[test]
fn connection_that_the_firewall_did_not_translate_is_refused() {
    with_proxy(|proxy| {
        let port = set_route(proxy, Protocol::Tcp, &[tcp_backend(1)]);
        for script in ["true", "nft flush ruleset"] {
            shell(script);
            for address in ["127.0.0.1", "::1"] {
                assert!(dial(address, port).and_then(|mut stream| ask(&mut stream)).is_err(), "{address}, {script}");
            }
        }
    });
}

#[test]
fn refusing_and_silent_backends_are_skipped() {
    with_proxy(|proxy| {
        shell("nft add rule inet test filter tcp dport 2 drop");
        let port = set_route(proxy, Protocol::Tcp, &[loopback(1), loopback(2), tcp_backend(3)]);
        assert_eq!(ask(&mut connect(port)).unwrap(), 3);
    });
}

#[test]
fn sockets_to_backends_carry_the_mark() {
    with_proxy(|proxy| {
        let tcp = tcp_backend(1);
        let udp = udp_backend(2);
        for port in [tcp.port(), udp.port()] {
            shell(&format!("nft add rule inet test filter th dport {port} meta mark != {MARK} drop"));
        }
        assert_eq!(ask(&mut connect(set_route(proxy, Protocol::Tcp, &[tcp]))).unwrap(), 1);
        let port = set_route(proxy, Protocol::Udp, &[udp]);
        assert_eq!(ask_udp(&udp_client("127.0.0.1", "127.0.0.1", port)).unwrap().0, 2);
    });
}

#[test]
fn reply_after_a_half_close_arrives_whole() {
    with_proxy(|proxy| {
        let (listener, backend) = listen();
        let mut client = connect(set_route(proxy, Protocol::Tcp, &[backend]));
        thread::spawn(move || {
            let (mut server, _) = listener.accept().unwrap();
            let mut request = Vec::new();
            server.read_to_end(&mut request).unwrap();
            server.write_all(&request).unwrap();
        });
        let request: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_be_bytes).collect();
        client.write_all(&request).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut reply = Vec::new();
        client.read_to_end(&mut reply).unwrap();
        assert!(reply == request);
    });
}

#[test]
fn reset_is_passed_on_in_both_directions() {
    with_proxy(|proxy| {
        let (listener, backend) = listen();
        let port = set_route(proxy, Protocol::Tcp, &[backend]);
        for is_from_client in [true, false] {
            let mut client = connect(port);
            let (mut server, _) = listener.accept().unwrap();
            server.write_all(b"!").unwrap();
            client.read_exact(&mut [0]).unwrap();
            let (sender, mut receiver) = if is_from_client { (client, server) } else { (server, client) };
            SockRef::from(&sender).set_linger(Some(Duration::ZERO)).unwrap();
            drop(sender);
            assert_eq!(receiver.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
        }
    });
}

#[test]
fn udp_client_keeps_its_session_and_gets_replies_from_the_address_that_it_asked() {
    with_proxy(|proxy| {
        let port = set_route(proxy, Protocol::Udp, &[udp_backend(1), udp_backend(2)]);
        for (from, to, name) in [("127.0.0.1", "127.0.0.7", 1), ("::1", "fd00::2", 2)] {
            let client = udp_client(from, to, port);
            let first = ask_udp(&client).unwrap();
            assert_eq!(first.0, name);
            assert_eq!(ask_udp(&client).unwrap(), first);
        }
    });
}

#[test]
fn udp_session_moves_only_when_its_backend_leaves() {
    with_proxy(|proxy| {
        let backends = [udp_backend(1), udp_backend(2)];
        let client = udp_client("127.0.0.1", "127.0.0.1", set_route(proxy, Protocol::Udp, &backends[..1]));
        let first = ask_udp(&client).unwrap();
        set_route(proxy, Protocol::Udp, &backends);
        assert_eq!(ask_udp(&client).unwrap(), first);
        set_route(proxy, Protocol::Udp, &backends[1..]);
        assert_eq!(ask_udp(&client).unwrap().0, 2);
    });
}

#[test]
fn udp_session_leaves_a_backend_that_refuses() {
    with_proxy(|proxy| {
        let port = set_route(proxy, Protocol::Udp, &[loopback(1), udp_backend(2)]);
        let client = udp_client("127.0.0.1", "127.0.0.1", port);
        client.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let (name, _) = wait::until("a reply", PATIENCE, || ask_udp(&client).map_err(|error| error.to_string()));
        assert_eq!(name, 2);
    });
}

#[test]
fn flood_of_udp_clients_displaces_only_idle_sessions() {
    in_namespace(|| {
        let fixture = Fixture::new();
        let port = set_route(&mut fixture.client(MARK), Protocol::Udp, &[udp_backend(1)]);
        let busy = udp_client("127.0.0.1", "127.0.0.1", port);
        let session = ask_udp(&busy).unwrap();
        let flooder = UdpSocket::bind(loopback(0)).unwrap();
        flooder.set_read_timeout(Some(PATIENCE)).unwrap();
        for number in 0..MAX_SESSIONS as u32 + 500 {
            // Datagrams to another local address belong to another session.
            flooder.send_to(b"?", SocketAddr::from((Ipv4Addr::from(0x7f01_0000 + number), port))).unwrap();
            flooder.recv(&mut [0; 3]).unwrap();
            if number % 100 == 0 {
                assert_eq!(ask_udp(&busy).unwrap(), session);
            }
        }
        assert!(fs::read_dir(format!("/proc/{}/fd", fixture.pid())).unwrap().count() < MAX_SESSIONS);
    });
}

#[test]
fn route_leaves_a_port_that_a_service_publishes() {
    with_proxy(|proxy| {
        shell("echo 40000 40009 > /proc/sys/net/ipv4/ip_local_port_range");
        let first = set_route(proxy, Protocol::Udp, &[]);
        let free = if first == 40_000 { 40_001 } else { 40_000 };
        let published = || (40_000..40_010).filter(|port| *port != free).collect();
        assert!(proxy.avoid_ports(published()));
        assert!(!proxy.avoid_ports(published()));
        assert_eq!(set_route(proxy, Protocol::Udp, &[]), free);
    });
}

#[test]
fn route_that_finds_only_avoided_ports_fails_and_leaves_the_others_in_force() {
    with_proxy(|proxy| {
        shell("echo 40000 40099 > /proc/sys/net/ipv4/ip_local_port_range");
        let port = set_route(proxy, Protocol::Tcp, &[tcp_backend(1)]);
        proxy.avoid_ports((40_000..40_100).filter(|other| *other != port).collect());
        let routes = [route("new", Protocol::Tcp, &[]), route("only", Protocol::Tcp, &[tcp_backend(2)])];
        assert_matches!(proxy.set_routes(&routes), Err(Error::Listen { name, .. }) if name == "new");
        assert_eq!(ask(&mut connect(port)).unwrap(), 2);

        proxy.avoid_ports([].into());
        assert_eq!(proxy.set_routes(&routes).unwrap()["only"], port);
    });
}

#[test]
fn two_thousand_routes_work_under_the_usual_soft_limit() {
    with_proxy(|proxy| {
        let backends = [tcp_backend(1)];
        let routes: Vec<Route> = (0..2_000).map(|name| route(&name.to_string(), Protocol::Tcp, &backends)).collect();
        let ports = proxy.set_routes(&routes).unwrap();
        assert_eq!(ports.len(), 2_000);
        for port in ports.values().step_by(50) {
            assert_eq!(ask(&mut connect(*port)).unwrap(), 1);
        }
        assert_eq!(proxy.set_routes(&routes).unwrap(), ports);
    });
}

#[test]
fn clients_that_use_up_the_open_files_do_not_lock_out_the_agent() {
    in_namespace(|| {
        let fixture = Fixture::with_limit("-n 64");
        let backends = [tcp_backend(1)];
        let port = set_route(&mut fixture.client(MARK), Protocol::Tcp, &backends);
        let open = || dial(REDIRECTED[0], port).and_then(|mut stream| ask(&mut stream).map(|_| stream));
        let mut clients: Vec<TcpStream> = (0..64).filter_map(|_| open().ok()).collect();
        assert!(clients.len() < 32);

        let mut routes = vec![route("only", Protocol::Tcp, &backends), route("new", Protocol::Udp, &[])];
        let mut proxy = fixture.client(MARK);
        assert_eq!(proxy.set_routes(&routes).unwrap()["only"], port);
        routes.extend((0..64).map(|name| route(&name.to_string(), Protocol::Tcp, &[])));
        assert_matches!(proxy.set_routes(&routes), Err(Error::Listen { .. }));
        assert_eq!(ask(&mut clients[0]).unwrap(), 1);
        clients.clear();
        wait::until("a new connection", PATIENCE, || open().map_err(|error| error.to_string()));
    });
}
