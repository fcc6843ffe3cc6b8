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
                remedy("start that host, or restore a backup and run `dunlin volume home`"),
            IsMoving { volume: VolumeName, to: String } =>
                error("{} is moving to {to}", volume.describe())
                remedy("wait for that, or run `dunlin volume move {volume} --cancel`"),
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
