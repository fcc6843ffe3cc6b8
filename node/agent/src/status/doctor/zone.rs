//! Checks DNS: whether this node's server answers, and whether the host's resolver knows the zone. The checks do not
//! change the host's settings; the remedies show the commands for that.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use dunlin_api::{CheckRow, Verdict};
use dunlin_dns::{Lookup, LookupType, covers, look_up_at_node};
use dunlin_drivers::resolv_conf;
use dunlin_drivers::resolvers::is_ours;

use super::check;
use crate::dns::host_resolver::STUBS;

/// The folders with the settings of systemd-resolved (resolved.conf(5)).
const RESOLVED: [&str; 3] = ["/etc/systemd", "/run/systemd", "/usr/lib/systemd"];
/// The name of dunlin's drop-in file for systemd-resolved.
const RESOLVED_FOR_US: &str = "dunlin.conf";

/// Queries this node's server for the zone, as a workload would.
pub(crate) async fn dns(listens: &[SocketAddr], zone: &str) -> CheckRow {
    let Some(listen) = listens.first().copied() else {
        return check("dns", Verdict::Warn, "the DNS server has no listen address", "give --dns ADDR:PORT");
    };
    let remedy = "read the agent's log, and query that address with `dig`";
    match ask_soa(listen, zone).await {
        Ok(()) => check("dns", Verdict::Ok, format!("{listen} answers for {zone}"), ""),
        Err(why) => check("dns", Verdict::Fail, format!("{listen}: {why}"), remedy),
    }
}

/// Warns of resolvers that send forwarded queries back to this node.
pub(super) fn check_loops(looping: u64) -> Option<CheckRow> {
    let seen = format!("{looping} of this host's resolvers send queries back to dunlin, which skips them");
    let remedy =
        "give a service on port 53 its upstreams with `dns:`; let another server forward only the cluster's zone";
    (looping > 0).then(|| check("dns loop", Verdict::Warn, seen, remedy))
}

async fn ask_soa(listen: SocketAddr, zone: &str) -> Result<(), String> {
    match look_up_at_node(from_here(listen), zone, LookupType::Soa).await {
        Some(Lookup { code: 0, has_answer: true, .. }) => Ok(()),
        Some(Lookup { code: 0, .. }) => Err("it has no SOA record of the zone".to_owned()),
        Some(Lookup { code, .. }) => Err(format!("it answers with code {code}")),
        None => Err("no answer, or nothing listens there".to_owned()),
    }
}

/// Which names a server of this cluster answers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Serves {
    /// Only names in the cluster's zone. It refuses other names.
    Zone,
    /// All names. It forwards those of other zones.
    All,
}

/// Probes a server, and returns which names it serves. None unless the zone's TXT record there names this cluster.
pub(crate) async fn ask_for_cluster(listen: SocketAddr, zone: &str, cluster: &str) -> Option<Serves> {
    let answer = look_up_at_node(from_here(listen), zone, LookupType::Txt).await?;
    let is_ours = answer.texts.iter().any(|text| text.contains(cluster));
    is_ours.then_some(if answer.is_recursive { Serves::All } else { Serves::Zone })
}

/// The address at which this host reaches a local server that listens on `listen`.
fn from_here(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

/// The concatenated configuration files of systemd-resolved, except dunlin's own.
pub(crate) fn resolved_conf() -> String {
    let all = RESOLVED.iter().flat_map(|folder| {
        let more = std::fs::read_dir(Path::new(folder).join("resolved.conf.d")).into_iter().flatten().flatten();
        let more = more.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|e| e == "conf"));
        more.filter(|path| !path.ends_with(RESOLVED_FOR_US)).chain([Path::new(folder).join("resolved.conf")])
    });
    all.filter_map(|path| std::fs::read_to_string(path).ok()).map(|text| text + "\n").collect()
}

