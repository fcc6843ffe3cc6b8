//! The inputs and outputs of a node: one closed enum each way, and the types that they carry.
//!
//! The agent and the simulator drive a node through exactly these types.

mod codes;
mod copies;
mod driver;
pub mod edits;
mod event;
mod implicit;
mod input;
pub mod limits;
mod move_in;
mod moves;
mod notify;
mod operation;
mod output;
pub mod paths;
mod problem_reason;
mod rejection;
mod request;
pub mod secrets;
pub mod settings;
mod wait;

pub use copies::{
    Comparison, CopyAtRest, CopyCommand, CopyReport, FeedOutcome, GrantHorizon, OldDataOutcome, OldDataStep,
    Preparation, Readiness, SetAsidePoint, StuckCopy,
};
pub use driver::{
    AddressReport, Adopted, ContainerFacts, ContainerNames, ContainerReuse, DriverCommand, DriverEvent,
    EXEC_START_PATIENCE, Exit, FETCH_PATIENCE, FetchOutcome, HostReport, ImageCheck, ProbeOutcome, ProbeRequest,
    RoutedPort, StartFailure, StartSpec, StoppedContainer,
};
pub(crate) use event::outcome_text;
pub use event::{
    AllocationEvent, ClaimEvent, DesiredEvent, Event, EventKind, EventReason, MemberEvent, NetworkEvent, NodeEvent,
    RefusalEvent, TrustEvent,
};
pub use implicit::{DataOrigin, ImplicitMounts, PathRole, WrittenData, WrittenPath};
pub use input::{CurrentRecord, FloatingReport, Input, LoadSample, NodeConfig, PathReport, RouteReport};
pub use move_in::MoveIn;
pub use moves::{MoveCommand, MoveFailure, MoveOutcome, MoveReport, MoveStep, SealedCut, Transfer};
pub use notify::{Delivery, DeliveryError, NotifyCommand, NotifyReport, Reach, Sighting};
pub use operation::{ATTACHED_LABEL, ContainerImage, Operation, PathKind, PathStatus, ProcessList, RUN_OF_LABEL};
pub use output::{Output, Outputs};
pub use problem_reason::{ProblemReason, Severity};
pub use rejection::{
    AccessRejection, AddressRejection, AgentRejection, BackupRejection, ImageRejection, Message, NetworkRejection,
    NodeRejection, NotifyRejection, RegistryRejection, Rejection, RejectionCode, RejectionKind, RequestRejection,
    RouteRejection, SecretRejection, ServiceRejection, StackRejection, TokenRejection, VolumeRejection,
};
pub use request::{
    Ack, Admission, DeployOptions, OrderEdit, Power, Promotion, Reply, Request, RequestId, RolloutOrder, SealedEdit,
    StackRollback, UNNAMED_RUN, Written,
};
pub use wait::{WaitCode, WaitReason};
