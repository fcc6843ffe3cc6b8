//! The options of `dunlin image`.

use clap::Subcommand;

use super::Listing;

/// `dunlin image`
#[derive(Debug, Subcommand)]
pub(crate) enum Image {
    /// List the images stored on live nodes, with their sizes, nodes and services
    #[command(after_help = "Example:\n  dunlin image ls")]
    Ls(Listing),
    /// Copy an image from the local container engine into the cluster
    ///
    /// Stores the image on this node and one more, and prints its reference. Services that name the image can then run
    /// on any node.
    #[command(after_help = "Example:\n  dunlin image push web:1.2")]
    Push {
        /// The image, as `docker images` shows it: `NAME[:TAG]`
        name: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove the images with this name from all live nodes
    ///
    /// Images that a service or one of its earlier revisions uses are kept.
    #[command(after_help = "Example:\n  dunlin image rm web:1.2")]
    Rm {
        /// The image, as `dunlin image ls` shows it: `NAME[:TAG]`
        name: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the registry address and password of this node's image store
    ///
    /// Tools such as skopeo can use the store as a registry on this loopback address.
    #[command(after_help = "Example:\n  dunlin image endpoint")]
    Endpoint {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}
