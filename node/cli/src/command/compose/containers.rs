//! Presents replicas as the containers that Docker Compose lists.

use std::collections::BTreeSet;

use dunlin_api::{AllocationRow, ListAllocations, ServiceRow};
use dunlin_gossip::model::Phase;
use serde_json::{Value, json};

use super::stack::{Stack, origin, short_name};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;

pub(super) struct Container {
    pub(super) service: ServiceRow,
    /// `stack/service.slot`.
    pub(super) replica: String,
    /// None if the service is stopped.
    pub(super) allocation: Option<AllocationRow>,
}

/// A published port of a container.
pub(super) struct Port<'a> {
    pub(super) target: u16,
    pub(super) protocol: &'a str,
    /// `address:port`.
    pub(super) address: &'a str,
}

/// The containers of the named services, or of the whole stack.
pub(super) fn list(stack: &Stack<'_>) -> Result<Vec<Container>, Failure> {
    of_services(stack.client, &stack.fetch_named()?)
}

pub(super) fn of_services(client: &Client, services: &[ServiceRow]) -> Result<Vec<Container>, Failure> {
    let rows = client.get(ListAllocations::matching(services.iter().map(|row| &row.service)))?;
    let mut services = services.to_vec();
    for service in &mut services {
        service.health_checked |= rows.iter().any(|row| row.image_check.is_some() && row.service == service.service);
    }
    let rows: Vec<AllocationRow> = rows.into_iter().map(render::replica::with_image_health).collect();
    Ok(combine(&services, &rows))
}

fn combine(services: &[ServiceRow], rows: &[AllocationRow]) -> Vec<Container> {
    let present: BTreeSet<&str> = rows.iter().filter(|row| !row.is_lost()).map(|row| &*row.replica).collect();
    let mut all = Vec::new();
    for service in services {
        let own = rows.iter().filter(|row| row.service == service.service);
        for row in own.filter(|row| !row.is_lost() || !present.contains(&*row.replica)) {
            all.push(Container {
                service: service.clone(),
                replica: row.replica.clone(),
                allocation: Some(row.clone()),
            });
        }
        let stopped = (1..=service.stopped_replicas.unwrap_or(0)).map(|slot| format!("{}.{slot}", service.service));
        for replica in stopped.filter(|replica| !present.contains(&**replica)) {
            all.push(Container { service: service.clone(), replica, allocation: None });
        }
    }
    all
}

/// The running containers of the named service, or the one with this index. There is at least one.
pub(super) fn list_running(stack: &Stack<'_>, index: Option<u32>) -> Result<Vec<Container>, Failure> {
    let mut all = list(stack)?;
    let is_named = |container: &Container| stack.named.iter().any(|name| name == short_name(&container.service));
    all.retain(|container| container.is_running() && container.has_index(index) && is_named(container));
    if all.is_empty() {
        let service = stack.named.join(" ");
        let which = index.map(|index| format!(" container #{index}")).unwrap_or_default();
        let remedy = format!("`dunlin compose ps -a` shows why; `dunlin compose run {service} CMD` has its volumes");
        return Err(Failure::new(Kind::Failed, format!("service {service:?} is not running{which}"), remedy));
    }
    Ok(all)
}

/// The first container of [`list_running`].
pub(super) fn find_running(stack: &Stack<'_>, index: Option<u32>) -> Result<Container, Failure> {
    Ok(list_running(stack, index)?.swap_remove(0))
}

/// Warns of the containers that a verb leaves out because they have no node, or their node is down.
pub(super) fn warn_of_absent(all: &[Container]) {
    for container in all.iter().filter(|container| matches!(container.state(), "created" | "dead")) {
        eprintln!("warning: {} is left out: {}", container.name(), container.status());
    }
}

/// The exit code of an allocation that has ended.
pub(super) fn exit_code(row: &AllocationRow) -> Option<i32> {
    match row.phase() {
        Some(Phase::Exited) => Some(0),
        Some(Phase::Failed) => {
            Some(row.exit_code.or_else(|| row.last_exit.as_ref()?.code).filter(|code| *code != 0).unwrap_or(1))
        }
        _ => None,
    }
}

impl Container {
    /// The id of its allocation. Without one, the replica's name.
    pub(super) fn id(&self) -> &str {
        self.allocation.as_ref().map(|row| &row.id).filter(|id| !id.is_empty()).unwrap_or(&self.replica)
    }

    /// The name of its node; empty if it has none.
    pub(super) fn node(&self) -> &str {
        self.allocation.as_ref().map_or("", |row| &row.node)
    }

    pub(super) fn project(&self) -> &str {
        self.replica.split('/').next().unwrap_or_default()
    }

    fn slot(&self) -> &str {
        self.replica.get(self.service.service.len() + 1..).unwrap_or_default()
    }

    pub(super) fn has_index(&self, index: Option<u32>) -> bool {
        index.is_none_or(|index| self.slot() == index.to_string())
    }

    pub(super) const fn is_one_off(&self) -> bool {
        self.service.run_of.is_some()
    }

    pub(super) fn name(&self) -> String {
        let standard = format!("{}-{}", self.project(), short_name(&self.service));
        match &self.service.container_name {
            Some(name) if self.slot() == "1" => name.clone(),
            _ if self.is_one_off() => standard,
            _ => format!("{standard}-{}", self.slot()),
        }
    }

