//! Gives a service's bare name the stack of the current folder's project, if several stacks have such a service.

use dunlin_api::{ListServices, ServiceRow};

use super::project;
use crate::args::{Command, Rollout};
use crate::client::Client;

/// Rewrites the names in a command's arguments. Without a project or an agent they stay, and the command reports why.
pub(super) fn qualify(client: &Client, command: &mut Command) {
    let mut names = list_names(command);
    names.retain(|name| !name.contains('/'));
    if names.is_empty() {
        return;
    }
    let Some(stack) = project::outline_here().and_then(|outline| outline.stack) else { return };
    let services = client.get(ListServices).unwrap_or_default();
    for name in names {
        if is_shared(&services, &stack, name) {
            name.insert_str(0, &format!("{stack}/"));
        }
    }
}

/// The arguments that may name a service, as in `web`, `web.2` or `web=3`.
fn list_names(command: &mut Command) -> Vec<&mut String> {
    match command {
        Command::Exec(args) => vec![&mut args.what],
        Command::Explain(args) => vec![&mut args.replica],
        Command::Inspect(args) => vec![&mut args.service],
        Command::Logs(args) => args.what.iter_mut().collect(),
        Command::Ps(args) => args.what.iter_mut().collect(),
        Command::Restart(args) => args.services.iter_mut().collect(),
        Command::Rollback(args) => vec![&mut args.service],
        Command::Rollout(Rollout::Status(args)) => args.what.iter_mut().collect(),
        Command::Rollout(Rollout::History(args)) => vec![&mut args.service],
        Command::Rollout(Rollout::Pause(args) | Rollout::Resume(args) | Rollout::Promote(args)) => {
            vec![&mut args.service]
        }
        Command::Scale(args) => vec![&mut args.what],
        _ => Vec::new(),
    }
}

/// True if an argument names a service of `stack` and of another stack, and no stack.
fn is_shared(services: &[ServiceRow], stack: &str, argument: &str) -> bool {
    let keys = || services.iter().filter_map(|row| row.service.split_once('/'));
    let is_named =
        |name: &str| argument.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '=']));
    let owners: Vec<&str> = keys().filter(|(_, name)| is_named(name)).map(|(owner, _)| owner).collect();
    owners.len() > 1 && owners.contains(&stack) && keys().all(|(owner, _)| owner != argument)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_the_project_shares_with_another_stack_is_qualified() {
        let keys = ["shop/web", "blog/web", "shop/db", "blog/mail", "wiki/mail", "shop/wiki", "blog/wiki"];
        let services = keys.map(|key| ServiceRow { service: key.to_owned(), ..ServiceRow::default() });
        let shared: Vec<&str> = ["web", "web.2", "web=3", "webs", "db", "mail", "wiki"]
            .into_iter()
            .filter(|argument| is_shared(&services, "shop", argument))
            .collect();
        assert_eq!(shared, ["web", "web.2", "web=3"]);
    }
}
