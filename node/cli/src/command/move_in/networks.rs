//! Compares the networks of Compose's containers with those of the file. They decide who reaches a service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::percent_encode;
use dunlin_gossip::model::{Attachment, NetworkRef, ServiceNetworks, StackName};
use serde_json::Value;

use super::containers::Container;
use crate::command::image::engine;
use crate::failure::Failure;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The names of the networks that only one of the two joins, or that they join in different ways.
pub(super) fn compare(
    stack: &StackName,
    file: &ServiceNetworks,
    container: &Container,
) -> Result<Vec<String>, Failure> {
    let mode = container.description["HostConfig"]["NetworkMode"].as_str().unwrap_or_default();
    if matches!(mode, "bridge" | "default" | "host" | "none") || mode.starts_with("container:") {
        return Ok(Vec::new());
    }
    let mut networks = BTreeMap::new();
    for name in &container.networks {
        // `docker network prune` removes the network of a stopped container.
        let found = match engine::call("GET", &format!("networks/{}", percent_encode(name)), "", TIMEOUT) {
            Ok(found) => found,
            Err(_) if !container.state.is_running => Value::Null,
            Err(error) => return Err(Failure::failed(format!("cannot inspect the network {name}: {error}"))),
        };
        networks.insert(name.clone(), found);
    }
    Ok(list_differing(stack, file, container, &networks))
}

/// `networks` has the engine's description of each network of the container.
fn list_differing(
    stack: &StackName,
    file: &ServiceNetworks,
    container: &Container,
    networks: &BTreeMap<String, Value>,
) -> Vec<String> {
    let network = NetworkRef::Own(NetworkRef::DEFAULT_KEY.to_owned());
    let default = [Attachment { network, aliases: Vec::new(), fixed_address: None, is_internal: false }];
    let attachments = if file.attachments.is_empty() { &default[..] } else { &file.attachments[..] };
    let wanted: BTreeMap<String, &Attachment> =
        attachments.iter().map(|attachment| (attachment.network.resolve(stack).to_string(), attachment)).collect();

    let mut names: BTreeSet<&String> = wanted.keys().chain(networks.keys()).collect();
    names.retain(|&name| {
        let Some((attachment, network)) = wanted.get(name).zip(networks.get(name)) else { return true };
        // A file cannot say whether an external network is internal.
        let is_of_project = network["Labels"]["com.docker.compose.project"] == stack.as_str();
        let has_other_exit = is_of_project && network["Internal"] != attachment.is_internal;
        let endpoint = &container.description["NetworkSettings"]["Networks"][name];
        has_other_exit || !has_same_endpoint(attachment, endpoint, container)
    });
    names.into_iter().cloned().collect()
}

/// Compares the aliases and the fixed address. Versions of Compose and of the engine add different names of their own.
fn has_same_endpoint(attachment: &Attachment, endpoint: &Value, container: &Container) -> bool {
    let config = &container.description["Config"];
    let host = config["Hostname"].as_str().unwrap_or_default();
    let qualified = format!("{host}.{}", config["Domainname"].as_str().unwrap_or_default());
    let service = container.label("service");
    let standard = format!("{}-{service}-{}", container.label("project"), container.label("container-number"));
    let is_stated = |alias: &String| {
        let is_short_id = alias.len() == 12 && alias.bytes().all(|byte| byte.is_ascii_hexdigit());
        let own_names = [host, qualified.as_str(), service, standard.as_str(), container.name.as_str()];
        !is_short_id && !alias.is_empty() && !own_names.iter().any(|name| name.eq_ignore_ascii_case(alias))
    };
    let aliases = endpoint["Aliases"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let found: BTreeSet<String> = aliases.map(str::to_ascii_lowercase).filter(is_stated).collect();
    let wanted: BTreeSet<String> = attachment.aliases.iter().filter(|it| is_stated(it)).cloned().collect();

    let address = endpoint["IPAMConfig"]["IPv4Address"].as_str().and_then(|address| address.parse().ok());
    found == wanted && address == attachment.fixed_address
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::command::project;

    /// Compares a file with a container that has the alias `sql` in the internal network `shop_back`.
    fn compare(joined: &str, declared: &str) -> Vec<String> {
        let text = format!("services: {{db: {{image: i, networks: {joined}}}}}\nnetworks: {{back: {declared}}}");
        let project = project::parse("compose.yaml", &text, &|_| None).expect("a valid file");
        let service = project.services.values().next().expect("a service");
        let endpoint = json!({"Aliases": ["db", "shop-db-1", "0123456789ab", "SQL"]});
        let container = Container {
            name: "shop-db-1".to_owned(),
            labels: [("service".to_owned(), "db".to_owned())].into(),
            description: json!({"NetworkSettings": {"Networks": {"shop_back": endpoint}}}),
            ..Container::default()
        };
        let network = json!({"Internal": true, "Labels": {"com.docker.compose.project": "shop"}});
        let stack = StackName::new("shop").expect("a name");
        list_differing(&stack, &service.spec.networks, &container, &[("shop_back".to_owned(), network)].into())
    }

    #[test]
    fn network_differs_in_its_members_its_aliases_or_its_way_out() {
        assert_eq!(compare("{back: {aliases: [sql]}}", "{internal: true}"), [""; 0]);
        assert_eq!(compare("{back: {aliases: [sql]}}", "{}"), ["shop_back"]);
        assert_eq!(compare("[back]", "{internal: true}"), ["shop_back"]);
        assert_eq!(compare("[default]", "{internal: true}"), ["shop_back", "shop_default"]);
    }
}
