//! Checks from this node whether a name or an address leads to a proxy of the cluster.
//!
//! The result for a name never stops an order: many routers do not let their own network reach their public
//! address.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use dunlin_gossip::model::OrderFault;
use dunlin_routes::TOKEN_PATH;

use crate::{Failure, web};

const TIMEOUT: Duration = Duration::from_secs(5);
const TOKEN: &str = "dunlin-checks-this-name";
/// How long a proxy may take to answer at its address. A closed port costs this much for each peer that tries it.
const VISIT_TIMEOUT: Duration = Duration::from_secs(2);

fn fetch(url: &str, timeout: Duration) -> Result<String, ureq::Error> {
    web::client(timeout, None, &[]).get(url).call()?.into_body().into_with_config().limit(1_024).read_to_string()
}

/// True if the name answers a challenge for the account with this thumbprint.
#[must_use]
pub fn leads_here(name: &str, thumbprint: &str) -> bool {
    let text = fetch(&format!("http://{name}/.well-known/acme-challenge/{TOKEN}"), TIMEOUT);
    text.is_ok_and(|text| text == format!("{TOKEN}.{thumbprint}"))
}

/// Asks a port for a proxy's token. Returns `None` if nothing answers, and an empty text for an unreadable answer.
#[must_use]
pub fn fetch_token(at: SocketAddr) -> Option<String> {
    match fetch(&format!("http://{at}{TOKEN_PATH}"), VISIT_TIMEOUT) {
        Ok(text) => Some(text),
        Err(ureq::Error::Protocol(_) | ureq::Error::BodyExceedsLimit(_) | ureq::Error::LargeResponseHeader(..)) => {
            Some(String::new())
        }
        Err(_) => None,
    }
}

/// Adds the name's addresses to a failure of HTTP-01. Returns false if the failure is not about the way to the cluster.
pub fn add_addresses(failure: &mut Failure, name: &str) -> bool {
    if !matches!(failure.cause, OrderFault::NoAddress | OrderFault::PointsElsewhere | OrderFault::PortClosed) {
        return false;
    }
    let addresses: Vec<IpAddr> = (name, 80).to_socket_addrs().into_iter().flatten().map(|it| it.ip()).take(4).collect();
    // Some CAs report a name without an address as a failed connection.
    if addresses.is_empty() && failure.cause == OrderFault::PortClosed {
        failure.cause = OrderFault::NoAddress;
    }
    let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let seen = if texts.is_empty() { "no address".to_owned() } else { texts.join(" and ") };
    failure.detail = format!("the name has {seen}; {}", failure.detail);
    true
}