    /// Its state in Docker's words.
    pub(super) fn state(&self) -> &'static str {
        let Some(row) = &self.allocation else { return "exited" };
        match row.phase() {
            Some(Phase::Running | Phase::Healthy | Phase::Unhealthy) => "running",
            Some(Phase::Exited | Phase::Failed) => "exited",
            Some(Phase::Stopping) => "removing",
            _ if render::replica::is_restarting(row) => "restarting",
            _ if row.is_lost() => "dead",
            _ => "created",
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.state() == "running"
    }

    /// True if Docker would list it without `--all`.
    pub(super) fn is_listed(&self) -> bool {
        matches!(self.state(), "running" | "restarting") && !self.is_one_off()
    }

    fn health(&self) -> &str {
        match self.allocation.as_ref().and_then(AllocationRow::phase) {
            Some(phase @ (Phase::Healthy | Phase::Unhealthy)) if self.service.health_checked => phase.as_str(),
            Some(Phase::Running) if self.service.health_checked => "starting",
            _ => "",
        }
    }

    fn status(&self) -> String {
        let Some(row) = &self.allocation else { return "Exited (stopped)".to_owned() };
        let age = render::age(row.last_exit.as_ref().map_or(row.since_ms, |exit| exit.at_ms));
        match (self.state(), self.health()) {
            ("running", "") => format!("Up {age}"),
            ("running", "starting") => format!("Up {age} (health: starting)"),
            ("running", health) => format!("Up {age} ({health})"),
            ("exited", _) => format!("Exited ({})", exit_code(row).unwrap_or_default()),
            ("restarting", _) => format!("Restarting ({})", row.detail),
            ("removing", _) => "Stopping".to_owned(),
            ("dead", _) => "Dead (its node is down)".to_owned(),
            _ if row.detail.is_empty() => "Created".to_owned(),
            _ => format!("Created ({})", row.detail),
        }
    }

    pub(super) fn image(&self) -> &str {
        self.allocation.as_ref().and_then(|row| row.image.as_deref()).unwrap_or(&self.service.workload)
    }

    pub(super) fn ports(&self) -> Vec<Port<'_>> {
        let endpoints = self.allocation.iter().filter(|_| self.is_running()).flat_map(|row| &row.endpoint);
        // Both lists have the order of the file.
        self.service.ports.iter().zip(endpoints).filter_map(|(port, endpoint)| read_port(port, endpoint)).collect()
    }

    /// The fields of `ps`.
    pub(super) fn describe(&self) -> Value {
        let ports = self.ports();
        let publisher = |port: &Port<'_>| {
            let (host, number) = port.address.rsplit_once(':').unwrap_or_default();
            let host = host.trim_matches(['[', ']']);
            let number = number.parse::<u16>().unwrap_or_default();
            json!({"URL": host, "TargetPort": port.target, "PublishedPort": number, "Protocol": port.protocol})
        };
        let texts: Vec<String> =
            ports.iter().map(|it| format!("{}->{}/{}", it.address, it.target, it.protocol)).collect();
        let since_ms = self.allocation.as_ref().map(|row| row.since_ms).filter(|ms| *ms > 0);
        json!({
            "ID": self.id(),
            "Name": self.name(),
            "Names": self.name(),
            "Project": self.project(),
            "Service": origin(&self.service),
            "Image": self.image(),
            "Node": self.node(),
            "CreatedAt": since_ms.map(render::clock).unwrap_or_default(),
            "RunningFor": since_ms.map(|ms| format!("{} ago", render::age(ms))).unwrap_or_default(),
            "State": self.state(),
            "Status": self.status(),
            "Health": self.health(),
            "ExitCode": self.allocation.as_ref().and_then(exit_code).unwrap_or_default(),
            "Ports": texts.join(", "),
            "Publishers": ports.iter().map(publisher).collect::<Value>(),
        })
    }
}

/// Joins a service's `name:published->target/protocol` and an allocation's `address:port/protocol`.
fn read_port<'a>(port: &str, endpoint: &'a str) -> Option<Port<'a>> {
    let target = port.rsplit_once("->")?.1.split_once('/')?.0.parse().ok()?;
    let (address, protocol) = endpoint.rsplit_once('/')?;
    Some(Port { target, protocol, address })
}

#[cfg(test)]
mod tests {
    use dunlin_api::read_lenient;

    use super::*;

    #[test]
    fn replaced_replica_is_hidden_and_stopped_ones_are_listed_as_exited() {
        let services: Vec<ServiceRow> =
            read_lenient(&json!([{"service": "s/db", "stopped_replicas": 2}, {"service": "s/web"}]));
        let row = |replica: &str, phase: &str| json!({"replica": replica, "service": "s/web", "phase": phase});
        let rows = json!([
            row("s/web.1", "lost"),
            row("s/web.1", "healthy"),
            row("s/web.2", "lost"),
            row("s/web.3", "waiting")
        ]);
        let found = combine(&services, &read_lenient::<Vec<AllocationRow>>(&rows));
        let lines: Vec<String> = found.iter().map(|it| format!("{} {}", it.name(), it.state())).collect();
        assert_eq!(lines, ["s-db-1 exited", "s-db-2 exited", "s-web-1 running", "s-web-2 dead", "s-web-3 created"]);
    }
}
