//! The client against TLS servers on loopback.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, ToSocketAddrs as _};
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::{CertificateDer, Duration, Error, HostName, Ipv4Addr, OwnRoutes, Uri, client};
use crate::x509::Pair;

const TIMEOUT: Duration = Duration::from_secs(60);

fn read_certificate(pair: &Pair) -> CertificateDer<'static> {
    PemObject::from_pem_slice(pair.chain.as_bytes()).unwrap()
}

/// Starts a server for one request, and returns its URL.
fn serve(pair: &Pair) -> String {
    let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap();
    let builder = ServerConfig::builder_with_provider(crate::crypto_provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
    let identity = CertifiedKey::new(vec![read_certificate(pair)], key);
    let config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://localhost:{}/", listener.local_addr().unwrap().port());
    std::thread::spawn(move || -> io::Result<()> {
        let mut stream = StreamOwned::new(ServerConnection::new(Arc::new(config)).unwrap(), listener.accept()?.0);
        for line in BufReader::new(&mut stream).lines() {
            if line?.is_empty() {
                break;
            }
        }
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
    });
    url
}

/// A self-signed certificate with `CA:TRUE`.
fn sign_itself(name: &str, last_year: i32) -> Pair {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    let key = KeyPair::generate().unwrap();
    Pair { chain: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }
}

#[test]
fn self_signed_ca_certificate_serves_only_if_trusted_current_and_for_the_name() {
    let call = |shown: &Pair, trusted: &Pair| {
        let answer = client(TIMEOUT, None, &[read_certificate(trusted)]).get(serve(shown)).call();
        answer.map(|answer| answer.status().as_u16()).map_err(|error| error.to_string())
    };
    let valid = sign_itself("localhost", 3000);
    assert_eq!(call(&valid, &valid), Ok(204));
    assert!(call(&sign_itself("localhost", 3000), &valid).unwrap_err().contains("invalid peer certificate"));
    let with_other_key = Pair { chain: valid.chain.clone(), key: sign_itself("localhost", 3000).key };
    assert!(call(&with_other_key, &valid).unwrap_err().contains("BadSignature"));
    let expired = sign_itself("localhost", 2000);
    assert!(call(&expired, &expired).unwrap_err().contains("Expired"));
    let of_other = sign_itself("nas.lan", 3000);
    assert!(call(&of_other, &of_other).unwrap_err().contains("not valid for name"));
}

#[test]
fn client_of_the_cluster_trusts_its_private_ca() {
    let now = dunlin_host::clock::wall();
    let authority = Pair::create_private_ca("c1", now).unwrap();
    let signed = authority.sign("localhost", now).unwrap();
    let routes = OwnRoutes { private_ca: Some(authority.chain), ..OwnRoutes::default() };
    assert_eq!(routes.into_client(TIMEOUT, None).get(serve(&signed)).call().unwrap().status(), 204);
    assert!(client(TIMEOUT, None, &[]).get(serve(&signed)).call().is_err());
}

#[test]
fn url_leads_to_the_proxy_only_if_it_is_a_route_that_the_resolver_does_not_know() {
    let names = ["s3.lan", "*.apps.lan"].map(|name| HostName::parse(name).unwrap()).into();
    let routes = OwnRoutes { names, address: Some(Ipv4Addr::LOCALHOST), private_ca: None };
    let find_port =
        |url: &'static str, error: &Error| Some(routes.find_fallback(&Uri::from_static(url), error)?.port());
    // The resolver refuses this name without a query.
    let unknown = Error::Io(("a..b", 80).to_socket_addrs().unwrap_err());

    assert_eq!(find_port("https://S3.lan/", &unknown), Some(443));
    assert_eq!(find_port("http://ntfy.apps.lan:80/", &unknown), Some(80));
    assert_eq!(find_port("http://s3.lan:9000/", &unknown), None);
    assert_eq!(find_port("https://other.lan/", &unknown), None);
    assert_eq!(find_port("https://s3.lan/", &Error::Io(io::ErrorKind::TimedOut.into())), None);
}
