//! Prints rows as `--format` asks: a table, JSON, or the subset of Go's templates that selects fields.

use serde_json::Value;

use crate::failure::Failure;
use crate::render;
use crate::render::table::Table;

/// How a verb of Docker Compose prints JSON.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Json {
    /// One object on each line.
    Lines,
    Array,
}

/// The columns of a verb's table: each heading with its field.
pub(super) type Columns = &'static [(&'static str, &'static str)];

pub(super) fn print(rows: &[Value], format: &str, columns: Columns, json: Json) -> Result<(), Failure> {
    match format {
        "table" | "pretty" => {
            let mut table = Table::new(&columns.iter().map(|(heading, _)| *heading).collect::<Vec<_>>());
            for row in rows {
                table.row(columns.iter().map(|(_, field)| to_text(&row[field])).collect());
            }
            table.print_with_head()
        }
        "json" if json == Json::Array => render::print_line(&Value::from(rows).to_string()),
        "json" => print_lines(rows.iter().map(Value::to_string)),
        template => print_lines(apply(&template.replace("\\t", "\t").replace("\\n", "\n"), rows, columns)?),
    }
}

pub(super) fn print_lines(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Failure> {
    lines.into_iter().try_for_each(|line| render::print_line(line.as_ref()))
}

fn to_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Fills a template for each row. One that begins with `table` gets headings, and columns at its tabs.
fn apply(template: &str, rows: &[Value], columns: Columns) -> Result<Vec<String>, Failure> {
    let body = template.strip_prefix("table").map_or(template, str::trim_start);
    let lines = rows.iter().map(|row| fill(body, |action| evaluate(action, row)));
    if body.len() == template.len() {
        return lines.collect();
    }
    let heading = |action: &str| {
        let field = action.rsplit('.').next().unwrap_or_default();
        let known = columns.iter().find(|(_, known)| *known == field);
        Some(known.map_or_else(|| field.to_uppercase(), |(heading, _)| (*heading).to_owned()))
    };
    let lines: Vec<String> = [fill(body, heading)].into_iter().chain(lines).collect::<Result<_, _>>()?;
    Ok(align(&lines.iter().map(|line| line.split('\t').collect()).collect::<Vec<_>>()))
}

/// Pads the cells of each column to one width.
pub(super) fn align(rows: &[Vec<&str>]) -> Vec<String> {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column| rows.iter().filter_map(|row| row.get(column)).map(|cell: &&str| cell.chars().count()).max();
    let widths: Vec<usize> = (0..count).filter_map(width).collect();
    let join = |row: &Vec<&str>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        cells.join("   ").trim_end().to_owned()
    };
    rows.iter().map(join).collect()
}

/// Replaces each `{{ACTION}}` of a template.
fn fill(template: &str, evaluate: impl Fn(&str) -> Option<String>) -> Result<String, Failure> {
    let mut parts = template.split("{{");
    let mut line = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let filled = part.split_once("}}").and_then(|(action, rest)| Some(evaluate(action.trim())? + rest));
        line += &filled.ok_or_else(|| {
            let remedy = "write {{.FIELD}} or {{json .FIELD}}; --format json shows the fields";
            Failure::usage(format!("--format: cannot fill {{{{{part}"), remedy)
        })?;
    }
    Ok(line)
}

fn evaluate(action: &str, row: &Value) -> Option<String> {
    let select = |path: &str| if path == "." { Some(row) } else { row.get(path.strip_prefix('.')?) };
    match action.strip_prefix("json ") {
        Some(path) => select(path.trim()).map(Value::to_string),
        None => select(action).map(to_text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(template: &str) -> Result<Vec<String>, Failure> {
        let rows = [json!({"Name": "web", "ExitCode": 3}), json!({"Name": "{{.Name}}", "ExitCode": 0})];
        apply(template, &rows, &[("CODE", "ExitCode")])
    }

    #[test]
    fn template_selects_fields_and_a_table_aligns_them() {
        assert_eq!(lines("{{ .Name }}:{{json .ExitCode}}!").expect("lines"), ["web:3!", "{{.Name}}:0!"]);
        let table = lines("table {{.Name}}\t{{.ExitCode}}").expect("lines");
        assert_eq!(table, ["NAME        CODE", "web         3", "{{.Name}}   0"]);
    }

    #[test]
    fn unknown_field_or_function_is_refused_by_name() {
        for template in ["{{.Nome}}", "{{upper .Name}}", "{{.Name"] {
            assert!(lines(template).expect_err(template).message().contains(template));
        }
    }
}
