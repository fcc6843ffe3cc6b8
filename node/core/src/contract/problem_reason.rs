//! The kinds of things that can be wrong in a cluster: the `reason` of a row of `GET /v1/problems`.

use super::codes::coded_enum;

coded_enum! {
    /// A kind of problem. The variants are in the order of urgency: causes before their effects, and warnings last.
    pub enum ProblemReason {
        /// A node was declared down. Its replicas start on other nodes.
        "node-down" => NodeDown,
        /// The disk of a node's data directory is full. Replicas without data move to other nodes.
        "disk-full" => DiskFull,
        /// The disk of a node's data directory does not answer. Replicas without data move to other nodes.
        "disk-hung" => DiskHung,
        /// The disk of a host's container engine is full. Containers without data move to other nodes.
        "engine-disk-full" => EngineDiskFull,
        /// A host's container engine does not answer. Containers without data move to other nodes.
        "engine-down" => EngineDown,
        /// A host's tunnel or firewall does not follow the cluster's state.
        "network-failed" => NetworkFailed,
        /// Live hosts do not reach each other through the service network.
        "hosts-unreachable" => HostsUnreachable,
        /// Another program has removed the firewall rules of a host's container engine.
        "engine-rules-missing" => EngineRulesMissing,
        /// A host's network predates an upgrade of its engine, and reaches no other host. Drain the node once.
        "network-outdated" => NetworkOutdated,
        /// A container lacks its routes into the service network. Restart its service.
        "container-cut-off" => ContainerCutOff,
        /// Containers have an old version of a mounted file, config or secret. The text says why.
        "file-stale" => FileStale,
        /// A node's clock is more than five minutes off, so it accepts no writes.
        "clock-wrong" => ClockWrong,
        /// A node skips a record that is damaged on its disk, or that made its agent panic.
        "record-skipped" => RecordSkipped,
        /// A node cannot open the cluster's Docker sockets for its containers.
        "sockets-closed" => SocketsClosed,
        /// A machine outside the cluster has a floating address, so no node takes it.
        "address-in-use" => AddressInUse,
        /// No node holds a floating address.
        "address-unowned" => AddressUnowned,
        /// The hook of a floating address fails on the node that holds it.
        "address-hook-failed" => AddressHookFailed,
        /// An entry does not answer for the public zone, or no live node can keep a public name alive.
        "zone-unserved" => ZoneUnserved,
        /// The hook of a public name fails, so that name may lead to a dead entry.
        "zone-hook-failed" => ZoneHookFailed,
        /// The DNS provider lacks a record of a name server or of a route, or the record leads elsewhere.
        "dns-record-missing" => DnsRecordMissing,
        /// The public zone is delegated to a server that is no entry. Whoever has its address can answer for the zone.
        "dns-record-stale" => DnsRecordStale,
        /// A home has an older state of its data than the standby, or other data, so its services do not start.
        "data-diverged" => DataDiverged,
        /// A container that dunlin has not started mounts a stack's data for writing. Stop it, or give it `:ro`.
        "foreign-writer" => ForeignWriter,
        /// The answering node reaches no majority, so it does not know which host uses data with failover.
        "no-majority" => NoMajority,
        /// The home of data is down. Its standby takes over, or an operator promotes it or restores the data.
        "home-down" => HomeDown,
        /// A home has booted, and its services wait until it has heard from the standby.
        "standby-awaited" => StandbyAwaited,
        /// Replicas have exited at least twice in a row, and are restarted each time.
        "crash-loop" => CrashLoop,
        /// Replicas have failed, and their restart policy does not restart them.
        "replica-failed" => ReplicaFailed,
        /// Slots of a job, or of a cron service's last ended run, have failed permanently.
        "job-failed" => JobFailed,
        /// Replicas have no node, because they failed on the nodes that tried them.
        "start-failed" => StartFailed,
        /// Replicas fail their health check.
        "unhealthy" => Unhealthy,
        /// No node can take some replicas, or a dependency of theirs has failed.
        "unplaced" => Unplaced,
        /// An HTTP route is not served, for example because dunlin lacks one of its middlewares.
        "route-refused" => RouteRefused,
        /// A proxy cannot connect to a ready replica at the port of its route, or the proxy itself has that port.
        "route-unreachable" => RouteUnreachable,
        /// A name has no certificate, because DNS does not lead the CA to the cluster.
        "dns-elsewhere" => DnsElsewhere,
        /// A name has no certificate, because the CA does not reach its port 80.
        "http-port-closed" => HttpPortClosed,
        /// A name has no certificate for another reason.
        "certificate-missing" => CertificateMissing,
        /// The certificate of a route has expired.
        "certificate-expired" => CertificateExpired,
        /// Clients refuse the certificate of a route, whichever CAs they trust.
        "certificate-invalid" => CertificateInvalid,
        /// A rollout has stopped after failures.
        "rollout-failed" => RolloutFailed,
        /// A deploy has stopped in its first wave.
        "wave-stopped" => WaveStopped,
        /// A check has found damage at a backup target. The problem stays until `dunlin backup check` passes.
        "backup-damaged" => BackupDamaged,
        /// The last backup to a target has failed, or is incomplete.
        "backup-failed" => BackupFailed,
        /// A backup is overdue.
        "backup-late" => BackupLate,
        /// A node does not answer, and is not declared down yet.
        "node-suspect" => NodeSuspect,
        /// Hosts of one LAN reach each other only through a third host.
        "hosts-relayed" => HostsRelayed,
        /// A copy of a node, such as a cloned virtual machine, was turned away.
        "duplicate-node" => DuplicateNode,
        /// A registry rejects the cluster's login, so nodes cannot pull its private images.
        "login-rejected" => LoginRejected,
        /// A node cannot serve DNS to its containers or its LAN, a resolver sends its queries back, or the pool hides one.
        "dns-failed" => DnsFailed,
        /// Access is on, and a node does not serve the API over TLS.
        "api-closed" => ApiClosed,
        /// A node cannot renew or replace its own certificate. Peers refuse it once that has expired.
        "node-certificate-stuck" => NodeCertificateStuck,
        /// Other nodes do not reach an entry's proxy at its public address.
        "entry-unreachable" => EntryUnreachable,
        /// Other nodes get no answer for the public zone from one of its name servers.
        "name-server-silent" => NameServerSilent,
        /// A port has closed at a public address, because its replica has moved. The stack's next deploy accepts that.
        "public-port-closed" => PublicPortClosed,
        /// An upgrade has closed a port to some clients on hosts without a replica. The stack's next deploy accepts that.
        "port-restricted" => PortRestricted,
        /// Another program listens on a published port, so that port stays closed on its host.
        "port-taken" => PortTaken,
        /// A service publishes port 80 or 443, which HTTP routes need.
        "route-port-taken" => RoutePortTaken,
        /// The certificate of a route expires within 7 days.
        "certificate-expiring" => CertificateExpiring,
        /// The certificate of a route lacks an issuer, so clients without that issuer refuse it.
        "certificate-incomplete" => CertificateIncomplete,
        /// A certificate is still valid, but its renewal fails.
        "renewal-failed" => RenewalFailed,
        /// A floating address leads to no replica, although a service with a fixed port runs.
        "address-unserved" => AddressUnserved,
        /// A new revision has failed, and the service returns or has returned to the previous one.
        "rolled-back" => RolledBack,
        /// Something blocks a rollout, which has started no replica for two minutes.
        "rollout-stuck" => RolloutStuck,
        /// A container's first start on empty data has failed or was interrupted within the last day.
        "first-start-failed" => FirstStartFailed,
        /// Replicas have not become ready within five minutes, not counting the pull of their image.
        "slow-start" => SlowStart,
        /// Replicas have exited once, and have not been running again for a minute yet.
        "crashed" => Crashed,
        /// Replicas run, but have exited and were restarted within the last day.
        "restarted" => Restarted,
        /// The load of a service needs more replicas than the maximum of its `autoscale`.
        "at-maximum" => AtMaximum,
        /// A service has `autoscale`, and something keeps it from following its load.
        "autoscale-blocked" => AutoscaleBlocked,
        /// An operator has paused an unfinished rollout.
        "rollout-paused" => RolloutPaused,
        /// A file has other bytes on its home, at the same size and time. A point has the earlier ones.
        "data-damaged" => DataDamaged,
        /// A check has found the copy of data wrong. The problem stays until `dunlin volume check` passes.
        "check-failed" => CheckFailed,
        /// The disk of a standby has no room for its copy.
        "standby-full" => StandbyFull,
        /// Data should have a standby, and has none.
        "no-standby" => NoStandby,
        /// The copy on a standby is more than a minute behind.
        "standby-behind" => StandbyBehind,
        /// Data should fail over by itself, and would not.
        "no-failover" => NoFailover,
        /// The standby of data has another processor architecture than its home, and no operator has named it.
        "standby-other-processor" => StandbyOtherProcessor,
        /// A service writes to a host path that has no home, and would start without that data on another host.
        "no-home" => NoHome,
        /// The cluster has backups, and they lack some data.
        "not-backed-up" => NotBackedUp,
        /// A node cannot save a point of history.
        "history-failed" => HistoryFailed,
        /// A host keeps writes that the data in use may lack.
        "writes-set-aside" => WritesSetAside,
        /// A move of data has failed, and needs an operator.
        "move-failed" => MoveFailed,
        /// A container has written data that its service no longer uses, because it continued with other data.
        "data-set-aside" => DataSetAside,
        /// A service cannot run on the node where a file that it mounts has changed, so it has a copy of its own.
        "file-not-shared" => FileNotShared,
        /// A node cannot protect a volume from `docker volume prune`.
        "volume-unprotected" => VolumeUnprotected,
        /// No other node has taken a copy of a built or pushed image for ten minutes.
        "image-not-copied" => ImageNotCopied,
        /// A node cannot remove a container, files or a process that it no longer needs.
        "cleanup-failed" => CleanupFailed,
        /// An agent of a later version reports a fault that this version does not know.
        "agent-fault" => AgentFault,
        /// A notification target does not accept its messages or heartbeats.
        "notify-failed" => NotifyFailed,
        /// Concurrent writes differ, and one of them is not in force.
        "conflict" => Conflict,
    }
}

dunlin_gossip::word_enum! {
    /// How serious a problem is.
    pub enum Severity {
        /// Something that should run does not.
        "error" => Error,
        "warning" => Warning,
    }
}

impl ProblemReason {
    /// The position in the order of urgency, from 0.
    #[must_use]
    pub fn rank(&self) -> usize {
        Self::CODES.iter().position(|(code, _)| *code == self.code()).unwrap_or(Self::CODES.len())
    }

    /// How serious the problem is.
    #[must_use]
    pub fn severity(&self) -> Severity {
        if self.rank() < Self::NodeSuspect.rank() { Severity::Error } else { Severity::Warning }
    }
}
