//! Whether names work: our own server, and what this host's resolver knows of the zone. Never: a change of the host's settings;
//! a remedy says how.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use tokio::net::UdpSocket;

use super::check;
use crate::api::types::{CheckRow, Verdict};
use crate::dns::listen_addresses;
use crate::dns::resolvers;

/// For our own DNS server.
const DNS_PATIENCE: Duration = Duration::from_secs(2);
/// Where systemd-resolved has its settings (resolved.conf(5)).
const RESOLVED: [&str; 3] = ["/etc/systemd", "/run/systemd", "/usr/lib/systemd"];
/// The file of ours among them.
const RESOLVED_FOR_US: &str = "dunlin.conf";

/// Asks our own server for the zone, as a workload would.
pub(crate) async fn dns(listens: &[SocketAddr], zone: &str) -> CheckRow {
    let Some(listen) = listens.first().copied() else {
        return check("dns", Verdict::Warn, "it listens nowhere", "give --dns ADDR:PORT");
    };
    let remedy = "look at the agent's log; `dig` at that address shows what it says";
    match ask_soa(listen, zone).await {
        Ok(()) => check("dns", Verdict::Ok, format!("{listen} answers for {zone}"), ""),
        Err(why) => check("dns", Verdict::Fail, format!("{listen}: {why}"), remedy),
    }
}

async fn ask_soa(listen: SocketAddr, zone: &str) -> Result<(), String> {
    let answer = exchange(listen, &query(zone, SOA)).await?;
    match answer.as_slice() {
        // RFC 1035 section 4.1.1: our id, the bit of a response, code 0, one answer or more.
        [0x64, 0x75, flags, code, _, _, high, low, ..] if flags & 0x80 != 0 => match (code & 0x0f, high | low) {
            (0, 1..) => Ok(()),
            (0, 0) => Err("it has no SOA record of the zone".to_owned()),
            (code, _) => Err(format!("it answers with code {code}")),
        },
        _ => Err("what it says is no answer".to_owned()),
    }
}

/// Which names a server of this cluster answers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Serves {
    /// Those of the cluster's zone; others are refused.
    Zone,
    /// Others too: it asks for them elsewhere.
    All,
}

/// What a server serves that answers there for this cluster, which the zone's TXT record names; none if there is no
/// such.
pub(crate) async fn ask_for_cluster(listen: SocketAddr, zone: &str, cluster: &str) -> Option<Serves> {
    let answer = exchange(listen, &query(zone, TXT)).await.ok()?;
    let [0x64, 0x75, _, flags, rest @ ..] = answer.as_slice() else { return None };
    let is_ours = rest.windows(cluster.len().max(1)).any(|part| part == cluster.as_bytes());
    // RA, "recursion available" (RFC 1035 section 4.1.1).
    is_ours.then_some(if flags & 0x80 == 0 { Serves::Zone } else { Serves::All })
}

/// Where this host reaches a server that listens there.
fn from_here(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

async fn exchange(listen: SocketAddr, query: &[u8]) -> Result<Vec<u8>, String> {
    let to = from_here(listen);
    let here: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let exchange = async {
        let socket = UdpSocket::bind((here, 0)).await?;
        socket.connect(to).await?;
        socket.send(query).await?;
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer).await?;
        Ok::<_, std::io::Error>(answer.get(..length).map(<[u8]>::to_vec).unwrap_or_default())
    };
    let answer = tokio::time::timeout(DNS_PATIENCE, exchange).await.map_err(|_| "no answer".to_owned())?;
    answer.map_err(|e| e.to_string())
}

/// RFC 1035 section 3.2.2.
const SOA: u8 = 6;
const TXT: u8 = 16;

/// RFC 1035 section 4.1: one question of this type, class IN.
fn query(zone: &str, kind: u8) -> Vec<u8> {
    // With recursion desired: who passes the zone on does so only then.
    let mut query = vec![0x64, 0x75, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in zone.split('.').filter(|label| !label.is_empty()) {
        query.push(u8::try_from(label.len()).unwrap_or(0));
        query.extend_from_slice(label.as_bytes());
    }
    query.extend_from_slice(&[0, 0, kind, 0, 1]);
    query
}

/// What others have set for systemd-resolved on this host, one file after the other.
pub(crate) fn resolved_conf() -> String {
    let all = RESOLVED.iter().flat_map(|folder| {
        let more = std::fs::read_dir(Path::new(folder).join("resolved.conf.d")).into_iter().flatten().flatten();
        let more = more.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|e| e == "conf"));
        more.filter(|path| !path.ends_with(RESOLVED_FOR_US)).chain([Path::new(folder).join("resolved.conf")])
    });
    all.filter_map(|path| std::fs::read_to_string(path).ok()).map(|text| text + "\n").collect()
}

