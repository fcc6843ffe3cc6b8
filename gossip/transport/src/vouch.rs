//! Vouchers: they let a node prove its admission if the admitting member failed before the admission record spread.
//!
//! A certificate does not prove admission, because anyone with the CA's key can issue one, including a removed node.
//! The admitting member therefore also signs the admission record with its own key. The new node keeps this *voucher*
//! together with the admitting member's vouchers. If a member rejects the node because its roster lacks it, the node
//! presents the vouchers over a dedicated connection.
//!
//! A voucher is valid while its signer is in the receiver's roster. Its record merges like any other fact: a removal
//! overrides it, and it does not bring back a forgotten node.

use std::time::Duration;

use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::wire::{Record, RecordId, codec};
use quinn::{Connecting, Connection};

use crate::authority::{Credentials, Voucher};
use crate::book::Book;
use crate::conn::explain;
use crate::keys::{NodeKeys, verify_signature};
use crate::message::{StreamError, accept_stream, finish, open_stream, read_message, write_message};

/// The domain separator at the start of the signed bytes.
const LABEL: &[u8] = b"dunlin admission";
/// Maximum vouchers that a node keeps and presents: its own, and the most recent ones in its chain of admitters.
const MAX_VOUCHERS: usize = 8;
/// Timeout of the whole exchange.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// Why a node's vouchers were rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VouchError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("too many whom the roster does not know")]
    TooManyAttempts,
    #[error("malformed vouchers")]
    Malformed,
    #[error("a node for which no member here vouches")]
    NoneValid,
    #[error("vouchers that took too long")]
    TimedOut,
}

fn signed_bytes(cluster: ClusterId, admission: &[u8]) -> Vec<u8> {
    [LABEL, &cluster.0, admission].concat()
}

impl Voucher {
    /// The admission record, if a current member signed it.
    fn admission(&self, cluster: ClusterId, book: &Book) -> Option<Record> {
        let key = book.public_key(self.by)?;
        let is_signed = verify_signature(&key, &signed_bytes(cluster, &self.admission), &self.signature);
        Record::read(&self.admission).ok().filter(|_| is_signed)
    }
}

/// The vouchers for `newcomer`: this node's own, plus a new one for its admission, which must be in `records`.
pub(crate) fn vouch(keys: &NodeKeys, own: &Credentials, newcomer: NodeId, records: &[Vec<u8>]) -> Option<Vec<Voucher>> {
    let id = RecordId::roster(newcomer);
    let admission = records.iter().find(|bytes| Record::read(bytes).is_ok_and(|record| *record.id() == id))?;
    let signature = keys.sign(&signed_bytes(own.cluster, admission)).ok()?;
    let voucher = Voucher { by: keys.id(), admission: admission.clone(), signature };
    let too_many = (own.vouchers.len() + 1).saturating_sub(MAX_VOUCHERS);
    Some(own.vouchers.iter().skip(too_many).cloned().chain([voucher]).collect())
}

/// Receives vouchers, and returns the admission records of the valid ones.
pub(crate) async fn receive(
    connection: &Connection,
    cluster: ClusterId,
    book: &Book,
) -> Result<Vec<Record>, VouchError> {
    let (_send, mut recv) = accept_stream(connection).await?;
    let shown = read_message(&mut recv).await?;
    let (vouchers, _): (Vec<Voucher>, _) = codec::decode_known(&shown).map_err(|_| VouchError::Malformed)?;
    let admissions: Vec<Record> =
        vouchers.iter().take(MAX_VOUCHERS).filter_map(|v| v.admission(cluster, book)).collect();
    if admissions.is_empty() { Err(VouchError::NoneValid) } else { Ok(admissions) }
}

