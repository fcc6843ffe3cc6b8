//! Dual-stack tests: IPv6 clients, and nodes and instances with addresses of either or both families.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NodeName;
use dunlin_names::{Instance, NameChange, ServiceInfo, reverse};
use tokio::net::UdpSocket;

use crate::tests::network::answers;
use crate::tests::wire::*;

const PTR: u16 = 12;
const HTTPS: u16 = 65;

#[tokio::test]
async fn dual_stack_names_resolve_over_ipv4_and_ipv6() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        return dunlin_test_host::skip_test("dual_stack_names_resolve_over_ipv4_and_ipv6", "no IPv6 here");
    }
    let mut config = config();
    config.listen = vec!["[::1]:0".parse().unwrap(), "127.0.0.1:0".parse().unwrap()];
    let server = crate::DnsServer::start(config).unwrap();
    let at = server.addresses().to_vec();
    let v4: IpAddr = "10.0.0.1".parse().unwrap();
    let v6: IpAddr = "fd00::1".parse().unwrap();
    let mut first = instances(1);
    let mut second = instances(2).split_off(1);
    first[0].second = Some(v6);
    second[0].address = "fd00::2".parse().unwrap();
    first[0].ports[0].name = "https".to_owned();
    let instances: Vec<Instance> = first.into_iter().chain(second).collect();
    server.apply(&[
        NameChange::Node {
            node: NodeId([1; 16]),
            name: NodeName::new("n1").unwrap(),
            address: Some(v4),
            second: Some(v6),
            labels: BTreeMap::new(),
        },
        NameChange::Service { service: service(), about: ServiceInfo::default(), instances },
    ]);
    for at in at {
        let socket = UdpSocket::bind((at.ip(), 0)).await.unwrap();
        let ask = async |name: &str, kind| {
            let query = Query::of(name, kind);
            let reply = exchange(&socket, at, &query.bytes()).await;
            assert_eq!(answers(&tcp(at, &query).await), answers(&reply), "{name} {kind}");
            reply
        };
        assert_eq!(answers(&ask(WEB, A).await), ["10.0.0.1"]);
        assert_eq!(answers(&ask(WEB, AAAA).await), ["fd00::1", "fd00::2"]);
        assert_eq!(answers(&ask("2.web.shop.dunlin.internal", A).await), [""; 0]);
        assert_eq!(answers(&ask("n1.node.dunlin.internal", A).await), ["10.0.0.1"]);
        assert_eq!(answers(&ask("n1.node.dunlin.internal", AAAA).await), ["fd00::1"]);
        for address in [v4, v6] {
            assert_eq!(
                answers(&ask(&reverse(address).to_string(), PTR).await),
                ["n1.node.dunlin.internal."],
                "{address}"
            );
        }
        let srv = ask("1.web.shop.dunlin.internal", SRV).await;
        assert_eq!(
            (srv.shape(), answers(&srv)),
            ((0, [1, 0, 2]), vec!["0 1 8001 1.web.shop.n1.node.dunlin.internal.".into()])
        );
        let https = ask(WEB, HTTPS).await;
        assert_eq!(
            answers(&https),
            ["1 1.web.shop.n1.node.dunlin.internal. port=8001 ipv4hint=10.0.0.1, ipv6hint=fd00::1,"]
        );
        assert_eq!(answers(&ask(&format!("_80._https.{WEB}"), HTTPS).await), answers(&https));
    }
}
