//! The table of all kinds of records: number, name, class, value and key.
//!
//! A new kind takes the next free number of its class. Leave the gaps unused: earlier builds may have written them.
//! All values have format version 1, and grow by extension fields (`v1`).
//!
//! Code that looks for one kind compares with a constant of [`Kind`]. Code that must decide about every kind matches
//! on [`DesiredKind`], [`ActualKind`] or [`FactKind`] without a wildcard, so that a new row fails to compile there.

mod declare;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use declare::declare_kinds;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::{Class, DeclaredVersion, RecordId, codec};
use crate::hash::hash64;
use crate::id::NodeId;
use crate::model::{
    Accepted, AccessSettings, AddressClaim, AllocId, Allocation, AuditEntry, BackupStatus, BackupTarget,
    CertificateOrder, Credential, DataGroup, Epoch, Failure, FirstHosts, FloatingAddress, GroupId, Home, Incident,
    MoveId, MoveOrder, NodeHeader, NodeOrders, NotifyStatus, NotifyTarget, OldData, OldDataId, Origin, OriginalContent,
    PoolChoice, Promised, Protection, Provenance, PublicZone, Refusal, RegistryLogin, Removal, ReplicaKey, RevisionId,
    Rollout, RosterEntry, RouteSettings, Service, ServiceKey, SiteCertificate, Sizing, SlotResult, StackManifest,
    StackName, StackUpdate, Stopped, StoredSecret, Succession, Token, TokenId, UpdateId, User, Verdict, VolumeName,
    VoterList, Wave,
};
use crate::state::AwayReport;
use crate::state::hours::{Hours, Settled};
use crate::time::Wall;

/// The kind of a record. It is a number, so that a node can store and forward kinds that it does not know.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Kind(pub u16);

