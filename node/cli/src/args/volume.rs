//! The options of `dunlin volume`.

use clap::Subcommand;

use super::Listing;
use crate::times::{RestoreTime, parse_restore_time};

/// `dunlin volume`
#[derive(Debug, Subcommand)]
pub(crate) enum Volume {
    /// List volumes and mounted directories, with their home nodes, standbys and services
    ///
    /// The home is the node that holds the data. Only volumes and directories that have a home are listed. The standby
    /// has all writes that are older than BEHIND, which is `current` for idle data. SIZE is that of all data that is
    /// copied together.
    #[command(after_help = "Example:\n  dunlin volume ls")]
    Ls(Listing),
    /// Move a volume or directory to another node, with the services that use it
    ///
    /// The data is copied while its services run. They stop only for the last changes, and then start on the new node.
    /// Other data of these services moves too. If the data has a standby, the old node saves its copy as a point of
    /// history. A directory, and data without a standby, stay there until you remove them.
    ///
    /// The move goes on if you interrupt this command, and resumes after a fault.
    #[command(after_help = "Examples:\n  dunlin volume move shop_data n2\n  dunlin volume move ./data --cancel\n  \
                            dunlin volume move --back n1")]
    Move(VolumeMove),
    /// Set whether data has a second copy on another node
    ///
    /// A standby gets each change within seconds, and keeps a history: a point for each hour of the last day, and for
    /// each day of the last week. The level of a volume overrides that of the cluster.
    #[command(after_help = "Examples:\n  dunlin volume protect standby\n  dunlin volume protect off ./films\n  \
                            dunlin volume protect standby shop_data --on n2,n3")]
    Protect(VolumeProtect),
    /// Make the standby the home of a volume, after its home has failed
    ///
    /// All data that is copied together is promoted, and its services start there. The copy lacks the last writes, and
    /// the command says how many seconds. If the old home returns, it keeps its data as a point of history.
    #[command(
        after_help = "Examples:\n  dunlin volume promote shop_data\n  dunlin volume promote shop_data --without /films"
    )]
    Promote(VolumePromote),
    /// Compare a volume with its copy on the standby
    ///
    /// It reads all of both while the services run. A copy that is wrong is repaired, and the command fails.
    #[command(after_help = "Example:\n  dunlin volume check shop_data")]
    Check {
        /// A volume name, or a directory path that starts with `/` or `.`
        name: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// List, save or delete the points of a volume's history
    ///
    /// A point has all data that is copied together. Hourly points expire, saved ones stay for 7 days, and those with
    /// writes that a promotion has set aside stay until you delete them.
    #[command(after_help = "Examples:\n  dunlin volume history shop_data\n  dunlin volume history shop_data --save")]
    History(VolumeHistory),
    /// Return a volume to a point of its history, or write that point to a folder
    ///
    /// Without --to, the services stop, the present data is saved as a point, and the data of the volume's stack goes
    /// back. Data that several stacks write to goes back only if you name it.
    #[command(after_help = "Examples:\n  dunlin volume restore shop_data --at 2h\n  \
                            dunlin volume restore shop_data --at '2026-03-01 14:30+01:00' --to /tmp/old")]
    Restore(VolumeRestore),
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
    #[arg(required_unless_present = "back")]
    pub(crate) name: Option<String>,
    /// The node's name, id, or id prefix; without it, dunlin chooses one that can run the services
    pub(crate) node: Option<String>,
    /// If that node has other data under this name, keep that under another name instead of failing
    #[arg(long)]
    pub(crate) replace: bool,
    /// Return at once instead of waiting for the end of the move
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// End a move or a restore that has not finished, and delete its partial copy
    #[arg(long, conflicts_with_all = ["node", "replace", "detach"])]
    pub(crate) cancel: bool,
    /// Move back all data that other nodes took over from this node, one application at a time
    ///
    /// Each application gets 5 minutes to become ready. The command stops at the first failure; repeat it to move the
    /// rest.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["name", "node", "detach", "cancel", "json"])]
    pub(crate) back: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The levels of `dunlin volume protect`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Level {
    /// One copy
    Off,
    /// A second copy with history, which `dunlin volume promote` puts to use
    Standby,
    /// A standby that takes over by itself, and can lack the last writes; needs three nodes
    Failover,
}

/// `dunlin volume protect`
#[derive(Debug, clap::Args)]
pub(crate) struct VolumeProtect {
    /// The level
    pub(crate) level: Level,
    /// A volume name, or a directory path that starts with `/` or `.`; without it, the level is the cluster's
    pub(crate) name: Option<String>,
    /// The nodes that may keep the copy, separated by commas; without it, any node may, at any site
    #[arg(long, value_name = "NODES")]
    pub(crate) on: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin volume promote`
#[derive(Debug, clap::Args)]
pub(crate) struct VolumePromote {
    /// A volume name, or a directory path that starts with `/` or `.`
    pub(crate) name: String,
    /// Start the services without this volume or directory, which has no copy (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) without: Vec<String>,
    /// Take a copy that was more than a minute behind, or is that of a former standby
    ///
    /// Data with failover also needs this if the node reaches no majority.
    #[arg(long)]
    pub(crate) force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin volume history`
#[derive(Debug, clap::Args)]
pub(crate) struct VolumeHistory {
    /// A volume name, or a directory path that starts with `/` or `.`
    #[arg(required_unless_present = "delete_set_aside")]
    pub(crate) name: Option<String>,
    /// Save the present state as a point
    #[arg(long, conflicts_with_all = ["delete", "purge"])]
    pub(crate) save: bool,
    /// Delete this point
    #[arg(long, value_name = "POINT", conflicts_with = "purge")]
    pub(crate) delete: Option<String>,
    /// Delete the copy and all points of a volume that has been removed
    #[arg(long)]
    pub(crate) purge: bool,
    /// List the set-aside points of this volume, or of all volumes, and delete them once you confirm
    #[arg(long, conflicts_with_all = ["save", "delete", "purge", "json"])]
    pub(crate) delete_set_aside: bool,
    /// Delete the set-aside points without asking
    #[arg(short, long, requires = "delete_set_aside")]
    pub(crate) yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin volume restore`
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("state").args(["at", "point"]).required(true))]
pub(crate) struct VolumeRestore {
    /// A volume name, or a directory path that starts with `/` or `.`
    pub(crate) name: String,
    /// Take the newest point from this time or before: an age such as 2h, a time of day, or a date with a time
    ///
    /// Unless this machine's time zone is UTC, a time needs an offset, as in 14:30+01:00 or 13:30Z.
    #[arg(long, value_name = "TIME", value_parser = parse_restore_time)]
    pub(crate) at: Option<RestoreTime>,
    /// Take this point of `dunlin volume history`
    #[arg(long)]
    pub(crate) point: Option<String>,
    /// Write the volume to this new or empty folder on this machine, and leave the data in use alone
    #[arg(long, value_name = "FOLDER")]
    pub(crate) to: Option<String>,
    /// Do not ask on a terminal before the data is replaced
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Print the point as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