/// The commands that make this host query this node's server for the zone. None if the server listens nowhere.
fn resolver_remedy(listens: &[SocketAddr], own: IpAddr, zone: &str, text: &str, resolved: &str) -> Option<String> {
    // A stub address in `resolv.conf` means systemd-resolved, which can forward the zone to any port.
    if resolv_conf::servers(text).iter().any(|at| STUBS.contains(&at.ip())) {
        let at = from_here(*listens.first()?);
        let names_servers = |line: &str| {
            line.split_once('=').is_some_and(|(key, servers)| key.trim() == "DNS" && !servers.trim().is_empty())
        };
        if resolved.lines().any(names_servers) {
            return Some(
                "move the servers that DNS= names in resolved.conf to their link (DNS= in its .network file), then check again: \
                 systemd-resolved uses any one of the servers listed there for all zones"
                    .to_owned(),
            );
        }
        return Some(format!(
            "mkdir -p /etc/systemd/resolved.conf.d; printf '[Resolve]\\nDNS={at}\\nDomains=~{zone}\\nDNSSEC=no\\n' \
             >/etc/systemd/resolved.conf.d/{RESOLVED_FOR_US}; systemctl restart systemd-resolved"
        ));
    }
    let at_own = SocketAddr::new(own, resolv_conf::PORT);
    if covers(listens, at_own) {
        let named = format!("sed -i '1i nameserver {own}' /etc/resolv.conf");
        return Some(format!("{named}; or have the server there forward {zone} to {at_own}"));
    }
    // A resolver on another host cannot reach the remaining addresses.
    if let Some(at) = listens.iter().find(|at| at.port() == resolv_conf::PORT) {
        return Some(format!("sed -i '1i nameserver {}' /etc/resolv.conf", from_here(*at).ip()));
    }
    let at = from_here(*listens.first()?);
    if resolv_conf::servers(text).first().is_some_and(|first| first.ip().is_loopback()) {
        return Some(format!(
            "have the server there ask {at} for {zone}; if it is dnsmasq: printf 'server=/{zone}/{}#{}\\nrebind-domain-ok=/{zone}/\\n' \
             >/etc/dnsmasq.d/dunlin.conf; systemctl restart dnsmasq",
            at.ip(),
            at.port()
        ));
    }
    // `resolv.conf` cannot name a port. `--dns` replaces the default, so the remedy lists all current addresses.
    let named: String = listens.iter().map(|at| format!("--dns {at} ")).collect();
    let free = SocketAddr::new(STUBS[0], resolv_conf::PORT);
    Some(format!(
        "start the agent with {named}--dns {free}, then sed -i '1i nameserver {}' /etc/resolv.conf",
        free.ip()
    ))
}

/// Checks whether the host itself resolves the zone, which is optional. It does if it queries this node's server, or a
/// resolver that forwards the zone (`knows_us`). `resolved` is the configuration of systemd-resolved, which selects the
/// remedy. `own` is the node's address.
pub(crate) fn resolver(
    listens: &[SocketAddr],
    own: IpAddr,
    zone: &str,
    text: &str,
    resolved: &str,
    knows_us: bool,
) -> CheckRow {
    let servers = resolv_conf::servers(text);
    let named = servers.iter().map(|at| at.ip().to_string()).collect::<Vec<_>>().join(", ");
    if knows_us || servers.iter().any(|at| is_ours(listens, *at)) {
        return check("resolv.conf", Verdict::Ok, format!("this host asks {named}, which resolves {zone}"), "");
    }
    match resolver_remedy(listens, own, zone, text, resolved) {
        Some(remedy) => {
            let seen = format!("this host asks {named}, which does not know {zone}; containers do not need that");
            CheckRow { remedy, ..check("resolv.conf", Verdict::Ok, seen, "") }
        }
        None => check(
            "resolv.conf",
            Verdict::Ok,
            format!("this host asks {named}; this node's DNS has no listen address"),
            "",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolver_check_suggests_the_remedy_for_the_host_setup() {
        let ours = ["127.0.0.53:53".parse().expect("an address")];
        let own = "10.1.2.3".parse().expect("an address");
        let verdict = |listens: &[SocketAddr], text| resolver(listens, own, "dunlin.internal", text, "", false).verdict;
        assert_eq!(verdict(&ours, "search x\nnameserver 127.0.0.53\n"), Verdict::Ok);
        assert_eq!(verdict(&ours, "nameserver 9.9.9.9\nnonsense\n"), Verdict::Ok);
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
        // systemd-resolved accepts any port. Once the remedy is applied, the check has no remedy.
        let check = |knows_us| {
            let ours = ["127.0.0.1:7453".parse().expect("an address")];
            resolver(&ours, own, "dunlin.internal", stub, "", knows_us)
        };
        assert!(check(false).remedy.contains("DNS=127.0.0.1:7453"), "{:?}", check(false));
        assert_eq!((check(true).verdict, check(true).remedy.as_str()), (Verdict::Ok, ""));
        // Forwarding is suggested only to an address that a remote resolver can reach: not loopback, not the bridge.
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
    fn remedy_for_a_port_other_than_53_matches_the_how_to_pages() {
        let ours = ["127.0.0.1:7453".parse().expect("an address")];
        let own = "10.1.2.3".parse().expect("an address");
        let remedy = |text| resolver(&ours, own, "dunlin.internal", text, "", false).remedy;
        let other = remedy("nameserver 9.9.9.9");
        let dnsmasq = remedy("nameserver 127.0.0.1");
        let command = "--dns 127.0.0.1:7453 --dns 127.0.0.53:53";
        assert!(
            include_str!("../../../../../docs/src/howto/dns.md").contains(command) && other.contains(command),
            "{other}"
        );
        assert!(other.ends_with("sed -i '1i nameserver 127.0.0.53' /etc/resolv.conf"), "{other}");
        let page = include_str!("../../../../../docs/src/howto/dns.md");
        let recipe = page.split_once("# dnsmasq\n").expect("its heading").1;
        let lines = recipe.split("```").nth(1).and_then(|block| block.strip_prefix("text\n")).expect("its lines");
        assert!(
            dnsmasq.contains(&format!("printf '{}' >/etc/dnsmasq.d/dunlin.conf", lines.replace('\n', "\\n"))),
            "{dnsmasq}"
        );
    }
}