declare_kinds! {
    /// A kind of desired state, which any node may write. Numbers 1 to 31 and 128 to 255; free are 150 to 255.
    pub enum DesiredKind in ManyWriters {
        /// A stack's manifest.
        STACK = 1, Stack(StackManifest), stack(name: &StackName) => name.as_str();
        /// A service. The key is `stack/service`; names cannot contain a slash.
        SERVICE = 2, Service(Service), service(key: &ServiceKey) => key.to_string();
        /// A join token.
        TOKEN = 3, Token(Token), token(id: TokenId) => id.0.to_be_bytes();
        /// A stack's deploy in its first wave.
        WAVE = 4, Wave(Wave), wave(name: &StackName) => name.as_str();
        /// A service of a deploy in its first wave.
        STAGED = 5, Staged(Service), staged(key: &ServiceKey) => key.to_string();
        /// The operator settings of a node.
        NODE_ORDERS = 6, NodeOrders(NodeOrders), node_orders(node: NodeId) => node.0;
        /// A service's rollout.
        ROLLOUT = 8, Rollout(Rollout), rollout(key: &ServiceKey) => key.to_string();
        /// A revision kept for rollback: a service's value as its author wrote it.
        REVISION = 9, Revision(Service),
            revision(key: &ServiceKey, revision: RevisionId) => format!("{key}/{revision}");
        /// A replica's failure at a new revision.
        FAILURE = 10, Failure(Failure),
            failure(replica: &ReplicaKey, revision: RevisionId) => format!("{revision}/{replica}");
        /// The cluster's list of voters. Among several values the highest version is in force.
        VOTERS = 14, Voters(VoterList), voters() => "voters";
        /// The result of a job's slot. A later revision's result replaces the earlier one.
        FINISH = 16, Finish(SlotResult), finish(replica: &ReplicaKey) => replica.to_string();
        /// A volume's home.
        VOLUME = 17, Volume(Home), volume(name: &VolumeName) => name.0.as_bytes();
        /// Where a stack was deployed from.
        ORIGIN = 21, Origin(Origin), origin(stack: &StackName) => stack.as_str();
        /// The address range of the cluster's service network.
        NETWORK_POOLS = 22, NetworkPools(PoolChoice), network_pools() => "network-pools";
        /// A service's virtual address.
        VIRTUAL_ADDRESS = 23, VirtualAddress(AddressClaim), virtual_address(key: &ServiceKey) => key.to_string();
        /// When the node that had a subnet was removed. No node may claim the subnet yet.
        RESTING_SUBNET = 24, RestingSubnet(Wall), resting_subnet(subnet: Ipv4Net) => subnet.to_string();
        /// An order to move data to another node.
        DATA_MOVE = 25, DataMove(MoveOrder), data_move(id: MoveId) => id.0.to_be_bytes();
        /// A group of data with a standby.
        DATA_GROUP = 26, DataGroup(DataGroup), data_group(id: GroupId) => id.0.to_be_bytes();
        /// The protection of a volume. The empty key stands for the cluster.
        PROTECTION = 27, Protection(Protection), protection(volume: &str) => volume;
        /// The login at an image registry. The key is its host, with the port if it has one.
        REGISTRY_LOGIN = 28, RegistryLogin(RegistryLogin), registry_login(host: &str) => host;
        /// A floating address.
        FLOATING_ADDRESS = 29, FloatingAddress(FloatingAddress), floating_address(ip: IpAddr) => ip.to_string();
        /// Data that a former home still has.
        OLD_DATA = 30, OldData(OldData), old_data(id: OldDataId) => id.0.to_be_bytes();
        /// Whether the standby of a group may take over by itself.
        SUCCESSION = 31, Succession(Succession), succession(id: GroupId) => id.0.to_be_bytes();
        /// A receiver of notifications.
        NOTIFY_TARGET = 128, NotifyTarget(NotifyTarget), notify_target(name: &str) => name;
        /// The deliveries to a receiver of notifications.
        NOTIFY_STATUS = 129, NotifyStatus(NotifyStatus), notify_status(target: &str) => target;
        /// A problem of which a receiver is notified. `problem` is the hash of the problem's key.
        INCIDENT = 130, Incident(Incident), incident(target: &str, problem: u64) => format!("{target}/{problem:016x}");
        /// The value of an external secret or config.
        SECRET = 131, Secret(StoredSecret), secret(kind: &str, name: &str) => format!("{kind}/{name}");
        /// The mode to which a stopped service returns.
        STOPPED = 132, Stopped(Stopped), stopped(key: &ServiceKey) => key.to_string();
        /// Who deployed a revision, and which external values it has.
        PROVENANCE = 133, Provenance(Provenance),
            provenance(key: &ServiceKey, revision: RevisionId) => format!("{key}/{revision}");
        /// The settings of all HTTP routes.
        ROUTE_SETTINGS = 134, RouteSettings(RouteSettings), route_settings() => "routes";
        /// A secret with which the cluster gets certificates.
        CREDENTIAL = 135, Credential(Credential), credential(key: &str) => key;
        /// A certificate for routes. The key is its first name, after `own/` if an operator has added it.
        SITE_CERTIFICATE = 136, SiteCertificate(SiteCertificate), site_certificate(key: &str) => key;
        /// The work on one name's certificate.
        CERTIFICATE_ORDER = 137, CertificateOrder(CertificateOrder), certificate_order(name: &str) => name;
        /// A bucket or folder that gets backups.
        BACKUP_TARGET = 138, BackupTarget(BackupTarget), backup_target(name: &str) => name;
        /// The progress of the backups to a target.
        BACKUP_STATUS = 139, BackupStatus(BackupStatus), backup_status(target: &str) => target;
        /// The settings of the API over TLS.
        ACCESS = 140, Access(AccessSettings), access() => "access";
        /// A user of that API.
        USER = 141, User(User), user(id: TokenId) => id.0.to_be_bytes();
        /// An entry of the audit log. The keys of one `author` sort by time.
        AUDIT = 142, Audit(AuditEntry),
            audit(author: u64, at: Wall, nonce: u64) => [author, at.0, nonce].map(u64::to_be_bytes).concat();
        /// The size of a service that follows its load.
        SIZING = 143, Sizing(Sizing), sizing(key: &ServiceKey) => key.to_string();
        /// The host name of a replica that has had data: the id of its first allocation with that data.
        HOST_NAME = 144, HostName(AllocId), host_name(replica: &ReplicaKey) => replica.to_string();
        /// An update of a stack, with the state of the points from before it.
        UPDATE = 145, Update(StackUpdate), update(stack: &StackName, id: UpdateId) => format!("{stack}/{}", id.0);
        /// A public name that follows the healthy entries. One register has the delegated zone, and one the hook.
        PUBLIC_ZONE = 146, PublicZone(PublicZone),
            public_zone(has_hook: bool) => if has_hook { "hook" } else { "zone" };
        /// The newest content of a file on a node's host that shipped copies follow.
        ORIGINAL_CONTENT = 147, OriginalContent(OriginalContent),
            original_content(node: NodeId, path: &str) => key_of_writer(node, &hash64(path.as_bytes()).to_be_bytes());
        /// The image, with its digest, that a service ran when its stack was removed and left data behind.
        LAST_IMAGE = 148, LastImage(String), last_image(key: &ServiceKey) => key.to_string();
        /// The hosts on which deploys have found a service with ports.
        FIRST_HOSTS = 149, FirstHosts(FirstHosts), first_hosts(key: &ServiceKey) => key.to_string();
    }

    /// A kind of actual state. Each key begins with the id of its only writer. Numbers 32 to 63; free are 44 to 63.
    pub enum ActualKind in OneWriter {
        /// A node's header.
        HEADER = 32, Header(NodeHeader), header(node: NodeId) => node.0;
        /// An allocation.
        ALLOCATION = 33, Allocation(Allocation),
            allocation(node: NodeId, alloc: AllocId) => key_of_writer(node, &alloc.0.to_be_bytes());
        /// A node's refusal of a replica.
        REFUSAL = 34, Refusal(Refusal),
            refusal(node: NodeId, replica: &ReplicaKey) => key_of_writer(node, replica.to_string().as_bytes());
        /// A node's digests of its unsettled hours.
        HOURS = 35, Hours(Hours), hours(node: NodeId) => node.0;
        /// The nodes that a node has seen down for too long.
        AWAY = 36, Away(AwayReport), away(node: NodeId) => node.0;
        /// The wire version that a node supports, if it is not the first.
        DECLARED = 37, Declared(DeclaredVersion), declared(node: NodeId) => node.0;
        /// A first-wave node's verdict on a stack's deploy.
        VERDICT = 38, Verdict(Verdict),
            verdict(node: NodeId, stack: &StackName) => key_of_writer(node, stack.as_str().as_bytes());
        /// A local-only record of the downtime of each other node.
        MISSED = 39, Missed(AwayReport), missed(node: NodeId) => node.0;
        /// The next list of voters that a node has accepted, until it is known to be chosen.
        ACCEPTED = 41, Accepted(Accepted), accepted(node: NodeId) => node.0;
        /// The ballots about the list of voters that a node may have replied to.
        PROMISED = 42, Promised(Promised), promised(node: NodeId) => node.0;
        /// The highest epoch that a voter may have granted.
        EPOCH_LIMIT = 43, EpochLimit(Epoch), epoch_limit(node: NodeId) => node.0;
    }

    /// A kind of grow-only fact. Numbers 64 to 127; free are 67 to 127. `rehearsal` uses 0x7f00 and 0x7f01.
    pub enum FactKind in GrowOnly {
        /// A node's admission. Its tombstone means that the node was forgotten.
        ROSTER = 64, Roster(RosterEntry), roster(node: NodeId) => node.0;
        /// A node's removal.
        REMOVAL = 65, Removal(Removal), removal(node: NodeId) => node.0;
        /// The newest settled hour.
        SETTLED = 66, Settled(Settled), settled() => "";
    }
}

