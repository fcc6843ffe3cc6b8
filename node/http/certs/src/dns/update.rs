//! Changes a record by a dynamic update (RFC 2136) with a TSIG signature (RFC 8945).
//!
//! hickory signs only with its DNSSEC feature, which would also change how dunlin's DNS server forwards signed records.

use std::io;
use std::net::ToSocketAddrs as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use dunlin_dns::parse_name;
use dunlin_routes::HostName;
use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinEncodable as _;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::lookup::{PORT, client_of};
use super::{Action, TTL, fail, list_ancestors};
use crate::Failure;

/// The form of a key, which is that of `nsupdate -y`.
pub(super) const KEY_FORM: &str = "hmac-sha256:NAME:SECRET";
/// The difference between the two clocks that the server accepts, in seconds.
const FUDGE: u16 = 300;

/// A name server with its key.
#[derive(Serialize, Deserialize)]
#[allow(missing_debug_implementations, reason = "it holds a key")]
pub struct Updater {
    server: String,
    algorithm: String,
    key_name: HostName,
    secret: Vec<u8>,
}

fn find_algorithm(name: &str) -> Option<hmac::Algorithm> {
    match name {
        "hmac-sha256" => Some(hmac::HMAC_SHA256),
        "hmac-sha384" => Some(hmac::HMAC_SHA384),
        "hmac-sha512" => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

impl Updater {
    pub(super) fn new(server: String, key: &str) -> Result<Self, Failure> {
        let invalid = || fail(format!("write the key as {KEY_FORM}; hmac-sha384 and hmac-sha512 work too"));
        let [algorithm, name, secret] = key.split(':').collect::<Vec<_>>()[..] else { return Err(invalid()) };
        let algorithm = algorithm.to_ascii_lowercase();
        find_algorithm(&algorithm).ok_or_else(invalid)?;
        let key_name = HostName::parse(name).ok_or_else(invalid)?;
        Ok(Self { server, algorithm, key_name, secret: BASE64_STANDARD.decode(secret).map_err(|_| invalid())? })
    }

    pub(super) fn change(&self, action: Action, name: &str, value: &str) -> Result<(), Failure> {
        match self.send(action, name, value) {
            Ok(ResponseCode::NoError) => Ok(()),
            Ok(code) => Err(fail(format!("{} answers the update with '{code}'; is the key right?", self.server))),
            Err(error) => Err(fail(format!("{}: {error}", self.server))),
        }
    }

    /// The answer's signature is not checked: a forged success only makes the CA's validation fail.
    fn send(&self, action: Action, name: &str, value: &str) -> io::Result<ResponseCode> {
        let mut addresses =
            self.server.to_socket_addrs().or_else(|_| (self.server.as_str(), PORT).to_socket_addrs())?;
        let client = client_of(addresses.next().ok_or(io::ErrorKind::NotFound)?);
        let mut update = Message::query();
        update.metadata.op_code = OpCode::Update;
        for zone in list_ancestors(name) {
            let apex = parse_name(zone)?;
            let answers = client.ask(zone, RecordType::SOA)?.answers;
            if answers.iter().any(|record| record.record_type() == RecordType::SOA && record.name == apex) {
                update.add_query(Query::query(apex, RecordType::SOA));
                break;
            }
        }
        if update.queries.is_empty() {
            return Err(io::Error::other(format!("it has no zone for {name}")));
        }
        let text = TXT::try_new([value.as_bytes()].into_iter()).map_err(io::Error::other)?;
        let mut record = Record::from_rdata(parse_name(name)?, TTL, RData::TXT(text));
        if action == Action::Remove {
            record.dns_class = DNSClass::NONE;
            record.ttl = 0;
        }
        update.add_authority(record);
        Ok(client.exchange_over_tcp(&self.sign(&update)?)?.response_code)
    }

    fn sign(&self, update: &Message) -> io::Result<Vec<u8>> {
        const TYPE_TSIG: &[u8] = &[0, 250];
        const CLASS_ANY_AND_NO_TTL: &[u8] = &[0, 255, 0, 0, 0, 0];
        const NO_ERROR_AND_NO_OTHER_DATA: &[u8] = &[0; 4];
        const LOW_BYTE_OF_ADDITIONAL_COUNT: usize = 11;
        let mut message = update.to_vec().map_err(io::Error::other)?;
        let key_name = parse_name(self.key_name.as_str())?.to_bytes().map_err(io::Error::other)?;
        let algorithm = parse_name(&self.algorithm)?.to_bytes().map_err(io::Error::other)?;
        let seconds = (dunlin_host::clock::wall().0 / 1_000).to_be_bytes();
        let time = [&seconds[2..], &FUDGE.to_be_bytes()].concat();
        let key = hmac::Key::new(find_algorithm(&self.algorithm).ok_or(io::ErrorKind::Unsupported)?, &self.secret);
        let signed = [&message[..], &key_name, CLASS_ANY_AND_NO_TTL, &algorithm, &time, NO_ERROR_AND_NO_OTHER_DATA];
        let signature = with_length(hmac::sign(&key, &signed.concat()).as_ref());
        let data = [&algorithm[..], &time, &signature, &update.id.to_be_bytes(), NO_ERROR_AND_NO_OTHER_DATA].concat();
        message[LOW_BYTE_OF_ADDITIONAL_COUNT] = 1;
        Ok([&message[..], &key_name, TYPE_TSIG, CLASS_ANY_AND_NO_TTL, &with_length(&data)].concat())
    }
}

/// Prefixes `bytes` with their length as two bytes.
fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes(), bytes].concat()
}
