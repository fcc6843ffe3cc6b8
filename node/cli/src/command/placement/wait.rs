//! `whatif --wait`: repeats a forecast until each application would survive.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dunlin_api::{RiskRow, Supposed, read_lenient};
use serde_json::Value;

use crate::failure::{Failure, Kind};

/// The pause between two forecasts. Each asks other nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the last forecast, and the failure to end with if that still has risks.
pub(super) fn wait_until_safe(
    seconds: u32,
    forecast: impl Fn() -> Result<Value, Failure>,
) -> Result<(Value, Option<Failure>), Failure> {
    let started = Instant::now();
    let mut shown = BTreeSet::new();
    loop {
        let answer = forecast()?;
        let risks = list_risks(&answer);
        let Some((first, remedy)) = risks.first() else { return Ok((answer, None)) };
        if started.elapsed().as_secs() >= u64::from(seconds) {
            let failure = Failure::new(Kind::TimedOut, format!("not safe after {seconds} s: {first}"), remedy);
            return Ok((answer, Some(failure)));
        }

        for (risk, remedy) in risks.difference(&shown) {
            // Some risks last until an operator acts.
            let hint = if remedy.starts_with("dunlin whatif") { String::new() } else { format!("; try `{remedy}`") };
            eprintln!("waiting for {risk}{hint}");
        }
        shown = risks;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Reads each risk as `STACK: WHY` with its remedy. The answer to `--lose-any` is a list, unlike that to `--lose`.
fn list_risks(answer: &Value) -> BTreeSet<(String, String)> {
    if answer.is_array() {
        let rows: Vec<RiskRow> = read_lenient(answer);
        return rows.into_iter().map(|row| (format!("{}: {}", row.stack, row.why), row.remedy)).collect();
    }
    let mut risks = BTreeSet::new();
    for application in read_lenient::<Supposed>(answer).applications {
        let stack = application.stack;
        risks.extend(application.risks.into_iter().map(|risk| (format!("{stack}: {}", risk.why), risk.remedy)));
    }
    risks
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use serde_json::json;

    use super::*;

    #[test]
    fn wait_ends_with_the_first_forecast_without_a_risk() {
        let answers = RefCell::new(vec![json!([]), json!([{"stack": "shop", "why": "no image"}])]);
        let (answer, failure) = wait_until_safe(600, || Ok(answers.borrow_mut().pop().unwrap())).unwrap();
        assert_eq!(answer, json!([]));
        assert!(failure.is_none());
    }

    #[test]
    fn wait_times_out_with_the_risk_of_either_answer() {
        let of_any = json!([{"stack": "shop", "why": "no image"}]);
        let of_one = json!({"applications": [{"stack": "blog"}, {"stack": "shop", "risks": [{"why": "no image"}]}]});
        for answer in [of_any, of_one] {
            let failure = wait_until_safe(0, || Ok(answer.clone())).unwrap().1.expect("a timeout");
            assert_eq!(failure.kind, Kind::TimedOut);
            assert_eq!(failure.message(), "not safe after 0 s: shop: no image");
        }
    }
}
