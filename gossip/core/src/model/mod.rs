//! The words of the design as plain data: what a cluster should run, what it runs, and who is in it.
//!
//! No behaviour beyond validation and ordering. These types are what records carry as payload (through
//! [`codec`](crate::wire::codec)), so a change of any of them is a change of format: golden bytes guard them.
//! `docs/src/design/versions.md` says how to add a field.

mod allocation;
mod container;
mod cron;
mod dependency;
mod device;
mod engine;
mod job;
mod listening;
mod name;
mod naming;
mod network;
mod node;
mod orders;
mod origin;
mod peer;
mod placing;
mod ports;
mod registry;
mod resources;
mod rollout;
mod roster;
mod service;
mod shipment;
mod volume;
mod voters;
mod wave;

pub use allocation::{AllocId, Allocation, Endpoint, Epoch, Phase, PublishedPort, Reach, Refusal, RefusalReason};
pub use container::{ContainerFile, ContainerOption, Content, HostDevice, Logging, Ulimit};
pub use cron::{Calendar, Cron, Missed, Overlap, ZoneName};
pub use dependency::{Dependency, Until};
pub use device::{
    DeviceGroup, DeviceHold, DeviceRequest, Further, Held, MAX_DEVICES, Relieved, Supply, WHOLE, device_kind,
};
pub use engine::{BlockIo, CpuScheduling, EngineDevices, Hook};
pub use job::{Finish, Job, ServiceKind};
pub use listening::{HostAddresses, HostIps, PortHolder};
pub use name::{Asker, NameError, NodeName, ReplicaKey, ServiceKey, ServiceName, Slot, StackName};
pub use naming::Naming;
pub use network::{
    AddressClaim, Attachment, EndpointMode, NetworkName, NetworkRef, NodeNetwork, PoolChoice, ServiceNetworks,
    SubnetClaim, TunnelInfo, TunnelKind,
};
pub use node::{CertificateInfo, DriverKind, Flaps, NodeHeader, Platform};
pub use orders::{Drain, NodeOrders, Taint, TaintEffect, Toleration};
pub use origin::Origin;
pub use peer::{Peer, Shared, VolumesFrom};
pub use placing::{Affinity, Placing, Preemptible, Skew, Strategy};
pub use ports::PortRange;
pub use registry::RegistryLogin;
pub use resources::Resources;
pub use rollout::{
    Canary, Failure, FailureAction, MAX_KEPT, Promotion, Rollout, RolloutPolicy, UpdateOrder, UpdatePolicy,
};
pub use roster::{Removal, RemovalKind, RosterEntry, Token, TokenId};
pub use service::{
    Constraint, ConstraintOp, Exec, HealthCheck, Image, Mode, PortSpec, Prefer, Probe, Protocol, RestartCondition,
    RestartPolicy, RevisionId, Service, ServiceSpec, StackManifest, StopPolicy, Workload,
};
pub use shipment::{EntryKind, FileBytes, FileTree, Purpose, Shipment, TreeEntry};
pub use volume::{Home, HostPath, Mount, MountSource, Volume, VolumeName};
pub use voters::{Accepted, Ballot, MAX_VOTERS, Promised, VoterList};
pub use wave::{Outcome, Share, Verdict, Wave, Waves};
