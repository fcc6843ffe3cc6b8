//! Follows the steps of docs/src/design/changing.md that add a field to a released type.

use dunlin_core::lenient::{read_flattened, try_read};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::NodeRow;

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
struct ExtendedNodeRow {
    #[serde(flatten, deserialize_with = "read_flattened")]
    base: NodeRow,
    #[serde(default)]
    rack: String,
}

#[test]
fn released_client_reads_an_extended_row() {
    let base = NodeRow { name: "oslo".to_owned(), ..NodeRow::default() };
    let sent = json!(ExtendedNodeRow { base: base.clone(), rack: "r3".to_owned() });
    assert_eq!(sent["rack"], "r3");
    assert_eq!(serde_json::from_value::<NodeRow>(sent).expect("a row"), base);
}

#[test]
fn extended_row_of_an_older_agent_may_lack_fields() {
    let rows: Vec<ExtendedNodeRow> = try_read(&json!([{"name": "oslo"}])).expect("a list");
    assert_eq!(rows[0].base.name, "oslo");
    assert_eq!(rows[0].rack, "");
}

#[test]
fn schema_of_an_extended_row_is_flat() {
    let schema = json!(schemars::schema_for!(ExtendedNodeRow));
    assert_eq!(schema["properties"]["name"]["type"], "string");
    assert_eq!(schema["properties"]["rack"]["type"], "string");
}
