//! `dunlin route`: the HTTP routes, their settings and their requests.

use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{
    GetHttpSettings, HttpSettings, ListRequests, ListRoutes, RequestRow, RequestsBody, RouteRow, RouteSettingsBody,
    SetRouteSettings,
};
use dunlin_core::query::RouteState;

use super::listing::{fetch, show};
use super::{CommandResult, write};
use crate::args::{Route, RouteLogs, Toggle};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::{Table, cell};

/// The timeout of a write. The agent may ask a CA first.
pub(super) const TIMEOUT: Duration = Duration::from_secs(40);
const FOLLOW_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn run(client: &Client, args: &Route) -> CommandResult {
    match args {
        Route::Ls(listing) => show(&fetch(client, ListRoutes, listing)?, listing, print_routes),
        Route::Logs(args) => print_requests(client, args),
        Route::Labels { state: None, json } => show_setting(client, *json, |it| describe_labels(it.labels)),
        Route::Labels { state: Some(state), json } => {
            let is_on = *state == Toggle::On;
            let written =
                client.send(SetRouteSettings, &RouteSettingsBody { labels: Some(is_on), trusted: None }, TIMEOUT)?;
            let code = write::report(&written, &describe_labels(is_on), *json)?;
            if is_on && !json {
                print_routes(client.get(ListRoutes)?)?;
            }
            Ok(code)
        }
        Route::Trust { ranges, json } if ranges.is_empty() => {
            show_setting(client, *json, |it| describe_trust(&it.trusted))
        }
        Route::Trust { ranges, json } => {
            let ranges = if *ranges == ["none"] { &[] } else { ranges.as_slice() };
            let body = RouteSettingsBody { labels: None, trusted: Some(ranges.to_vec()) };
            write::report(&client.send(SetRouteSettings, &body, TIMEOUT)?, &describe_trust(ranges), *json)
        }
    }
}

fn describe_labels(is_on: bool) -> String {
    format!("labels are {}", if is_on { "on" } else { "off" })
}

fn describe_trust(ranges: &[String]) -> String {
    if ranges.is_empty() { "no proxy is trusted".to_owned() } else { format!("trusted: {}", ranges.join(" ")) }
}

pub(super) fn show_setting(client: &Client, json: bool, describe: fn(HttpSettings) -> String) -> CommandResult {
    let settings = client.get(GetHttpSettings)?;
    if json { render::json(&settings) } else { render::print_line(&describe(settings)) }?;
    Ok(ExitCode::SUCCESS)
}

fn print_routes(rows: Vec<RouteRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["URL", "SERVICE", "PORT", "READY", "FROM", "OPTIONS", "STATE"]);
    for row in &rows {
        let ports = row.ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let ready = if row.is_active() { row.ready.to_string() } else { String::new() };
        let cells = [&row.url, &row.service, &ports, &ready, &row.source, &row.middlewares.join(","), &row.state];
        table.row(cells.map(|text| cell(text)).into());
    }
    table.print("no service has a route; give one `x-dunlin: {http: shop.example.com}`")?;
    for row in rows.iter().filter(|row| !row.detail.is_empty()) {
        eprintln!("{}: {}", cell(&row.url), cell(&row.detail));
    }
    if let Some(range) = rows.iter().map(|row| &row.proxy_range).find(|range| !range.is_empty()) {
        eprintln!("requests come from {}; use that range for an application's trusted proxies", cell(range));
    }
    if rows.iter().any(|row| row.state() == Some(RouteState::Off)) {
        eprintln!("to serve the routes that are off: dunlin route labels on");
    }
    Ok(())
}

fn print_requests(client: &Client, args: &RouteLogs) -> CommandResult {
    let mut body = RequestsBody { name: args.name.clone(), tail: args.tail.into(), ..RequestsBody::default() };
    let mut silent = Vec::new();
    loop {
        let answer = client.send(ListRequests, &body, TIMEOUT)?;
        for request in &answer.requests {
            render::print_line(&if args.json { serde_json::json!(request).to_string() } else { describe(request) })?;
        }
        if answer.silent != silent && !answer.silent.is_empty() {
            eprintln!("warning: no answer from {}, so its requests are missing", answer.silent.join(", "));
        }
        if !args.follow {
            return Ok(ExitCode::SUCCESS);
        }
        silent = answer.silent;
        body = RequestsBody { tail: u16::MAX.into(), after: answer.next, ..body };
        std::thread::sleep(FOLLOW_PAUSE);
    }
}

fn describe(request: &RequestRow) -> String {
    let RequestRow { node, client, method, url, status, bytes, .. } = request;
    let time = render::clock(request.at_us / 1_000);
    let millis = request.duration_us.div_ceil(1_000);
    let outcome = if request.fault.is_empty() { &request.replica } else { &request.fault };
    let answered_by = format!("{} {}", cell(&request.service), cell(outcome));
    cell(&format!("{time} {node} {client} {status} {method} {url} {bytes}B {millis}ms {answered_by}"))
}
