//! `dunlin access`, `user`, `login`, `logout`, `whoami` and `audit`.

use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{
    AccessBody, AccessStatus, AddUser, AuditRow, GetAccess, GetIdentity, Identity, ListAudit, ListUsers, Password,
    Permissions, RemoveUser, SetAccess, UserBody, UserRow, read_lenient,
};

use super::listing::{fetch, show};
use super::{CommandResult, context, target, write};
use crate::args::{Access, Audit, Listing, Login, User, UserAdd};
use crate::client::{self, Client};
use crate::failure::Failure;
use crate::remote::contexts::{self, Context, Contexts, Target};
use crate::remote::login::LoginLine;
use crate::remote::tls::Nodes;
use crate::render::table::{Table, cell};
use crate::{render, saved_text};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn switch(client: &Client, args: &Access) -> CommandResult {
    let (body, json) = match args {
        Access::Status(listing) => return show_status(client, listing),
        Access::Off { json } => (AccessBody::default(), json),
        Access::On { port, name, new_key, json } => {
            (AccessBody { on: true, port: *port, name: name.clone(), new_key: *new_key }, json)
        }
    };
    write::report(
        &client.send(SetAccess, &body, TIMEOUT)?,
        if body.on { "access is on" } else { "access is off" },
        *json,
    )
}

