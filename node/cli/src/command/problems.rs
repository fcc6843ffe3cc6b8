//! `dunlin problems`: lists what is wrong in the cluster.

use dunlin_api::{ListProblems, ProblemRow};
use dunlin_core::contract::ProblemReason;
use dunlin_core::text::problem_name;

use super::CommandResult;
use super::listing::{fetch, show};
use crate::args::Problems;
use crate::client::Client;
use crate::render::age;
use crate::render::table::{Table, cell};

pub(super) fn run(client: &Client, args: &Problems) -> CommandResult {
    show(&fetch(client, ListProblems, &args.listing)?, &args.listing, |mut rows: Vec<ProblemRow>| {
        let total = rows.len();
        rows.retain(|row| args.all || is_shown_by_default(row));

        let mut table = Table::new(&["SEVERITY", "PROBLEM", "SUBJECT", "SINCE", "DETAIL"]).optional_columns(&["SINCE"]);
        for row in &rows {
            let since = row.since_ms.map(age).unwrap_or_default();
            let remedy = if row.remedy.is_empty() { String::new() } else { format!("; try `{}`", row.remedy) };
            let detail = format!("{}{remedy}", row.describe());
            table.row([&row.severity, problem_name(&row.reason), &row.subject, &since, &detail].map(cell).into());
        }
        table.print("no problems")?;
        if rows.len() < total {
            eprintln!("note: `dunlin problems --all` lists {} more that a lost host causes", total - rows.len());
        }
        Ok(())
    })
}

/// A lost host's row stands for its effects, except for data that an operator may have to promote.
fn is_shown_by_default(row: &ProblemRow) -> bool {
    row.caused_by.is_none() || row.has_reason(ProblemReason::HomeDown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effect_of_a_lost_host_is_shown_if_it_needs_an_operator() {
        for (reason, is_shown) in [("home-down", true), ("standby-behind", false)] {
            let row =
                ProblemRow { reason: reason.into(), caused_by: Some("node-down".into()), ..ProblemRow::default() };
            assert_eq!(is_shown_by_default(&row), is_shown);
        }
    }
}
