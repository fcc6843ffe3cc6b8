//! Rejections with backups and their targets.

use alloc::string::String;

use dunlin_gossip::limits::MAX_NAME;

use super::table::rejections;
use crate::contract::limits::{MAX_BACKUP_TARGETS, MIN_BACKUP_KEY};

rejections! {
    /// A backup cannot be set up, made, read or restored.
    pub enum BackupRejection {
        /// The location, the name or a setting of a backup target is invalid.
        "invalid-backup-target" (BadRequest) {
            InvalidLocation =>
                error("the target is neither a bucket nor a folder")
                remedy("write s3://BUCKET/PATH, s3:https://HOST/BUCKET/PATH, or an absolute path"),
            InvalidName => error("a target's name must have 1 to {} lower-case letters, digits and dashes", MAX_NAME),
            InvalidSchedule { what: String, remedy: String } =>
                error("the schedule is invalid: {what}") remedy("{remedy}"),
            KeepsNothing => error("these numbers would keep no backup") remedy("give --keep-last 1 at least"),
            NodeOfBucket => error("--on names the host of a folder, and the target is a bucket"),
            InsideData { volume: String } =>
                error("the folder overlaps {volume}, which would be backed up into itself")
                remedy("choose a folder on another disk"),
            NoCredentials =>
                error("the bucket needs credentials")
                remedy("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for this command; sudo needs -E"),
            NoKey => error("the backups need their key") remedy("give --key-file FILE, or set DUNLIN_BACKUP_KEY"),
            ShortKey =>
                error("the key of a new target needs {} characters", MIN_BACKUP_KEY)
                remedy("give no key, and dunlin makes one"),
        }
        /// Another backup target has the name or the location.
        "backup-target-exists" (BadRequest) {
            NameTaken { name: String } =>
                error("there is another backup target called {name}")
                remedy("give --name, or first run: dunlin backup rm {name}"),
            LocationTaken { name: String } => error("the target {name} has this location") remedy("omit --name"),
        }
        /// The cluster has as many backup targets as it may have.
        "too-many-backup-targets" (TooMany) {
            TooMany => error("a cluster may have {} backup targets", MAX_BACKUP_TARGETS)
                remedy("dunlin backup rm NAME"),
        }
        /// There is no such backup target, or no such backup at a target.
        "no-such-backup" (NotFound) {
            NoSuchTarget { name: String } => error("there is no backup target {name}") remedy("dunlin backup ls"),
            NoSuchBackup { what: String } => error("{what}") remedy("`dunlin backup ls TARGET` lists the backups"),
        }
        /// The restore does not fit this cluster.
        "cannot-restore-backup" (BadRequest) {
            UnknownNode { name: String, known: String } =>
                error("the backup has no node {name}") remedy("it has {known}"),
            UnfitNode { name: String } =>
                error("{name} is no live node with a container engine and this version") remedy("dunlin nodes"),
            InvalidScope =>
                error("--to needs one volume, and --with-group one that the cluster has")
                remedy("--stack restores all data of a stack that is gone"),
            HomeIsDown { volume: String, node: String } =>
                error("{volume} is on {node}, which is down")
                remedy("promote its standby; if that is lost too, first run `dunlin volume home {volume} NODE`"),
            Overlap { inner: String, outer: String } =>
                error("{inner} and {outer} were on two nodes, and would overlap on one") remedy("give --node OLD=NEW"),
            SeveralClusters { newest: String } =>
                error("several clusters have backups at the target; their newest are {newest}")
                remedy("choose one with --backup ID; `dunlin backup ls TARGET` describes them"),
            OtherCluster { newest: String } =>
                error("this cluster has no such backup, but another cluster has: {newest}")
                remedy("take it with --backup ID; `dunlin backup ls TARGET` describes it"),
            NoEngine => error("no live node has a container engine for the data") remedy("dunlin doctor"),
            NotAdded =>
                error("data in use can be replaced only from a target of this cluster")
                remedy("first run `dunlin backup add TARGET --key-file FILE`, or give --to FOLDER"),
            Exists { what: String } => error("{what} was created during the restore, and stays as it is"),
            Restoring =>
                error("another restore is running on this node") remedy("wait for its end, and run this again"),
        }
        /// A backup target fails, has another key or is damaged, or a node cannot do its part.
        "backup-unavailable" (Unavailable) {
            Failed { why: String } => error("{why}"),
        }
    }
}
