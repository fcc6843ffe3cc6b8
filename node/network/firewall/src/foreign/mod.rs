//! The firewall rules of other programs. `iptables` and `nftables` parse them into the types of this module.

mod iptables;
mod nftables;

use std::collections::BTreeMap;

use crate::Error;

/// A version of IP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IpVersion {
    V4,
    V6,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hook {
    Prerouting,
    Input,
    Forward,
}

impl Hook {
    fn parse(name: &str) -> Option<Self> {
        let hooks = [("prerouting", Self::Prerouting), ("input", Self::Input), ("forward", Self::Forward)];
        hooks.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, hook)| hook)
    }
}

/// A property of a packet that rules can match on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Field {
    Input,
    Output,
    Source,
    /// The source address, with the name of an ipset as the value.
    SourceSet,
    Destination,
    /// The destination address before any translation.
    OriginalDestination,
    Family,
    Protocol,
    Port,
    /// The destination port before any translation.
    OriginalPort,
    /// The state and the status of the tracked connection.
    State,
    /// The packet mark, with values written `value/mask`.
    Mark,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// The field has one of these values. Ranges are written `first-last`, and a device's name may end with `*`.
    OneOf {
        field: Field,
        values: Vec<String>,
        is_negated: bool,
    },
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

/// A rule with a verdict. Rules that only count or log are left out.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) text: String,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) action: Action,
}

#[derive(Debug, Default)]
pub(crate) struct Chain {
    pub(crate) hook: Option<Hook>,
    pub(crate) drops_by_policy: bool,
    pub(crate) rules: Vec<Rule>,
}

/// A table of another program.
#[derive(Debug)]
pub(crate) struct ForeignTable {
    pub(crate) name: String,
    /// The packets that the table sees.
    pub(crate) versions: &'static [IpVersion],
    pub(crate) chains: BTreeMap<String, Chain>,
    pub(crate) listing: Listing,
}

/// How much of a table its program has printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Listing {
    Complete,
    /// iptables has left out the base chains that `nft` has added to the table.
    Partial,
    Failed,
}

/// Reads the tables that see IP packets, except those whose name starts with `own_table`.
pub(crate) fn read_tables(own_table: Option<&str>) -> Result<Vec<ForeignTable>, Error> {
    reread_tables(own_table, &mut Vec::new(), |_| false)
}

/// Reads the tables like [`read_tables`], but moves a native table out of `earlier` if `is_unchanged` holds for its
/// name in the kernel. A failed call leaves `earlier` as it is.
pub(crate) fn reread_tables(
    own_table: Option<&str>,
    earlier: &mut Vec<ForeignTable>,
    is_unchanged: impl Fn(&str) -> bool,
) -> Result<Vec<ForeignTable>, Error> {
    let mut tables = iptables::read();
    tables.extend(nftables::read(own_table, &tables, earlier, is_unchanged)?);
    Ok(tables)
}
