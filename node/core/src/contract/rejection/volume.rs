//! Rejections with volumes and with the data that a deploy mounts.

use alloc::string::String;

use dunlin_gossip::model::{ServiceKey, VolumeName};

use super::table::Message;
use super::table::rejections;

rejections! {
    /// A request about a volume fails.
    pub enum VolumeRejection {
        /// The volume does not exist.
        "no-such-volume" (NotFound) {
            NoSuchVolume { volume: VolumeName } =>
                error("there is no volume {volume}") remedy("`dunlin volume ls` lists them"),
        }
        /// The name is neither a volume's name nor an absolute path.
        "invalid-volume" (BadRequest) {
            InvalidName { volume: VolumeName } =>
                error("{volume} is not a volume or folder") remedy("write a volume's name, or an absolute path"),
        }
        /// A service uses the volume.
        "volume-in-use" (BadRequest) {
            RemovesUsed { volume: VolumeName, service: ServiceKey } =>
                error("{} is in use by service {service}", volume.describe()) remedy("remove the service first"),
            MovesUsed { volume: VolumeName, service: ServiceKey } =>
                error("{} is in use by service {service}", volume.describe()) remedy("scale the service to 0 first"),
            PurgesUsed { volume: VolumeName } =>
                error("{} still exists", volume.describe()) remedy("remove it first, or delete single points"),
        }
        /// The node that holds the data could not remove it.
        "volume-not-removed" (Unavailable) {
            NotRemoved { volume: VolumeName, error: String } =>
                error("volume {volume} was not removed: {error}")
                remedy("try again, or use --forget to leave its data on the node"),
        }
        /// The volume cannot move to that node, or not now.
        "volume-cannot-move" (BadRequest) {
            CannotMove { volume: VolumeName, why: String } =>
                error("{} cannot move: {why}", volume.describe()) remedy("`dunlin volume ls` shows where it is"),
            HomeIsDown { volume: VolumeName, home: String } =>
                error("{} cannot move, because {home} is down", volume.describe())
                remedy("start that host, or continue with the standby's copy: `dunlin volume promote {volume}`"),
            IsMoving { volume: VolumeName, to: String } =>
                error("{} is moving to {to}", volume.describe())
                remedy("wait for that, or run `dunlin volume move {volume} --cancel`"),
        }
        /// The volume's copy cannot become its data, or not in that way.
        "volume-cannot-promote" (BadRequest) {
            NoCopy { volume: VolumeName } =>
                error("no node that is up has a whole copy of {}", volume.describe())
                remedy("start its home or standby; to go back to a point or a backup instead, stop the services, \
                        run `dunlin volume home NAME NODE` for each volume and folder in it, and restore it"),
            HomeIsUp { volume: VolumeName, home: String, standby: String } =>
                error("{home} is up, and a promotion would lose its last writes")
                remedy("run `dunlin volume move {volume} {standby}`, which loses nothing"),
            NotCopied { volume: VolumeName, missing: VolumeName, standby: String } =>
                error("the services of {volume} also need {}, and {standby} has no copy of it", missing.describe())
                remedy("add `--without {missing}` to start them without its data"),
            CopyIsOld { volume: VolumeName, node: String, seconds: u64 } =>
                error("the newest copy of {volume} that answers is on {node}, and {seconds} s old")
                remedy("wait for a host with later data (see `dunlin volume ls`), or accept the loss with --force"),
            Outvoted { volume: VolumeName, home: String, seconds: u64 } =>
                error("this node reaches no majority, so {home} or another host may be using {volume}")
                remedy("make sure that the other hosts are off, then add --force to take a copy that is {seconds} s old"),
            NotMissing { volume: VolumeName } =>
                error("{volume} is not among the data that the standby lacks") remedy("remove `--without {volume}`"),
        }
        /// No node that is up has a point of history with that id, or several points have it.
        "no-such-point" (NotFound) {
            NoSuchPoint { volume: VolumeName, point: String } =>
                error("'{point}' does not name one point of {}", volume.describe())
                remedy("`dunlin volume history {volume}` lists those of the hosts that are up"),
        }
        /// The volume cannot return to that point of history now.
        "volume-cannot-restore" (BadRequest) {
            CannotRestore { volume: VolumeName, why: String } =>
                error("{} cannot be restored: {why}", volume.describe())
                remedy("`dunlin volume history {volume}` lists its points"),
            RestoresRemoved { volume: VolumeName } =>
                error("{} has been removed", volume.describe())
                remedy("deploy its stack and restore it then, or write it to a folder with --to"),
        }
        /// The request needs a standby with a whole copy, and there is none.
        "volume-copy-unavailable" (Unavailable) {
            CopyUnavailable { volume: VolumeName, why: String } =>
                error("{}: {why}", volume.describe()) remedy("`dunlin volume ls` shows the state of its copy"),
        }
        /// The request would give up data that has a copy, or use data that a move has left behind.
        "volume-has-other-copy" (BadRequest) {
            HasStandby { volume: VolumeName, standby: String } =>
                error("{standby} has a copy of {}", volume.describe())
                remedy("run `dunlin volume promote {volume}`, or first `dunlin volume protect off {volume}`"),
            IsOld { volume: VolumeName, node: String } =>
                error("{node} has only an old copy of {}, from before a move", volume.describe())
                remedy("delete it there, or use it with `dunlin volume home {volume} {node}`"),
        }
        /// The volume has no move that could be cancelled.
        "no-such-move" (NotFound) {
            NotMoving { volume: VolumeName } =>
                error("{} is not moving", volume.describe()) remedy("`dunlin volume ls` lists the moves"),
            HasMoved { volume: VolumeName, to: String } =>
                error("{} is on {to} already", volume.describe()) remedy("move it back once this move has ended"),
        }
        /// Data that the deploy mounts is ambiguous, too large or in use.
        "data-obstacle" (BadRequest) {
            Obstacle { message: Message } => error("{}", message.error) remedy("{}", message.remedy),
        }
    }
}
