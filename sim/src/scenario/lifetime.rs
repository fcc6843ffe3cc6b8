//! The time span in which a service should run. Most services run from their deploy to the end of the run. Tasks from a
//! recorded list come and go.

use super::notation::TIME;
use super::syntax::Keys;
use crate::world::queue::Nanos;

/// The `from` and `to` keys of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lifetime {
    /// The service starts at this time, or with the deploy if that is later.
    pub from: Nanos,
    /// The service stops at this time. `None` means never.
    pub to: Option<Nanos>,
}

impl Lifetime {
    /// Declares `from` and `to` among a service's keys.
    pub(super) fn keys(&mut self, keys: &mut Keys<'_>) {
        keys.optional("from", &mut self.from, &0, &TIME);
        keys.maybe("to", &mut self.to, &TIME);
        keys.check("to", self.to.is_none_or(|to| to > self.from), "must be later than `from`");
    }

    /// True if the service should run at time `at`.
    pub(crate) fn has(self, at: Nanos) -> bool {
        at >= self.from && self.to.is_none_or(|to| at < to)
    }

    /// Returns the times at which the service starts and stops. A start at time 0 is omitted.
    pub(crate) fn moments(self) -> impl Iterator<Item = Nanos> {
        Some(self.from).filter(|from| *from > 0).into_iter().chain(self.to)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;
    use crate::world::queue::SECOND;

    fn service(keys: &str) -> Result<Lifetime, String> {
        let text = format!("name: x\nabout: y\nhosts: 2\nservices:\n  - {{name: web, {keys}}}\nsettle: 1s\nend: 99s\n");
        let scenario = parse("x", &text)?;
        assert_eq!(parse("x", &scenario.text())?, scenario, "{}", scenario.text());
        Ok(scenario.services.first().map(|line| line.when).unwrap_or_default())
    }

    #[test]
    fn service_runs_between_from_and_to() -> Result<(), String> {
        let when = service("replicas: 2, from: 3s, to: 9s")?;
        assert_eq!([2, 3, 8, 9].map(|second| when.has(second * SECOND)), [false, true, true, false]);
        assert_eq!(when.moments().collect::<Vec<_>>(), [3 * SECOND, 9 * SECOND]);
        let always = service("replicas: 2, spec: {}")?;
        assert!(always.has(0) && always.has(Nanos::MAX) && always.moments().next().is_none());
        Ok(())
    }

    #[test]
    fn invalid_span_is_rejected_with_its_location() {
        for (keys, expected) in [
            ("replicas: 2, from: 3s, to: 3s", "services[0].to: must be later"),
            ("replicas: 2, finish-after: 1s, to: 3s", "services[0].to: is for services"),
            ("replicas: 1, spec: {\"mode\": \"Global\"}, from: 3s", "services[0].from: is for services"),
        ] {
            let error = service(keys).expect_err(keys);
            assert!(error.contains(expected), "{error}");
        }
        let late = service("replicas: 2, to: 98500ms").expect_err("there is no time to settle");
        assert!(late.contains("must be at least `settle` after"), "{late}");
    }
}
