//! The options of `dunlin volume`.

use clap::Subcommand;

use super::Listing;

/// `dunlin volume`
#[derive(Debug, Subcommand)]
pub(crate) enum Volume {
    /// List volumes and mounted directories, with their home nodes and services
    ///
    /// The home is the node that holds the data. Only volumes and directories that have a home are listed.
    #[command(after_help = "Example:\n  dunlin volume ls")]
    Ls(Listing),
    /// Move a volume or directory to another node, with the services that use it
    ///
    /// The data is copied while its services run. They stop only for the last changes, and then start on the new node.
    /// Other data of these services moves too. The old node keeps its copy until you remove it.
    ///
    /// The move goes on if you interrupt this command, and resumes after a fault.
    #[command(after_help = "Examples:\n  dunlin volume move shop_data n2\n  dunlin volume move ./data --cancel")]
    Move(VolumeMove),
    /// Set the node that holds the data of a volume or directory
    ///
    /// Use this before the first deploy or after a restore. The services that mount the data start on that node once
    /// the data exists and nothing writes to it. The command is rejected while a replica uses the data.
    ///
    /// Warns if the node lacks the data or something is writing to it: a container that dunlin did not start, or any
    /// program within 3 s.
    #[command(after_help = "Examples:\n  dunlin volume home shop_data n2\n  dunlin volume home ./data n2")]
    Home {
        /// A volume name, or a directory path that starts with `/` or `.`
        name: String,
        /// The node's name, id, or id prefix (at least 4 characters)
        node: String,
        /// Start the services even if something else is writing to the data
        #[arg(long)]
        now: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a volume and its data
    ///
    /// The command is rejected while a service mounts the volume or its home node is unreachable. A directory is never
    /// deleted: dunlin only forgets its home and prints its path.
    #[command(after_help = "Examples:\n  dunlin volume rm shop_data\n  dunlin volume rm shop_data --forget")]
    Rm {
        /// A volume name, or a directory path that starts with `/` or `.`
        name: String,
        /// Forget the volume's home without deleting the data, for example if that host is lost
        ///
        /// Services that mount the volume start with an empty one on any node, immediately if they are waiting. This is
        /// rejected only while a replica uses the volume.
        #[arg(long)]
        forget: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// `dunlin volume move`
#[derive(Debug, clap::Args)]
pub(crate) struct VolumeMove {
    /// A volume name, or a directory path that starts with `/` or `.`
    pub(crate) name: String,
    /// The node's name, id, or id prefix; without it, dunlin chooses one that can run the services
    pub(crate) node: Option<String>,
    /// If that node has other data under this name, keep that under another name instead of failing
    #[arg(long)]
    pub(crate) replace: bool,
    /// Return at once instead of waiting for the end of the move
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// End a move that has not finished, and delete its partial copy
    #[arg(long, conflicts_with_all = ["node", "replace", "detach"])]
    pub(crate) cancel: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