impl Kind {
    /// A local-only marker that a node still needs a full copy ([`copy_marker`](crate::engine::copy_marker)).
    ///
    /// It shares its number with [`Self::VERDICT`]. The registers differ: this key is a node's id, and a verdict's key
    /// is longer. A node removes this record at boot, so it never reaches the state or a peer.
    pub const OWED_COPY: Self = Self(38);
}

impl DesiredKind {
    /// True if a node checks that it knows all fields of a value before it edits the value.
    pub(super) const fn has_checked_fields(self) -> bool {
        match self {
            Self::Stack
            | Self::Service
            | Self::Token
            | Self::Staged
            | Self::NodeOrders
            | Self::Rollout
            | Self::Revision
            | Self::Stopped
            | Self::Sizing
            | Self::OldData
            | Self::Failure => true,
            Self::Wave
            | Self::Voters
            | Self::Finish
            | Self::Volume
            | Self::Origin
            | Self::OriginalContent
            | Self::Provenance
            | Self::NetworkPools
            | Self::VirtualAddress
            | Self::RestingSubnet
            | Self::FloatingAddress
            | Self::PublicZone
            | Self::DataMove
            | Self::DataGroup
            | Self::Protection
            | Self::Succession
            | Self::NotifyTarget
            | Self::NotifyStatus
            | Self::Incident
            | Self::Secret
            | Self::RouteSettings
            | Self::Credential
            | Self::SiteCertificate
            | Self::CertificateOrder
            | Self::BackupTarget
            | Self::BackupStatus
            | Self::Access
            | Self::User
            | Self::Audit
            | Self::HostName
            | Self::LastImage
            | Self::FirstHosts
            | Self::Update
            | Self::RegistryLogin => false,
        }
    }
}

