//! The ways by which the engine reaches registries: its mirrors, insecure registries and proxies, from `GET /info`.

use std::fmt;
use std::net::IpAddr;

use dunlin_core::images::Reference;
use dunlin_core::registries::{DOCKER_HUB, host_of};
use hyper::Uri;
use ipnet::IpNet;
use serde_json::Value;

/// The host that serves Docker Hub's API.
const HUB_API: &str = "registry-1.docker.io";
/// Engines never use a proxy for these.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// The engine's settings for registries.
pub(super) struct RegistrySettings {
    /// `RegistryConfig`.
    config: Value,
    http_proxy: String,
    https_proxy: String,
    no_proxy: String,
}

impl fmt::Debug for RegistrySettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The address of a proxy may hold a password.
        f.debug_struct("RegistrySettings").field("config", &self.config).finish_non_exhaustive()
    }
}

/// One place at which to ask for an image.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Route {
    /// `HOST[:PORT]`.
    pub(super) host: String,
    /// The URL before `/v2/`.
    pub(super) base: String,
    pub(super) repository: String,
    /// True if the engine accepts any certificate there, or none.
    pub(super) is_insecure: bool,
    /// A mirror does not get the registry's login.
    pub(super) is_mirror: bool,
}

impl Route {
    /// True if no request of a lookup may go without TLS, not even after a redirect.
    pub(super) fn requires_tls(&self) -> bool {
        self.base.starts_with("https:") && !self.is_insecure
    }
}

impl RegistrySettings {
    pub(super) fn read(info: &Value) -> Self {
        let text = |key: &str| info[key].as_str().unwrap_or_default().to_owned();
        Self {
            config: info["RegistryConfig"].clone(),
            http_proxy: text("HttpProxy"),
            https_proxy: text("HttpsProxy"),
            no_proxy: text("NoProxy"),
        }
    }

    /// The routes to an image, in the order in which the engine tries them: mirrors first, and TLS before plain HTTP.
    pub(super) fn routes(&self, image: &str) -> Vec<Route> {
        let Some(registry) = host_of(image) else { return Vec::new() };
        let reference = Reference::parse(image);
        let written = reference.repository.split_once('/').filter(|_| reference.names_registry());
        let mut repository = written.map_or(reference.repository, |(_, path)| path).to_owned();
        let mut mirrors = texts(&self.config["IndexConfigs"][&registry]["Mirrors"]);
        let mut host = registry.as_str();
        if registry == DOCKER_HUB {
            host = HUB_API;
            if !repository.contains('/') {
                repository.insert_str(0, "library/");
            }
            if mirrors.is_empty() {
                mirrors = texts(&self.config["Mirrors"]);
            }
        }
        let mut routes = Vec::new();
        for mirror in mirrors {
            self.add_routes(&mut routes, mirror.trim_end_matches('/'), &repository, true);
        }
        self.add_routes(&mut routes, host, &repository, false);
        routes
    }

    /// Adds the routes to one location. Docker writes a mirror as a URL, and Podman as `HOST[/NAMESPACE]`.
    fn add_routes(&self, routes: &mut Vec<Route>, location: &str, repository: &str, is_mirror: bool) {
        let url = location.split_once("://");
        let rest = url.map_or(location, |(_, rest)| rest);
        let (host, namespace) = rest.split_once('/').unwrap_or((rest, ""));
        let is_insecure = self.is_insecure(host);
        let mut add = |base: String, repository: String| {
            routes.push(Route { host: host.to_owned(), base, repository, is_insecure, is_mirror });
        };
        if url.is_some() {
            return add(location.to_owned(), repository.to_owned());
        }
        let repository = if namespace.is_empty() { repository.to_owned() } else { format!("{namespace}/{repository}") };
        add(format!("https://{host}"), repository.clone());
        if is_insecure {
            add(format!("http://{host}"), repository);
        }
    }

