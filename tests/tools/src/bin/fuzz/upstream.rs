//! A hostile mock resolver that returns mutations of valid answers. Its answer depends only on the query.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;

use dunlin_gossip::rng::{Rng, Seed};

use crate::mutate::mutate;

/// The size of a DNS header.
const HEADER: usize = 12;
/// The size limit of an answer. The server accepts no more over UDP.
const MAX_BYTES: usize = 4_096;
/// Sample records as (type, data). Some names in the data point to the question.
const RECORDS: [(u16, &[u8]); 11] = [
    (1, &[192, 0, 2, 1]),
    (28, &[0x20, 1, 0x0d, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]),
    (5, &[1, b'a', 0xc0, 12]),
    (2, &[2, b'n', b's', 0xc0, 12]),
    (15, &[0, 10, 0xc0, 12]),
    (16, &[3, b'a', b'b', b'c', 0]),
    (33, &[0, 1, 0, 1, 0x1f, 0x90, 1, b'a', 0]),
    (6, &[0, 0, 0, 0, 0, 1, 0, 0, 0, 60, 0, 0, 0, 10, 0, 0, 2, 88, 0, 0, 0, 1]),
    (65, &[0, 1, 0, 0, 1, 0, 3, 2, b'h', b'2', 0, 4, 0, 4, 192, 0, 2, 1]),
    (46, &[0, 1, 8, 2, 0, 0, 0, 60, 0x7f, 0, 0, 0, 0x60, 0, 0, 0, 0, 7, 0, 1, 2, 3, 4, 5, 6, 7, 8]),
    (47, &[0, 0, 1, 0x40]),
];

/// Picks the record type to query in a case.
pub(crate) fn kind(rng: &mut Rng) -> u16 {
    rng.pick(&RECORDS).map_or(1, |(kind, _)| *kind)
}

/// Starts answering over UDP and TCP until the process exits. Returns the address.
pub(crate) fn start() -> std::io::Result<SocketAddr> {
    let (tcp, udp) = loop {
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr()?) {
            break (tcp, udp);
        }
    };
    let at = tcp.local_addr()?;
    thread::spawn(move || {
        let mut buffer = [0; MAX_BYTES];
        while let Ok((length, from)) = udp.recv_from(&mut buffer) {
            let question = buffer.get(..length).unwrap_or_default();
            // A valid answer follows the hostile one. Otherwise the server would discard that and wait.
            for answer in [mutated_answer(question), valid_answer(question, &mut seed(question).rng())] {
                let _gone = udp.send_to(&answer, from);
            }
        }
    });
    thread::spawn(move || {
        for stream in tcp.incoming().flatten() {
            let _gone = by_tcp(stream);
        }
    });
    Ok(at)
}

fn by_tcp(mut stream: TcpStream) -> std::io::Result<()> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut question = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut question)?;
    let answer = mutated_answer(&question);
    stream.write_all(&u16::try_from(answer.len()).unwrap_or(u16::MAX).to_be_bytes())?;
    stream.write_all(&answer)
}

/// Derives a seed from the query, without its id, which is random each time.
fn seed(question: &[u8]) -> Seed {
    // FNV-1a.
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    Seed(question.iter().skip(2).fold(0xcbf2_9ce4_8422_2325, mix))
}

/// The header and the question section of a query.
fn question_section(question: &[u8]) -> &[u8] {
    let mut end = HEADER;
    while let Some(length) = question.get(end).filter(|length| **length > 0) {
        end += 1 + usize::from(*length);
    }
    // The name's terminator, the type and the class take five bytes.
    question.get(..end + 5).unwrap_or(question)
}

fn valid_answer(question: &[u8], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = question_section(question).to_vec();
    let kind = bytes.last_chunk::<4>().map_or(1, |[a, b, _, _]| u16::from_be_bytes([*a, *b]));
    let fits = RECORDS.iter().filter(|(held, _)| *held == kind);
    let more: Vec<_> = (0..rng.below(4)).filter_map(|_| rng.pick(&RECORDS)).collect();
    let mut count = 0_u8;
    for (kind, content) in fits.chain(more) {
        bytes.extend_from_slice(&[0xc0, 12]);
        bytes.extend_from_slice(&kind.to_be_bytes());
        bytes.extend_from_slice(&[0, 1, 0, 0, 0, 60, 0, u8::try_from(content.len()).unwrap_or(0)]);
        bytes.extend_from_slice(content);
        count += 1;
    }
    // The header: a response with recursion, and the records spread over the sections.
    let others = count.saturating_sub(1);
    let sections = [[count, 0, 0], [1, others, 0], [1, 0, others]];
    let [answers, authorities, additionals] = rng.pick(&sections).copied().unwrap_or_default();
    let head = [0x81, 0x80, 0, 1, 0, answers, 0, authorities, 0, additionals];
    bytes.iter_mut().skip(2).zip(head).for_each(|(byte, new)| *byte = new);
    bytes
}

fn mutated_answer(question: &[u8]) -> Vec<u8> {
    let mut rng = seed(question).rng();
    let mut bytes = valid_answer(question, &mut rng);
    // Most answers keep the header and question intact, because the server discards others unread.
    let kept = if rng.below(8) == 0 { 0 } else { question_section(question).len() };
    let mut rest = bytes.split_off(kept.min(bytes.len()));
    mutate(&mut rng, &mut rest, question);
    bytes.append(&mut rest);
    let odd = match rng.below(8) {
        // Set TC to force a retry over TCP, change the response code, or falsify a record count.
        0 => Some((2, 0x83)),
        1 => Some((3, 0x80 | u8::try_from(rng.below(16)).unwrap_or(0))),
        2 | 3 => Some((6 + rng.below(6), u8::try_from(rng.below(256)).unwrap_or(0))),
        _ => None,
    };
    if let Some((place, value)) = odd
        && let Some(byte) = usize::try_from(place).ok().and_then(|place| bytes.get_mut(place))
    {
        *byte = value;
    }
    bytes.truncate(MAX_BYTES);
    bytes
}