fn key_of_writer(node: NodeId, rest: &[u8]) -> Vec<u8> {
    [&node.0, rest].concat()
}

#[cfg(test)]
mod tests {
    use core::net::Ipv4Addr;

    use super::*;
    use crate::hlc::Hlc;
    use crate::id::hex;
    use crate::model::{
        Arming, Calendar, Concern, CopyState, CredentialPurpose, Fate, Issuer, Mode, MoveKind, MoveState, MovedData,
        NotifyFailure, NotifyFormat, OpenOrder, OrderFailure, OrderFault, ProblemSummary, Retention, Sealed, Term,
        ZoneName,
    };
    use crate::time::Duration;

    #[test]
    fn bytes_of_a_provenance_stay_the_same() {
        let provenance = Provenance { previous: Some(RevisionId(7)), externals: [("/a".into(), "b".into())].into() };
        assert_eq!(hex(&codec::encode(&provenance)), "010701022f610162");
    }

    #[test]
    fn bytes_of_a_public_zone_stay_the_same() {
        assert_eq!(hex(&codec::encode(&PublicZone { name: "a".into(), hook: Some("b".into()) })), "0161010162");
        assert_eq!(&*RecordId::public_zone(false).key, &b"zone"[..]);
        assert_eq!(&*RecordId::public_zone(true).key, &b"hook"[..]);
    }

    #[test]
    fn bytes_of_an_originals_content_stay_the_same() {
        let node = NodeId([0x11; 16]);
        let content = OriginalContent { node, path: "/a".into(), tree: crate::model::FileTree::stored("r".into()) };
        assert_eq!(hex(&codec::encode(&content)), "11111111111111111111111111111111022f610100030172000000");
        assert_eq!(&*RecordId::original_content(node, "/a").key, [&node.0[..], &hash64(b"/a").to_be_bytes()].concat());
    }

    #[test]
    fn bytes_of_first_hosts_stay_the_same() {
        let hosts = [NodeId([0x11; 16])].into();
        let deployed = Hlc(7);
        let first = FirstHosts { hosts, is_public: true, unplaced: [2].into(), deployed, is_inherited: false };
        assert_eq!(hex(&codec::encode(&first)), "01111111111111111111111111111111110101020700");
    }

    #[test]
    fn bytes_of_a_last_image_stay_the_same() {
        assert_eq!(Kind::LAST_IMAGE, Kind(148));
        assert_eq!(Kind::LAST_IMAGE.reencode(&[1, b'a']), Some(Vec::from([1, b'a'])));
    }

    #[test]
    fn bytes_of_a_stop_stay_the_same() {
        let stopped = Stopped { mode: Mode::Replicated(3), grace: Some(Duration::from_secs(2)) };
        assert_eq!(codec::encode(&stopped), [0, 3, 1, 2, 0]);
    }

    #[test]
    fn each_number_lies_in_the_range_of_its_class() {
        for kind in Kind::ALL {
            let expected = match kind.0 {
                ..32 | 128.. => Class::ManyWriters,
                32..64 => Class::OneWriter,
                64..128 => Class::GrowOnly,
            };
            assert_eq!(kind.class(), Some(expected), "{kind:?}");
        }
    }

