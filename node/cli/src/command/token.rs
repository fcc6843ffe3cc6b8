//! `dunlin token`: creates, lists and revokes join tokens.

use std::time::Duration;

use dunlin_agent::identity::join_line::advise_other_sites;
use dunlin_api::{CreateToken, ListTokens, RevokeToken, TokenBody, TokenRow};

use super::listing::{fetch, show};
use super::{CommandResult, write};
use crate::args::Token;
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::{Table, cell};

pub(super) fn run(client: &Client, args: &Token) -> CommandResult {
    match args {
        Token::Create { label, hours, uses, json } => {
            let body = TokenBody { label: label.clone(), ttl_s: u64::from(*hours) * 3_600, uses: *uses };
            let token = client.send(CreateToken, &body, Duration::from_secs(10))?;
            if *json {
                render::json(&token)?;
            } else {
                render::print_line(&token.token)?;
                let nodes = match uses {
                    None => String::new(),
                    Some(1) => " and one node".to_owned(),
                    Some(n) => format!(" and {n} nodes"),
                };
                let durable = write::describe_durability(&token.written);
                eprintln!("valid for {hours} h{nodes}, {durable}; keep it secret. On the new host:");
                let seed = token.join.rsplit(' ').next().unwrap_or_default();
                eprintln!("  sudo ./dunlin install --join {seed} --token {}", token.token);
                eprintln!("or, without systemd:\n  {}", token.join);
                if let Some(advice) = advise_other_sites(seed) {
                    eprintln!("{advice}");
                }
            }
            Ok(write::code(&token.written))
        }
        Token::Ls(listing) => show(&fetch(client, ListTokens, listing)?, listing, print_tokens),
        Token::Rm { id, json } => {
            let written = client.call(RevokeToken { id: id.clone() }, Duration::from_secs(10))?;
            write::report(&written, &format!("token {id} revoked"), *json)
        }
    }
}

fn print_tokens(rows: Vec<TokenRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["ID", "LABEL", "ISSUER", "AGE", "EXPIRES", "USED"]);
    for row in &rows {
        table.row(vec![
            cell(&row.id),
            cell(&row.label),
            cell(&row.issuer),
            render::age(row.created_ms),
            render::until(row.expires_ms, "expired"),
            row.uses.map_or_else(|| row.used.to_string(), |uses| format!("{} of {uses}", row.used)),
        ]);
    }
    table.print("no tokens; create one with: dunlin token create")
}
