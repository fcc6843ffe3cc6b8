//! `dunlin volume`.

use clap::Subcommand;

use super::Listing;

/// `dunlin volume`
#[derive(Debug, Subcommand)]
pub(crate) enum Volume {
    /// Volumes and folders that have a home: which node has the data of each, and which services mount it
    #[command(after_help = "Example:\n  dunlin volume ls")]
    Ls(Listing),
    /// Say which node has the data of a volume or folder: before the first deploy, or after a restore
    #[command(after_help = "Its services run on that node, once the data is there.\n\n\
                      Examples:\n  dunlin volume home shop_data n2\n  dunlin volume home ./data n2")]
    Home {
        /// A volume's name, or a folder's path
        name: String,
        /// The node's name, its id, or the beginning of its id
        node: String,
        /// Start its services although something else writes to the data
        #[arg(long)]
        now: bool,
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// Remove a volume that no service mounts, with its data. A folder only loses its home, and stays
    #[command(after_help = "Examples:\n  dunlin volume rm shop_data\n  dunlin volume rm shop_data --forget")]
    Rm {
        /// A volume's name, or a folder's path
        name: String,
        /// Give up its data, such as on a host that does not come back: it stays there, what mounts it begins anew, anywhere
        #[arg(long)]
        forget: bool,
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
}
