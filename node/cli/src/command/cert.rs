//! `dunlin cert`: the certificates of routes, and where they come from. No command here prints a key or a token.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use dunlin_api::{
    AcmeBody, AddCertificate, AddZone, CertificateBody, CertificateRow, GetHttpSettings, ListCertificates, Password,
    RemoveCertificate, RemoveZone, RenewCertificate, SetAcmeServer, ZoneBody, ZoneRow,
};
use dunlin_certs::bundle::Bundle;
use dunlin_certs::x509::{self, Pair};
use dunlin_compose::decode_text;
use dunlin_core::http::needs::LETS_ENCRYPT;
use dunlin_core::query::CertificateState;

use super::listing::{fetch, show};
use super::route::{TIMEOUT, show_setting};
use super::{CommandResult, write};
use crate::args::{Cert, CertAcme, CertDns, CertDnsAdd, Named};
use crate::client::Client;
use crate::failure::Failure;
use crate::render::table::{Table, cell};
use crate::{render, saved_text};

const LETS_ENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
/// The most bytes of a file. A chain and a key of the largest size fit, also in UTF-16.
const MAX_INPUT: u64 = 160 << 10;

pub(super) fn run(client: &Client, args: &Cert) -> CommandResult {
    match args {
        Cert::Ls(listing) => show(&fetch(client, ListCertificates, listing)?, listing, print_certificates),
        Cert::Add { files, json } => add(client, files, *json),
        Cert::Rm(Named { name, json }) => write::report(
            &client.call(RemoveCertificate { id: name.clone() }, TIMEOUT)?,
            &format!("{name} removed"),
            *json,
        ),
        Cert::Renew(Named { name, json }) => {
            let written = client.call(RenewCertificate { id: name.clone() }, TIMEOUT)?;
            write::report(&written, &format!("{name} is ordered now; `dunlin cert ls` shows the result"), *json)
        }
        Cert::Root => {
            let missing =
                || Failure::failed("there is no private CA yet; the first route such as nas.internal makes it");
            render::print(client.get(GetHttpSettings)?.private_ca.ok_or_else(missing)?.as_bytes())?;
            Ok(ExitCode::SUCCESS)
        }
        Cert::Acme(args) => choose_server(client, args),
        Cert::Dns(CertDns::Add(args)) => add_zone(client, args),
        Cert::Dns(CertDns::Ls(listing)) => {
            show(&fetch(client, GetHttpSettings, listing)?["zones"], listing, print_zones)
        }
        Cert::Dns(CertDns::Rm(Named { name, json })) => {
            write::report(&client.call(RemoveZone { id: name.clone() }, TIMEOUT)?, &format!("{name} removed"), *json)
        }
    }
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_INPUT + 1).read_to_end(&mut bytes)? as u64 > MAX_INPUT {
        return Err(io::Error::other(format!("it has more than {} KiB", MAX_INPUT >> 10)));
    }
    Ok(bytes)
}

/// Reads files with certificates and keys, and takes a part of their content.
fn read_bundle<T>(files: &[PathBuf], take: fn(&Bundle) -> Result<T, x509::Error>) -> Result<T, Failure> {
    let mut bundle = Bundle::default();
    for path in files {
        let name = path.display();
        let bytes = read_bytes(path).map_err(|error| Failure::failed(format!("cannot read {name}: {error}")))?;
        let text = decode_text(&bytes);
        // A file that is not text may be DER.
        let added = bundle.add_file(text.as_ref().map_or(&bytes, String::as_bytes));
        added.map_err(|error| match (&error, text) {
            (x509::Error::UnknownFormat, Err(cause)) => Failure::failed(format!("{name}: {error}; as text, {cause}")),
            _ => Failure::failed(format!("{name}: {error}")),
        })?;
    }
    take(&bundle).map_err(|error| Failure::failed(error.to_string()))
}

fn read_secret(what: &str) -> Result<Password, Failure> {
    if io::stdin().is_terminal() {
        return Err(Failure::usage(format!("{what} is read from standard input"), "add: < FILE"));
    }
    let secret = saved_text::read_value(io::stdin());
    Ok(Password(secret.map_err(|error| Failure::failed(format!("cannot read {what}: {error}")))?.trim().to_owned()))
}

fn add(client: &Client, files: &[PathBuf], json: bool) -> CommandResult {
    let Pair { chain, key } = read_bundle(files, Bundle::to_pair)?;
    let added =
        client.send(AddCertificate, &CertificateBody { chain: Password(chain), key: Password(key) }, TIMEOUT)?;
    if json {
        render::json(&added)?;
        return Ok(write::code(&added.written));
    }
    write::report(&added.written, &format!("certificate added for {}", added.names.join(", ")), false)
}

fn choose_server(client: &Client, args: &CertAcme) -> CommandResult {
    let directory = match args.server.as_deref() {
        None => return show_setting(client, args.json, |settings| settings.directory),
        Some("letsencrypt") => LETS_ENCRYPT,
        Some("letsencrypt-staging") => LETS_ENCRYPT_STAGING,
        Some(url) => url,
    };
    let key = args.eab_id.as_ref().map(|_| read_secret("the external account's key")).transpose()?;
    let body = AcmeBody {
        directory: directory.to_owned(),
        email: args.email.clone(),
        root: args.root.clone().map(|path| read_bundle(&[path], Bundle::to_chain)).transpose()?,
        binding: args.eab_id.clone().zip(key),
    };
    write::report(
        &client.send(SetAcmeServer, &body, TIMEOUT)?,
        &format!("certificates come from {directory}"),
        args.json,
    )
}

fn add_zone(client: &Client, args: &CertDnsAdd) -> CommandResult {
    let body = ZoneBody {
        row: ZoneRow { zone: args.zone.clone(), provider: args.provider.clone(), wildcard: args.wildcard },
        target: args.target.clone(),
        secret: (args.provider != "hook").then(|| read_secret("the token or key")).transpose()?,
        resolver: args.resolver.clone(),
    };
    let done =
        format!("orders in {} use {} from now on; `dunlin cert ls` shows if that works", args.zone, args.provider);
    write::report(&client.send(AddZone, &body, TIMEOUT)?, &done, args.json)
}

fn print_certificates(rows: Vec<CertificateRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["NAME", "METHOD", "STATE", "EXPIRES", "NEXT ORDER", "ORDERED BY"]);
    for row in &rows {
        let expires = row.expires_ms.map(|at| render::until(at, "expired")).unwrap_or_default();
        let next = row.next_order_ms.map(|at| render::until(at, "now")).unwrap_or_default();
        let node = row.node.clone().unwrap_or_default();
        table.row([&row.name, &row.method, &row.state, &expires, &next, &node].map(|text| cell(text)).into());
    }
    table.print("no route needs a certificate")?;
    for row in rows.iter().filter(|row| !row.detail.is_empty()) {
        eprintln!("{}: {}", row.name, cell(&row.detail));
    }
    if rows.iter().any(|row| {
        row.state() != Some(CertificateState::Unused) && row.directory.as_deref() == Some(LETS_ENCRYPT_STAGING)
    }) {
        eprintln!("browsers do not trust the staging server; for real certificates: dunlin cert acme letsencrypt");
    }
    Ok(())
}

fn print_zones(rows: Vec<ZoneRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["ZONE", "PROVIDER", "WILDCARD"]);
    for row in rows {
        table.row(vec![row.zone, row.provider, if row.wildcard { "yes" } else { "no" }.to_owned()]);
    }
    table.print("all names are proved over HTTP; to use DNS: dunlin cert dns add ZONE PROVIDER")
}
