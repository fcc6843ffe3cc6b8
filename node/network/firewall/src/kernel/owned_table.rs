//! Loads a table of the `bridge` family that belongs to a netlink socket.
//!
//! Only that socket can change the table, and `nft flush ruleset` skips it. The kernel deletes it when the socket
//! closes. `nft` cannot make such a table for another process, so this module encodes the few expressions itself.

use std::io;

use dunlin_netlink::{APPEND, Body, CREATE, EXCLUSIVE, SockProtocol, Socket};

/// `NFT_TABLE_F_OWNER`, since Linux 5.13. Older kernels refuse it.
const OWNER: u32 = 2;
/// The register through which each test passes its value.
const REGISTER: [u8; 4] = (libc::NFT_REG_1 as u32).to_be_bytes();

/// The way of a frame through a bridge.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hook {
    /// From a port to the host, which may route it.
    Input = libc::NF_BR_LOCAL_IN as isize,
    /// From port to port.
    Forward = libc::NF_BR_FORWARD as isize,
    /// From the host to a port.
    Output = libc::NF_BR_LOCAL_OUT as isize,
}

/// A value that a rule compares.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Field {
    /// A fact about the frame, as `NFT_META_*`.
    Meta(i32),
    /// The bytes at this offset of the IP header.
    Network(u32),
    /// The bytes at this offset of the UDP or TCP header.
    Transport(u32),
}

/// The conditions of a rule.
#[derive(Debug, Default)]
pub(crate) struct Rule(Body);

fn number(value: i32) -> [u8; 4] {
    value.to_be_bytes()
}

// The numbers of attributes in this module are those of `linux/netfilter/nf_tables.h`.
impl Rule {
    pub(crate) fn when(self, field: Field, value: &[u8]) -> Self {
        self.compare(field, libc::NFT_CMP_EQ, value)
    }

    pub(crate) fn unless(self, field: Field, value: &[u8]) -> Self {
        self.compare(field, libc::NFT_CMP_NEQ, value)
    }

    fn compare(self, field: Field, operator: i32, value: &[u8]) -> Self {
        let target = Body::default().with(1, &REGISTER);
        let length = (value.len() as u32).to_be_bytes();
        let payload = |base: i32, offset: u32| {
            Body::default().with(1, &REGISTER).with(2, &number(base)).with(3, &offset.to_be_bytes()).with(4, &length)
        };
        let loaded = match field {
            Field::Meta(key) => self.add("meta", &target.with(2, &number(key))),
            Field::Network(offset) => self.add("payload", &payload(libc::NFT_PAYLOAD_NETWORK_HEADER, offset)),
            Field::Transport(offset) => self.add("payload", &payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset)),
        };
        let operand = Body::default().with(1, value);
        loaded.add("cmp", &Body::default().with(1, &REGISTER).with(2, &number(operator)).with_nested(3, &operand))
    }

    pub(crate) fn accept(self) -> Self {
        self.decide(libc::NF_ACCEPT)
    }

    pub(crate) fn discard(self) -> Self {
        self.decide(libc::NF_DROP)
    }

    fn decide(self, verdict: i32) -> Self {
        let data = Body::default().with_nested(2, &Body::default().with(1, &number(verdict)));
        self.add("immediate", &Body::default().with(1, &number(libc::NFT_REG_VERDICT)).with_nested(2, &data))
    }

    fn add(self, name: &str, arguments: &Body) -> Self {
        Self(self.0.with_nested(1, &Body::default().with_text(1, name).with_nested(2, arguments)))
    }
}

/// A table that exists until this is dropped.
#[derive(Debug)]
pub(crate) struct OwnedTable {
    _owner: Socket,
}

impl OwnedTable {
    /// Creates the table with one chain for each hook, in one transaction.
    pub(crate) fn load(name: &str, chains: &[(Hook, Vec<Rule>)]) -> io::Result<Self> {
        let in_table = || Body::new(&[libc::NFPROTO_BRIDGE as u8, 0, 0, 0]).with_text(1, name);
        let mut changes = vec![(libc::NFT_MSG_NEWTABLE, EXCLUSIVE, in_table().with(2, &OWNER.to_be_bytes()))];
        for (hook, rules) in chains {
            let chain = format!("{hook:?}").to_lowercase();
            let place = Body::default().with(1, &number(*hook as i32)).with(2, &number(libc::NF_BR_PRI_FILTER_BRIDGED));
            let declaration = in_table().with_text(3, &chain).with_nested(4, &place).with_text(7, "filter");
            changes.push((libc::NFT_MSG_NEWCHAIN, 0, declaration));
            for rule in rules {
                changes.push((libc::NFT_MSG_NEWRULE, APPEND, in_table().with_text(2, &chain).with_nested(4, &rule.0)));
            }
        }

        let subsystem = libc::NFNL_SUBSYS_NFTABLES as u16;
        let bracket = Body::new([[0, 0], subsystem.to_be_bytes()].as_flattened());
        let mut batch = vec![(libc::NFNL_MSG_BATCH_BEGIN as u16, 0, &bracket)];
        for (position, (kind, flags, body)) in changes.iter().enumerate() {
            // The kernel answers after the commit, and reports each error before the acknowledgement of the last change.
            let acknowledge = if position + 1 == changes.len() { libc::NLM_F_ACK as u16 } else { 0 };
            batch.push(((subsystem << 8) | *kind as u16, CREATE | flags | acknowledge, body));
        }
        batch.push((libc::NFNL_MSG_BATCH_END as u16, 0, &bracket));

        let mut owner = Socket::open(SockProtocol::NetlinkNetFilter)?;
        owner.request_batch(&batch)?;
        Ok(Self { _owner: owner })
    }
}
