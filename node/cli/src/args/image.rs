//! The options of `dunlin image`.

use clap::Subcommand;

use super::Listing;

/// `dunlin image`
#[derive(Debug, Subcommand)]
pub(crate) enum Image {
    /// List the images that nodes store, with their sizes and the nodes that have them
    #[command(after_help = "Example:\n  dunlin image ls")]
    Ls(Listing),
    /// Copy an image from the local engine into the cluster. Deploys of its name then run it on any node
    #[command(after_help = "Example:\n  dunlin image push web:1.2")]
    Push {
        /// NAME[:TAG], as `docker images` shows it
        name: String,
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// Remove the images of a name from all nodes, except those that a service or a rollback needs
    #[command(after_help = "Example:\n  dunlin image rm web:1.2")]
    Rm {
        /// NAME[:TAG], as `dunlin image ls` shows it
        name: String,
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// Print the address and the password at which tools such as skopeo reach this node's store as a registry
    #[command(after_help = "Example:\n  dunlin image endpoint")]
    Endpoint {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
}