/// Presents vouchers to a member whose roster does not list this node.
pub(crate) async fn present(connecting: Connecting, to: NodeId, vouchers: Vec<Voucher>) {
    let showing = async {
        let connection = connecting.await?;
        let (mut send, _recv) = open_stream(&connection).await?;
        write_message(&mut send, &codec::encode(&vouchers)).await?;
        Ok::<_, StreamError>(explain(&finish(&mut send, &connection).await?))
    };
    let result = tokio::time::timeout(TIMEOUT, showing).await;
    tracing::debug!(%to, ?result, "sent vouchers to a member whose roster does not list this node");
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation, hex};
    use dunlin_gossip::model::{NodeName, RosterEntry};
    use dunlin_gossip::time::Wall;
    use dunlin_gossip::wire::Stamp;

    use super::*;
    use crate::anchor::Anchor;
    use crate::authority::CERTIFICATE_LIFETIME;

    #[test]
    fn voucher_wire_format_is_stable() {
        let voucher = Voucher { by: NodeId([0x11; 16]), admission: vec![1, 2], signature: vec![3] };
        assert_eq!(hex(&codec::encode(&vec![voucher])), "01111111111111111111111111111111110201020103");
        let expected = "64756e6c696e2061646d697373696f6e222222222222222222222222222222220102";
        assert_eq!(hex(&signed_bytes(ClusterId([0x22; 16]), &[1, 2])), expected);
    }

    #[test]
    fn voucher_is_valid_only_if_a_current_member_signed_it() {
        let [host, newcomer, removed] = [(); 3].map(|()| NodeKeys::generate().unwrap());
        let own = Credentials::create_cluster(&host).unwrap();
        let book = Book::new(Anchor::new(&own).unwrap());
        let record = |of: &NodeKeys| {
            let stamp = Stamp::Fact { author: Actor { node: host.id(), generation: Generation(1) } };
            Record::write(RecordId::roster(of.id()), stamp, Hlc(1), Some(b"an entry"))
        };
        let records = [b"another".to_vec(), record(&newcomer).bytes().to_vec()];
        let by = |keys: &NodeKeys| vouch(keys, &own, newcomer.id(), &records).unwrap().remove(0);
        for keys in [&host, &removed] {
            assert_eq!(by(keys).admission(own.cluster, &book), None, "the signer is not a member yet");
            let entry = RosterEntry {
                node: keys.id(),
                name: NodeName::new("n").unwrap(),
                certificate: own.authority.certify(keys.public_key(), CERTIFICATE_LIFETIME).unwrap(),
                seal_key: keys.seal_key(),
                addresses: Vec::new(),
                admitted_by: None,
                token: None,
                at: Wall(0),
            };
            book.admit(&entry, &[]).unwrap();
            assert_eq!(by(keys).admission(own.cluster, &book), Some(record(&newcomer)));
        }
        book.remove(removed.id());
        let forged = Voucher { by: host.id(), ..by(&removed) };
        let altered = Voucher { admission: record(&removed).bytes().to_vec(), ..by(&host) };
        for worthless in [by(&removed), forged, altered] {
            assert_eq!(worthless.admission(own.cluster, &book), None);
        }
        assert_eq!(by(&host).admission(ClusterId([0; 16]), &book), None, "signed for another cluster");
        assert_eq!(vouch(&host, &own, removed.id(), &records), None, "it was not admitted");
    }

    #[test]
    fn long_voucher_chain_keeps_the_most_recent() {
        let [host, newcomer] = [(); 2].map(|()| NodeKeys::generate().unwrap());
        let mut own = Credentials::create_cluster(&host).unwrap();
        let stamp = Stamp::Fact { author: Actor { node: host.id(), generation: Generation(1) } };
        let record = Record::write(RecordId::roster(newcomer.id()), stamp, Hlc(1), None).bytes().to_vec();
        let first = Voucher { by: host.id(), admission: Vec::new(), signature: Vec::new() };
        own.vouchers = vec![first.clone()];
        for _ in 1..MAX_VOUCHERS {
            own.vouchers = vouch(&host, &own, newcomer.id(), std::slice::from_ref(&record)).unwrap();
        }
        assert_eq!((own.vouchers.len(), own.vouchers.first()), (MAX_VOUCHERS, Some(&first)));
        let next = vouch(&host, &own, newcomer.id(), &[record]).unwrap();
        assert!(next.len() == MAX_VOUCHERS && !next.contains(&first));
    }
}