    fn is_insecure(&self, host: &str) -> bool {
        if let Some(is_secure) = self.config["IndexConfigs"][host]["Secure"].as_bool() {
            return !is_secure;
        }
        let Ok(uri) = host.parse::<Uri>() else { return false };
        let name = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let Ok(address) = if name == "localhost" { "127.0.0.1" } else { name }.parse::<IpAddr>() else { return false };
        let ranges = texts(&self.config["InsecureRegistryCIDRs"]);
        ranges.iter().any(|range| range.parse::<IpNet>().is_ok_and(|range| range.contains(&address)))
    }

    /// The proxy that the engine uses for a URL, as the engine writes it.
    pub(super) fn proxy_for(&self, url: &Uri) -> Option<&str> {
        let proxy = if url.scheme_str() == Some("https") { &self.https_proxy } else { &self.http_proxy };
        let mut exceptions = LOOPBACK.split(',').chain(self.no_proxy.split(',').map(str::trim));
        (!proxy.is_empty() && !exceptions.any(|exception| is_exempt(url, exception))).then_some(proxy)
    }
}

/// True if an entry of `NO_PROXY` covers a URL, by the rules of Go's `httpproxy` package.
fn is_exempt(url: &Uri, entry: &str) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
    if let Ok(range) = entry.parse::<IpNet>() {
        return host.parse::<IpAddr>().is_ok_and(|address| range.contains(&address));
    }
    let default_port = if url.scheme_str() == Some("https") { 443 } else { 80 };
    let port = url.port_u16().unwrap_or(default_port);
    let name = entry.trim_suffix(&format!(":{port}")).trim_matches(['[', ']']).to_ascii_lowercase();
    let domain = name.trim_start_matches(['*', '.']);
    name == "*" || name == host || (!domain.is_empty() && host.ends_with(&format!(".{domain}")))
}

fn texts(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn routes(config: Value, image: &str) -> Vec<String> {
        let routes = RegistrySettings::read(&json!({"RegistryConfig": config})).routes(image);
        routes.iter().map(|route| format!("{} {}", route.base, route.repository)).collect()
    }

    #[test]
    fn mirrors_of_docker_come_before_docker_hub() {
        let config = json!({"Mirrors": ["https://mirror.example/"]});
        let expected = ["https://mirror.example library/redis", "https://registry-1.docker.io library/redis"];
        assert_eq!(routes(config.clone(), "redis:7"), expected);
        assert_eq!(routes(config.clone(), "docker.io/redis:7"), expected);
        assert_eq!(routes(config, "registry.example/redis:7"), ["https://registry.example redis"]);
    }

    #[test]
    fn mirror_of_podman_may_have_a_namespace() {
        let config = json!({"IndexConfigs": {"a.example": {"Secure": true, "Mirrors": ["b.example/cache"]}}});
        assert_eq!(
            routes(config, "a.example/team/web"),
            ["https://b.example cache/team/web", "https://a.example team/web"]
        );
    }

    #[test]
    fn only_an_insecure_registry_is_asked_without_tls() {
        let config =
            json!({"InsecureRegistryCIDRs": ["127.0.0.0/8"], "IndexConfigs": {"a.example:5000": {"Secure": false}}});
        for (host, count) in
            [("localhost:5000", 2), ("127.0.0.1:5000", 2), ("a.example:5000", 2), ("192.0.2.1:5000", 1)]
        {
            assert_eq!(routes(config.clone(), &format!("{host}/web:1")).len(), count, "{host}");
        }
    }

    #[test]
    fn proxy_is_used_except_for_no_proxy_and_loopback() {
        let info =
            json!({"HttpsProxy": "http://proxy.example:3128", "NoProxy": ".corp.example, 192.0.2.0/24,b.example:5000"});
        let settings = RegistrySettings::read(&info);
        let proxy = |url: &str| settings.proxy_for(&url.parse().unwrap());
        assert_eq!(proxy("https://a.example/v2/"), Some("http://proxy.example:3128"));
        for direct in [
            "https://a.corp.example/",
            "https://192.0.2.7:5000/",
            "https://127.0.0.1/",
            "https://b.example:5000/",
            "http://a.example/",
        ] {
            assert_eq!(proxy(direct), None, "{direct}");
        }
    }
}