    #[test]
    fn known_number_in_another_class_is_an_unknown_kind() {
        assert_eq!(DesiredKind::of(&RecordId::voters()), Some(DesiredKind::Voters));
        assert_eq!(DesiredKind::of(&RecordId::new(Class::GrowOnly, Kind::VOTERS, b"voters")), None);
    }

    #[test]
    fn reencoding_drops_fields_of_later_versions() {
        assert_eq!(Kind::SETTLED.reencode(&[7, 1, 42]), Some(Vec::from([7])));
        assert_eq!(Kind::SETTLED.reencode(&[]), None);
        assert_eq!(Kind(900).reencode(&[7]), None);
    }

    #[test]
    fn epoch_limit_keeps_its_bytes() {
        let id = RecordId::epoch_limit(NodeId([0x11; 16]));
        assert_eq!((id.class, id.kind, &*id.key), (Class::OneWriter, Kind(43), &[0x11; 16][..]));
        assert_eq!(hex(&codec::encode(&Epoch(0x0102_0304_0506_0708))), "fd0807060504030201");
    }

    #[test]
    fn bytes_of_network_records_stay_the_same() {
        let first = Ipv4Addr::new(10, 64, 0, 0);
        let since = Wall(7);
        let pools = PoolChoice { first, prefix_len: 11, since, is_requested: true };
        assert_eq!(codec::encode(&pools), [10, 64, 0, 0, 11, 7, 1]);
        let claim = AddressClaim { address: first, since, has_port_aliases: false, freed: Some(Wall(9)) };
        assert_eq!(codec::encode(&claim), [10, 64, 0, 0, 7, 0, 1, 9]);
    }

    #[test]
    fn bytes_of_a_login_stay_the_same() {
        let login = RegistryLogin { username: "a".into(), since: Wall(7), authority: 9, sealed: [1, 2].into() };
        assert_eq!(codec::encode(&login), [1, b'a', 7, 9, 2, 1, 2]);
    }

    #[test]
    fn bytes_of_a_secret_stay_the_same() {
        let value = Sealed { authority: 9, bytes: [1, 2].into() };
        let secret = StoredSecret { since: Wall(7), value, is_from_deploy: true, stacks: [].into() };
        assert_eq!(codec::encode(&secret), [7, 9, 2, 1, 2, 1]);
        let limited = StoredSecret { stacks: [StackName::new("a").expect("a name")].into(), ..secret.clone() };
        assert_eq!(codec::decode(&[7, 9, 2, 1, 2, 1]).ok(), Some(secret));
        assert_eq!(codec::decode(&[7, 9, 2, 1, 2, 1, 1, 1, 1, b'a']).ok(), Some(limited));
        assert_eq!(&*RecordId::secret("config", "a").key, b"config/a");
    }

    #[test]
    fn bytes_of_the_records_about_notifications_stay_the_same() {
        let target = NotifyTarget {
            format: NotifyFormat::Heartbeat,
            interval: Duration::from_secs(30),
            is_errors_only: true,
            since: Wall(7),
            shown_url: "a".into(),
            url: Sealed { authority: 9, bytes: [1, 2].into() },
        };
        assert_eq!(codec::encode(&target), [4, 30, 0, 1, 7, 1, b'a', 9, 2, 1, 2]);
        let formats = [NotifyFormat::Webhook, NotifyFormat::Ntfy, NotifyFormat::Slack, NotifyFormat::Discord];
        assert_eq!(codec::encode(&formats), [0, 1, 2, 3]);

        let [reason, kind, subject, text, remedy] = ["a", "b", "c", "d", "e"].map(Into::into);
        let problem = ProblemSummary { reason, is_error: true, kind, subject, text, remedy };
        let incident =
            Incident { problem, began: Wall(7), ended: Some(Wall(8)), is_announced: true, is_doubtful: false };
        assert_eq!(codec::encode(&incident), [1, b'a', 1, 1, b'b', 1, b'c', 1, b'd', 1, b'e', 7, 1, 8, 1, 0]);
        assert_eq!(&*RecordId::incident("a", 255).key, b"a/00000000000000ff");

        let pause = Duration::from_secs(4);
        let failure = NotifyFailure { since: Wall(8), attempts: 3, node: NodeId([2; 16]), error: "a".into(), pause };
        let status = NotifyStatus { sender: NodeId([1; 16]), delivered: Some(Wall(7)), failure: Some(failure) };
        assert_eq!(codec::encode(&status), [&[1; 16][..], &[1, 7, 1, 8, 3], &[2; 16], &[1, b'a', 4, 0]].concat());
    }

