//! Requests that an operator sends to the container of an allocation. They go to its driver, and not through a node.

use alloc::string::String;
use alloc::vec::Vec;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The label of a job of `dunlin compose run`. Its value is the name of the service.
pub const RUN_OF_LABEL: &str = "dunlin.run-of";
/// The label of a container that starts only once a client has sent [`Operation::Attach`].
pub const ATTACHED_LABEL: &str = "dunlin.attached";

/// An operation on a container. It has input, output and an exit code, as a command has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Connects to the main process of a container that waits for a client. Disconnecting stops the container.
    Attach,
    /// Sends the signal of this name to the main process.
    Signal(String),
    /// Prints the status of a path as JSON, or `null` if it does not exist.
    Stat(String),
    /// Prints a file or folder as a tar archive.
    Download(String),
    /// Unpacks the tar archive of the input.
    Upload {
        /// The folder to unpack it in.
        folder: String,
        /// True to make the container's user the owner of the files.
        is_for_user: bool,
    },
    /// Prints the container's processes as JSON.
    Processes,
    /// Prints a description of the container's image as JSON.
    Image,
}

impl Operation {
    /// The command of Docker Compose that sends this operation.
    #[must_use]
    pub const fn verb(&self) -> &'static str {
        match self {
            Self::Attach => "run",
            Self::Signal(_) => "kill",
            Self::Stat(_) | Self::Download(_) | Self::Upload { .. } => "cp",
            Self::Processes => "top",
            Self::Image => "images",
        }
    }
}

/// The output of [`Operation::Stat`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PathStatus {
    /// The kind of the path itself.
    pub kind: PathKind,
    /// For a symbolic link, the absolute path to which it leads in the end.
    pub link_target: Option<String>,
}

/// The kind of a path in a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathKind {
    /// A directory.
    Folder,
    /// A file, a link or a device.
    Other,
}

/// The output of [`Operation::Processes`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProcessList {
    /// The headings of the columns, as `ps` prints them.
    pub titles: Vec<String>,
    /// One row for each process.
    pub processes: Vec<Vec<String>>,
}

/// The output of [`Operation::Image`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ContainerImage {
    /// The id that the engine gives it.
    pub id: String,
    /// Its operating system and architecture, as in `linux/amd64`.
    pub platform: String,
    /// Its unpacked size.
    pub bytes: u64,
}
