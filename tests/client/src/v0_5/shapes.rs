//! The public items of dunlin at 14a281bd, as `tests/client/freeze` printed them. Never edit this file.
//!
//! If it fails to compile, undo your change of that item. docs/src/design/changing.md shows how to add a field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::hash::Hash;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

item! { dunlin_api::AccessBody;
    has!(struct { on: bool, port: Option<u16>, name: Option<String>, new_key: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AccessStatus;
    has!(struct { on: bool, page: Option<String>, pin: Option<String>, faults: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Ack;
    has!(alias dunlin_core::contract::Ack);
    has!(enum { Default, Nodes(u32), All });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::AcmeBody;
    has!(struct { directory: String, email: Option<String>, root: Option<String>, binding: Option<(String, dunlin_api::Password)> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AddAddress;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::AddressBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::AddBackupTarget;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::BackupTargetBody, Response = dunlin_api::AddedBackupTarget>);
}
item! { dunlin_api::AddBody;
    has!(struct { stack: String, name: String, specification: dunlin_gossip::model::Service, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AddCertificate;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::CertificateBody, Response = dunlin_api::AddedCertificate>);
}
item! { dunlin_api::AddLimitedBackupTarget;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::LimitedBackupTargetBody, Response = dunlin_api::AddedBackupTarget>);
}
item! { dunlin_api::AddLogin;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::LoginBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::AddNotifyTarget;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NotifyBody, Response = dunlin_api::AddedTarget>);
}
item! { dunlin_api::AddPublicZone;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::PublicZoneBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::AddService;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::AddBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::AddUser;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::UserBody, Response = dunlin_api::NewUser>);
}
item! { dunlin_api::AddZone;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::ZoneBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::AddedBackupTarget;
    has!(struct { target: dunlin_api::BackupTargetRow, key: Option<dunlin_api::Password>, written: dunlin_api::WrittenBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AddedCertificate;
    has!(struct { names: Vec<String>, written: dunlin_api::WrittenBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AddedTarget;
    has!(struct { name: String, format: String, written: dunlin_api::WrittenBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AddressBody;
    has!(struct { address: String, routed: bool, hook: Option<String>, constraints: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AddressMove;
    has!(alias dunlin_core::query::ask::AddressMove);
    has!(struct { address: String, from: String, candidates: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::AddressPortRow;
    has!(alias dunlin_core::query::AddressPortRow);
    has!(struct { port: String, service: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::AddressRow;
    has!(alias dunlin_core::query::AddressRow);
    has!(struct { address: String, state: String, detail: String, owners: Vec<String>, mine: bool, next: Vec<String>, candidates: usize, routed: bool, hook: Option<String>, constraints: Vec<String>, ports: Vec<dunlin_api::AddressPortRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(const This::HOOK_RUNNING: &str);
    has!(fn This::is_hook_running(&This) -> bool);
}
item! { dunlin_api::Admitted;
    has!(struct { id: String, name: String, token: String, at_ms: u64, state: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Aftermath;
    has!(struct { admitted: Vec<dunlin_api::Admitted>, tokens_revoked: Vec<String>, authority: dunlin_api::Rotation });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::AllocationRow;
    has!(alias dunlin_core::query::AllocationRow);
    has!(struct { id: String, replica: String, service: String, node: String, node_id: String, phase: String, ready: bool, revision: String, image: Option<String>, epoch: u64, endpoint: Vec<String>, network_address: Option<String>, closed_addresses: Vec<String>, cpu_reserved_milli: u64, memory_reserved_bytes: u64, learnt: bool, restarts: u32, last_exit: Option<dunlin_api::ExitRow>, cannot_move: bool, update_refused: bool, since_ms: u64, ended_ms: Option<u64>, exit_code: Option<i32>, reason: Option<String>, detail: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::has_ended(&This) -> bool);
    has!(fn This::is_lost(&This) -> bool);
    has!(fn This::is_running(&This) -> bool);
    has!(fn This::is_starting(&This) -> bool);
    has!(fn This::is_waiting(&This) -> bool);
}
item! { dunlin_api::AnonymousMount;
    has!(struct { service: String, slot: u32, target: String } ..);
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(const fn This::new(String, u32, String) -> This);
}
item! { dunlin_api::AppointVoters;
    has!(struct { lost_are_off: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::Audience;
    has!(enum { Readers, ReadersByRow, ReadersOfAll, Deployers, Admins });
    has!(traits Clone + Copy + Debug + Eq + PartialEq + Send + Sync);
    has!(const fn This::role(This) -> dunlin_api::Role);
}
item! { dunlin_api::AuditRow;
    has!(struct { at_ms: u64, user: String, via: String, from: Option<String>, node: String, action: String, subject: String, error: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupCheck;
    has!(struct { backups: usize, read_bytes: u64, stored_bytes: u64, damage: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupData;
    has!(struct { volumes: Vec<String>, at_ms: u64, bytes: u64, repository: String, snapshot: String, node: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupLocation;
    has!(struct { target: String, node: Option<String>, key: Option<dunlin_api::Password>, region: Option<String>, credentials: Option<(String, dunlin_api::Password)> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupRestore;
    has!(struct { backup: dunlin_api::BackupRow, nodes: BTreeMap<String, String>, settings: Vec<String>, images: Vec<String>, data: Vec<dunlin_api::BackupData>, stacks: Vec<String>, notes: Vec<String>, errors: Vec<String>, order: Option<dunlin_api::WrittenBody> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupRow;
    has!(struct { id: String, at_ms: Option<u64>, cluster: String, stacks: Vec<String>, data: Vec<dunlin_api::BackupData>, faults: Vec<String>, left_out: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupRun;
    has!(struct { backup: dunlin_api::BackupRow, added_bytes: u64, check: Option<dunlin_api::BackupCheck> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupTargetBody;
    has!(struct { location: dunlin_api::BackupLocation, name: Option<String>, schedule: Option<String>, timezone: Option<String>, keep_last: Option<u16>, keep_hourly: Option<u16>, keep_daily: Option<u16>, keep_weekly: Option<u16>, keep_monthly: Option<u16> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BackupTargetRow;
    has!(alias dunlin_core::query::BackupTargetRow);
    has!(struct { name: String, location: String, node: Option<String>, schedule: String, timezone: String, keep: String, upload_limit: u64, last_ms: Option<u64>, next_ms: Option<u64>, stored_bytes: u64, state: String, problems: Vec<String>, left_out: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::BackupTransfer;
    has!(struct { node: String, target: String, sent_bytes: u64, received_bytes: u64, pending_bytes: u64, stalled_ms: u64, error: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BinaryFile;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::BinarySecretBody;
    has!(struct { key: dunlin_api::SecretKey, value: dunlin_api::FileBytes, replace: bool, stacks: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::BinaryStatus;
    has!(struct { digest: String, path: String, refusal: Option<String>, busy: bool, up: bool, has_peers: bool, last_failure: Option<String>, run: Option<dunlin_api::RunHolder> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::CancelMove;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::CandidateRow;
    has!(alias dunlin_core::query::ask::CandidateRow);
    has!(struct { node: String, node_id: String, place: Option<usize>, rank: Option<u64>, score: Option<dunlin_core::query::ModelObject>, refused: Option<String>, cpu_left_milli: u64, memory_left_bytes: u64, devices_left: Vec<u32>, here: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::CertificateBody;
    has!(struct { chain: dunlin_api::Password, key: dunlin_api::Password });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::CertificateRow;
    has!(alias dunlin_core::query::CertificateRow);
    has!(struct { name: String, used_by: Vec<String>, method: String, directory: Option<String>, state: String, expires_ms: Option<u64>, next_order_ms: Option<u64>, node: Option<String>, detail: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Change;
    has!(alias dunlin_core::query::ask::Change);
    has!(enum { Lose(String), Drain(String), Add { like: String, count: u32 }, Label { node: String, label: String, value: String } });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ChangeStream;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::ChangedService;
    has!(alias dunlin_core::history::ChangedService);
    has!(struct { service: String, fields: Vec<String>, from: String, deployed: Option<dunlin_api::Deployment> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::CheckBackups;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::BackupLocation, Response = dunlin_api::BackupCheck>);
}
item! { dunlin_api::CheckCopy;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::Checked>);
}
item! { dunlin_api::CheckImage;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::LocalImageBody, Response = dunlin_api::PushAdvice>);
}
item! { dunlin_api::CheckRow;
    has!(struct { check: String, verdict: dunlin_api::Verdict, seen: String, remedy: String });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Checked;
    has!(struct { volumes: Vec<String>, standby: String, difference: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Client;
    // generic: This
}
item! { dunlin_api::Closer;
    has!(struct {  } ..);
    has!(traits Debug + Send + Sync);
    has!(fn This::close(&This) -> ());
}
item! { dunlin_api::ClusterExport;
    has!(alias dunlin_core::query::ClusterExport);
    has!(struct { nodes: Vec<dunlin_api::ExportedNode>, services: Vec<dunlin_api::ExportedService> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ConflictRow;
    has!(alias dunlin_core::query::ConflictRow);
    has!(struct { what: String, kind: String, versions: Vec<dunlin_api::VersionRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::CopyFigures;
    has!(alias dunlin_core::query::ask::CopyFigures);
    has!(struct { behind_ms: u64, checked_ago_ms: u64, history_ms: Option<u64>, bytes: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::CreateToken;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::TokenBody, Response = dunlin_api::NewToken>);
}
item! { dunlin_api::DataChange;
    has!(alias dunlin_core::query::ask::DataChange);
    has!(struct { volumes: Vec<String>, action: String, home: String, other: String, why: String, without: Vec<String>, is_behind: bool, wants_failover: bool, copy: Option<dunlin_api::CopyFigures> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(const This::CUT_OFF: &str);
    has!(const This::LOSE: &str);
    has!(const This::MOVE: &str);
    has!(const This::PROMOTE: &str);
    has!(const This::STOP: &str);
    has!(const This::TAKE_OVER: &str);
    has!(const This::UNPROTECT: &str);
}
item! { dunlin_api::DataRow;
    has!(alias dunlin_core::query::DataRow);
    has!(struct { volume: String, node: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::DeleteBackup;
    has!(struct { id: String, backup: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = String>);
}
item! { dunlin_api::DeletePoints;
    has!(struct { id: String, point: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::History>);
}
item! { dunlin_api::DeployBody;
    has!(struct { stack: String, services: BTreeMap<dunlin_gossip::model::ServiceName, dunlin_gossip::model::Service>, paths: BTreeMap<String, dunlin_core::contract::paths::LocalPath>, waves: Option<dunlin_gossip::model::Waves>, policies: BTreeMap<dunlin_gossip::model::ServiceName, dunlin_gossip::model::RolloutPolicy>, pulls: BTreeMap<dunlin_gossip::model::ServiceName, dunlin_api::PullPolicy>, reused_builds: BTreeSet<dunlin_gossip::model::ServiceName>, externals: Vec<dunlin_api::ExternalUse>, options: dunlin_api::DeployOptions, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::DeployOptions;
    has!(alias dunlin_core::contract::DeployOptions);
    has!(struct { folder: Option<String>, replace: bool, keep_replicas: BTreeSet<dunlin_gossip::model::ServiceName>, switch_data: BTreeSet<dunlin_gossip::model::VolumeName>, protect: BTreeMap<dunlin_gossip::model::VolumeName, dunlin_gossip::model::ProtectionLevel>, externals: Option<Vec<dunlin_api::ExternalUse>>, keep_others: bool, restored_stops: Option<BTreeSet<dunlin_gossip::model::ServiceName>> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    // generic: This::keep_counts
}
item! { dunlin_api::DeployServices;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::DeployServicesBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::DeployServicesBody;
    has!(struct { only: BTreeSet<dunlin_gossip::model::ServiceName>, project: dunlin_api::DeployBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::DeployStack;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::DeployBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::Deployment;
    has!(alias dunlin_core::history::Deployment);
    has!(struct { at_ms: u64, author: String, node: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::DropBody;
    has!(struct { service: String, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Effect;
    has!(enum { Read, Transient, Write(&'static str) });
    has!(traits Clone + Copy + Debug + Eq + PartialEq + Send + Sync);
}
item! { dunlin_api::Endpoint;
    // generic: This
}
item! { dunlin_api::Error;
    has!(enum { Connect { socket: std::path::PathBuf, source: std::io::Error }, Lost { agent: String, loss: dunlin_api::Loss, effect: dunlin_api::Effect }, Refused(dunlin_api::ErrorBody), Unreadable { request: String, source: serde_json::Error }, Body(std::io::Error) });
    has!(traits Debug + Display + Send + Sync + std::error::Error);
}
item! { dunlin_api::ErrorBody;
    has!(struct { error: String, kind: String, reason: Option<String>, remedy: String });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(fn This::kind(&This) -> Option<dunlin_core::contract::RejectionKind>);
}
item! { dunlin_api::EventRow;
    has!(struct { at: u64, level: String, kind: String, node: Option<String>, service: Option<String>, replica: Option<String>, state: Option<String>, phase: Option<String>, reason: Option<String>, text: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::level(&This) -> Option<dunlin_gossip::contract::NoticeLevel>);
    has!(fn This::new(&dunlin_core::contract::Event, Option<String>) -> This);
}
item! { dunlin_api::Events;
    has!(struct(Vec<dunlin_api::EventRow>));
    has!(traits Clone + Debug + DeserializeOwned + Send + Sync);
}
item! { dunlin_api::ExecCommand;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::session::ExecBody, Response = dunlin_api::ExecFrames>);
}
item! { dunlin_api::ExecFrames;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::ExitRow;
    has!(alias dunlin_core::query::ExitRow);
    has!(struct { at_ms: u64, code: Option<i32>, repeated_success: bool, detail: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ExplainReplica;
    has!(struct { replica: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::Explained>);
}
item! { dunlin_api::Explained;
    has!(alias dunlin_core::query::ask::Explained);
    has!(struct { replica: String, revision: String, priority: i32, asks: Vec<String>, waits: Option<String>, on: Vec<String>, taken: Option<dunlin_api::Taken>, autoscale: Option<Box<dunlin_core::autoscale::text::ExplainedSize>>, k: usize, nodes: Vec<dunlin_api::CandidateRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ExportCluster;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ClusterExport>);
}
item! { dunlin_api::ExportStack;
    has!(struct { stack: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ExportedStack>);
}
item! { dunlin_api::ExportZone;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ZoneFile>);
}
item! { dunlin_api::ExportedNode;
    has!(alias dunlin_core::query::ExportedNode);
    has!(struct { name: String, up: bool, labels: BTreeMap<String, String>, cpu_milli: u64, memory_bytes: u64, pids: u64, disk_bytes: u64, devices: Vec<dunlin_gossip::model::DeviceGroup>, cordoned: bool, drained: bool, taints: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ExportedService;
    has!(alias dunlin_core::query::ExportedService);
    has!(struct { stack: dunlin_gossip::model::StackName, name: dunlin_gossip::model::ServiceName, service: dunlin_gossip::model::Service, rollout: dunlin_gossip::model::RolloutPolicy, over: bool, on: BTreeMap<u32, String>, nodes: Vec<String>, data: BTreeSet<String> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ExportedStack;
    has!(struct { compose: String, texts: BTreeMap<String, dunlin_gossip::model::Content>, trees: BTreeMap<String, dunlin_gossip::model::FileTree> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ExtendedAllocationRow;
    has!(alias dunlin_core::query::ExtendedAllocationRow);
    has!(struct { base: dunlin_api::AllocationRow, pull: Option<dunlin_api::PullRow>, image_check: Option<dunlin_api::ImageCheckRow>, first_start: bool, first_start_failure: Option<dunlin_api::FirstStartFailureRow> } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + From<dunlin_api::AllocationRow> + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ExtendedNodeRow;
    has!(alias dunlin_core::query::ExtendedNodeRow);
    has!(struct { base: dunlin_api::NodeRow, outside_address: String, entry: bool, site: String } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ExtendedRiskRow;
    has!(struct { base: dunlin_api::RiskRow, uplinks: Vec<String> } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + From<dunlin_api::RiskRow> + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ExternalKind;
    has!(alias dunlin_core::contract::secrets::ExternalKind);
    has!(alias dunlin_core::secrets::ExternalKind);
    has!(enum { Config, Secret });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const This::ALL: [This; 2]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::create_command(This, &str) -> String);
}
item! { dunlin_api::ExternalUse;
    has!(alias dunlin_core::contract::secrets::ExternalUse);
    has!(alias dunlin_core::secrets::ExternalUse);
    has!(struct { key: dunlin_api::SecretKey, is_local: bool, mounts: Vec<(dunlin_gossip::model::ServiceName, String)> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::contents(&This, &mut BTreeMap<dunlin_gossip::model::ServiceName, dunlin_gossip::model::Service>) -> Vec<&mut dunlin_gossip::model::FileContent>);
}
item! { dunlin_api::FailureRow;
    has!(alias dunlin_core::query::FailureRow);
    has!(struct { replica: String, revision: String, node: String, reason: String, at_ms: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::FieldRow;
    has!(alias dunlin_core::query::FieldRow);
    has!(struct { field: String, in_force: Option<String>, here: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::FileBytes;
    has!(alias dunlin_gossip::model::FileBytes);
    has!(struct(Vec<u8>));
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::FinishPush;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::PushBody, Response = dunlin_api::PushedImage>);
}
item! { dunlin_api::FinishUpgrade;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = ()>);
}
item! { dunlin_api::FirstStartFailureRow;
    has!(alias dunlin_core::query::FirstStartFailureRow);
    has!(struct { at_ms: u64, allocation: String, detail: String } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::FollowChanges;
    has!(struct { topics: Option<String>, since: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ChangeStream>);
}
item! { dunlin_api::GetAccess;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::AccessStatus>);
}
item! { dunlin_api::GetHttpSettings;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::HttpSettings>);
}
item! { dunlin_api::GetIdentity;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::Identity>);
}
item! { dunlin_api::GetMetrics;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::MetricsText>);
}
item! { dunlin_api::GetNetwork;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::NetworkReport>);
}
item! { dunlin_api::GetOpenApi;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = serde_json::Map<String, serde_json::Value>>);
}
item! { dunlin_api::GetStatus;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::status::StatusSnapshot>);
}
item! { dunlin_api::Headroom;
    has!(alias dunlin_core::query::ask::Headroom);
    has!(struct { nodes: usize, cpu_milli: u64, memory_bytes: u64, device_milli: u64 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::History;
    has!(struct { points: Vec<dunlin_api::PointRow>, silent: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::HistoryRow;
    has!(struct { revision: String, deployed: Option<dunlin_api::Deployment>, changed: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::HttpSettings;
    has!(struct { labels: bool, trusted: Vec<String>, directory: String, zones: Vec<dunlin_api::ZoneRow>, private_ca: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Identity;
    has!(struct { user: dunlin_api::Permissions, expires_ms: Option<u64>, node: String, cut_off: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ImageCheckRow;
    has!(alias dunlin_core::query::ImageCheckRow);
    has!(struct { healthy: Option<bool>, awaited: bool } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ImageEndpoint;
    has!(struct { address: String, username: String, password: String });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::ImageRow;
    has!(struct { name: String, digest: String, cached: bool, current: bool, bytes: u64, architecture: Option<String>, pushed_ms: u64, nodes: Vec<String>, services: Vec<String>, in_use: bool });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::InspectService;
    has!(struct { service: Option<String>, revision: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ServiceDefinition>);
}
item! { dunlin_api::LayerArchive;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::LeaveCluster;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<String>>);
}
item! { dunlin_api::LimitedBackupTargetBody;
    has!(struct { settings: dunlin_api::BackupTargetBody, upload_limit: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ListAddresses;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::AddressRow>>);
}
item! { dunlin_api::ListAllocations;
    has!(struct { service: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::AllocationRow>>);
}
item! { dunlin_api::ListAudit;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::AuditRow>>);
}
item! { dunlin_api::ListBackupTargets;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::BackupTargetRow>>);
}
item! { dunlin_api::ListBackupTransfers;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::BackupTransfer>>);
}
item! { dunlin_api::ListBackups;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::BackupLocation, Response = Vec<dunlin_api::BackupRow>>);
}
item! { dunlin_api::ListBinaries;
    has!(struct { node: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::NodeBinary>>);
}
item! { dunlin_api::ListCertificates;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::CertificateRow>>);
}
item! { dunlin_api::ListConflicts;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ConflictRow>>);
}
item! { dunlin_api::ListCopies;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::VolumeRow>>);
}
item! { dunlin_api::ListEvents;
    has!(struct { follow: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::Events>);
}
item! { dunlin_api::ListExtendedAllocations;
    has!(struct { service: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ExtendedAllocationRow>>);
}
item! { dunlin_api::ListExtendedNodes;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ExtendedNodeRow>>);
}
item! { dunlin_api::ListExtendedRisks;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ExtendedRiskRow>>);
}
item! { dunlin_api::ListHistory;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::History>);
}
item! { dunlin_api::ListImages;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ImageRow>>);
}
item! { dunlin_api::ListLocations;
    has!(struct { stack: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::LocationRow>>);
}
item! { dunlin_api::ListMoves;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::MoveRow>>);
}
item! { dunlin_api::ListNodes;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::NodeRow>>);
}
item! { dunlin_api::ListNotifyTargets;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::NotifyRow>>);
}
item! { dunlin_api::ListPastAllocations;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::PastAllocationRow>>);
}
item! { dunlin_api::ListProblems;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ProblemRow>>);
}
item! { dunlin_api::ListPublicZones;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::PublicZoneRow>>);
}
item! { dunlin_api::ListRegistries;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::RegistryRow>>);
}
item! { dunlin_api::ListRequests;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RequestsBody, Response = dunlin_api::Requests>);
}
item! { dunlin_api::ListRevisionHistory;
    has!(struct { service: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::HistoryRow>>);
}
item! { dunlin_api::ListRisks;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::RiskRow>>);
}
item! { dunlin_api::ListRollouts;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::RolloutRow>>);
}
item! { dunlin_api::ListRoundTrips;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::RoundTripsRow>>);
}
item! { dunlin_api::ListRoutes;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::RouteRow>>);
}
item! { dunlin_api::ListSecrets;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::SecretRow>>);
}
item! { dunlin_api::ListServices;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ServiceRow>>);
}
item! { dunlin_api::ListShippedFiles;
    has!(struct { of: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::ShippedFileRow>>);
}
item! { dunlin_api::ListStacks;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::StackRow>>);
}
item! { dunlin_api::ListTokens;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::TokenRow>>);
}
item! { dunlin_api::ListTransfers;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::TransferRow>>);
}
item! { dunlin_api::ListUnnamedVolumes;
    has!(struct { stack: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::UnnamedVolumesRow>>);
}
item! { dunlin_api::ListUpdates;
    has!(struct { stack: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::UpdateRow>>);
}
item! { dunlin_api::ListUsage;
    has!(struct { nodes: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::UsageRow>>);
}
item! { dunlin_api::ListUsageHistory;
    has!(struct { nodes: Option<String>, service: Option<String>, day: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::UsageSeries>>);
}
item! { dunlin_api::ListUsers;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::UserRow>>);
}
item! { dunlin_api::ListVolumes;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::VolumeRow>>);
}
item! { dunlin_api::LocalImageBody;
    has!(struct { name: String, id: String, architecture: String, diff_ids: Vec<String>, unverified_digests: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::LocationRow;
    has!(alias dunlin_core::query::LocationRow);
    has!(struct { service: String, replicas_wanted: usize, ready: usize, nodes: Vec<String>, exited_on: Vec<String>, failed_on: Vec<String>, placing: bool, data: Vec<dunlin_api::DataRow>, uncopied: Vec<String>, ports: Vec<dunlin_api::PortRow>, routes: Vec<dunlin_api::RouteRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::LockUpgrade;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::RunHolder>);
}
item! { dunlin_api::LogFrames;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::LogOutput;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::LoginBody;
    has!(struct { registry: String, username: String, password: dunlin_api::Password });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::LookUpDigest;
    has!(struct { image: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::RegistryDigest>);
}
item! { dunlin_api::Loss;
    has!(enum { TimedOut(std::time::Duration), Disconnected, Io(std::io::Error) });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::MakeBackup;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::BackupRun>);
}
item! { dunlin_api::MetricsText;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::MissingParts;
    has!(struct { layers: Vec<String>, config: bool });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Move;
    has!(alias dunlin_core::query::ask::Move);
    has!(struct { replica: String, action: String, from: String, to: String, why: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
}
item! { dunlin_api::MoveBody;
    has!(struct { volume: String, node: Option<String>, replace: bool });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::MoveIn;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::MoveInBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::MoveInBody;
    has!(struct { project: dunlin_api::DeployBody, named: BTreeSet<String>, anonymous: BTreeMap<String, dunlin_api::AnonymousMount> } ..);
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(const fn This::new(dunlin_api::DeployBody) -> This);
}
item! { dunlin_api::MoveProgress;
    has!(alias dunlin_core::query::MoveProgress);
    has!(struct { state: String, detail: String, copied_bytes: u64, total_bytes: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(const This::FAILED: &str);
}
item! { dunlin_api::MoveRow;
    has!(alias dunlin_core::query::MoveRow);
    has!(struct { id: String, kind: String, volumes: Vec<String>, not_copied: Vec<String>, from: String, to: String, handed_over: bool, progress: dunlin_api::MoveProgress });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::MoveVolume;
    has!(struct { id: String, node: String, now: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::NameStanding;
    has!(enum { Exists, Nothing, Forwarded, Refused } ..);
    has!(traits Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync);
    has!(const This::ALL: [This; 4]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_api::NamedRow;
    has!(alias dunlin_core::query::NamedRow);
    has!(struct { replica: String, node: String, address: Option<String>, ports: Vec<String>, answered: bool, why_not: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NetworkHostRow;
    has!(alias dunlin_core::query::NetworkHostRow);
    has!(struct { node: String, node_id: String, device: Option<String>, port: Option<u16>, address: Option<String>, subnets: Vec<String>, lost_subnets: Vec<String>, down: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NetworkMemberRow;
    has!(alias dunlin_core::query::NetworkMemberRow);
    has!(struct { service: String, names: Vec<String>, virtual_address: Option<String>, fixed_address: Option<String>, replicas: Vec<dunlin_api::NetworkReplicaRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NetworkReplicaRow;
    has!(alias dunlin_core::query::NetworkReplicaRow);
    has!(struct { replica: String, node: String, location: String, address: Option<String>, state: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NetworkReport;
    has!(alias dunlin_core::query::NetworkReport);
    has!(struct { container_pool: Option<String>, service_pool: Option<String>, hosts: Vec<dunlin_api::NetworkHostRow>, networks: Vec<dunlin_api::NetworkRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NetworkRow;
    has!(alias dunlin_core::query::NetworkRow);
    has!(struct { name: String, internal: bool, admitted_hosts: BTreeSet<String>, members: Vec<dunlin_api::NetworkMemberRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NewToken;
    has!(struct { id: String, token: String, expires_ms: u64, join: String, written: dunlin_api::WrittenBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::NewUser;
    has!(struct { token: dunlin_api::Password, addresses: Vec<String>, pin: String, written: dunlin_api::WrittenBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::NoBody;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::NodeBinary;
    has!(struct { node: String, id: String, me: bool, alive: bool, binary: Option<dunlin_api::BinaryStatus>, too_old: bool, error: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::NodeLoss;
    has!(alias dunlin_core::query::NodeLoss);
    has!(struct { down: Vec<String>, degraded: Vec<String>, moved: Vec<String>, blocks_failover: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + Display + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NodeRow;
    has!(alias dunlin_core::query::NodeRow);
    has!(struct { id: String, name: String, state: Option<String>, address: String, zone: String, cordoned: bool, drained: bool, drained_until_ms: Option<u64>, taints: Vec<String>, labels: BTreeMap<String, String>, cpu_milli: u64, memory_bytes: u64, cpu_reserved_milli: u64, memory_reserved_bytes: u64, allocations: usize, replicas: usize, devices: Vec<String>, drivers: Vec<String>, faults: Vec<String>, version: String, me: bool, voter: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::state(&This) -> Option<dunlin_gossip::contract::MemberState>);
}
item! { dunlin_api::NotifyBody;
    has!(struct { url: dunlin_api::Password, name: Option<String>, format: Option<dunlin_api::NotifyFormat>, interval_ms: Option<u64>, errors_only: bool });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::NotifyFormat;
    has!(alias dunlin_gossip::model::NotifyFormat);
    has!(enum { Webhook, Ntfy, Slack, Discord, Heartbeat });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_api::NotifyRow;
    has!(alias dunlin_core::query::NotifyRow);
    has!(struct { name: String, format: String, url: String, interval_ms: u64, errors_only: bool, since_ms: u64, state: String, open: usize, waiting: usize, sender: Option<String>, delivered_ms: Option<u64>, error: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::NotifyTestRow;
    has!(struct { name: String, node: String, error: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::OpenImageEndpoint;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ImageEndpoint>);
}
item! { dunlin_api::OpenRow;
    has!(alias dunlin_core::query::OpenRow);
    has!(struct { node: String, addresses: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::OrderNode;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::OrderNodeBody, Response = dunlin_api::OrderedNode>);
}
item! { dunlin_api::OrderNodeBody;
    has!(struct { node: String, order: dunlin_api::OrderWord, deadline_ms: Option<u64>, set: Vec<String>, remove: Vec<String>, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::OrderRollout;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RolloutBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::OrderWord;
    has!(enum { Cordon, Uncordon, Drain, Undrain, Label, Taint });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::OrderedNode;
    has!(struct { id: String, name: String, written: dunlin_api::WrittenBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::OutlineService;
    has!(struct { service: Option<String>, revision: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ServiceDefinition>);
}
item! { dunlin_api::Param;
    has!(struct { name: &'static str, kind: &'static str, is_required: bool });
    has!(traits Clone + Copy + Debug + Eq + PartialEq + Send + Sync);
    has!(const This::AT_LEAST: This);
}
item! { dunlin_api::ParamValue;
    // generic: This
}
item! { dunlin_api::Params;
    has!(struct {  } ..);
    has!(traits Clone + Debug + Default + Send + Sync);
    // generic: This::get
    has!(fn This::parse(&str, &str) -> Result<This, dunlin_core::contract::Rejection>);
}
item! { dunlin_api::Password;
    has!(struct(String));
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::PastAllocationRow;
    has!(alias dunlin_core::query::PastAllocationRow);
    has!(struct { id: String, replica: String, node: String, revision: String, restarts: u32 });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Permissions;
    has!(struct { name: String, role: dunlin_api::Role, stacks: Vec<String>, paths: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::PlanDeploy;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::DeployBody, Response = dunlin_api::Planned>);
}
item! { dunlin_api::PlanMoveIn;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::MoveInBody, Response = dunlin_api::Planned>);
}
item! { dunlin_api::Planned;
    has!(alias dunlin_core::query::ask::Planned);
    has!(struct { keep: usize, changes: Vec<dunlin_api::Move>, waiting: usize, headroom: dunlin_api::Headroom, warnings: Vec<String>, notes: Vec<String>, changed: Vec<dunlin_api::ChangedService> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::PointCause;
    has!(enum { Hourly, Saved, BeforeDeletion, BeforeBoot, SetAside, BeforeDamage } ..);
    has!(traits Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync);
    has!(const This::ALL: [This; 6]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_api::PointRow;
    has!(struct { id: String, at_ms: u64, kind: String, suspect: bool, node: String, volumes: Vec<String>, bytes: u64, folder: String, update: Option<dunlin_api::UpdateRow> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(fn This::kind(&This) -> Option<dunlin_api::PointCause>);
}
item! { dunlin_api::PortRow;
    has!(alias dunlin_core::query::PortRow);
    has!(struct { name: String, protocol: String, published: Option<u16>, cluster_port: bool, url: Option<String>, floating: Vec<String>, open: Vec<dunlin_api::OpenRow>, open_on_more: bool, notes: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::PreparePush;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::LocalImageBody, Response = dunlin_api::MissingParts>);
}
item! { dunlin_api::PreviewRollback;
    has!(struct { stack: String, update: Option<String>, with_data: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::RollbackPreview>);
}
item! { dunlin_api::ProblemRow;
    has!(alias dunlin_core::query::ProblemRow);
    has!(struct { key: String, rank: usize, severity: String, reason: String, kind: String, subject: String, count: usize, replica: Option<String>, node: Option<String>, text: String, remedy: String, since_ms: Option<u64>, exit_code: Option<i32>, restarts: u32, allocation: Option<String>, previous: bool, caused_by: Option<String>, loss: Option<dunlin_api::NodeLoss> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::describe(&This) -> String);
}
item! { dunlin_api::Promoted;
    has!(struct { written: dunlin_api::WrittenBody, from: String, to: String, behind_ms: u64, down_for_ms: Option<u64> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::PromotionBody;
    has!(struct { volume: String, without: Vec<String>, force: bool });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ProtectionBody;
    has!(struct { level: dunlin_gossip::model::ProtectionLevel, volume: Option<String>, standby: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::PublicZoneBody;
    has!(struct { name: String, hook: Option<String> } ..);
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(fn This::new(&str, Option<String>) -> This);
}
item! { dunlin_api::PublicZoneRow;
    has!(alias dunlin_core::query::PublicZoneRow);
    has!(struct { address: String, state: String, detail: String, hook: Option<String>, kept_by: Vec<String>, entries: Vec<String>, entry_addresses: Vec<String>, records: Vec<dunlin_api::ZoneRecordRow> } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::PullPolicy;
    has!(alias dunlin_core::images::PullPolicy);
    has!(enum { Always, Missing, EverySeconds(u64) });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::PullRow;
    has!(alias dunlin_core::query::PullRow);
    has!(struct { done_bytes: u64, total_bytes: u64, advancing: bool, text: String } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::PushAdvice;
    has!(struct { push: bool, built: Option<bool> });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::PushBody;
    has!(struct { image: dunlin_api::LocalImageBody, config: Option<String>, for_deploy: bool });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::PushedImage;
    has!(struct { reference: String, copy_on: Option<String>, warning: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RUN_LEASE;
    has!(const This: std::time::Duration);
}
item! { dunlin_api::ReadAs;
    // generic: This
}
item! { dunlin_api::ReadLogs;
    has!(struct { replica: Option<String>, allocation: Option<String>, follow: bool, tail: Option<u64> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::LogOutput>);
}
item! { dunlin_api::ReadStoredFiles;
    has!(struct { reference: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::LayerArchive>);
}
item! { dunlin_api::ReadTimedLogs;
    has!(struct { replica: Option<String>, allocation: Option<String>, follow: bool, tail: Option<u64>, since_ns: Option<u64>, until_ns: Option<u64> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::LogFrames>);
}
item! { dunlin_api::RegistryDigest;
    has!(struct { digest: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RegistryRow;
    has!(struct { registry: String, username: String, since_ms: u64, usable: bool });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RemoveAddress;
    has!(struct { id: String, force: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveBackupTarget;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveBody;
    has!(struct { stack: String, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RemoveCertificate;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveImage;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RemoveImageBody, Response = dunlin_api::RemovedImages>);
}
item! { dunlin_api::RemoveImageBody;
    has!(struct { name: String });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RemoveLogin;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveNode;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RemoveNodeBody, Response = dunlin_api::RemovedNode>);
}
item! { dunlin_api::RemoveNodeBody;
    has!(struct { node: String, compromised: bool, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RemoveNotifyTarget;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemovePublicZone;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveSecret;
    has!(struct { id: String, config: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveService;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::DropBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveStack;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RemoveBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveUser;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveVolume;
    has!(struct { id: String, forget: bool });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemoveZone;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RemovedImages;
    has!(struct { removed: Vec<String>, kept: Vec<String>, freed_bytes: u64, failed_on: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RemovedNode;
    has!(struct { id: String, name: String, written: dunlin_api::WrittenBody, compromised: Option<dunlin_api::Aftermath> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RenewCertificate;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RequestBody;
    has!(struct {  } ..);
    has!(traits Debug + Send + Sync);
    has!(fn This::send_chunk(&mut This, &[u8]) -> std::io::Result<()>);
}
item! { dunlin_api::RequestRow;
    has!(struct { at_us: u64, node: String, client: String, method: String, url: String, status: u16, bytes: u64, duration_us: u64, service: String, replica: String, fault: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Requests;
    has!(struct { requests: Vec<dunlin_api::RequestRow>, next: BTreeMap<String, u64>, silent: Vec<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RequestsBody;
    has!(struct { name: Option<String>, tail: usize, after: BTreeMap<String, u64> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ResolveBody;
    has!(struct { what: String, keep: String, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ResolveConflict;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::ResolveBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::ResolveName;
    has!(struct { name: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::ResolvedName>);
}
item! { dunlin_api::ResolvedName;
    has!(struct { name: String, standing: String, records: Vec<String>, service: Option<String>, instances: Vec<dunlin_api::NamedRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(fn This::standing(&This) -> Option<dunlin_api::NameStanding>);
}
item! { dunlin_api::ResponseBody;
    has!(struct {  } ..);
    has!(traits Debug + Send + Sync + std::io::Read);
    has!(fn This::closer(&This) -> std::io::Result<dunlin_api::Closer>);
}
item! { dunlin_api::RestartBody;
    has!(struct { services: Vec<String>, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RestartServices;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RestartBody, Response = dunlin_api::Restarted>);
}
item! { dunlin_api::Restarted;
    has!(struct { services: Vec<String>, written: dunlin_api::WrittenBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RestoreBackup;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RestoreBackupBody, Response = dunlin_api::BackupRestore>);
}
item! { dunlin_api::RestoreBackupBody;
    has!(struct { location: dunlin_api::BackupLocation, backup: Option<String>, until_ms: Option<u64>, stack: Option<String>, volume: Option<String>, with_group: bool, to: Option<String>, nodes: BTreeMap<String, String>, dry_run: bool });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RestoreBody;
    has!(struct { volume: String, point: String, to: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RevisionRow;
    has!(alias dunlin_core::query::RevisionRow);
    has!(struct { revision: String, state: String, at_ms: u64, workload: String, digest: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RevokeToken;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::Risk;
    has!(alias dunlin_core::query::ask::Risk);
    has!(struct { why: String, remedy: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RiskRow;
    has!(struct { stack: String, nodes: Vec<String>, why: String, remedy: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Role;
    has!(alias dunlin_gossip::model::Role);
    has!(enum { Read, Deploy, Admin });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_api::RollbackBody;
    has!(struct { stack: String, update: String, with_data: bool, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RollbackPreview;
    has!(struct { update: dunlin_api::UpdateRow, images: BTreeMap<String, String>, stopped: Vec<String>, data: BTreeMap<String, u64>, other_stacks: Vec<String>, warnings: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RollbackStatus;
    has!(enum { Running, Failed, Done } ..);
    has!(traits Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync);
    has!(const This::ALL: [This; 3]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_api::RolloutBody;
    has!(struct { service: String, order: dunlin_api::RolloutWord, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RolloutRow;
    has!(alias dunlin_core::query::RolloutRow);
    has!(struct { service: String, state: String, revision: String, asked: String, written: Option<dunlin_api::WriteRow>, from: Option<String>, updated: usize, replicas: usize, parallelism: u32, order: String, on_failure: String, monitor_ms: u64, ready_since_ms: Option<u64>, canaries: u32, detail: String, failures: Vec<dunlin_api::FailureRow>, revisions: Vec<dunlin_api::RevisionRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RolloutWord;
    has!(enum { Pause, Resume, Promote, Undo { to: Option<String> } });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RotateAuthority;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::Rotation>);
}
item! { dunlin_api::Rotation;
    has!(struct { from: String, to: String, tokens_revoked: Vec<String>, written: Option<dunlin_api::WrittenBody> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RoundTripsRow;
    has!(struct { node: String, rtt_us: BTreeMap<String, u64>, error: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Route;
    has!(struct { name: &'static str, method: &'static str, path: &'static str, summary: &'static str, params: &'static [dunlin_api::Param], effect: dunlin_api::Effect, audience: dunlin_api::Audience, is_audited: bool, status: u16, is_open_to_ui: bool } ..);
    has!(traits Clone + Copy + Debug + Eq + PartialEq + Send + Sync);
    has!(fn This::match_path(&This, &str) -> Option<&str>);
}
item! { dunlin_api::RouteRow;
    has!(alias dunlin_core::query::RouteRow);
    has!(struct { url: String, service: String, source: String, ports: Vec<u16>, ready: usize, middlewares: Vec<String>, state: String, detail: String, proxy_range: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::is_active(&This) -> bool);
}
item! { dunlin_api::RouteSettingsBody;
    has!(struct { labels: Option<bool>, trusted: Option<Vec<String>> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RunChecks;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::CheckRow>>);
}
item! { dunlin_api::RunHolder;
    has!(struct { id: String, by: String, renewed_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RunNow;
    has!(struct { service: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RunRow;
    has!(alias dunlin_core::query::RunRow);
    has!(struct { due_ms: u64, state: String, succeeded: usize, failed: usize, began_ms: Option<u64>, ended_ms: Option<u64> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::RunService;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RunServiceBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::RunServiceBody;
    has!(struct { service: dunlin_gossip::model::ServiceName, name: dunlin_gossip::model::ServiceName, project: dunlin_api::DeployBody });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::RunUpgradeStep;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::StepBody, Response = ()>);
}
item! { dunlin_api::SOCKET_NAME;
    has!(const This: &str);
}
item! { dunlin_api::SavePoint;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::History>);
}
item! { dunlin_api::ScaleBody;
    has!(struct { service: String, replicas: u32, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ScaleService;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::ScaleBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::SecretBody;
    has!(struct { key: dunlin_api::SecretKey, value: dunlin_api::Password, replace: bool, stacks: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::SecretKey;
    has!(alias dunlin_core::contract::secrets::SecretKey);
    has!(alias dunlin_core::secrets::SecretKey);
    has!(struct { name: String, kind: dunlin_api::ExternalKind });
    has!(traits Clone + Debug + Default + DeserializeOwned + Display + Eq + JsonSchema + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
}
item! { dunlin_api::SecretRow;
    has!(struct { key: dunlin_api::SecretKey, since_ms: u64, usable: bool, stacks: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ServiceDefinition;
    has!(struct { service: String, revision: String, deployed: Option<dunlin_api::Deployment>, compose: serde_json::Value });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ServiceRow;
    has!(alias dunlin_core::query::ServiceRow);
    has!(struct { service: String, kind: String, revision: String, replicas_wanted: usize, running: usize, ready: usize, succeeded: usize, failed: usize, updated: usize, ports: Vec<String>, workload: String, digest: Option<String>, state: String, waiting: Vec<String>, schedule: Option<String>, next_run_ms: Option<u64>, runs: Vec<dunlin_api::RunRow>, stopped_replicas: Option<u32>, depends_on: Vec<String>, run_of: Option<String>, health_checked: bool, container_name: Option<String>, autoscale: Option<dunlin_core::query::AutoscaleRow>, writes_to: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::is_cron(&This) -> bool);
    has!(fn This::is_global(&This) -> bool);
    has!(fn This::is_job(&This) -> bool);
}
item! { dunlin_api::SetAccess;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::AccessBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::SetAcmeServer;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::AcmeBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::SetNetworkPool;
    has!(struct { range: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::SetProtection;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::ProtectionBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::SetRouteSettings;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RouteSettingsBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::ShippedFileRow;
    has!(struct { service: String, deployed_ms: u64, is_declared: bool, path: String, digest: u64, is_stored: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
}
item! { dunlin_api::Socket;
    has!(struct {  } ..);
    has!(traits Clone + Debug + Send + Sync + dunlin_api::Transport<Error = dunlin_api::Error>);
    has!(fn This::in_dir(&std::path::Path) -> This);
}
item! { dunlin_api::StackRow;
    has!(alias dunlin_core::query::StackRow);
    has!(struct { stack: String, services: Vec<String>, deployed: u64, in_force: bool, replicas_wanted: usize, ready: usize, wave: Option<dunlin_api::WaveRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::StartBody;
    has!(struct { services: Vec<String>, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::StartMove;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::MoveBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::StartPromotion;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::PromotionBody, Response = dunlin_api::Promoted>);
}
item! { dunlin_api::StartRestore;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RestoreBody, Response = Option<dunlin_api::WrittenBody>>);
}
item! { dunlin_api::StartRollback;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::RollbackBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::StartServices;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::StartBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::Step;
    has!(enum { Prepare, Switch, Revert, Discard });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::StepBody;
    has!(struct { run: String, node: String, step: dunlin_api::Step, digest: String, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::StopBody;
    has!(struct { services: Vec<String>, grace_ms: Option<u32>, ack: dunlin_api::Ack, timeout_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::StopServices;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::StopBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::StoreBinarySecret;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::BinarySecretBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::StoreSecret;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::SecretBody, Response = dunlin_api::WrittenBody>);
}
item! { dunlin_api::StoredLayer;
    has!(struct { digest: String, bytes: u64 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Supposed;
    has!(alias dunlin_core::query::ask::Supposed);
    has!(struct { gone: Vec<String>, changes: Vec<dunlin_api::Move>, moves: usize, unplaceable: usize, names_empty: Vec<String>, names_change: Vec<String>, urls: Vec<dunlin_api::UrlChange>, addresses: Vec<dunlin_api::AddressMove>, data: Vec<dunlin_api::DataChange>, applications: Vec<dunlin_api::Survival>, headroom: dunlin_api::Headroom });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Survival;
    has!(alias dunlin_core::query::ask::Survival);
    has!(struct { stack: String, survives: bool, restarts_after_s: u64, taken_over: Vec<String>, risks: Vec<dunlin_api::Risk> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Taken;
    has!(alias dunlin_core::query::ask::Taken);
    has!(struct { by: String, from: String, full_pct: u8, mean_pct: u8 });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::TestNotifyTargets;
    has!(struct { name: Option<String> });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::NoBody, Response = Vec<dunlin_api::NotifyTestRow>>);
}
item! { dunlin_api::TokenBody;
    has!(struct { label: String, ttl_s: u64, uses: Option<u32> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::TokenRow;
    has!(alias dunlin_core::query::TokenRow);
    has!(struct { id: String, label: String, issuer: String, created_ms: u64, expires_ms: u64, used: usize, uses: Option<u32> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Topic;
    has!(alias dunlin_core::query::feed::Topic);
    has!(enum { Problems, Nodes, Stacks, Services, Allocations, Rollouts, Events });
    has!(traits Clone + Copy + Debug + Eq + Ord + PartialEq + PartialOrd + Send + Sync);
    has!(const This::ALL: [This; 7]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_api::TransferRow;
    has!(struct { replica: String, node: String, image: String, done_bytes: u64, total_bytes: u64, unpacking: bool, pulled_by: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::Transport;
    // generic: This
}
item! { dunlin_api::UnnamedVolumesRow;
    has!(struct { service: String, is_image_known: bool, notes: Vec<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::UpdatePoints;
    has!(enum { Awaited, Saving, Kept, Missed, Unneeded } ..);
    has!(traits Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync);
    has!(const This::ALL: [This; 5]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_api::UpdateRow;
    has!(struct { id: String, at_ms: u64, summary: String, points: String, point_error: Option<String>, rollback: Option<String>, error: Option<String>, failing_since: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(fn This::points(&This) -> Option<dunlin_api::UpdatePoints>);
    has!(fn This::rollback(&This) -> Option<dunlin_api::RollbackStatus>);
}
item! { dunlin_api::UploadBinary;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::BinaryFile, Response = String>);
}
item! { dunlin_api::UploadLayer;
    has!(struct { id: String });
    has!(traits Clone + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::LayerArchive, Response = dunlin_api::StoredLayer>);
}
item! { dunlin_api::UrlChange;
    has!(alias dunlin_core::query::ask::UrlChange);
    has!(struct { service: String, url: String, returns: bool, instead: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::UsagePoint;
    has!(struct { at_ms: u64, cpu_milli: u64, memory_bytes: u64, disk_bytes: Option<u64> });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::UsageRow;
    has!(struct { allocation: String, cpu_milli: u64, memory_bytes: u64, at_ms: u64 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::UsageSeries;
    has!(struct { node_id: String, replica: Option<String>, last: dunlin_api::UsagePoint, total: Option<dunlin_api::UsagePoint>, load_milli: Option<u64>, day: Vec<dunlin_api::UsagePoint> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::UserBody;
    has!(struct { user: dunlin_api::Permissions, days: u32, replace: bool });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::UserRow;
    has!(struct { user: dunlin_api::Permissions, added_by: String, since_ms: u64, expires_ms: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::Verdict;
    has!(enum { Ok, Warn, Fail, Other(String) });
    has!(traits Clone + Debug + DeserializeOwned + Eq + From<String> + JsonSchema + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(fn This::as_str(&This) -> &str);
}
item! { dunlin_api::VersionRow;
    has!(alias dunlin_core::query::VersionRow);
    has!(struct { version: String, in_force: bool, removed: bool, author: String, node: String, node_id: String, hlc: u64, at_ms: u64, difference: Vec<dunlin_api::FieldRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::VolumeRow;
    has!(alias dunlin_core::query::VolumeRow);
    has!(struct { volume: String, stack: Option<String>, node: String, node_id: String, state: Option<String>, since_ms: u64, mounted_by: Vec<String>, created_for: Option<String>, protect: String, group: Option<String>, standby: Option<String>, copy_state: String, armed: bool, notes: Vec<String>, copy: Option<dunlin_api::CopyFigures>, idle: bool, taken_from: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::protect(&This) -> Option<dunlin_gossip::model::ProtectionLevel>);
    has!(fn This::state(&This) -> Option<dunlin_gossip::contract::MemberState>);
}
item! { dunlin_api::WaveNodeRow;
    has!(alias dunlin_core::query::WaveNodeRow);
    has!(struct { node: String, state: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::WaveRow;
    has!(alias dunlin_core::query::WaveRow);
    has!(struct { deployed: u64, wait_ms: u64, nodes: Vec<dunlin_api::WaveNodeRow>, stays: bool, text: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::WhatIf;
    has!(struct);
    has!(traits Clone + Copy + Debug + Default + Send + Sync + dunlin_api::Endpoint<Body = dunlin_api::WhatIfBody, Response = dunlin_api::Supposed>);
}
item! { dunlin_api::WhatIfBody;
    has!(struct { changes: Vec<dunlin_api::Change> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::WriteRow;
    has!(alias dunlin_core::query::WriteRow);
    has!(struct { hlc: u64, author: String, node: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::WrittenBody;
    has!(struct { hlc: u64, durable_on: Vec<String>, wanted: u32, warnings: Vec<String>, revisions: BTreeMap<String, String>, notes: Vec<String>, unknown_images: Vec<String>, changed: Vec<dunlin_api::ChangedService> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(fn This::and(This, This) -> This);
    has!(fn This::missing(&This) -> usize);
}
item! { dunlin_api::ZoneBody;
    has!(struct { row: dunlin_api::ZoneRow, target: Option<String>, secret: Option<dunlin_api::Password>, resolver: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::ZoneFile;
    has!(enum {  });
    has!(traits Debug + Send + Sync);
}
item! { dunlin_api::ZoneRecordRow;
    has!(alias dunlin_core::query::ZoneRecordRow);
    has!(struct { name: String, kind: String, value: String } ..);
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(fn This::new(&str, &str, &str) -> This);
}
item! { dunlin_api::ZoneRow;
    has!(struct { zone: String, provider: String, wildcard: bool });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::all_routes;
    has!(fn This() -> impl Iterator<Item = &'static dunlin_api::Route>);
}
item! { dunlin_api::default_timeout_ms;
    has!(const fn This() -> u64);
}
item! { dunlin_api::log_frames::Frame;
    has!(alias dunlin_core::log_frames::Frame);
    has!(struct { kind: dunlin_api::log_frames::FrameKind, time_ns: Option<u64>, payload: &[u8] });
    has!(traits Clone + Copy + Debug + Eq + PartialEq + Send + Sync);
    has!(const This::CAUGHT_UP: This);
    has!(const fn This::output(Option<u64>, &[u8]) -> This);
    has!(const fn This::restart(Option<u64>) -> This);
    has!(fn This::write(&This, &mut Vec<u8>) -> ());
}
item! { dunlin_api::log_frames::FrameDecoder;
    has!(alias dunlin_core::log_frames::FrameDecoder);
    has!(struct {  } ..);
    has!(traits Debug + Default + Send + Sync);
    has!(fn This::next_frame(&mut This) -> Result<Option<dunlin_api::log_frames::Frame>, dunlin_api::log_frames::FrameTooLong>);
    has!(fn This::push(&mut This, &[u8]) -> ());
}
item! { dunlin_api::log_frames::FrameKind;
    has!(alias dunlin_core::log_frames::FrameKind);
    has!(enum { Output, Restart, CaughtUp });
    has!(traits Clone + Copy + Debug + Eq + PartialEq + Send + Sync);
}
item! { dunlin_api::log_frames::FrameTooLong;
    has!(alias dunlin_core::log_frames::FrameTooLong);
    has!(struct);
    has!(traits Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync);
}
item! { dunlin_api::openapi_document;
    has!(fn This() -> serde_json::Value);
}
item! { dunlin_api::percent_encode;
    has!(fn This(&str) -> String);
}
item! { dunlin_api::read_lenient;
    use dunlin_core::lenient::read_lenient as _;
    // generic: This
}
item! { dunlin_api::session::ContainerImage;
    has!(alias dunlin_core::contract::ContainerImage);
    has!(struct { id: String, platform: String, bytes: u64 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::session::ExecBody;
    has!(struct { allocation: String, command: Vec<String>, environment: BTreeMap<String, String>, user: Option<String>, working_dir: Option<String>, terminal: Option<dunlin_api::session::Size>, operation: Option<dunlin_api::session::Operation> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::session::Frame;
    has!(enum { Alive, Input(Vec<u8>), Size(dunlin_api::session::Size), Output(Vec<u8>), Errors(Vec<u8>), Ended { code: u8, why: String } });
    has!(traits Clone + Debug + Eq + PartialEq + Send + Sync);
    // generic: This::read
    // generic: This::receive
    has!(fn This::into_bytes(This) -> Vec<u8>);
}
item! { dunlin_api::session::Operation;
    has!(alias dunlin_core::contract::Operation);
    has!(enum { Attach, Signal(String), Stat(String), Download(String), Upload { folder: String, is_for_user: bool }, Processes, Image });
    has!(traits Clone + Debug + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(const fn This::verb(&This) -> &'static str);
}
item! { dunlin_api::session::PathKind;
    has!(alias dunlin_core::contract::PathKind);
    has!(enum { Folder, Other });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::session::PathStatus;
    has!(alias dunlin_core::contract::PathStatus);
    has!(struct { kind: dunlin_api::session::PathKind, link_target: Option<String> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::session::ProcessList;
    has!(alias dunlin_core::contract::ProcessList);
    has!(struct { titles: Vec<String>, processes: Vec<Vec<String>> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::session::Size;
    has!(struct { columns: u16, rows: u16 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::status::Counted;
    has!(struct { bytes_sent: u64, bytes_received: u64, packets_sent: u64, packets_received: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::DiskStats;
    has!(struct { commits: u64, spent_us: u64, last_us: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::Dns;
    has!(struct { no_error: u64, no_name: u64, refused: u64, other: u64, disallowed: u64, limited: u64, cache_hits: u64, cache_misses: u64, listens: Vec<String>, zone: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::DroppedFrames;
    has!(struct { control: u64, push: u64, sync: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::Flow;
    has!(struct { writes_refused: u64, refused_of_late: bool, held_back: u64, held_back_of: Option<String>, dropped: dunlin_api::status::DroppedFrames });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::Flows;
    has!(struct { control: dunlin_api::status::FrameCount, push: dunlin_api::status::FrameCount, sync: dunlin_api::status::FrameCount });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::FrameCount;
    has!(struct { frames: u64, bytes: u64 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::MemberCounts;
    has!(alias dunlin_core::query::MemberCounts);
    has!(struct { alive: usize, suspect: usize, down: usize, left: usize });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::status::Network;
    has!(struct { all: dunlin_api::status::Counted, turned_away: u64, refusals: u64, lost: u64, connections: usize, links: usize });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::PeerSnapshot;
    has!(struct { node: String, id: String, state: String, since_ms: Option<u64>, view_age_ms: Option<u64>, clock_offset_ms: Option<i64>, rtt_us: Option<u64>, suspicions: u64, flaps: u64, version: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
    has!(fn This::is(&This, dunlin_gossip::contract::MemberState) -> bool);
    has!(fn This::state(&This) -> Option<dunlin_gossip::contract::MemberState>);
}
item! { dunlin_api::status::Queues;
    has!(struct { inbox: usize, inbox_bytes: usize, spread: usize, disk: usize, network: usize, api: usize, links_bytes: usize, quic_bytes: usize });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::Quic;
    has!(struct { packets_sent: u64, packets_lost: u64, bytes_lost: u64, congestion_events: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::ServiceNetworkStatus;
    has!(struct { kind: String, reason: String, device: Option<String>, address: Option<String>, failure: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::StatusRow;
    has!(alias dunlin_core::query::StatusRow);
    has!(struct { cluster: String, node: String, name: String, generation: u64, state_hash: String, records: usize, members: dunlin_api::status::MemberCounts, links: usize, synced: bool, adopted: bool, waiting: usize, clock: u64, wall_ms: u64, failed: bool, left_out: Vec<String>, waves: Vec<String>, voters: Vec<String>, voters_version: u64, voters_trouble: Option<String>, leases: Vec<String>, counts: dunlin_core::Counts });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_api::status::StatusSnapshot;
    has!(struct { node: dunlin_api::status::StatusRow, started_ms: u64, conflicts: usize, clock_offset_ms: Option<i64>, differs_ms: Option<u64>, renewals: u64, unreadable: u64, queues: dunlin_api::status::Queues, flow: dunlin_api::status::Flow, trust: dunlin_api::status::Trust, network: dunlin_api::status::Network, network_packets: dunlin_api::status::Counted, network_quic: dunlin_api::status::Counted, frames_sent: dunlin_api::status::Flows, frames_received: dunlin_api::status::Flows, quic: dunlin_api::status::Quic, disk: dunlin_api::status::DiskStats, turns: dunlin_api::status::Turns, dns: dunlin_api::status::Dns, service_network: dunlin_api::status::ServiceNetworkStatus, allocations: BTreeMap<String, usize>, replicas_wanted: usize, replicas_ready: usize, peers: Vec<dunlin_api::status::PeerSnapshot> });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::Trust;
    has!(struct { authority: String, authorities: usize, moved: usize, certificate_until_ms: u64 });
    has!(traits Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status::Turns;
    has!(struct { count: u64, spent_us: u64, longest_us: u64 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync);
}
item! { dunlin_api::status_of;
    has!(const fn This(dunlin_core::contract::RejectionKind) -> u16);
}
item! { dunlin_core::Counts;
    has!(struct { packets: u64, frames: u64, syncs: u64, driver_commands: u64 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
    has!(const fn This::plus(&This, &This) -> This);
}
item! { dunlin_core::autoscale::text::ExplainedSize;
    has!(struct { text: String, decider: String, decisions: Vec<dunlin_core::autoscale::text::SizeDecisionRow> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_core::autoscale::text::SizeDecisionRow;
    has!(struct { at_ms: u64, from: u32, to: u32, load_milli: u64, target_milli: u64, text: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_core::contract::Event;
}
item! { dunlin_core::contract::Rejection;
}
item! { dunlin_core::contract::RejectionKind;
    has!(enum { BadRequest, NotFound, MethodNotAllowed, Unauthenticated, Denied, TooMany, Unavailable, TimedOut });
    has!(traits Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync);
    has!(const This::ALL: [This; 8]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_core::contract::paths::Finding;
    has!(alias dunlin_core::data::deploy::Finding);
    has!(alias dunlin_core::storage::Finding);
    has!(struct { kind: dunlin_core::contract::paths::Kind, identity: String, digest: Option<u64>, is_changing: bool, is_foreign: bool, is_on_network: Option<bool>, mount_point: Option<String>, moved_note: Option<String>, slow_file: Option<dunlin_core::contract::paths::SlowFile> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::new(dunlin_core::contract::paths::Kind, String) -> This);
}
item! { dunlin_core::contract::paths::Kind;
    has!(alias dunlin_core::data::deploy::Kind);
    has!(alias dunlin_core::storage::Kind);
    has!(enum { File, EmptyFolder, Folder, Special });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_core::contract::paths::LocalPath;
    has!(alias dunlin_core::data::deploy::LocalPath);
    has!(alias dunlin_core::storage::LocalPath);
    has!(struct { usage: dunlin_core::contract::paths::PathUse, found: Option<dunlin_core::contract::paths::Finding>, tree: Option<dunlin_gossip::model::FileTree> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_core::contract::paths::PathUse;
    has!(alias dunlin_core::data::deploy::PathUse);
    has!(alias dunlin_core::storage::PathUse);
    has!(struct { is_beside: bool, may_create: bool, is_shared: bool });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_core::contract::paths::SlowFile;
    has!(alias dunlin_core::data::deploy::SlowFile);
    has!(struct { path: String, file_system: String });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_core::query::AutoscaleRow;
    has!(struct { min: u32, max: u32, pinned: bool });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + JsonSchema + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_core::query::ModelObject;
    has!(alias serde_json::Map<String, serde_json::Value>);
}
item! { dunlin_gossip::contract::MemberState;
    has!(enum { Alive, Suspect, Down, Left });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Display + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const This::ALL: [This; 4]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_gossip::contract::NoticeLevel;
    has!(enum { Info, Warn, Error });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Display + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const This::ALL: [This; 3]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_gossip::hlc::Hlc;
    has!(struct(u64));
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const fn This::hour(This) -> u64);
}
item! { dunlin_gossip::model::Affinity;
    has!(struct { stack: Option<dunlin_gossip::model::StackName>, service: dunlin_gossip::model::ServiceName, label: Option<String>, anti: bool, weight: Option<u32> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Attachment;
    has!(struct { network: dunlin_gossip::model::NetworkRef, aliases: Vec<String>, fixed_address: Option<std::net::Ipv4Addr>, is_internal: bool });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Autoscale;
    has!(struct { min: u32, max: u32, metric: dunlin_gossip::model::Metric, target: u32, shrink_after: std::time::Duration });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const This::SHRINK_AFTER: std::time::Duration);
    has!(fn This::bound(&This, u32) -> u32);
    has!(fn This::target_milli(&This, u64) -> u64);
}
item! { dunlin_gossip::model::BlockIo;
    has!(struct { weight: u16, device_weights: BTreeMap<String, u64>, read_bytes: BTreeMap<String, u64>, write_bytes: BTreeMap<String, u64>, read_operations: BTreeMap<String, u64>, write_operations: BTreeMap<String, u64> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Calendar;
    has!(struct { minutes: u64, hours: u32, days: u32, months: u16, weekdays: u8, either: bool, floats: bool });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Display + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Canary;
    has!(struct { count: u32, promotion: dunlin_gossip::model::Promotion });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::ClusterPort;
    has!(struct { port: u32, scope: dunlin_gossip::model::PublishScope, rank: u32 });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Constraint;
    has!(struct { attribute: String, op: dunlin_gossip::model::ConstraintOp, value: String });
    has!(traits Clone + Debug + DeserializeOwned + Display + Eq + PartialEq + Send + Serialize + Sync);
    has!(const This::ADDRESS: &'static str);
    has!(fn This::address(&This) -> Option<std::net::IpAddr>);
    has!(fn This::data(&This) -> Option<&str>);
    has!(fn This::on_address(std::net::IpAddr) -> This);
    has!(fn This::on_volume(&str) -> This);
}
item! { dunlin_gossip::model::ConstraintOp;
    has!(enum { Equal, NotEqual, Matches, MatchesNot, In, NotIn, Below, AtMost, Above, AtLeast });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_gossip::model::ContainerFile;
    has!(struct { target: String, content: dunlin_gossip::model::FileContent, uid: u32, gid: u32, mode: u32 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::ContainerOption;
    has!(enum { User(String), Hostname(String), CapAdd(Vec<String>), CapDrop(Vec<String>), Privileged, ReadOnly, Init(bool), Tmpfs(BTreeMap<String, String>), ShmSize(u64), Ulimits(BTreeMap<String, dunlin_gossip::model::Ulimit>), Sysctls(BTreeMap<String, String>), GroupAdd(Vec<String>), SecurityOpt(Vec<String>), ExtraHosts(Vec<String>), Devices(Vec<dunlin_gossip::model::HostDevice>), Cpuset(String), OomScoreAdj(i16), Tty, StdinOpen, HostPid, HostIpc, Mounts(Vec<dunlin_gossip::model::Mount>), Configs(Vec<dunlin_gossip::model::ContainerFile>), Secrets(Vec<dunlin_gossip::model::ContainerFile>), Annotations(BTreeMap<String, String>), Logging(dunlin_gossip::model::Logging), HostNetwork, DnsServers(Vec<std::net::IpAddr>), DnsSearch(Vec<String>), DnsOptions(Vec<String>), StartInterval(std::time::Duration), Runtime(String), PostStart(Vec<dunlin_gossip::model::Hook>), PreStop(Vec<dunlin_gossip::model::Hook>), MemorySwap(i64), MemorySwappiness(u8), OomKillDisable, CpuScheduling(dunlin_gossip::model::CpuScheduling), BlockIo(dunlin_gossip::model::BlockIo), DomainName(String), HostUts, UserNamespace(String), MacAddress(String), HostCgroupNamespace(bool), CgroupParent(String), DeviceCgroupRules(Vec<String>), StorageOptions(BTreeMap<String, String>), SeccompProfile(dunlin_gossip::model::Content), EngineDevices(Vec<dunlin_gossip::model::EngineDevices>), EngineSocket, NoNetwork, NetworkOf(dunlin_gossip::model::Peer), PidOf(dunlin_gossip::model::Peer), IpcOf(dunlin_gossip::model::Peer), IpcMode(String), VolumesFrom(Vec<dunlin_gossip::model::VolumesFrom>), SharesVolumes, Shipments(Vec<dunlin_gossip::model::Shipment>), Subpaths(BTreeMap<String, String>), NeverPull, UnsetVariables(Vec<String>) });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Content;
    has!(struct(String));
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::CpuScheduling;
    has!(struct { shares: u32, period: u32, quota: u32, realtime_period: u32, realtime_runtime: u32 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Cron;
    has!(struct { calendar: dunlin_gossip::model::Calendar, zone: dunlin_gossip::model::ZoneName, overlap: dunlin_gossip::model::Overlap, missed: dunlin_gossip::model::MissedPolicy, deadline: Option<std::time::Duration>, history: u16, job: dunlin_gossip::model::Job });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const This::GRACE: std::time::Duration);
    has!(const This::HISTORY: u16);
    has!(const This::MAX_HISTORY: u16);
    has!(const fn This::of(dunlin_gossip::model::Calendar, dunlin_gossip::model::Job) -> This);
    has!(fn This::has_same_schedule(&This, &This) -> bool);
    has!(fn This::history_len(&This) -> usize);
    has!(fn This::window_s(&This) -> Option<u64>);
}
item! { dunlin_gossip::model::Dependency;
    has!(struct { service: dunlin_gossip::model::ServiceName, until: dunlin_gossip::model::StartCondition, revision: Option<dunlin_gossip::model::RevisionId> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::DeviceGroup;
    has!(struct { kind: String, model: String, count: u32 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::DeviceRequest;
    has!(struct { kind: String, models: Vec<String>, count: u32, milli: u32 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + Hash + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::DnsPolicy;
    has!(struct { ttl: u32 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const This::MAX_TTL: u32);
}
item! { dunlin_gossip::model::DockerView;
    has!(enum { Host, Networks, Cluster });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::EndpointMode;
    has!(enum { Virtual, Replicas });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::EngineDevices;
    has!(struct { driver: Option<String>, count: i32, ids: Vec<String>, capabilities: Vec<String>, options: BTreeMap<String, String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(fn This::is_for_gpus(&This) -> bool);
}
item! { dunlin_gossip::model::EntryKind;
    has!(enum { File(dunlin_api::FileBytes), Folder, Link(String), Stored(String) });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Exec;
    has!(struct { argv: Vec<String>, working_dir: Option<String>, user: Option<String> });
    has!(traits Clone + Debug + Eq + PartialEq + Send + Sync);
}
item! { dunlin_gossip::model::ExtraResources;
    has!(struct { pids: u64, disk_bytes: u64 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + Hash + PartialEq + Send + Serialize + Sync);
    has!(const fn This::holds(&This, &This) -> bool);
    has!(const fn This::minus(&This, &This) -> This);
    has!(const fn This::plus(&This, &This) -> This);
    has!(fn This::max_each(&This, &This) -> This);
}
item! { dunlin_gossip::model::FailureAction;
    has!(enum { Retry, Pause, Continue, Rollback });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_gossip::model::FileContent;
    has!(struct(Vec<u8>));
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::FileTree;
    has!(struct(Vec<dunlin_gossip::model::TreeEntry>));
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(fn This::as_file(&This) -> Option<&[u8]>);
    has!(fn This::as_stored(&This) -> Option<&str>);
    has!(fn This::digest(&This) -> u64);
    has!(fn This::stored(String) -> This);
}
item! { dunlin_gossip::model::ForwardedPort;
    has!(struct { port: dunlin_gossip::model::Port, rank: u32 });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::HealthCheck;
    has!(struct { probe: dunlin_gossip::model::Probe, interval: std::time::Duration, timeout: std::time::Duration, retries: u32, start_period: std::time::Duration });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Hook;
    has!(struct { command: Vec<String>, user: Option<String>, privileged: bool, working_dir: Option<String>, environment: BTreeMap<String, dunlin_gossip::model::Content> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::HostDevice;
    has!(struct { source: String, target: String, permissions: String });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::HostIps;
    has!(struct { by_port: BTreeMap<String, Vec<std::net::IpAddr>> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(fn This::covers(&This, &str, std::net::IpAddr) -> bool);
    has!(fn This::exclusive(&This, &str) -> Option<&[std::net::IpAddr]>);
    has!(fn This::of(&This, &str) -> &[std::net::IpAddr]);
}
item! { dunlin_gossip::model::HostPath;
    has!(struct { path: String, create: bool, propagation: String, relabel: String });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::HostPathFacts;
    has!(struct { is_shared: bool, is_on_network: bool, mount_point: Option<String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Image;
    has!(struct { image: String, entrypoint: Option<Vec<String>>, command: Option<Vec<String>>, working_dir: Option<String>, options: Vec<dunlin_gossip::model::ContainerOption> });
    has!(traits Clone + Debug + Eq + PartialEq + Send + Sync);
    has!(fn This::may_pull(&This) -> bool);
}
item! { dunlin_gossip::model::Job;
    has!(struct { completions: u32, parallelism: u32, backoff_limit: u32, timeout: Option<std::time::Duration>, since: dunlin_gossip::hlc::Hlc, again: dunlin_gossip::hlc::Hlc });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Logging;
    has!(struct { driver: Option<String>, options: BTreeMap<String, String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Metric;
    has!(enum { Cpu, Requests });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::MissedPolicy;
    has!(enum { Skip, RunOnce });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_gossip::model::Mode;
    has!(enum { Replicated(u32), Global, Job(dunlin_gossip::model::Job), GlobalJob(dunlin_gossip::model::Job), Cron(dunlin_gossip::model::Cron) });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::count(&This) -> Option<u32>);
    has!(const fn This::cron(&This) -> Option<&dunlin_gossip::model::Cron>);
    has!(const fn This::is_global(&This) -> bool);
    has!(const fn This::job(&This) -> Option<&dunlin_gossip::model::Job>);
    has!(const fn This::job_mut(&mut This) -> Option<&mut dunlin_gossip::model::Job>);
    has!(const fn This::with_count(This, u32) -> Option<This>);
}
item! { dunlin_gossip::model::Mount;
    has!(struct { target: String, read_only: bool, source: dunlin_gossip::model::MountSource });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::MountSource;
    has!(enum { Host(dunlin_gossip::model::HostPath), Volume(dunlin_gossip::model::Volume), Memory { bytes: u64, mode: u32 } });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::NameError;
    has!(enum { Empty, TooLong, BadCharacter });
    has!(traits Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + std::error::Error);
}
item! { dunlin_gossip::model::NetworkName;
    has!(struct {  } ..);
    has!(traits Clone + Debug + DeserializeOwned + Display + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(fn This::as_str(&This) -> &str);
    has!(fn This::new(&str) -> This);
    has!(fn This::of_stack(&dunlin_gossip::model::StackName, &str) -> This);
}
item! { dunlin_gossip::model::NetworkRef;
    has!(enum { Own(String), Named(dunlin_gossip::model::NetworkName) });
    has!(traits Clone + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const This::DEFAULT_KEY: &'static str);
    has!(fn This::resolve(&This, &dunlin_gossip::model::StackName) -> dunlin_gossip::model::NetworkName);
}
item! { dunlin_gossip::model::Overlap;
    has!(enum { Allow, Forbid, Replace });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_gossip::model::Peer;
    has!(enum { Service(dunlin_gossip::model::ServiceName), Container(String) });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::PlacementRules;
    has!(struct { further: dunlin_gossip::model::ExtraResources, devices: Vec<dunlin_gossip::model::DeviceRequest>, strategy: dunlin_gossip::model::Strategy, spread: Vec<String>, max_per_node: Option<u32>, affinities: Vec<dunlin_gossip::model::Affinity>, skews: Vec<dunlin_gossip::model::Skew>, tolerations: Vec<dunlin_gossip::model::Toleration>, preemptible: dunlin_gossip::model::Preemptible, stays: bool });
    has!(traits Clone + Debug + Default + Eq + PartialEq + Send + Sync);
}
item! { dunlin_gossip::model::Port;
    has!(struct { protocol: dunlin_gossip::model::Protocol, number: u16 });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Display + Eq + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::PortRange;
    has!(struct { port: u32, first: u16, last: u16 });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const fn This::is_empty(&This) -> bool);
    has!(fn This::len(&This) -> u32);
}
item! { dunlin_gossip::model::PortSpec;
    has!(struct { name: String, target: Option<u16>, published: Option<u16>, protocol: dunlin_gossip::model::Protocol });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(fn This::fixed(&This) -> Option<dunlin_gossip::model::Port>);
    has!(fn This::variable(&str) -> String);
}
item! { dunlin_gossip::model::Preemptible;
    has!(enum { ByHigher, From(i32), Never });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::by(This, i32) -> bool);
}
item! { dunlin_gossip::model::Prefer;
    has!(enum { Ready, New, Old, Majority });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Probe;
    has!(enum { Command(Vec<String>), Http { port: String, path: String }, Tcp { port: String } });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Promotion;
    has!(enum { ByHand, ByHealth(std::time::Duration) });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::ProtectionLevel;
    has!(enum { Off, Standby, Failover });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Display + Eq + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const This::ALL: [This; 3]);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_gossip::model::Protocol;
    has!(enum { Tcp, Udp });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_gossip::model::PublishScope;
    has!(enum { Subnet, Private, Public });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Purpose;
    has!(enum { Copy, Seed });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Resources;
    has!(struct { cpu_milli: u64, memory_bytes: u64 });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + Hash + PartialEq + Send + Serialize + Sync);
    has!(const This::DEFAULT_REQUEST: This);
    has!(const fn This::holds(&This, &This) -> bool);
    has!(const fn This::minus(&This, &This) -> This);
    has!(const fn This::plus(&This, &This) -> This);
    has!(fn This::max_each(&This, &This) -> This);
}
item! { dunlin_gossip::model::RestartCondition;
    has!(enum { None, OnFailure, Any });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::RestartPolicy;
    has!(struct { condition: dunlin_gossip::model::RestartCondition, delay: std::time::Duration, max_attempts: Option<u32>, window: std::time::Duration });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::RevisionId;
    has!(struct(u64));
    has!(traits Clone + Copy + Debug + DeserializeOwned + Display + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_gossip::model::RolloutPolicy;
    has!(struct { update: dunlin_gossip::model::UpdatePolicy, rollback: dunlin_gossip::model::UpdatePolicy, canary: Option<dunlin_gossip::model::Canary> });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Service;
    has!(struct { mode: dunlin_gossip::model::Mode, spec: dunlin_gossip::model::ServiceSpec });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::ServiceName;
    has!(struct {  } ..);
    has!(traits Clone + Debug + DeserializeOwned + Display + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(fn This::as_str(&This) -> &str);
    has!(fn This::new(&str) -> Result<This, dunlin_gossip::model::NameError>);
}
item! { dunlin_gossip::model::ServiceNetworks;
    has!(struct { attachments: Vec<dunlin_gossip::model::Attachment>, container_name: Option<String>, links: BTreeMap<String, dunlin_gossip::model::ServiceName>, external_links: BTreeMap<String, String>, endpoint_mode: dunlin_gossip::model::EndpointMode });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::ServiceSpec;
    has!(struct { workload: dunlin_gossip::model::Workload, environment: BTreeMap<String, String>, ports: Vec<dunlin_gossip::model::PortSpec>, health: Option<dunlin_gossip::model::HealthCheck>, restart: dunlin_gossip::model::RestartPolicy, stop: dunlin_gossip::model::StopPolicy, reservation: dunlin_gossip::model::Resources, limits: dunlin_gossip::model::Resources, constraints: Vec<dunlin_gossip::model::Constraint>, priority: i32, prefer: dunlin_gossip::model::Prefer, placing: dunlin_gossip::model::PlacementRules, pids_limit: u64, firm_cpu: bool, firm_memory: bool, port_ranges: Vec<dunlin_gossip::model::PortRange>, local_ports: Vec<u32>, host_ips: dunlin_gossip::model::HostIps, labels: BTreeMap<String, String>, naming: dunlin_gossip::model::DnsPolicy, depends_on: Vec<dunlin_gossip::model::Dependency>, restarted_ms: u64, networks: dunlin_gossip::model::ServiceNetworks, caches: Vec<String>, cluster_ports: Vec<dunlin_gossip::model::ClusterPort>, forwarded_ports: Vec<dunlin_gossip::model::ForwardedPort>, docker_view: dunlin_gossip::model::DockerView, cased_container_name: Option<String>, http: Vec<String>, routes_to_lowest_port: bool, shared_names: Vec<(String, dunlin_gossip::model::StackName)>, autoscale: Option<dunlin_gossip::model::Autoscale>, host_paths: BTreeMap<String, dunlin_gossip::model::HostPathFacts>, copy_pause: Option<std::time::Duration> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const This::EXTENSIONS: &'static [&'static str]);
    has!(const This::MAX_COPY_PAUSE: std::time::Duration);
    has!(const This::STEP_LABEL: &str);
    has!(fn This::bare(dunlin_gossip::model::Workload) -> This);
    has!(fn This::data(&This, &dunlin_gossip::model::StackName) -> impl Iterator<Item = dunlin_gossip::model::VolumeName>);
    has!(fn This::each_cluster_port(&This) -> impl Iterator<Item = (dunlin_gossip::model::Port, &dunlin_gossip::model::ClusterPort, &dunlin_gossip::model::PortSpec)>);
    has!(fn This::external_volumes(&This, &dunlin_gossip::model::StackName) -> impl Iterator<Item = dunlin_gossip::model::VolumeName>);
    has!(fn This::find_forwarded(&This, dunlin_gossip::model::Port) -> Option<&dunlin_gossip::model::ForwardedPort>);
    has!(fn This::is_local_port(&This, usize) -> bool);
    has!(fn This::port_range(&This, usize) -> Option<&dunlin_gossip::model::PortRange>);
}
item! { dunlin_gossip::model::Shipment;
    has!(struct { source: String, purpose: dunlin_gossip::model::Purpose, tree: dunlin_gossip::model::FileTree });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Skew;
    has!(struct { label: String, most: u32 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::StackName;
    has!(struct {  } ..);
    has!(traits Clone + Debug + DeserializeOwned + Display + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(fn This::as_str(&This) -> &str);
    has!(fn This::new(&str) -> Result<This, dunlin_gossip::model::NameError>);
}
item! { dunlin_gossip::model::StartCondition;
    has!(enum { Started, Healthy, Finished });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::StopPolicy;
    has!(struct { signal: String, grace: std::time::Duration });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Strategy;
    has!(enum { Apart, Spread, Binpack });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_gossip::model::TaintEffect;
    has!(enum { NoSchedule, NoExecute });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_gossip::model::Toleration;
    has!(struct { key: Option<String>, value: Option<String>, effect: Option<dunlin_gossip::model::TaintEffect> });
    has!(traits Clone + Debug + DeserializeOwned + Eq + Hash + PartialEq + Send + Serialize + Sync);
    has!(fn This::parse(&str) -> Option<This>);
}
item! { dunlin_gossip::model::TreeEntry;
    has!(struct { path: String, kind: dunlin_gossip::model::EntryKind, uid: u32, gid: u32, mode: u32 });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Ulimit;
    has!(struct { soft: i64, hard: i64 });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::UpdateOrder;
    has!(enum { StopFirst, StartFirst });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::as_str(This) -> &'static str);
}
item! { dunlin_gossip::model::UpdatePolicy;
    has!(struct { parallelism: u32, delay: std::time::Duration, order: dunlin_gossip::model::UpdateOrder, monitor: std::time::Duration, max_failure_ppm: u32, on_failure: dunlin_gossip::model::FailureAction });
    has!(traits Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Volume;
    has!(struct { name: Option<String>, external: bool, no_copy: bool, driver: Option<String>, options: BTreeMap<String, String>, labels: BTreeMap<String, String> });
    has!(traits Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::VolumeName;
    has!(struct(String));
    has!(traits Clone + Debug + DeserializeOwned + Display + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Serialize + Sync);
    has!(fn This::describe(&This) -> String);
    has!(fn This::is_folder(&This) -> bool);
    has!(fn This::is_valid(&This) -> bool);
    has!(fn This::resolve(&str, &dunlin_gossip::model::StackName) -> This);
}
item! { dunlin_gossip::model::VolumesFrom;
    has!(struct { peer: dunlin_gossip::model::Peer, read_only: bool });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::WaveSize;
    has!(enum { Nodes(u32), Percent(u32) });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(fn This::of(This, usize) -> usize);
}
item! { dunlin_gossip::model::Waves;
    has!(struct { first: dunlin_gossip::model::WaveSize, wait: std::time::Duration });
    has!(traits Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
}
item! { dunlin_gossip::model::Workload;
    has!(enum { Exec(dunlin_gossip::model::Exec), Docker(dunlin_gossip::model::Image) });
    has!(traits Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync);
    has!(const fn This::image(&This) -> Option<&dunlin_gossip::model::Image>);
    has!(fn This::files(&This) -> impl Iterator<Item = &dunlin_gossip::model::ContainerFile>);
    has!(fn This::has_engine_gpus(&This) -> bool);
    has!(fn This::is_on_host_network(&This) -> bool);
    has!(fn This::mounts(&This) -> &[dunlin_gossip::model::Mount]);
    has!(fn This::mounts_mut(&mut This) -> &mut [dunlin_gossip::model::Mount]);
    has!(fn This::options(&This) -> &[dunlin_gossip::model::ContainerOption]);
    has!(fn This::program(&str) -> This);
    has!(fn This::shipments(&This) -> &[dunlin_gossip::model::Shipment]);
    has!(fn This::start_interval(&This) -> Option<std::time::Duration>);
}
item! { dunlin_gossip::model::ZoneName;
    has!(struct {  } ..);
    has!(traits Clone + Copy + Debug + DeserializeOwned + Display + Eq + PartialEq + Send + Serialize + Sync);
    has!(const This::MAX: usize);
    has!(const This::UTC: This);
    has!(fn This::as_str(&This) -> &str);
    has!(fn This::new(&str) -> Option<This>);
}
