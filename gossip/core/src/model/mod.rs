//! The domain model as plain data: what a cluster should run, what it does run, and which nodes belong to it.
//!
//! These types have no behaviour beyond validation and ordering. Records carry them as payloads (through
//! [`codec`](crate::wire::codec)), so changing one changes the format. Golden-bytes tests guard them.
//! `docs/src/design/versions.md` explains how to add a field.

mod access;
mod agent_fault;
mod allocation;
mod autoscale;
mod backup;
mod container;
mod cron;
mod data_group;
mod data_move;
mod dependency;
mod device;
mod engine;
mod exposure;
mod host_fault;
mod http;
mod ingress;
mod job;
mod lineage;
mod listening;
mod name;
mod naming;
mod network;
mod node;
mod notify;
mod orders;
mod origin;
mod original;
mod peer;
mod placing;
mod point;
mod ports;
mod provenance;
mod public_zone;
mod registry;
mod resources;
mod rollout;
mod roster;
mod sealed;
mod service;
mod shipment;
mod short_text;
mod startup;
mod stopped;
mod succession;
mod update;
mod volume;
mod voters;
mod wave;

pub use access::{AccessSettings, AuditEntry, Channel, Grant, Role, User};
pub use agent_fault::{AgentFault, FaultKind};
pub use allocation::{
    AllocId, Allocation, Endpoint, Epoch, ExitKind, LastExit, Phase, PublishedPort, Reach, Refusal, RefusalReason,
};
pub use autoscale::{Autoscale, Metric, SizeDecision, Sizing};
pub use backup::{BackupStatus, BackupTarget, Retention, StoredPoint, TargetLock};
pub use container::{ContainerFile, ContainerOption, Content, FileContent, HostDevice, Logging, Ulimit};
pub use cron::{Calendar, Cron, MissedPolicy, Overlap, ZoneName};
pub use data_group::{
    ChangedFiles, Concern, CopyState, CutId, DataGroup, Fate, FormerStandbys, GroupId, OldData, OldDataId, Overrun,
    Protection, ProtectionLevel, Receipt,
};
pub use data_move::{MoveId, MoveKind, MoveOrder, MoveState, MovedData};
pub use dependency::{Dependency, StartCondition};
pub use device::{
    DeviceGroup, DeviceHold, DeviceRequest, ExtraCapacity, ExtraReservation, ExtraResources, MAX_DEVICES,
    RebalanceSource, WHOLE_DEVICE, device_kind,
};
pub use engine::{BlockIo, CpuScheduling, EngineDevices, Hook};
pub use exposure::{Exposure, PublicAddresses, Visit, VisitFault};
pub use host_fault::{HostFault, HostFaults};
pub use http::{
    CertificateOrder, Credential, CredentialPurpose, FailingRoutes, Issuer, OpenOrder, OrderFailure, OrderFault,
    RouteFault, RoutePorts, RouteSettings, SiteCertificate,
};
pub use ingress::{
    ClusterPort, DockerView, FirstHosts, FloatingAddress, FloatingStatus, ForwardedPort, InterfaceAddress, NodeIngress,
    Port, PortOpening, PublishScope, TakenPort, is_public, is_shared,
};
pub use job::{Job, ServiceKind, SlotResult};
pub use lineage::{BranchId, Lineage, Lineages, Mark};
pub use listening::{HostAddresses, HostIps, PortHolder};
pub use name::{NameError, NodeName, ReplicaKey, Requester, ServiceKey, ServiceName, Slot, StackName};
pub use naming::DnsPolicy;
pub use network::{
    AddressClaim, Attachment, EndpointMode, NetworkFaults, NetworkName, NetworkRef, NodeNetwork, PoolChoice,
    ServiceNetworks, SubnetClaim, TunnelInfo, TunnelKind,
};
pub use node::{CertificateInfo, DriverKind, Flaps, NodeHeader, Platform};
pub use notify::{Incident, NotifyFailure, NotifyFormat, NotifyStatus, NotifyTarget, ProblemSummary};
pub use orders::{Drain, NodeOrders, Taint, TaintEffect, Toleration};
pub use origin::Origin;
pub use original::{MountAccess, Original, OriginalContent, OriginalUse};
pub use peer::{Peer, SharedPart, VolumesFrom};
pub use placing::{Affinity, PlacementRules, Preemptible, Skew, Strategy};
pub use point::{Point, PointId, PointKind, PointMarks, UnfinishedDeletion};
pub use ports::PortRange;
pub use provenance::Provenance;
pub use public_zone::PublicZone;
pub use registry::RegistryLogin;
pub use resources::Resources;
pub use rollout::{
    Canary, Failure, FailureAction, MAX_KEPT_REVISIONS, Promotion, Rollout, RolloutPolicy, UpdateOrder, UpdatePolicy,
};
pub use roster::{Removal, RemovalKind, RosterEntry, Token, TokenId};
pub use sealed::{Sealed, StoredSecret};
pub use service::{
    CheckOverrides, Constraint, ConstraintOp, Exec, HealthCheck, Image, Mode, PortSpec, Prefer, Probe, Protocol,
    RestartCondition, RestartPolicy, RevisionId, Service, ServiceSpec, StackManifest, StopPolicy, Workload,
};
pub use shipment::{EntryKind, FileBytes, FileTree, Purpose, Shipment, TreeEntry};
pub use startup::{FirstStart, FirstStartFailure, ImageHealth, ImagePull, PullStage};
pub use stopped::Stopped;
pub use succession::{Arming, Succession, Term};
pub use update::{DataRollback, FormerService, MAX_UPDATES, PointState, RollbackState, StackUpdate, UpdateId};
pub use volume::{
    DataOwner, FolderOwner, Home, HostPath, HostPathFacts, ImplicitData, Mount, MountFindings, MountSource, Volume,
    VolumeName,
};
pub use voters::{Accepted, Ballot, MAX_VOTERS, Promised, VoterList};
pub use wave::{Outcome, Verdict, Wave, WaveSize, Waves};
