//! Rejections with one service: scaling, restarts, rollouts and its replicas.

use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, RevisionId, ServiceKey};

use super::table::rejections;

rejections! {
    /// A request about a service, its rollout or a replica fails.
    pub enum ServiceRejection {
        /// The service does not exist.
        "no-such-service" (NotFound) {
            NoSuchService { name: String } =>
                error("there is no service {name}") remedy("`dunlin services` lists them"),
        }
        /// The request names no service.
        "no-service-named" (BadRequest) {
            NoneNamed => error("no service is named") remedy("dunlin services lists them"),
            IsAReplica { text: String, key: ServiceKey } =>
                error("{text} is one replica, and only whole services restart") remedy("dunlin restart {key}"),
        }
        /// The stack has a service of this name already.
        "service-exists" (BadRequest) {
            Exists { key: ServiceKey } =>
                error("there is a service {key} already") remedy("choose another name, or remove it first"),
        }
        /// The service's mode does not allow this.
        "wrong-mode" (BadRequest) {
            ScalesGlobal { key: ServiceKey } =>
                error("{key} is global: it runs once on each node and cannot be scaled"),
            RestartsCron { key: ServiceKey } =>
                error("{key} cannot be restarted: it runs on a schedule"),
        }
        /// A container of `dunlin compose run` has the service's unnamed volumes.
        "under-repair" (BadRequest) {
            UnderRepair { key: ServiceKey, run: ServiceKey } =>
                error("{run} still uses the data of {key}") remedy("wait for it, or end it: dunlin down {run}"),
        }
        /// The rollout is paused already.
        "already-paused" (BadRequest) {
            AlreadyPaused => error("the rollout is paused already") remedy("dunlin rollout resume"),
        }
        /// The rollout is neither paused nor failed.
        "not-paused" (BadRequest) {
            NotPaused => error("the rollout is neither paused nor failed") remedy("dunlin rollout status"),
        }
        /// No canaries wait to be promoted.
        "no-canaries" (BadRequest) {
            NoCanaries => error("no canaries wait to be promoted") remedy("dunlin rollout status"),
        }
        /// The service has only one revision.
        "no-earlier-revision" (BadRequest) {
            NoEarlierRevision { key: ServiceKey } =>
                error("{key} has no revision to go back to") remedy("it was deployed only once"),
        }
        /// The service is at this revision already.
        "already-at-revision" (BadRequest) {
            AlreadyAtRevision { key: ServiceKey, revision: RevisionId } =>
                error("{key} is at revision {revision} already"),
        }
        /// The earlier revision has other values of external secrets, and those do not go back.
        "secrets-stay" (BadRequest) {
            OnlySecretsDiffer { key: ServiceKey } =>
                error("that revision of {key} differs only in external secrets, which keep their present values")
                remedy("choose another with --to, or run `dunlin secret create --replace` and deploy"),
            TooLargeWithSecrets { key: ServiceKey } =>
                error("that revision of {key} is too large with the present values of its external secrets")
                remedy("deploy its file again"),
        }
        /// The revision does not exist or is no longer kept.
        "no-such-revision" (NotFound) {
            NoSuchRevision { key: ServiceKey, text: String } =>
                error("{key} has no revision {text}") remedy("`dunlin rollout history {key}` lists them"),
            RevisionNotKept { key: ServiceKey, revision: RevisionId } =>
                error("revision {revision} of {key} is not kept")
                remedy("`dunlin rollout history {key}` lists the kept ones"),
        }
        /// The name matches no replica, or several.
        "no-such-replica" (NotFound) {
            NoSuchReplica { text: String } =>
                error("there is no replica {text}") remedy("`dunlin ps` lists them, as in shop/web.1"),
            NothingRuns { text: String } =>
                error("no running replica is named {text}") remedy("`dunlin ps` lists them"),
            IsAService { text: String } =>
                error("{text} is a service; name one of its replicas")
                remedy("`dunlin ps {text}` lists them"),
            NoRunWaits { key: ServiceKey, calendar: String, zone: String } =>
                error("{key} runs at '{calendar}' {zone}, and no run waits for a node")
                remedy("`dunlin services` shows its next and last runs"),
            AmbiguousReplica { text: String, matches: Vec<String> } =>
                error("{text} could be {}", matches.join(" or ")) remedy("write the stack as well"),
        }
        /// The node knows no such allocation.
        "no-such-allocation" (NotFound) {
            UnknownAllocation { id: AllocId } =>
                error("this node knows no replica with the id {id}") remedy("ask the node that ran it"),
            AllocationGone { id: AllocId } =>
                error("there is no replica with the id {id} any more") remedy("dunlin ps"),
        }
        /// The service has no schedule, or does not allow a second run at a time.
        "cannot-run-now" (BadRequest) {
            NotScheduled { key: ServiceKey } => error("{key} has no schedule") remedy("dunlin compose run"),
            RunsAlready { key: ServiceKey } => error("{key} is running, and its schedule allows no overlap"),
        }
    }
}
