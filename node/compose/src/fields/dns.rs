//! `dns`, `dns_search` and `dns_opt`: the resolver settings of a container.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use crate::diagnostic::Log;
use crate::tree::Kind;
use crate::value::{Value, quoted};

const DOCKER_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
const SERVER: &str = "write an IP address, or a list of them";
const WORD: &str = "write one word per list item, as in [corp.example] or [ndots:2]";

/// `dns`. None if it names no server.
pub(super) fn servers(value: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<IpAddr>> {
    let mut found = Vec::new();
    for (item, text) in items(value, SERVER, log) {
        match text.parse() {
            // Skip Docker's embedded resolver: the node's DNS server replaces it.
            Ok(DOCKER_RESOLVER) => {}
            Ok(address) => found.push(address),
            Err(_) => item.error(log, format!("{} is not an IP address", quoted(text)), SERVER),
        }
    }
    (!found.is_empty()).then_some(found)
}

/// `dns_search` or `dns_opt`, as the words of a line in `resolv.conf`. None if there are no words.
pub(super) fn words(value: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<String>> {
    let words = items(value, WORD, log).into_iter().flat_map(|(_, text)| text.split_whitespace());
    let found: Vec<String> = words.map(ToString::to_string).collect();
    (!found.is_empty()).then_some(found)
}

/// Reads a list of strings or a single string. Skips empty ones, which unset variables produce.
fn items<'t>(value: &Value<'t>, remedy: &str, log: &mut Log<'_>) -> Vec<(Value<'t>, &'t str)> {
    let items = match &value.node.kind {
        Kind::List(items) => value.items(items),
        Kind::Scalar(_) | Kind::Map(_) => Vec::from([value.clone()]),
    };
    let read = |item: Value<'t>| item.text(log, remedy).map(|text| (item, text.trim()));
    items.into_iter().filter_map(read).filter(|(_, text)| !text.is_empty()).collect()
}
