//! The layout of a workload, in bytes and in JSON.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::{ContainerOption, Exec, Image, Workload};

/// Workloads with a user or with container options have their own variants. A build that does not know them cannot read
/// the specification and does not run it. If it skipped these fields instead, it would run the workload as root.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Workload")]
enum Layout<'a> {
    Exec {
        argv: Cow<'a, [String]>,
        working_dir: Option<Cow<'a, str>>,
    },
    Docker {
        image: Cow<'a, str>,
        entrypoint: Option<Cow<'a, [String]>>,
        command: Option<Cow<'a, [String]>>,
        working_dir: Option<Cow<'a, str>>,
    },
    ExecAs {
        argv: Cow<'a, [String]>,
        working_dir: Option<Cow<'a, str>>,
        user: Cow<'a, str>,
    },
    DockerWith {
        image: Cow<'a, str>,
        entrypoint: Option<Cow<'a, [String]>>,
        command: Option<Cow<'a, [String]>>,
        working_dir: Option<Cow<'a, str>>,
        options: Cow<'a, [ContainerOption]>,
    },
}

impl Serialize for Workload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let layout = match self {
            Self::Exec(Exec { argv, working_dir, user }) => {
                let argv = argv.into();
                let working_dir = working_dir.as_ref().map(Cow::from);
                match user {
                    None => Layout::Exec { argv, working_dir },
                    Some(user) => Layout::ExecAs { argv, working_dir, user: user.into() },
                }
            }
            Self::Docker(Image { image, entrypoint, command, working_dir, options }) => {
                let image = image.into();
                let working_dir = working_dir.as_ref().map(Cow::from);
                let entrypoint = entrypoint.as_ref().map(Cow::from);
                let command = command.as_ref().map(Cow::from);
                if options.is_empty() {
                    Layout::Docker { image, entrypoint, command, working_dir }
                } else {
                    Layout::DockerWith { image, entrypoint, command, working_dir, options: options.into() }
                }
            }
        };
        layout.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Workload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        type Text<'a> = Cow<'a, str>;
        type Words<'a> = Cow<'a, [String]>;
        let exec = |argv: Words<'_>, working_dir: Option<Text<'_>>, user| {
            Self::Exec(Exec { argv: argv.into_owned(), working_dir: working_dir.map(Cow::into_owned), user })
        };
        let docker = |image: Text<'_>, words: [Option<Words<'_>>; 2], working_dir: Option<Text<'_>>, options| {
            let [entrypoint, command] = words.map(|words| words.map(Cow::into_owned));
            let image = image.into_owned();
            let working_dir = working_dir.map(Cow::into_owned);
            Self::Docker(Image { image, entrypoint, command, working_dir, options })
        };
        Ok(match Layout::deserialize(deserializer)? {
            Layout::Exec { argv, working_dir } => exec(argv, working_dir, None),
            Layout::ExecAs { argv, working_dir, user } => exec(argv, working_dir, Some(user.into_owned())),
            Layout::Docker { image, entrypoint, command, working_dir } => {
                docker(image, [entrypoint, command], working_dir, Vec::new())
            }
            Layout::DockerWith { image, entrypoint, command, working_dir, options } => {
                docker(image, [entrypoint, command], working_dir, options.into_owned())
            }
        })
    }
}
