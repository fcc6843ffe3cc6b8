//! When a service is wanted. Most are from their deploy to the end; tasks of a recorded list come and go.

use super::notation::time;
use super::yaml::Map;
use crate::world::queue::Nanos;

/// From when until when.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct When {
    /// It comes then, or with the deploy if that is later.
    pub from: Nanos,
    /// It goes then; none: it stays.
    pub to: Option<Nanos>,
}

impl When {
    /// `from` and `to` among the keys of a service. One that is no number of replicas cannot have another number.
    pub(super) fn take(map: &mut Map<'_>, is_counted: bool) -> Result<Self, String> {
        let (from, to) = (map.take("from"), map.take("to"));
        if let Some(value) = from.as_ref().or(to.as_ref()).filter(|_| !is_counted) {
            return Err(value
                .refuse("is for services with replicas that go on; a job begins with its deploy and ends by itself"));
        }
        let from = from.map_or(Ok(0), |v| v.time())?;
        let to = to.map(|v| match v.time()? {
            to if to > from => Ok(to),
            _ => Err(v.refuse("must be later than `from`")),
        });
        Ok(Self { from, to: to.transpose()? })
    }

    /// As keys of a service; nothing if it is always wanted.
    pub(super) fn text(self) -> Option<String> {
        let from = (self.from > 0).then(|| format!("from: {}", time(self.from)));
        let keys: Vec<String> = from.into_iter().chain(self.to.map(|to| format!("to: {}", time(to)))).collect();
        (!keys.is_empty()).then(|| keys.join(", "))
    }

    /// True if it is wanted at a moment.
    pub(crate) fn has(self, at: Nanos) -> bool {
        at >= self.from && self.to.is_none_or(|to| at < to)
    }

    /// When it comes and goes, but for what is there from the beginning.
    pub(crate) fn moments(self) -> impl Iterator<Item = Nanos> {
        Some(self.from).filter(|from| *from > 0).into_iter().chain(self.to)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;
    use crate::world::queue::SECOND;

    fn service(keys: &str) -> Result<When, String> {
        let text = format!("name: x\nabout: y\nhosts: 2\nservices:\n  - {{name: web, {keys}}}\nsettle: 1s\nend: 99s\n");
        let scenario = parse("x", &text)?;
        assert_eq!(parse("x", &scenario.text())?, scenario, "{}", scenario.text());
        Ok(scenario.services.first().map(|line| line.when).unwrap_or_default())
    }

    #[test]
    fn a_service_is_there_from_one_moment_to_another() -> Result<(), String> {
        let when = service("replicas: 2, from: 3s, to: 9s")?;
        assert_eq!([2, 3, 8, 9].map(|second| when.has(second * SECOND)), [false, true, true, false]);
        assert_eq!(when.moments().collect::<Vec<_>>(), [3 * SECOND, 9 * SECOND]);
        let always = service("replicas: 2, spec: {}")?;
        assert!(always.has(0) && always.has(Nanos::MAX) && always.moments().next().is_none());
        Ok(())
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_its_place() {
        for (keys, says) in [
            ("replicas: 2, from: 3s, to: 3s", "services[0].to: must be later"),
            ("replicas: 2, finish-after: 1s, to: 3s", "services[0].to: is for services"),
            ("replicas: 1, spec: {\"mode\": \"Global\"}, from: 3s", "services[0].from: is for services"),
        ] {
            let refusal = service(keys).expect_err(keys);
            assert!(refusal.contains(says), "{refusal}");
        }
        let late = service("replicas: 2, to: 98500ms").expect_err("there is no time to settle");
        assert!(late.contains("must lie at least `settle` after"), "{late}");
    }
}
