//! The agent's responses as typed rows. Each row has only the fields that some command uses.
//!
//! The type after `from` documents the fields. To use another field, add it here under the same name. `--json` does not
//! pass through these types: it prints the agent's response, including unknown fields.

mod read;

use dunlin_api as types;
use dunlin_core::query::{self, ask};
use serde_json::{Map, Value};

pub(crate) use read::FromJson;

read::rows! {
    /// A row of `GET /v1/nodes`.
    struct NodeRow from query::NodeRow {
        id: String,
        name: String,
        state: String,
        address: String,
        zone: String,
        cordoned: bool,
        drained: bool,
        taints: Vec<String>,
        faults: Vec<String>,
        labels: Map<String, Value>,
        version: String,
        cpu_milli: u64,
        memory_bytes: u64,
        cpu_reserved_milli: u64,
        memory_reserved_bytes: u64,
        allocations: u64,
        me: bool,
        voter: bool,
    }

    /// A row of `GET /v1/images`.
    struct ImageRow from types::ImageRow {
        name: String,
        digest: String,
        current: bool,
        cached: bool,
        bytes: u64,
        pushed_ms: u64,
        nodes: Vec<String>,
        services: Vec<String>,
        in_use: bool,
    }

    /// A row of `GET /v1/images/transfers`.
    struct TransferRow from types::TransferRow {
        replica: String,
        node: String,
        image: String,
        done_bytes: u64,
        total_bytes: u64,
        unpacking: bool,
        pulled_by: String,
    }

    /// A row of `GET /v1/services`.
    struct ServiceRow from query::ServiceRow {
        service: String,
        kind: String,
        revision: String,
        replicas_wanted: u64,
        ready: u64,
        succeeded: u64,
        failed: u64,
        updated: u64,
        ports: Vec<String>,
        workload: String,
        state: String,
        waiting: Vec<String>,
        next_run_ms: Option<u64>,
        runs: Vec<RunRow>,
    }

    /// A run of a cron service.
    struct RunRow from query::RunRow {
        state: String,
    }

    /// A row of `GET /v1/allocations`. `id` and `node` are empty while the replica waits.
    struct AllocationRow from query::AllocationRow {
        id: String,
        replica: String,
        service: String,
        node: String,
        node_id: String,
        phase: String,
        ready: bool,
        revision: String,
        epoch: u64,
        endpoint: Vec<String>,
        network_address: Option<String>,
        closed_addresses: Vec<String>,
        cpu_reserved_milli: u64,
        memory_reserved_bytes: u64,
        learnt: bool,
        restarts: u64,
        since_ms: u64,
        ended_ms: Option<u64>,
        exit_code: Option<i64>,
        reason: Option<String>,
        detail: String,
    }

    /// A row of `GET /v1/problems`.
    struct ProblemRow from query::ProblemRow {
        rank: u64,
        severity: String,
        reason: String,
        kind: String,
        subject: String,
        replica: String,
        node: String,
        text: String,
        remedy: String,
        since_ms: Option<u64>,
        allocation: Option<String>,
    }

    /// A row of `GET /v1/usage`.
    struct UsageRow from types::UsageRow {
        allocation: String,
        cpu_milli: u64,
        memory_bytes: u64,
    }

    /// A row of `GET /v1/allocations/past`.
    struct PastAllocationRow from query::PastAllocationRow {
        id: String,
        replica: String,
        node: String,
        revision: String,
        restarts: u64,
    }

    /// A row of `GET /v1/stacks`.
    struct StackRow from query::StackRow {
        stack: String,
        services: Vec<String>,
        in_force: bool,
        replicas_wanted: u64,
        ready: u64,
        wave: Option<WaveRow>,
    }

    /// A deploy that is in its first wave.
    struct WaveRow from query::WaveRow {
        stays: bool,
        text: String,
    }

    /// A row of `GET /v1/rollouts`.
    struct RolloutRow from query::RolloutRow {
        service: String,
        state: String,
        revision: String,
        asked: String,
        written: Option<WriteRow>,
        from: String,
        updated: u64,
        replicas: u64,
        order: String,
        on_failure: String,
        monitor_ms: u64,
        ready_since_ms: Option<u64>,
        detail: String,
        failures: Vec<FailureRow>,
        revisions: Vec<RevisionRow>,
    }

    /// The write that requested a revision.
    struct WriteRow from query::WriteRow {
        hlc: u64,
        author: String,
        node: String,
    }

    /// A replica that failed during a rollout.
    struct FailureRow from query::FailureRow {
        replica: String,
        revision: String,
        node: String,
        reason: String,
        at_ms: u64,
    }

    /// A kept revision of a service.
    struct RevisionRow from query::RevisionRow {
        revision: String,
        state: String,
        at_ms: u64,
        workload: String,
        digest: Option<String>,
    }

    /// The response to `GET /v1/network`.
    struct NetworkReport from query::NetworkReport {
        container_pool: Option<String>,
        service_pool: Option<String>,
        hosts: Vec<NetworkHostRow>,
    }

    /// A host's part in the service network.
    struct NetworkHostRow from query::NetworkHostRow {
        node: String,
        device: Option<String>,
        port: Option<u64>,
        address: String,
        subnets: Vec<String>,
        lost_subnets: Vec<String>,
        down: bool,
    }

    /// A Compose network.
    struct NetworkRow from query::NetworkRow {
        name: String,
        internal: bool,
        admitted_hosts: Vec<String>,
        members: Vec<NetworkMemberRow>,
    }

    /// A service in one network.
    struct NetworkMemberRow from query::NetworkMemberRow {
        service: String,
        names: Vec<String>,
        virtual_address: Option<String>,
        fixed_address: Option<String>,
        replicas: Vec<NetworkReplicaRow>,
    }

    /// An allocation in a network.
    struct NetworkReplicaRow from query::NetworkReplicaRow {
        replica: String,
        node: String,
        location: String,
        address: Option<String>,
        state: String,
    }

    /// A row of `GET /v1/volumes`.
    struct VolumeRow from query::VolumeRow {
        volume: String,
        stack: Option<String>,
        node: String,
        node_id: String,
        state: String,
        since_ms: u64,
        mounted_by: Vec<String>,
        created_for: Option<String>,
    }

    /// A row of `GET /v1/registries`.
    struct RegistryRow from types::RegistryRow {
        registry: String,
        username: String,
        since_ms: u64,
        usable: bool,
    }

    /// A row of `GET /v1/tokens`.
    struct TokenRow from query::TokenRow {
        id: String,
        label: String,
        issuer: String,
        created_ms: u64,
        expires_ms: u64,
        used: u64,
        uses: Option<u64>,
    }

    /// A row of `GET /v1/conflicts`.
    struct ConflictRow from query::ConflictRow {
        what: String,
        versions: Vec<VersionRow>,
    }

    /// One of the concurrent writes of a conflict.
    struct VersionRow from query::VersionRow {
        version: String,
        in_force: bool,
        removed: bool,
        author: String,
        node: String,
        at_ms: u64,
        difference: Vec<FieldRow>,
    }

    /// A field in which a version differs from the one in force.
    struct FieldRow from query::FieldRow {
        field: String,
        in_force: Option<String>,
        here: Option<String>,
    }

    /// A row of `GET /v1/events`.
    struct EventRow from types::EventRow {
        at: u64,
        level: String,
        kind: String,
        node: String,
        service: String,
        replica: String,
        text: String,
    }

    /// A row of `GET /v1/doctor`.
    struct CheckRow from types::CheckRow {
        check: String,
        verdict: String,
        seen: String,
        remedy: String,
    }

    /// One of the `peers` of `GET /v1/status`.
    struct PeerRow from dunlin_agent::api::PeerSnapshot {
        id: String,
        node: String,
        state: String,
        since_ms: Option<u64>,
        view_age_ms: Option<u64>,
        clock_offset_ms: Option<i64>,
        rtt_us: Option<u64>,
        suspicions: u64,
        flaps: u64,
    }

    /// The response to `GET /v1/dns`.
    struct ResolvedName from dunlin_agent::dns::Explained {
        name: String,
        standing: String,
        records: Vec<String>,
        service: Option<String>,
        instances: Vec<NamedRow>,
    }

    /// An allocation of the service that a name leads to.
    struct NamedRow from query::NamedRow {
        replica: String,
        node: String,
        address: String,
        ports: Vec<String>,
        answered: bool,
        why_not: String,
    }

    /// The response to `POST /v1/plan`.
    struct PlanResult from ask::Planned {
        keep: u64,
        changes: Vec<Move>,
        waiting: u64,
        headroom: Headroom,
        warnings: Vec<String>,
        notes: Vec<String>,
    }

    /// The response to `POST /v1/whatif`.
    struct WhatIfResult from ask::Supposed {
        gone: Vec<String>,
        changes: Vec<Move>,
        moves: u64,
        unplaceable: u64,
        names_empty: Vec<String>,
        names_change: Vec<String>,
        headroom: Headroom,
    }

    /// A replica that would start, move, stop or wait.
    struct Move from ask::Move {
        replica: String,
        action: String,
        from: String,
        to: String,
        why: Vec<String>,
    }

    /// The capacity that would be left.
    struct Headroom from ask::Headroom {
        nodes: u64,
        cpu_milli: u64,
        memory_bytes: u64,
    }

    /// The response to `GET /v1/explain`.
    struct Explanation from ask::Explained {
        replica: String,
        asks: Vec<String>,
        waits: Option<String>,
        taken: Option<RebalanceMove>,
        nodes: Vec<CandidateRow>,
    }

    /// How a replica was moved by rebalancing.
    struct RebalanceMove from ask::Taken {
        by: String,
        from: String,
        full_pct: u64,
        mean_pct: u64,
    }

    /// A node as a candidate for a replica.
    struct CandidateRow from ask::CandidateRow {
        node: String,
        place: Option<u64>,
        rank: Option<u64>,
        score: Option<Map<String, Value>>,
        refused: Option<String>,
        cpu_left_milli: u64,
        memory_left_bytes: u64,
        here: bool,
    }
}

