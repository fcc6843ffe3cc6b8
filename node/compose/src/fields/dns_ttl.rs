//! `x-dunlin.dns_ttl`: how long clients may cache the DNS answers for a service.

use alloc::format;
use alloc::string::ToString;

use dunlin_gossip::model::DnsPolicy;

use super::amounts::duration;
use crate::diagnostic::Log;
use crate::value::Value;

pub(super) fn dns_policy(value: &Value<'_>, log: &mut Log<'_>) -> Option<DnsPolicy> {
    const MOST: u32 = DnsPolicy::MAX_TTL;
    let given = duration(value, log)?;
    let ttl = u32::try_from(given.as_secs()).ok().filter(|ttl| *ttl <= MOST);
    let what = match ttl {
        Some(ttl) if given.subsec_nanos() == 0 => return Some(DnsPolicy { ttl }),
        Some(ttl) if ttl < MOST => "DNS counts a TTL in whole seconds".to_string(),
        Some(_) | None => format!("the TTL is above {MOST}s, the longest that a stopping replica waits for DNS caches"),
    };
    value.error(log, what, format!("write a duration from 0s to {MOST}s, as in 5s, or leave it out for 1s"));
    None
}
