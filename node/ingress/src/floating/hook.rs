//! The command line and the environment of a floating address's hook.

use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

/// A hook that takes longer is killed, and counts as failed.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// This node, as a hook's environment describes it.
#[derive(Debug, Default)]
pub(super) struct Owner {
    pub(super) name: String,
    pub(super) address: String,
}

pub(super) fn build_command(program: &str, address: IpAddr, owner: &Owner) -> Command {
    let mut command = Command::new(program);
    command.env("DUNLIN_FLOATING_ADDRESS", address.to_string());
    command.env("DUNLIN_NODE", &owner.name).env("DUNLIN_NODE_ADDRESS", &owner.address);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_gets_the_address_and_the_node() {
        let owner = Owner { name: "oslo".into(), address: "10.0.0.1".into() };
        let mut command = build_command("printenv", "10.0.0.50".parse().unwrap(), &owner);
        let output = command.args(["DUNLIN_FLOATING_ADDRESS", "DUNLIN_NODE", "DUNLIN_NODE_ADDRESS"]).output().unwrap();
        assert_eq!(output.stdout, b"10.0.0.50\noslo\n10.0.0.1\n");
    }
}
