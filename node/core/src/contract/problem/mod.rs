//! Problems: why a request fails, and what to do about it.
//!
//! Each subject has one file here. To add a problem, add a row to the table of its subject, under an existing code if
//! one fits. Code that reacts to a problem matches on the variant or its kind and never on the text.

mod agent;
mod image;
mod network;
mod node;
mod registry;
mod request;
mod service;
mod stack;
mod table;
mod token;
mod volume;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::Reply;

pub use agent::AgentProblem;
pub use image::ImageProblem;
pub use network::NetworkProblem;
pub use node::NodeProblem;
pub use registry::RegistryProblem;
pub use request::RequestProblem;
pub use service::ServiceProblem;
pub use stack::StackProblem;
pub use table::{Message, ProblemCode, ProblemKind};
pub use token::TokenProblem;
pub use volume::VolumeProblem;

/// Declares [`Problem`] with one variant for each subject, and forwards its methods to the enum of that subject.
macro_rules! problem_subjects {
    ($($(#[$doc:meta])+ $variant:ident($type:ty),)+) => {
        /// Why a request fails. It displays as `error; remedy`.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Problem {
            $($(#[$doc])+ $variant($type),)+
            /// All errors that a check found, one line each. The first gives the code and the last the remedy.
            Several(Vec<Problem>),
        }

        impl Problem {
            /// The codes of each subject.
            pub const CODES: &[&[ProblemCode]] = &[$(<$type>::CODES),+];

            fn entry(&self) -> ProblemCode {
                match self {
                    $(Self::$variant(problem) => problem.entry(),)+
                    Self::Several(all) => all.first().map_or(StackProblem::CODES[0], Self::entry),
                }
            }

            /// The texts for people.
            #[must_use]
            pub fn message(&self) -> Message {
                match self {
                    $(Self::$variant(problem) => problem.message(),)+
                    Self::Several(all) => join_lines(all),
                }
            }
        }

        $(impl From<$type> for Problem {
            fn from(problem: $type) -> Self {
                Self::$variant(problem)
            }
        }

        impl From<$type> for Reply {
            fn from(problem: $type) -> Self {
                Self::Problem(problem.into())
            }
        })+
    };
}

problem_subjects! {
    /// The request is malformed or ambiguous.
    Request(RequestProblem),
    /// The agent cannot serve the request now.
    Agent(AgentProblem),
    /// A stack cannot be deployed or removed.
    Stack(StackProblem),
    /// A service, its rollout or one of its replicas.
    Service(ServiceProblem),
    /// A node, its orders or the voters.
    Node(NodeProblem),
    /// A join token.
    Token(TokenProblem),
    /// A login at an image registry.
    Registry(RegistryProblem),
    /// A volume.
    Volume(VolumeProblem),
    /// The service network.
    Network(NetworkProblem),
    /// An image in the nodes' stores.
    Image(ImageProblem),
}

impl Problem {
    /// The kind, which decides the HTTP status and the exit code.
    #[must_use]
    pub fn kind(&self) -> ProblemKind {
        self.entry().kind
    }

    /// The stable code, which JSON shows as `reason`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.entry().code
    }

    /// Turns the errors that a check found into its result.
    ///
    /// # Errors
    ///
    /// There is at least one error.
    pub fn check(errors: impl IntoIterator<Item = impl Into<Self>>) -> Result<(), Self> {
        let errors: Vec<Self> = errors.into_iter().map(Into::into).collect();
        if errors.is_empty() { Ok(()) } else { Err(Self::Several(errors)) }
    }
}

fn join_lines(all: &[Problem]) -> Message {
    let Some((last, others)) = all.split_last() else { return Message::default() };
    let Message { error, remedy } = last.message();
    let lines: Vec<String> = others.iter().map(ToString::to_string).chain([error]).collect();
    Message { error: lines.join("\n"), remedy }
}

impl From<Problem> for Reply {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

impl core::error::Error for Problem {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn semicolon_in_the_input_does_not_move_the_remedy() {
        let problem = Problem::from(RequestProblem::NotANumber { key: "tail".into(), text: "1; 2".into() });
        assert_eq!(problem.message(), Message { error: "tail=1; 2 is not a number".into(), remedy: String::new() });
    }

    #[test]
    fn several_errors_have_the_first_code_and_the_last_remedy() {
        let errors = [TokenProblem::NoUses, TokenProblem::WrongSecret];
        let problem = Problem::check(errors).expect_err("two errors");
        assert_eq!(problem.code(), "invalid-token-request");
        assert_eq!(problem.kind(), ProblemKind::BadRequest);
        let Message { error, remedy } = problem.message();
        assert_eq!(error, "a token with 0 uses admits no node; give at least 1\nthe token's secret is wrong");
        assert_eq!(remedy, "copy the whole token");
    }
}
