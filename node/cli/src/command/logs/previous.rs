//! `dunlin logs --previous`: the output of the allocation that each replica had before its current one.

use std::collections::BTreeMap;

use dunlin_api::ListPastAllocations;

use super::{Source, print_all};
use crate::args::Logs;
use crate::client::Client;
use crate::command::CommandResult;
use crate::command::listing::matches;
use crate::failure::{Failure, Kind};

pub(super) fn run(client: &Client, args: &Logs) -> CommandResult {
    let rows = client.at_least(args.at_least).get(ListPastAllocations)?;
    let is_selected = |replica: &str| args.what.is_empty() || args.what.iter().any(|what| matches(replica, what));
    // The newest row of a replica comes first, and is inserted last.
    let ids = rows.into_iter().rev().map(|row| (row.replica, row.id));
    let ids: BTreeMap<String, String> = ids.filter(|(replica, _)| is_selected(replica)).collect();
    if ids.is_empty() {
        let what = if args.what.is_empty() { "any replica".to_owned() } else { args.what.join(" or ") };
        let remedy = "try another node if this agent was restarted; dunlin logs shows restarts in place";
        return Err(Failure::new(Kind::Failed, format!("this agent knows no previous allocation of {what}"), remedy));
    }
    let sources: Vec<Source> =
        ids.into_iter().map(|(replica, id)| Source { replica, id: Some(id), had_ended: true }).collect();
    print_all(client, args, &sources, false)
}
