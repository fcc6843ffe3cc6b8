//! Gives containers the proxy settings of Docker's client configuration, as Docker Compose does.
//!
//! A proxy cannot reach the cluster's own names, so they are added to `NO_PROXY`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::Files;
use super::merge::{overlay, pair, pairs};
use crate::diagnostic::Log;
use crate::tree::{Entry, Kind, Node, cost};
use crate::value::Value;

/// One entry of `proxies` in Docker's client configuration. An empty string means "not set".
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    /// `httpProxy`.
    pub http: String,
    /// `httpsProxy`.
    pub https: String,
    /// `ftpProxy`.
    pub ftp: String,
    /// `allProxy`.
    pub all: String,
    /// `noProxy`.
    pub except: String,
    /// The cluster's DNS zone.
    pub zone: String,
}

/// Shows no value: the URL of a proxy can hold a password.
impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxies").finish_non_exhaustive()
    }
}

impl Proxies {
    /// The variables for the containers of these services, each in upper and in lower case.
    fn variables(&self, services: &[Entry]) -> Vec<(String, String)> {
        let urls = [("HTTP", &self.http), ("HTTPS", &self.https), ("FTP", &self.ftp), ("ALL", &self.all)];
        let mut except: Vec<&str> = self.except.split(',').filter(|host| !host.is_empty()).collect();
        let zone = format!(".{}", self.zone);
        // Most programs understand `*` only if it is the whole value.
        if urls.iter().any(|(_, url)| !url.is_empty()) && except != ["*"] {
            let mut names: Vec<&str> = services.iter().map(|service| service.key.as_str()).collect();
            names.sort_unstable();
            let mut own = [&["localhost", "127.0.0.1", &zone], names.as_slice()].concat();
            own.retain(|host| !except.contains(host));
            except.extend(own);
        }
        let except = except.join(",");
        let set = urls.into_iter().chain([("NO", &except)]).filter(|(_, value)| !value.is_empty());
        let both = |(prefix, value): (&str, &String)| {
            let name = format!("{prefix}_PROXY");
            [(name.to_ascii_lowercase(), value.clone()), (name, value.clone())]
        };
        set.flat_map(both).collect()
    }
}

impl Files<'_> {
    /// Adds the proxy variables to each container. A variable that the service names itself wins.
    pub(super) fn add_proxies(&mut self, proxies: &Proxies, services: &mut [Entry], log: &mut Log<'_>) -> Option<()> {
        let variables = proxies.variables(services);
        for Entry { key, mark, value } in services.iter_mut().filter(|service| service.value.get("image").is_some()) {
            // The reader of `environment` reports a malformed value.
            let Some(own) = value.get("environment").map_or_else(|| Some(Vec::new()), pairs) else { continue };
            let added = variables.iter().map(|(name, text)| pair(name.clone(), Some(text.clone()), *mark)).collect();
            let environment = Node { mark: *mark, kind: Kind::Map(overlay(added, own)) };
            self.charge(cost(&environment), &Value::new(format!("services.{key}"), value), log)?;
            value.take("environment");
            if let Kind::Map(entries) = &mut value.kind {
                entries.push(Entry { key: "environment".to_string(), mark: *mark, value: environment });
            }
        }
        Some(())
    }
}
