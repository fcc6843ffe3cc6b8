//! The options of `dunlin address`.

use std::net::IpAddr;
use std::str::FromStr;

use clap::{Args, Subcommand};
use dunlin_core::contract::{AddressRejection, Rejection};
use dunlin_core::public_zone::parse_name;

use super::Listing;

/// `dunlin address`
#[derive(Debug, Subcommand)]
pub(crate) enum Address {
    /// Add an address that a live node always holds, or a public name
    ///
    /// Choose a free address of the nodes' subnet, outside the router's DHCP range. Published ports are open there,
    /// whichever host runs the service. Waits until a node holds the address. If another machine has it, nothing is
    /// added. Adding an address again replaces its options.
    ///
    /// A name leads to all healthy nodes that the internet reaches. Those nodes answer for it in DNS, and the command
    /// prints the records to create once. With --hook, a program updates the name at your DNS provider instead.
    #[command(after_help = "Examples:\n  dunlin address add 192.168.1.50\n  \
                      dunlin address add 192.168.1.51 --on node.labels.room==cellar\n  \
                      dunlin address add 203.0.113.9 --routed --hook /usr/local/bin/move-address\n  \
                      dunlin address add in.example.com\n  \
                      dunlin address add example.com --hook /usr/local/bin/update-records")]
    Add(AddressAdd),
    /// List the floating addresses and public names
    ///
    /// NEXT names the nodes that would take an address over, in order.
    #[command(after_help = "Example:\n  dunlin address ls")]
    Ls(Listing),
    /// Remove a floating address or a public name
    #[command(after_help = "Example:\n  dunlin address rm 192.168.1.50")]
    Rm {
        /// The IP address or the name
        address: AddressOrName,
        /// Remove it even if the ports of a service name it
        #[arg(long)]
        force: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// `dunlin address add`
#[derive(Debug, Args)]
pub(crate) struct AddressAdd {
    /// An IP address without a prefix length, or a name
    pub(crate) address: AddressOrName,
    /// Run the program at this absolute path on each new owner, or when a name's entries change
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) hook: Option<String>,
    /// Let the hook move the address, on a network that ignores ARP, such as a cloud's
    #[arg(long, requires = "hook")]
    pub(crate) routed: bool,
    /// Use only nodes that meet this placement constraint (repeatable)
    #[arg(long = "on", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The subject of `dunlin address add` and `rm`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AddressOrName {
    Address(IpAddr),
    /// A public name, in lower case and without its last dot.
    Name(String),
}

impl FromStr for AddressOrName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Address(address));
        }
        let before_prefix = text.split_once('/').map_or(text, |(address, _)| address);
        let is_numeric = before_prefix.chars().all(|it| it.is_ascii_digit() || it == '.');
        let parsed = if is_numeric || before_prefix.parse::<IpAddr>().is_ok() {
            Err(AddressRejection::NotAnAddress { text: text.to_owned() })
        } else {
            parse_name(text)
        };
        parsed.map(Self::Name).map_err(|why| Rejection::from(why).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_address_is_not_taken_for_a_name() {
        for text in ["192.168.1.500", "192.168.1.50/24", "fd00::1/64"] {
            assert!(text.parse::<AddressOrName>().is_err_and(|error| error.contains("not an IP address")), "{text}");
        }
        assert_eq!("In.Example.com.".parse::<AddressOrName>(), Ok(AddressOrName::Name("in.example.com".to_owned())));
    }
}
