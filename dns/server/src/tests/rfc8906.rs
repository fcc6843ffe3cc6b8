//! The cases of RFC 8906 section 8, and related behaviour: negative answers, letter case, ANY and cookies.

use std::collections::BTreeMap;

use dunlin_gossip::model::RevisionId;
use dunlin_names::{NameChange, ServiceInfo};
use hickory_proto::rr::RData;

use crate::tests::wire::*;

fn cookie(bytes: &[u8]) -> Edns {
    let mut options = vec![0, 10, 0, u8::try_from(bytes.len()).unwrap()];
    options.extend_from_slice(bytes);
    Edns { options, ..Edns::default() }
}

#[tokio::test]
async fn section_8_1_plain_questions_and_header_bits() {
    let (_server, at) = server().await;
    // 8.1.1: the server answers an SOA query for its zone.
    let soa = udp(at, &Query::of("dunlin.internal", SOA)).await;
    assert_eq!((soa.shape(), soa.flags()), ((0, [1, 0, 0]), QR | AA));
    // 8.1.2: unknown types get NODATA.
    for kind in [1_000, 65_534, 0, 13, 257] {
        assert_eq!(udp(at, &Query::of(WEB, kind)).await.shape(), (0, [0, 1, 0]), "type {kind}");
    }
    // 8.1.3: of the header flags, only RD is copied. An authoritative answer clears CD (RFC 4035 section 3.1.6).
    for (sent, back) in [(CD, 0), (AD, 0), (Z, 0), (RD, RD), (RA, 0), (AA, 0), (TC, 0), (CD | AD | Z | RD, RD)] {
        let reply = udp(at, &Query::of("dunlin.internal", SOA).flags(sent)).await;
        assert_eq!((reply.shape(), reply.flags()), ((0, [1, 0, 0]), QR | AA | back), "flags {sent:04x}");
        let reply = udp(at, &Query::of(WEB, A).flags(sent)).await;
        assert_eq!((reply.shape(), reply.flags()), ((0, [2, 0, 0]), QR | AA | back), "flags {sent:04x}");
    }
    // 8.1.4: unknown opcodes get NOTIMP with the same opcode, with or without a question.
    for opcode in 1..16_u16 {
        for bytes in [
            Query::of(WEB, A).flags(opcode << 11).bytes(),
            vec![0xab, 0xcd, (opcode as u8) << 3, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        ] {
            let reply = exchange(&client().await, at, &bytes).await;
            assert_eq!((reply.code(), u16::from(reply.bytes[2] >> 3 & 15)), (4, opcode));
            assert!(reply.message.edns.is_none());
        }
    }
    // 8.1.5: TCP.
    let mut stream = tokio::net::TcpStream::connect(at).await.unwrap();
    send_tcp(&mut stream, &Query::of("dunlin.internal", SOA).bytes()).await;
    assert_eq!(read_tcp(&mut stream).await.expect("an answer").shape(), (0, [1, 0, 0]));
}

#[tokio::test]
async fn section_8_2_edns() {
    let (server, at) = server().await;
    let ask = |edns: Edns| Query::of("dunlin.internal", SOA).edns(edns);
    // 8.2.1: an EDNS query gets an EDNS version 0 answer.
    let reply = udp(at, &ask(Edns::default())).await;
    let edns = reply.message.edns.as_ref().expect("an OPT");
    assert_eq!((reply.shape(), edns.version(), edns.max_payload()), ((0, [1, 0, 0]), 0, 1_232));
    assert!(udp(at, &Query::of(WEB, A)).await.message.edns.is_none(), "no OPT where none was sent");
    // 8.2.2, 8.2.5, 8.2.7: other versions get BADVERS without records, whatever their flags and options.
    for version in [1, 100, 255] {
        for (flags, options) in [(0, vec![]), (0x4000, vec![]), (0x8000, vec![0, 100, 0, 0])] {
            let reply = udp(at, &ask(Edns { version, flags, options, ..Edns::default() })).await;
            let edns = reply.message.edns.as_ref().expect("an OPT");
            assert_eq!((reply.shape(), edns.version(), edns.options().as_ref().len()), ((16, [0, 0, 0]), 0, 0));
            assert_eq!(edns.flags().z, 0);
        }
    }
    // 8.2.3: unknown and unsupported options are ignored and not echoed.
    for code in [100, 65_001, 3, 8, 9, 11, 12] {
        let options = [&u16::to_be_bytes(code)[..], &[0, 4, 0, 1, 0, 0]].concat();
        let reply = udp(at, &ask(Edns { options, ..Edns::default() })).await;
        let edns = reply.message.edns.as_ref().expect("an OPT");
        assert_eq!((reply.shape(), edns.options().as_ref().len()), ((0, [1, 0, 0]), 0), "option {code}");
    }
    // The server does not parse an unsupported option (RFC 6891 section 6.1.2). These client subnets are malformed: the
    // family is missing or unknown, or the option is truncated or empty.
    for subnet in [&[0, 0, 0, 0][..], &[0, 9, 0, 0], &[0, 1, 24, 0, 10], &[0, 1, 99, 0], &[0], &[]] {
        let option = [&[0, 8, 0, u8::try_from(subnet.len()).unwrap()][..], subnet].concat();
        let options = [&option[..], &cookie(&[7; 8]).options, &option].concat();
        let reply = udp(at, &ask(Edns { options, ..Edns::default() })).await;
        assert_eq!(reply.shape(), (0, [1, 0, 0]), "{subnet:?}");
        assert_eq!(reply.bytes[reply.bytes.len() - 24..][..8], [7; 8], "the cookie is still read");
    }
    // 8.2.4: unknown flags are ignored and not echoed. DO is echoed (RFC 3225).
    let reply = udp(at, &ask(Edns { flags: 0x4000, ..Edns::default() })).await;
    assert_eq!(
        (reply.shape(), reply.message.edns.as_ref().map(|e| (e.flags().dnssec_ok, e.flags().z))),
        ((0, [1, 0, 0]), Some((false, 0)))
    );
    let reply = udp(at, &ask(Edns { flags: 0x8000, ..Edns::default() })).await;
    assert_eq!((reply.shape(), reply.message.edns.as_ref().map(|e| e.flags().dnssec_ok)), ((0, [1, 0, 0]), Some(true)));
    // 8.2.6: a large answer is truncated to the client's payload size and keeps its OPT record.
    server.apply(&[NameChange::Service {
        about: ServiceInfo::default(),
        service: service(),
        instances: instances(100),
    }]);
    for (payload, most) in [(0, 512), (512, 512), (700, 700), (1_232, 1_232), (65_535, 1_232)] {
        let reply = udp(at, &Query::of(WEB, A).edns(Edns { payload, ..Edns::default() })).await;
        assert_eq!(reply.flags(), QR | AA | TC, "payload {payload}");
        assert!(reply.bytes.len() <= most && reply.bytes.len() > most - 32, "{} of {most}", reply.bytes.len());
        assert!(reply.message.edns.is_some());
    }
    let plain = udp(at, &Query::of(WEB, A)).await;
    assert!(plain.flags() & TC != 0 && plain.bytes.len() <= 512);
    // Additional records are dropped without setting TC.
    server.apply(&[NameChange::Service {
        about: ServiceInfo::default(),
        service: service(),
        instances: instances(10),
    }]);
    let srv = udp(at, &Query::of(WEB, SRV)).await;
    assert_eq!((srv.flags(), srv.shape().1[0]), (QR | AA, 10), "{} bytes", srv.bytes.len());
}

/// A message with an OPT record gets one back, whatever its opcode (RFC 6891 section 6.1.1).
#[tokio::test]
async fn unknown_opcode_with_edns_gets_an_opt_record() {
    let (_server, at) = server().await;
    for opcode in 1..16_u16 {
        let plain = Query::of("dunlin.internal", SOA).flags(opcode << 11).edns(cookie(&[7; 8])).bytes();
        // An UPDATE has records before the OPT: here two RRset deletions (RFC 2136 section 2.5.2).
        let mut update = plain.clone();
        let question = 12 + 17 + 4;
        let delete = [0xc0, 12, 0, 1, 0, 255, 0, 0, 0, 0, 0, 0];
        update[9] = 2;
        update.splice(question..question, delete.repeat(2));
        let messages = if opcode == 5 { vec![plain, update] } else { vec![plain] };
        for bytes in messages {
            let reply = exchange(&client().await, at, &bytes).await;
            let edns = reply.message.edns.as_ref().unwrap_or_else(|| panic!("no OPT for opcode {opcode}"));
            assert_eq!((reply.shape(), edns.version()), ((4, [0, 0, 0]), 0), "opcode {opcode}");
            assert_eq!(reply.bytes[reply.bytes.len() - 24..][..8], [7; 8], "the cookie comes back");
            assert_eq!(u16::from(reply.bytes[2] >> 3 & 15), opcode);
        }
    }
}

/// 8.2.8: clients send several options at once, in any order.
#[tokio::test]
async fn section_8_2_several_options_at_once() {
    let (_server, at) = server().await;
    let option = |code: u16, data: &[u8]| {
        [&code.to_be_bytes()[..], &u16::try_from(data.len()).unwrap().to_be_bytes(), data].concat()
    };
    // Surround a client cookie with NSID, client subnet, EXPIRE, padding and an unknown option.
    let others =
        [option(3, &[]), option(8, &[0, 1, 0, 0]), option(9, &[]), option(12, &[0; 5]), option(65_001, &[1, 2, 3])];
    let own = option(10, &[7; 8]);
    let soa = |options| Query::of("dunlin.internal", SOA).edns(Edns { options, ..Edns::default() });
    for place in 0..=others.len() {
        let (before, after) = others.split_at(place);
        let reply = udp(at, &soa([before.concat(), own.clone(), after.concat()].concat())).await;
        let edns = reply.message.edns.as_ref().expect("an OPT");
        assert_eq!((reply.shape(), edns.version()), ((0, [1, 0, 0]), 0), "the cookie at {place}");
        assert_eq!(edns.options().as_ref().len(), 1, "only the cookie comes back");
        assert_eq!(reply.bytes[reply.bytes.len() - 24..][..8], [7; 8]);
    }
    assert_eq!(udp(at, &soa(others.concat())).await.shape(), (0, [1, 0, 0]));
    // With two cookies, the first is used (RFC 7873 section 5.2).
    let two = udp(at, &soa([own, option(10, &[8; 8])].concat())).await;
    assert_eq!((two.code(), &two.bytes[two.bytes.len() - 24..][..8]), (0, &[7; 8][..]));
}

#[tokio::test]
async fn duplicate_or_misplaced_opt_gets_formerr() {
    let (_server, at) = server().await;
    let mut twice = Query::of(WEB, A).edns(Edns::default()).bytes();
    twice.extend_from_slice(&[0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    twice[11] = 2;
    assert_eq!(exchange(&client().await, at, &twice).await.code(), 1);
    assert_eq!(udp(at, &Query::of(WEB, 41)).await.code(), 1, "a question for OPT");
    let mut as_answer = Query::of(WEB, A).edns(Edns::default()).bytes();
    as_answer.swap(7, 11);
    assert_eq!(exchange(&client().await, at, &as_answer).await.code(), 1, "an OPT among the answers");
}

#[tokio::test]
async fn negative_answers_carry_the_soa_and_unsupported_queries_are_refused() {
    let (server, at) = server().await;
    for (name, code) in [
        ("no.shop.dunlin.internal", 3),
        ("x.no.shop.dunlin.internal", 3),
        ("x.web.shop.dunlin.internal", 3),
        ("shop.dunlin.internal", 0),
        ("_tcp.web.shop.dunlin.internal", 0),
        ("node.dunlin.internal", 0),
        ("nostack.dunlin.internal", 3),
    ] {
        let reply = udp(at, &Query::of(name, A)).await;
        assert_eq!((reply.shape(), reply.flags()), ((code, [0, 1, 0]), QR | AA), "{name}");
        // RFC 2308 section 3: the SOA's TTL is the lesser of its own TTL and its minimum field.
        let soa = &reply.message.authorities[0];
        let RData::SOA(data) = &soa.data else { panic!("{soa} is no SOA") };
        assert_eq!((soa.ttl, data.minimum, soa.name.to_string().as_str()), (1, 1, "dunlin.internal."));
    }
    assert_eq!(udp(at, &Query::of(WEB, AAAA)).await.shape(), (0, [0, 1, 0]));
    server.apply(&[NameChange::Service { about: ServiceInfo::default(), service: service(), instances: vec![] }]);
    assert_eq!(udp(at, &Query::of(WEB, A)).await.shape(), (0, [0, 1, 0]));
    server.apply(&[NameChange::ServiceGone(service())]);
    assert_eq!(udp(at, &Query::of(WEB, A)).await.shape(), (3, [0, 1, 0]));
    let elsewhere = udp(at, &Query::of("example.org", A).flags(CD)).await;
    assert_eq!((elsewhere.shape(), elsewhere.flags()), ((5, [0, 0, 0]), QR), "outside the zone: REFUSED without AA");
    for chaos in ["version.bind", "hostname.bind", "id.server"] {
        let reply = udp(at, &Query { class: 3, ..Query::of(chaos, 16) }).await;
        assert_eq!(reply.shape(), (5, [0, 0, 0]), "{chaos} reveals nothing");
    }
    for transfer in [251, 252] {
        assert_eq!(udp(at, &Query::of("dunlin.internal", transfer)).await.code(), 5);
    }
    // Only an IXFR query may carry the client's SOA (RFC 1995 section 3).
    for (kind, code) in [(251, 5), (A, 1)] {
        let mut bytes = Query::of("dunlin.internal", kind).bytes();
        bytes[9] = 1;
        bytes.extend_from_slice(&[0xc0, 12, 0, 6, 0, 1, 0, 0, 0, 0, 0, 22]);
        bytes.extend_from_slice(&[0; 22]);
        assert_eq!(exchange(&client().await, at, &bytes).await.code(), code, "type {kind}");
    }
}

/// RFC 1035 section 6.2: a server for one class cannot be authoritative for all classes.
#[tokio::test]
async fn class_any_is_answered_like_in_but_without_aa() {
    let (_server, at) = server().await;
    for (name, kind, shape) in [
        (WEB, A, (0, [2, 0, 0])),
        (WEB, AAAA, (0, [0, 1, 0])),
        ("no.shop.dunlin.internal", A, (3, [0, 1, 0])),
        ("localhost", A, (0, [1, 0, 0])),
    ] {
        for (class, flags) in [(1, QR | AA), (255, QR)] {
            let reply = udp(at, &Query { class, ..Query::of(name, kind) }).await;
            assert_eq!((reply.shape(), reply.flags()), (shape, flags), "{name} {kind} of class {class}");
        }
    }
}

#[tokio::test]
async fn names_match_case_insensitively_and_keep_the_query_case() {
    let (_server, at) = server().await;
    let name = "WeB.sHoP.DUNLIN.Internal";
    for kind in [A, SRV, AAAA] {
        let query = Query::of(name, kind);
        let reply = udp(at, &query).await;
        assert_eq!(reply.code(), 0);
        let question = &query.bytes()[12..];
        assert_eq!(&reply.bytes[12..12 + question.len()], question, "the letter case is kept");
        assert!(reply.message.answers.iter().all(|record| record.name.to_string() == format!("{name}.")));
    }
}

#[tokio::test]
async fn any_is_answered_with_one_type_and_service_bindings_with_targets() {
    let (_server, at) = server().await;
    let any = udp(at, &Query::of(WEB, ANY)).await;
    assert_eq!(any.shape(), (0, [2, 0, 0]), "RFC 8482 section 4.1");
    let svcb = udp(at, &Query::of(&format!("_http._tcp.{WEB}"), 64)).await;
    assert_eq!(svcb.shape(), (0, [2, 0, 2]));
    assert!(svcb.message.answers.iter().all(|record| record.data.to_string().contains("port=")), "{}", svcb.message);
}

#[tokio::test]
async fn service_bindings_list_the_protocols_of_the_alpn_label() {
    let (server, at) = server().await;
    let labels = BTreeMap::from([("dns-alpn".to_owned(), format!("h2,h3,{}", "x".repeat(256)))]);
    let about = ServiceInfo { labels: BTreeMap::from([(RevisionId(1), labels)]), ..ServiceInfo::default() };
    let mut instances = instances(1);
    instances[0].ports[0].name = "https".to_owned();
    server.apply(&[NameChange::Service { about, service: service(), instances }]);
    for (name, kind) in [(WEB, 65), (&*format!("_https._tcp.{WEB}"), 64)] {
        let reply = udp(at, &Query::of(name, kind)).await;
        assert_eq!(reply.shape(), (0, [1, 0, 1]), "type {kind}");
        let data = reply.message.answers[0].data.to_string();
        assert!(data.ends_with(" alpn=h2,h3, port=8001 ipv4hint=10.0.0.1,"), "{data}");
    }
}

#[tokio::test]
async fn cookies_are_issued_accepted_and_checked_for_length() {
    let (_server, at) = server().await;
    let socket = client().await;
    let ask = |bytes: &[u8]| Query::of(WEB, A).edns(cookie(bytes)).bytes();
    let first = exchange(&socket, at, &ask(&[7; 8])).await;
    assert_eq!(first.shape(), (0, [2, 0, 0]));
    let given = &first.bytes[first.bytes.len() - 24..];
    assert_eq!((&first.bytes[first.bytes.len() - 28..][..4], &given[..8]), (&[0, 10, 0, 24][..], &[7; 8][..]));
    assert_eq!(exchange(&socket, at, &ask(given)).await.shape(), (0, [2, 0, 0]));
    for wrong in [1, 7, 9, 15, 41] {
        assert_eq!(exchange(&socket, at, &ask(&vec![7; wrong])).await.code(), 1, "{wrong} bytes");
    }
    // A cookie without a question is valid (RFC 7873 section 5.4). A message with neither is not.
    let mut bare = vec![0xab, 0xcd, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
    bare.extend_from_slice(&ask(&[7; 8])[ask(&[7; 8]).len() - 23..]);
    let reply = exchange(&socket, at, &bare).await;
    assert_eq!((reply.shape(), reply.message.edns.is_some()), ((0, [0, 0, 0]), true));
    assert_eq!(exchange(&socket, at, &[0xab, 0xcd, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]).await.code(), 1);
}
