//! Reads the rows of older and newer agents.

use dunlin_core::lenient::try_read;
use serde_json::json;

use crate::{AllocationRow, CheckRow, NodeRow, StackRow, Verdict, read_lenient};

#[test]
fn fields_that_an_older_agent_lacks_are_empty() {
    let row: AllocationRow = read_lenient(&json!({"replica": "shop/web.1", "ended_ms": null}));
    assert_eq!(row, AllocationRow { replica: "shop/web.1".to_owned(), ..AllocationRow::default() });
    let stack: StackRow = read_lenient(&json!({"wave": {"stays": true}}));
    assert!(stack.wave.is_some_and(|wave| wave.stays));
}

#[test]
fn unknown_fields_values_and_types_of_a_newer_agent_do_not_fail() {
    let sent = json!([{"name": "oslo", "state": "asleep", "rack": {"row": 3}, "zone": ["a"], "cpu_milli": 500}]);
    let name = "oslo".to_owned();
    let state = Some("asleep".to_owned());
    let rows: Vec<NodeRow> = try_read(&sent).expect("a list");
    assert_eq!(rows, [NodeRow { name, state, cpu_milli: 500, ..NodeRow::default() }]);
}

#[test]
fn unknown_verdict_is_kept_as_text() {
    let rows: Vec<CheckRow> = read_lenient(&json!([{"verdict": "fail"}, {"verdict": "skipped"}, {}]));
    let verdicts: Vec<Verdict> = rows.into_iter().map(|row| row.verdict).collect();
    assert_eq!(verdicts, [Verdict::Fail, Verdict::Other("skipped".to_owned()), Verdict::Other(String::new())]);
}

#[test]
fn document_that_is_no_list_is_not_read_as_an_empty_one() {
    assert!(try_read::<Vec<NodeRow>>(&json!({"nodes": []})).is_err());
}