/// The commands that let this host ask a server of ours for the zone; none if there is none.
fn let_it_ask(listens: &[SocketAddr], own: IpAddr, zone: &str, text: &str, resolved: &str) -> Option<String> {
    // A stub in `resolv.conf` is systemd-resolved's, which takes ports, and asks this server for the zone.
    if resolvers::servers(text).iter().any(|at| resolvers::STUBS.contains(&at.ip())) {
        let at = from_here(*listens.first()?);
        let names_servers = |line: &str| {
            line.split_once('=').is_some_and(|(key, servers)| key.trim() == "DNS" && !servers.trim().is_empty())
        };
        if resolved.lines().any(names_servers) {
            return Some(
                "move the servers that DNS= names in resolved.conf to their link (DNS= of its .network file), and look again: \
                 systemd-resolved asks one of all that stand there for every zone"
                    .to_owned(),
            );
        }
        return Some(format!(
            "mkdir -p /etc/systemd/resolved.conf.d; printf '[Resolve]\\nDNS={at}\\nDomains=~{zone}\\nDNSSEC=no\\n' \
             >/etc/systemd/resolved.conf.d/{RESOLVED_FOR_US}; systemctl restart systemd-resolved"
        ));
    }
    let at_own = SocketAddr::new(own, resolvers::PORT);
    if listen_addresses::covers(listens, at_own) {
        let named = format!("sed -i '1i nameserver {own}' /etc/resolv.conf");
        return Some(format!("{named}; or have the server there forward {zone} to {at_own}"));
    }
    // A server on another host does not reach these.
    if let Some(at) = listens.iter().find(|at| at.port() == resolvers::PORT) {
        return Some(format!("sed -i '1i nameserver {}' /etc/resolv.conf", from_here(*at).ip()));
    }
    let at = from_here(*listens.first()?);
    if resolvers::servers(text).first().is_some_and(|first| first.ip().is_loopback()) {
        return Some(format!(
            "have the server there ask {at} for {zone}; if it is dnsmasq: printf 'server=/{zone}/{}#{}\\nrebind-domain-ok=/{zone}/\\n' \
             >/etc/dnsmasq.d/dunlin.conf; systemctl restart dnsmasq",
            at.ip(),
            at.port()
        ));
    }
    // `resolv.conf` has no ports. What is named replaces the default, so all that there is has to be named.
    let named: String = listens.iter().map(|at| format!("--dns {at} ")).collect();
    let free = SocketAddr::new(resolvers::STUBS[0], resolvers::PORT);
    Some(format!(
        "start the agent with {named}--dns {free}, then sed -i '1i nameserver {}' /etc/resolv.conf",
        free.ip()
    ))
}

