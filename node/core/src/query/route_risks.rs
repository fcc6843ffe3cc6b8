//! Adds to the forecast of a loss the routes that lack their DNS record or their certificate.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{AgentFault, FaultKind, StackName};
use dunlin_gossip::time::Wall;
use dunlin_routes::Scheme;

use super::certificates::explain_flaw;
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::forecast::{Risk, Supposed, Survival};
use crate::http::{needs, routes};
use crate::public_zone::records::list_findings;

/// The risks of the routes. They are the same for each loss.
#[derive(Clone, Debug)]
pub struct RouteRisks(Vec<(StackName, Risk)>);

impl RouteRisks {
    /// Judges all routes that the proxies have.
    #[must_use]
    pub fn new(node: &Node, wall: Wall) -> Self {
        let view = node.view();
        let now = node.gossip().median_wall(wall);
        let findings = list_findings(view);
        let presented = needs::list_presented(view);
        // A node publishes only so many faults of a kind.
        let missing = findings.keys().filter(|(kind, _)| *kind == FaultKind::RECORD_MISSING);
        let may_lack_more = missing.count() >= AgentFault::MAX_PER_KIND;
        let mut risks = Vec::new();
        for joined in routes::resolve(view).into_iter().filter(|joined| joined.refusal.is_none()) {
            let host = &joined.route.host;
            let has_certificate = presented.get(host).is_some_and(|(_, it)| {
                let is_invalid =
                    matches!(explain_flaw(view, it, [host]), Some((ProblemReason::CertificateInvalid, ..)));
                now < it.not_after && !view.is_key_lost(&it.key) && !is_invalid
            });
            let (lack, remedy) = if findings.contains_key(&(FaultKind::RECORD_MISSING, host.as_str())) {
                ("lacks its DNS record", "dunlin address ls")
            } else if may_lack_more && host.is_public() {
                ("may lack its DNS record", "dunlin address ls")
            } else if joined.route.scheme == Scheme::Https && !has_certificate {
                ("lacks a valid certificate", "dunlin cert ls")
            } else {
                continue;
            };
            let risk = Risk { why: format!("{host} {lack} even now"), remedy: remedy.to_string() };
            risks.push((joined.service.stack.clone(), risk));
        }
        Self(risks)
    }

    /// Records that the stacks of those routes would not survive. A stack gets one risk for each remedy.
    pub fn add_to(&self, supposed: &mut Supposed) {
        for (stack, risk) in &self.0 {
            match supposed.applications.iter().find(|it| it.stack == stack.as_str()) {
                Some(known) if known.risks.iter().any(|it| it.remedy == risk.remedy) => continue,
                Some(_) => {}
                None => supposed.applications.push(Survival { stack: stack.to_string(), ..Survival::default() }),
            }
            supposed.add_risk(stack, risk.clone());
        }
        supposed.applications.sort_by(|one, other| one.stack.cmp(&other.stack));
    }
}