/// Keeps the rows of a JSON list that pass a test, each with all its fields.
pub(crate) fn retain<T: FromJson>(list: &mut Value, mut keep: impl FnMut(&T) -> bool) {
    if let Value::Array(items) = list {
        items.retain(|item| keep(&T::from_json(item)));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_that_an_older_agent_lacks_are_empty() {
        let row = AllocationRow::from_json(&json!({"replica": "shop/web.1", "ended_ms": null}));
        assert!(row == AllocationRow { replica: "shop/web.1".to_owned(), ..AllocationRow::default() });
    }

    #[test]
    fn unknown_fields_values_and_types_of_a_newer_agent_do_not_fail() {
        let sent = r#"[{"name": "oslo", "state": "asleep", "rack": {"row": 3}, "zone": ["a"], "cpu_milli": 500}]"#;
        let rows: Vec<NodeRow> = serde_json::from_str(sent).expect("a list");
        let name = "oslo".to_owned();
        let state = "asleep".to_owned();
        assert!(rows == [NodeRow { name, state, cpu_milli: 500, ..NodeRow::default() }]);
    }

    #[test]
    fn retained_rows_keep_their_unknown_fields() {
        let mut list = json!([{"name": "oslo", "rack": 3}, {"name": "rome"}]);
        retain(&mut list, |row: &NodeRow| row.name == "oslo");
        assert_eq!(list, json!([{"name": "oslo", "rack": 3}]));
    }
}
