//! `dunlin logs --previous`: the output of the allocation that each replica had before its current one.

use std::collections::BTreeMap;

use dunlin_api::{ListPastAllocations, ListServices, ServiceRow};

use super::{Source, print_all};
use crate::args::Logs;
use crate::client::Client;
use crate::command::CommandResult;
use crate::command::listing::matches;
use crate::failure::{Failure, Kind};

pub(super) fn run(client: &Client, args: &Logs) -> CommandResult {
    let rows = client.at_least(args.at_least).get(ListPastAllocations)?;
    let services = client.get(ListServices)?;
    // The newest row of a replica comes first, and is inserted last.
    let ids = rows.into_iter().rev().map(|row| (row.replica, row.id));
    let ids: BTreeMap<String, String> =
        ids.filter(|(replica, _)| is_selected(replica, &args.what, &services)).collect();
    if ids.is_empty() {
        let what = if args.what.is_empty() { "any replica".to_owned() } else { args.what.join(" or ") };
        let remedy = "try another node if this agent was restarted; dunlin logs shows restarts in place";
        return Err(Failure::new(Kind::Failed, format!("this agent knows no previous instance of {what}"), remedy));
    }
    let sources: Vec<Source> =
        ids.into_iter().map(|(replica, id)| Source { replica, id: Some(id), had_ended: true }).collect();
    print_all(client, args, &sources, false)
}

/// True if one of the names means a replica. A name means a removed service only if it matches no deployed one.
fn is_selected(replica: &str, names: &[String], services: &[ServiceRow]) -> bool {
    let is_deployed = services.iter().any(|row| matches(replica, &row.service));
    if names.is_empty() {
        return is_deployed;
    }
    let slot = replica.rsplit('.').next().unwrap_or_default();
    let mut names = names.iter().filter(|name| matches(replica, name));
    names.any(|name| is_deployed || !services.iter().any(|row| matches(&format!("{}.{slot}", row.service), name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_service_is_selected_only_by_a_name_that_no_deployed_one_has() {
        let services = [ServiceRow { service: "shop/db".to_owned(), ..ServiceRow::default() }];
        for (name, expected) in [("", "shop/db.1"), ("db", "shop/db.1"), ("db.1", "shop/db.1"), ("old", "old/db.1")] {
            let names: Vec<String> = name.split_whitespace().map(str::to_owned).collect();
            let mut replicas = vec!["shop/db.1", "old/db.1"];
            replicas.retain(|replica| is_selected(replica, &names, &services));
            assert_eq!(replicas, [expected], "{name}");
        }
    }
}