/// Whether this host itself gets answers for the zone: of our server, or of a resolver that passes it on and so `knows_us`. It need
/// not. What is set for systemd-resolved decides how that can be told of the zone; other nodes reach this one at its `own` address.
pub(crate) fn resolver(
    listens: &[SocketAddr],
    own: IpAddr,
    zone: &str,
    text: &str,
    resolved: &str,
    knows_us: bool,
) -> CheckRow {
    let servers = resolvers::servers(text);
    let named = servers.iter().map(|at| at.ip().to_string()).collect::<Vec<_>>().join(", ");
    if knows_us || servers.iter().any(|at| listen_addresses::is_ours(listens, *at)) {
        return check("resolv.conf", Verdict::Ok, format!("this host asks {named}, and so knows {zone}"), "");
    }
    match let_it_ask(listens, own, zone, text, resolved) {
        Some(remedy) => {
            let seen = format!("this host asks {named}, which does not know {zone}");
            check("resolv.conf", Verdict::Warn, seen, &remedy)
        }
        None => {
            check("resolv.conf", Verdict::Ok, format!("this host asks {named}; this node's DNS listens nowhere"), "")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resolver_of_the_host_is_compared_with_our_server() {
        let ours = ["127.0.0.53:53".parse().expect("an address")];
        let own = "10.1.2.3".parse().expect("an address");
        let verdict = |listens: &[SocketAddr], text| resolver(listens, own, "dunlin.internal", text, "", false).verdict;
        assert_eq!(verdict(&ours, "search x\nnameserver 127.0.0.53\n"), Verdict::Ok);
        assert_eq!(verdict(&ours, "nameserver 9.9.9.9\nnonsense\n"), Verdict::Warn);
        assert_eq!(verdict(&[], "nameserver 9.9.9.9"), Verdict::Ok);
        let ours = ["10.1.2.3:53".parse().expect("an address")];
        let remedy = |text, resolved| resolver(&ours, own, "dunlin.internal", text, resolved, false).remedy;
        for text in ["nameserver 9.9.9.9", "# not by man:systemd-resolved(8)\nnameserver 9.9.9.9"] {
            assert!(remedy(text, "").starts_with("sed -i '1i nameserver 10.1.2.3' /etc/resolv.conf; or "));
        }
        let stub = "nameserver 127.0.0.53\n";
        assert!(remedy(stub, "[Resolve]\nDNS = 9.9.9.9\n").starts_with("move the servers that DNS= names"));
        let resolved = remedy(stub, "[Resolve]\n#DNS=9.9.9.9\nDNS=\nFallbackDNS=9.9.9.9\n");
        assert!(resolved.contains(r"[Resolve]\nDNS=10.1.2.3:53\nDomains=~dunlin.internal\n"), "{resolved}");
        // It takes any port, and once the remedy was followed there is none.
        let check = |knows_us| {
            let ours = ["127.0.0.1:7453".parse().expect("an address")];
            resolver(&ours, own, "dunlin.internal", stub, "", knows_us)
        };
        assert!(check(false).remedy.contains("DNS=127.0.0.1:7453"), "{:?}", check(false));
        assert_eq!((check(true).verdict, check(true).remedy.as_str()), (Verdict::Ok, ""));
        // Its own server is told to ask only where it reaches us: not at what is for this host, or for its containers.
        let remedy = |listens: &[&str]| {
            let listens: Vec<SocketAddr> = listens.iter().map(|at| at.parse().expect("an address")).collect();
            resolver(&listens, own, "x", "nameserver 9.9.9.9", "", false).remedy
        };
        let [inner, bridge] = ["127.74.5.3:53", "172.17.0.1:53"];
        assert_eq!(remedy(&[inner, bridge]), "sed -i '1i nameserver 127.74.5.3' /etc/resolv.conf");
        for ours in ["10.1.2.3:53", "0.0.0.0:53"] {
            assert!(remedy(&[inner, bridge, ours]).ends_with("or have the server there forward x to 10.1.2.3:53"));
        }
    }

    #[test]
    fn a_server_that_is_not_on_port_53_is_set_up_as_the_how_to_pages_have_it() {
        let (ours, own) = (["127.0.0.1:7453".parse().expect("an address")], "10.1.2.3".parse().expect("an address"));
        let remedy = |text| resolver(&ours, own, "dunlin.internal", text, "", false).remedy;
        let (other, dnsmasq) = (remedy("nameserver 9.9.9.9"), remedy("nameserver 127.0.0.1"));
        let command = "--dns 127.0.0.1:7453 --dns 127.0.0.53:53";
        assert!(
            include_str!("../../../../../docs/src/howto/dns.md").contains(command) && other.contains(command),
            "{other}"
        );
        assert!(other.ends_with("sed -i '1i nameserver 127.0.0.53' /etc/resolv.conf"), "{other}");
        let page = include_str!("../../../../../docs/src/howto/dns/dnsmasq.md");
        let lines = page.split("```").nth(1).and_then(|block| block.strip_prefix("text\n")).expect("its lines");
        assert!(
            dnsmasq.contains(&format!("printf '{}' >/etc/dnsmasq.d/dunlin.conf", lines.replace('\n', "\\n"))),
            "{dnsmasq}"
        );
    }
}
