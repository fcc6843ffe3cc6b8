//! The options of `dunlin backup`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use dunlin_core::amount::{Dialect, parse_size};

use crate::times::{RestoreTime, parse_restore_time};

/// `dunlin backup`
#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Add a bucket or a folder as a target, or change one
    ///
    /// It prints the key of a new target once. A bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the
    /// environment. The first backup begins at once.
    #[command(after_help = "Examples:\n  dunlin backup add s3:https://s3.example.com/backups/home\n  \
                      dunlin backup add /mnt/usb/dunlin --on oslo --schedule @hourly --keep-hourly 24")]
    Add(BackupAdd),
    /// List the targets, or the backups at one
    #[command(after_help = "Examples:\n  dunlin backup ls\n  dunlin backup ls s3")]
    Ls {
        /// The target's name, path or URL
        target: Option<String>,
        #[command(flatten)]
        access: BackupAccess,
    },
    /// Make a backup, and wait for it
    ///
    /// Exits with 1 if it is incomplete, or if the sample that is read back is damaged.
    #[command(after_help = "Example:\n  dunlin backup now")]
    Now {
        /// The target's name [default: the only one]
        name: Option<String>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Read all backups back
    ///
    /// Exits with 1 if it finds damage. The next backup then uploads the damaged parts again, if the cluster has them.
    #[command(after_help = "Examples:\n  dunlin backup check\n  dunlin backup check s3 --key-file key.txt")]
    Check {
        /// The target's name, path or URL [default: the only one]
        target: Option<String>,
        #[command(flatten)]
        access: BackupAccess,
    },
    /// Restore everything, a stack or a volume
    ///
    /// It shows its plan, and asks. --all and --stack add only what the cluster lacks, so they can be run again.
    #[command(after_help = "Examples:\n  \
                      dunlin backup restore --all s3:https://s3.example.com/backups/home --key-file key.txt\n  \
                      dunlin backup restore --stack shop\n  \
                      dunlin backup restore --volume shop_data --at 3d --to /tmp/old")]
    Restore(BackupRestore),
    /// Forget a target and leave its backups, or delete one backup
    #[command(after_help = "Examples:\n  dunlin backup rm s3\n  dunlin backup rm s3 --backup 4f1c09aa")]
    Rm {
        /// The name, from `dunlin backup ls`
        name: String,
        /// Delete only the backup with this id, and the data that only it has
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// The options of each command that can open any target.
#[derive(Debug, Args)]
pub(crate) struct BackupAccess {
    /// Read the key from this file, or `-` for standard input [default: $DUNLIN_BACKUP_KEY, or the stored one]
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// The node whose host has the folder [default: this one]
    #[arg(long, value_name = "NODE")]
    pub(crate) on: Option<String>,
    /// The bucket's region [default: $AWS_REGION, the one in the host name, or us-east-1]
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin backup add`
#[derive(Debug, Args)]
pub(crate) struct BackupAdd {
    /// `s3:https://HOST/BUCKET/PATH`, `s3://BUCKET/PATH` for AWS, an absolute path, or the name of a target to change
    pub(crate) target: String,
    /// Name the target [default: s3 or folder]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Back up at these times, as a cron expression or @hourly [default: 0 3 * * *]
    #[arg(long, value_name = "CRON")]
    pub(crate) schedule: Option<String>,
    /// The time zone of the schedule [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub(crate) timezone: Option<String>,
    /// Keep this many newest backups [default: 3]
    #[arg(long, value_name = "N")]
    pub(crate) keep_last: Option<u16>,
    /// Also keep one for each of this many hours [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) keep_hourly: Option<u16>,
    /// Also keep one for each of this many days [default: 7]
    #[arg(long, value_name = "N")]
    pub(crate) keep_daily: Option<u16>,
    /// Also keep one for each of this many weeks [default: 4]
    #[arg(long, value_name = "N")]
    pub(crate) keep_weekly: Option<u16>,
    /// Also keep one for each of this many months [default: 6]
    #[arg(long, value_name = "N")]
    pub(crate) keep_monthly: Option<u16>,
    /// Let each host upload at most this fast, such as 5Mbit or 2MB/s [default: off]
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub(crate) limit_upload: Option<u64>,
    #[command(flatten)]
    pub(crate) access: BackupAccess,
}

/// `dunlin backup restore`
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("scope").required(true).args(["all", "stack", "volume"])))]
pub(crate) struct BackupRestore {
    /// The target's name, path or URL [default: the only one]
    pub(crate) target: Option<String>,
    /// Restore all stacks, data, images, secrets, users and other settings that the cluster lacks
    #[arg(long)]
    pub(crate) all: bool,
    /// Restore a stack that is gone, with its data and images
    #[arg(long, value_name = "NAME")]
    pub(crate) stack: Option<String>,
    /// Restore one volume or folder; its present data becomes a point of history
    #[arg(long, value_name = "NAME")]
    pub(crate) volume: Option<String>,
    /// Also replace the other data of the volume's stack that was saved at the same moment
    #[arg(long, conflicts_with_all = ["all", "stack", "to"])]
    pub(crate) with_group: bool,
    /// Write the volume to this new folder on the agent's host instead
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["all", "stack", "node"])]
    pub(crate) to: Option<String>,
    /// Take the backup with this id [default: the newest that has what you ask for]
    ///
    /// A cluster that has its own backups at the target takes another cluster's only by this id.
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Take the newest backup up to this time: an age such as 3d, a time of day, or a date with a time
    ///
    /// Unless this machine's time zone is UTC, a time needs an offset, as in 14:30+01:00 or 13:30Z.
    #[arg(long, value_name = "TIME", value_parser = parse_restore_time, conflicts_with = "backup")]
    pub(crate) at: Option<RestoreTime>,
    /// Let a node stand for an old one [default: the node with its name, or else the emptiest]
    #[arg(long, value_name = "OLD=NEW")]
    pub(crate) node: Vec<String>,
    /// Only show the plan
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) access: BackupAccess,
}

/// Parses a rate into bytes a second. Its unit must tell bits from bytes.
fn parse_rate(text: &str) -> Result<u64, &'static str> {
    if matches!(text, "off" | "0") {
        return Ok(0);
    }
    let text = text.strip_suffix("/s").or_else(|| text.strip_suffix("ps")).unwrap_or(text);
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let scale = |bytes: f64| number.trim().parse::<f64>().ok().map(|number| (number * bytes) as u64);
    let rate = match unit.to_ascii_lowercase().as_str() {
        _ if unit.ends_with('B') => parse_size(text, Dialect::Dunlin),
        "kbit" | "kb" => scale(125.0),
        "mbit" | "mb" => scale(125e3),
        "gbit" | "gb" => scale(125e6),
        _ => None,
    };
    rate.filter(|rate| *rate > 0).ok_or("write a rate such as 5Mbit or 2MB/s, or off")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_read_only_if_its_unit_tells_bits_from_bytes() {
        for text in ["2.5Mbit", "2.5 mbit/s", "2.5Mbps", "2500kb/s"] {
            assert_eq!(parse_rate(text), Ok(312_500), "{text}");
        }
        assert_eq!(parse_rate("2MB/s"), Ok(2 << 20));
        assert_eq!(parse_rate("off"), Ok(0));
        for text in ["", "500", "5M", "-1Mbit", "Mbit"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
