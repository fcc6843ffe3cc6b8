//! `dunlin ui`: serves the page on loopback, and passes its requests on to the agent.
//!
//! The page's own files are in `node/page`. [`access`] decides who may ask, and [`server`] what they may ask.

mod access;
mod browser;
mod http;
mod log_views;
mod server;

use std::net::{Ipv4Addr, TcpListener};
use std::process::ExitCode;
use std::sync::Arc;

use dunlin_api::{Endpoint as _, ListProblems};
use serde::de::IgnoredAny;
use server::Server;

use super::CommandResult;
use crate::args::Ui;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;

pub(super) fn run(client: &Client, args: &Ui) -> CommandResult {
    // Fail in the terminal, and not in the browser, if the agent is unreachable.
    client.get(ListProblems.read_as::<IgnoredAny>())?;
    let port = args.port.unwrap_or(0);
    let cannot_listen = |error| {
        Failure::new(Kind::Failed, format!("cannot listen on 127.0.0.1:{port}: {error}"), "choose another --port")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(cannot_listen)?;
    let server = Arc::new(Server::new(client, listener.local_addr().map_err(cannot_listen)?.port())?);
    let link = server.create_link()?;
    render::print_line(&link)?;
    super::logs::note("The link works once. Ctrl-C stops the page.");
    if !args.no_open {
        browser::open(&link);
    }
    if is_in_foreground() {
        super::logs::note("Press Enter for another link.");
        let server = Arc::clone(&server);
        std::thread::spawn(move || print_links_on_enter(&server));
    }
    server.serve(&listener);
    Ok(ExitCode::SUCCESS)
}

/// True if standard input is a terminal that this process may read. A background job that reads it is stopped.
fn is_in_foreground() -> bool {
    nix::unistd::tcgetpgrp(std::io::stdin()) == Ok(nix::unistd::getpgrp())
}

fn print_links_on_enter(server: &Server) {
    for _ in std::io::stdin().lines().map_while(Result::ok) {
        if let Err(failure) = server.create_link().and_then(|link| render::print_line(&link)) {
            failure.print();
        }
    }
}