    #[test]
    fn bytes_of_the_records_about_https_stay_the_same() {
        let a = || "a".into();
        let sealed = || Sealed { authority: 9, bytes: [2].into() };
        assert_eq!(hex(&codec::encode(&RouteSettings { reads_labels: true, trusted: [a()].into() })), "01010161");
        let purposes = [
            CredentialPurpose::Server { directory: a() },
            CredentialPurpose::Account { directory: a(), thumbprint: "b".into(), binding: None },
            CredentialPurpose::Zone { zone: a(), provider: "b".into(), uses_wildcards: true },
            CredentialPurpose::PrivateCa { certificate: a() },
        ];
        let encoded = purposes.map(|purpose| codec::encode(&Credential { since: Wall(7), purpose, secret: sealed() }));
        let expected = ["07000161090102", "07010161016200090102", "07020161016201090102", "07030161090102"];
        assert_eq!(encoded.map(|bytes| hex(&bytes)), expected);

        assert_eq!(codec::encode(&[Issuer::Operator, Issuer::PrivateCa(Wall(7))]), [0, 1, 7]);
        let certificate = SiteCertificate {
            since: Wall(7),
            issuer: Issuer::Acme(a()),
            names: ["b".into()].into(),
            not_after: Wall(8),
            chain: "c".into(),
            key: sealed(),
        };
        assert_eq!(hex(&codec::encode(&certificate)), "07020161010162080163090102");

        let cause = OrderFault::Refused;
        let failure =
            OrderFailure { since: Wall(5), count: 4, cause, detail: a(), retry_at: Wall(7), awaits_name: true };
        let order = CertificateOrder {
            node: None,
            attempts: [Wall(1)].into(),
            signings: [Wall(2)].into(),
            open: Some(OpenOrder { account: a(), url: "b".into(), key: sealed() }),
            renew_at: Some(Wall(3)),
            ask_at: None,
            failure: Some(failure),
        };
        assert_eq!(hex(&codec::encode(&order)), "000101010201016101620901020103000105040601610701");
    }

    #[test]
    fn bytes_of_the_records_about_backups_stay_the_same() {
        let target = BackupTarget {
            since: Wall(7),
            location: "/".into(),
            node: None,
            calendar: Calendar { minutes: 1, hours: 2, days: 3, months: 4, weekdays: 5, either: false, floats: true },
            zone: ZoneName::UTC,
            keep: Retention { last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5 },
            secrets: Sealed { authority: 9, bytes: [2].into() },
            upload_limit: 0,
        };
        assert_eq!(hex(&codec::encode(&target)), "07012f0001020304050001035554430102030405090102");
        let limited = codec::encode(&BackupTarget { upload_limit: 8, ..target });
        assert_eq!(hex(&limited), "07012f0001020304050001035554430102030405090102eeeeef01010108");
        let status = BackupStatus {
            completed: Some(Wall(7)),
            attempted: Some(Wall(8)),
            running_on: None,
            attempts: 2,
            error: Some("a".into()),
            damage: None,
            stored_bytes: 9,
        };
        assert_eq!(hex(&codec::encode(&status)), "0107010800020101610009");
    }

