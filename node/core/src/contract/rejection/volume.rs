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
        /// Data that the deploy mounts is ambiguous, too large or in use.
        "data-obstacle" (BadRequest) {
            Obstacle { message: Message } => error("{}", message.error) remedy("{}", message.remedy),
        }
    }
}