fn show_status(client: &Client, listing: &Listing) -> CommandResult {
    let document = fetch(client, GetAccess, listing)?;
    let AccessStatus { page, pin, faults, .. } = read_lenient(&document);
    match page.zip(pin) {
        _ if listing.json => render::json(&document)?,
        None => render::print_line("access is off; turn it on with: dunlin access on")?,
        Some((page, pin)) => {
            render::print_line(&format!("access is on\npage: {page}\nkey:  sha256//{pin}"))?;
            faults.iter().try_for_each(|fault| render::print_line(fault))?;
        }
    }
    Ok(if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn manage_users(client: &Client, args: &User) -> CommandResult {
    match args {
        User::Add(args) => add_user(client, args),
        User::Ls(listing) => show(&fetch(client, ListUsers, listing)?, listing, print_users),
        User::Rm { name, json } => write::report(
            &client.call(RemoveUser { id: name.clone() }, TIMEOUT)?,
            &format!("user {name} removed"),
            *json,
        ),
    }
}

fn add_user(client: &Client, args: &UserAdd) -> CommandResult {
    let user = Permissions {
        name: args.name.clone(),
        role: args.role,
        stacks: args.stacks.clone(),
        paths: args.paths.clone(),
    };
    let body = UserBody { user, days: args.days, replace: args.replace };
    let mut added = client.send(AddUser, &body, TIMEOUT)?;
    if !args.at.is_empty() {
        added.addresses = args.at.iter().map(ToString::to_string).collect();
    }
    let line = LoginLine::of_user(&added).ok_or_else(|| Failure::failed("the agent sent an invalid key"))?.reveal();
    if args.json {
        let mut document = serde_json::json!(added);
        document["login"] = line.into();
        render::json(&document)?;
    } else {
        write::print_remarks(&added.written);
        let page = added.addresses.first().map_or("", String::as_str);
        eprintln!(
            "added {} for {} days; {}",
            describe(&body.user),
            args.days,
            write::describe_durability(&added.written)
        );
        eprintln!("keep this line secret; run it, set DUNLIN_LOGIN to it, or paste it at https://{page}");
        render::print_line(&format!("dunlin login '{line}'"))?;
    }
    Ok(write::code(&added.written))
}

fn list_stacks(user: &Permissions) -> String {
    if user.stacks.is_empty() { "all".to_owned() } else { user.stacks.join(",") }
}

fn describe(user: &Permissions) -> String {
    let paths = if user.paths.is_empty() { String::new() } else { format!(", paths: {}", user.paths.join(",")) };
    format!("{} (role: {}, stacks: {}{paths})", user.name, user.role.as_str(), list_stacks(user))
}

fn print_users(rows: Vec<UserRow>) -> Result<(), Failure> {
    let mut table =
        Table::new(&["NAME", "ROLE", "STACKS", "PATHS", "ADDED BY", "AGE", "EXPIRES"]).optional_columns(&["PATHS"]);
    for UserRow { user, added_by, since_ms, expires_ms } in rows {
        table.row(vec![
            cell(&user.name),
            cell(user.role.as_str()),
            cell(&list_stacks(&user)),
            cell(&user.paths.join(",")),
            cell(&added_by),
            render::age(since_ms),
            render::until(expires_ms, "expired"),
        ]);
    }
    table.print("no users; add one with: dunlin user add NAME --role read")
}

/// Reads a login. The error names its `source`, and never shows the text.
pub(super) fn read_line(text: &str, source: &str) -> Result<LoginLine, Failure> {
    let remedy = "copy the whole line that `dunlin user add` has printed; for a registry: dunlin registry login";
    LoginLine::find(text).ok_or_else(|| Failure::usage(format!("{source} is not dunlin://TOKEN@ADDRESSES/KEY"), remedy))
}

pub(super) fn log_in(args: &Login) -> CommandResult {
    let text = if args.line == "-" { saved_text::read_value(std::io::stdin()) } else { Ok(args.line.clone()) };
    let text = text.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    let mut login = read_line(&text, "the login")?;
    if !args.at.is_empty() {
        login.addresses.clone_from(&args.at);
    }
    let me = client::with_token(Nodes::connect(&login)?).get(GetIdentity)?;
    let name = args.name.as_ref().unwrap_or(&me.user.name);
    let path = contexts::path();
    let mut file = Contexts::load(&path)?;
    if !matches!(file.target(name), Ok(Target::Login(old)) if old.is_of_same_cluster(&login)) {
        context::check_new_name(&file, name)
            .map_err(|it| Failure::usage(it.message(), "choose another with --name"))?;
    }
    let hosts = login.addresses.iter().map(|address| format!("https://{address}")).collect();
    file.contexts.insert(name.clone(), Context { hosts, login: Some(Password(login.reveal())) });
    file.current = Some(name.clone());
    file.save(&path)?;
    eprintln!("logged in as {}; context {name} is in use", describe(&me.user));
    context::warn_if_overridden();
    Ok(ExitCode::SUCCESS)
}

pub(super) fn log_out() -> CommandResult {
    if target::variable("DUNLIN_LOGIN").is_some() {
        return Err(Failure::usage("DUNLIN_LOGIN is set, and that login is not stored", "unset the variable"));
    }
    let file = Contexts::load(&contexts::path())?;
    let name = target::variable("DUNLIN_CONTEXT").or(file.current);
    let name = name.filter(|name| file.contexts.get(name).is_some_and(|context| context.login.is_some()));
    let name = name.ok_or_else(|| Failure::usage("the current context has no login", "dunlin context ls"))?;
    context::run(&crate::args::Context::Rm { name })
}

pub(super) fn show_identity(client: &Client, listing: &Listing) -> CommandResult {
    show(&fetch(client, GetIdentity, listing)?, listing, |me: Identity| {
        let expiry = me.expires_ms.map(|at| format!("; the login ends at {}", render::clock(at))).unwrap_or_default();
        render::print_line(&format!("{} through {}{expiry}", describe(&me.user), me.node))
    })
}

pub(super) fn list_audit(client: &Client, args: &Audit) -> CommandResult {
    let mut document = fetch(client, ListAudit, &args.listing)?;
    if let Some(rows) = document.as_array_mut() {
        let has_name = |user: &str| args.user.as_ref().is_none_or(|name| user.split([' ', ')']).any(|it| it == name));
        rows.retain(|row| row["user"].as_str().is_some_and(has_name));
        rows.retain(|row| row["at_ms"].as_u64() >= args.since.map(|nanos| nanos / 1_000_000));
        rows.drain(..args.tail.map_or(0, |count| rows.len().saturating_sub(count)));
    }
    show(&document, &args.listing, |rows: Vec<AuditRow>| {
        let mut table = Table::new(&["TIME", "USER", "FROM", "NODE", "ACTION", "RESULT", "SUBJECT"]);
        for AuditRow { at_ms, user, via, from, node, action, subject, error } in rows {
            let from = from.map_or_else(|| via.clone(), |address| format!("{via} {address}"));
            let result = error.unwrap_or_else(|| "done".to_owned());
            table.row([render::clock(at_ms), user, from, node, action, result, subject].map(|text| cell(&text)).into());
        }
        table.print("no entries")
    })
}