    #[test]
    fn bytes_of_the_records_about_access_stay_the_same() {
        use crate::model::{Channel, Grant, Role};

        let key = Sealed { authority: 9, bytes: [2].into() };
        let settings =
            AccessSettings { since: Wall(7), is_on: true, port: 8, name: None, certificate: "a".into(), key };
        assert_eq!(hex(&codec::encode(&settings)), "070108000161090102");
        let stacks = [StackName::new("b").expect("a name")].into();
        let user = User {
            id: TokenId(3),
            name: "a".into(),
            grant: Grant { role: Role::Deploy, stacks, paths: ["/".into()].into() },
            token_hash: [5; 32],
            added_by: "c".into(),
            since: Wall(7),
            expires: Wall(8),
        };
        assert_eq!(hex(&codec::encode(&user)), format!("0301610101016201012f{}01630708", "05".repeat(32)));
        let entry = AuditEntry {
            at: Wall(7),
            user: "a".into(),
            channel: Channel::Tls([1, 2, 3, 4].into()),
            node: "b".into(),
            action: "c".into(),
            subject: "d".into(),
            error: None,
        };
        assert_eq!(hex(&codec::encode(&entry)), "07016102000102030401620163016400");
    }

    fn members() -> MovedData {
        [(VolumeName("a".into()), Hlc(7))].into()
    }

    #[test]
    fn bytes_of_a_move_stay_the_same() {
        let order = MoveOrder {
            from: NodeId([1; 16]),
            to: NodeId([2; 16]),
            group: GroupId(3),
            members: members(),
            may_replace: true,
            kind: MoveKind::Promotion { since: Hlc(8), without: MovedData::new() },
            state: MoveState::Failed("b".into()),
        };
        let rest = [3, 1, 1, b'a', 7, 1, 1, 8, 0, 1, 1, b'b'];
        assert_eq!(codec::encode(&order), [&[1; 16][..], &[2; 16], &rest].concat());
    }

    #[test]
    fn bytes_of_the_records_about_copies_stay_the_same() {
        assert_eq!(hex(&codec::encode(&Protection::OF_NEW_CLUSTER)), "010001fd00c817a80400000000");
        let node = NodeId([1; 16]);
        let group = DataGroup {
            generation: 2,
            home: node,
            members: members(),
            excluded: [].into(),
            standby: None,
            state: CopyState::Behind { since: Wall(9), why: "b".into() },
            concerns: [(Concern::MissedWrite, "c".into())].into(),
            former_standbys: [(node, Some([(VolumeName("a".into()), 5)].into()))].into(),
            lineages: [].into(),
        };
        let rest = [1, 1, b'a', 7, 0, 0, 3, 9, 1, b'b', 1, 6, 1, b'c', 1];
        assert_eq!(codec::encode(&group), [&[2][..], &[1; 16], &rest, &[1; 16], &[1, 1, 1, b'a', 5]].concat());
        let point = Some("b".into());
        let old = OldData { point, is_released: true, ..OldData::new(node, GroupId(3), members(), Fate::SetAside) };
        let released = [&[1; 16][..], &[3, 1, 1, b'a', 7, 2, 1, 1, b'b', 1, 0]].concat();
        assert_eq!(codec::encode(&old), released);
        assert_eq!(codec::decode(&released).as_ref(), Ok(&old));
        let explained = OldData { is_damage: true, overrun: crate::model::Overrun::Seconds(15), ..old.clone() };
        assert_eq!(hex(&codec::encode(&explained)), hex(&released) + "eeeeef020401010502020f");
        let dated = OldData { receipt: Some(crate::model::Receipt(9)), ..old.clone() };
        assert_eq!(hex(&codec::encode(&dated)), hex(&released) + "eeeeef0106020109");
        let mut compared = OldData { base: Some(crate::model::CutId { node, number: 9 }), is_overruled: true, ..old };
        compared.changes.add("c");
        let extensions = format!("eeeeef03011201{}09020401016301030101", "01".repeat(16));
        assert_eq!(hex(&codec::encode(&compared)), hex(&released) + &extensions);
        let succession = Succession {
            term: Term { epoch: Epoch(5), revision: 6 },
            home: node,
            state: Arming::Taken(NodeId([2; 16])),
            members: members(),
            replaced: MovedData::new(),
            takeovers: [Wall(9)].into(),
        };
        let rest = [1, 1, b'a', 7, 0, 1, 9];
        assert_eq!(codec::encode(&succession), [&[5, 6][..], &[1; 16], &[3], &[2; 16], &rest].concat());
    }
}
