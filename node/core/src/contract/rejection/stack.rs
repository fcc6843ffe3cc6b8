//! Rejections with a stack as a whole, and the errors that the checks before a deploy find.

use alloc::string::String;

use dunlin_gossip::limits::{MAX_REPLICAS, MAX_SERVICES};
use dunlin_gossip::model::{DnsPolicy, Protocol, ServiceKey, ServiceName, StackName, UpdateId, VolumeName};

use super::table::rejections;

rejections! {
    /// A stack cannot be deployed or removed.
    pub enum StackRejection {
        /// A service's definition can never work.
        "invalid-service" (BadRequest) {
            Contradiction { key: ServiceKey, what: String, remedy: &'static str } =>
                error("{key}: {what}") remedy("{remedy}"),
            TooManyReplicas { key: ServiceKey, count: u32 } =>
                error("{key}: {count} replicas") remedy("a service has at most {MAX_REPLICAS}"),
            EmptyCommand { key: ServiceKey } => error("{key}: the command is empty") remedy("name a program"),
            DuplicatePort { key: ServiceKey, number: u16, protocol: Protocol } =>
                error("{key}: port {number}/{} is published twice", protocol.as_str()) remedy("remove one"),
            DuplicatePortName { key: ServiceKey, name: String } =>
                error("{key}: two ports are named {name:?}") remedy("give them different names"),
            TtlTooLong { key: ServiceKey, seconds: u32 } =>
                error("{key}: a TTL of {seconds} s")
                remedy("use at most {} s, the longest that a stopping replica waits for clients", DnsPolicy::MAX_TTL),
            JobRestartsAlways { key: ServiceKey } =>
                error("{key}: a job cannot restart after it succeeds")
                remedy("set its restart condition to on-failure or none"),
            ZeroTimeout { key: ServiceKey } => error("{key}: the timeout is 0") remedy("omit it for no timeout"),
            GlobalJobWithParallelism { key: ServiceKey } =>
                error("{key}: a global job cannot limit its parallelism") remedy("remove 'parallelism'"),
            UnknownTimeZone { key: ServiceKey, zone: String } =>
                error("{key}: there is no time zone '{zone}'") remedy("use an IANA time zone name"),
            NeverDue { key: ServiceKey, calendar: String } =>
                error("{key}: '{calendar}' never comes due") remedy("choose a date that exists"),
            JobWithMajority { key: ServiceKey } =>
                error("{key}: a job cannot use partition: majority, because it may run twice during a partition")
                remedy("remove it, and use DUNLIN_EPOCH to tell the runs apart"),
            GlobalWithMajority { key: ServiceKey } =>
                error("{key}: a global service runs on every node, so it cannot use a majority lease")
                remedy("remove partition: majority"),
        }
        /// A `depends_on` can never be met.
        "invalid-dependency" (BadRequest) {
            DependsOnItself { key: ServiceKey } => error("{key} depends on itself: remove it from its 'depends_on'"),
            DependsOnUnknown { key: ServiceKey, first: ServiceName } =>
                error("{key} depends on {first}, which is not in the stack: add it, or remove it from 'depends_on'"),
            DependsOnCron { key: ServiceKey, first: ServiceName } =>
                error("{key} depends on {first}, which only runs on a schedule: remove it from 'depends_on'"),
            DependsOnEndOfService { key: ServiceKey, first: ServiceName } =>
                error("{key} waits for {first} to finish, which is not a job: make it one, or wait until it is \
                    healthy"),
            DependencyCycle { key: ServiceKey, first: ServiceName } =>
                error("dependency cycle: {key} and {first} wait for each other: remove a 'depends_on' or an affinity"),
        }
        /// A rollout policy or a first wave does not suit the services.
        "invalid-rollout" (BadRequest) {
            PolicyWithoutService { key: ServiceKey } =>
                error("{key}: the rollout policy names an unknown service") remedy("remove it"),
            GlobalWithCanaries { key: ServiceKey } =>
                error("{key}: a global service cannot have canaries") remedy("remove them"),
            JobWithCanaries { key: ServiceKey } => error("{key}: a job cannot have canaries") remedy("remove them"),
            TooManyCanaries { key: ServiceKey, count: u32, replicas: u32 } =>
                error("{key}: {count} canaries of {replicas} replicas") remedy("use fewer canaries or more replicas"),
            GlobalStartsFirst { key: ServiceKey } =>
                error("{key}: a global service cannot start first where the old replica holds its published port")
                remedy("use order: stop-first"),
            JobInWave { key: ServiceKey } =>
                error("{key}: a job cannot run in a first wave, because its effects cannot be undone")
                remedy("move it to a stack of its own, or remove 'waves'"),
            WaveTooLarge { nodes: usize, limit: usize } =>
                error("a first wave of {nodes} nodes") remedy("use at most {limit}"),
        }
        /// The stack would have too many services.
        "too-many-services" (BadRequest) {
            TooManyServices { count: usize } =>
                error("{count} services") remedy("a stack has at most {MAX_SERVICES}: split it"),
            Full { stack: StackName, count: usize } =>
                error("stack {stack} has {count} services already") remedy("remove some that have finished"),
        }
        /// The cluster or the stack would have too many replicas.
        "too-many-replicas" (BadRequest) {
            TooManyClusterReplicas { key: ServiceKey, count: u64, total: u64, limit: u64, remedy: &'static str } =>
                error("the cluster would have {total} replicas and may have {limit}; {key} counts as {count}")
                remedy("{remedy}"),
            TooManyStackReplicas { stack: StackName, total: u64, limit: u64 } =>
                error("stack {stack} would have {total} replicas and may have {limit}")
                remedy("use fewer replicas, or split the stack"),
            TooManyGlobalServices { total: u64, limit: u64 } =>
                error("the cluster would have {total} global services and may have {limit}") remedy("remove some"),
        }
        /// The services of the cluster would have too many ports.
        "too-many-ports" (BadRequest) {
            TooManyClusterPorts { key: ServiceKey, count: u64, total: u64, limit: u64 } =>
                error("the cluster would have {total} ports and may have {limit}; {key} has {count}")
                remedy("publish fewer, or use network_mode: host for a wide range"),
        }
        /// The cluster would have too many HTTP routes.
        "too-many-routes" (BadRequest) {
            TooManyClusterRoutes { key: ServiceKey, count: u64, total: u64, limit: u64 } =>
                error("the cluster would have {total} routes and may have {limit}; {key} has {count}")
                remedy("use fewer names and paths, or remove other services"),
        }
        /// The cluster would have too many constraints with a regular expression.
        "too-many-patterns" (BadRequest) {
            TooManyPatterns { total: u64, limit: u64 } =>
                error("the cluster would have {total} constraints with =~ or !~ and may have {limit}")
                remedy("use a label, or 'in' with a list of values"),
        }
        /// The definitions of all services of the cluster would be too large.
        "services-too-large" (BadRequest) {
            ServicesTooLarge { key: ServiceKey, size: String, total: String, limit: String } =>
                error("the cluster's services would take {total} and may take {limit}; {key} takes {size}")
                remedy("move large configs and files into images, or remove other services"),
        }
        /// The path of the project directory is too long.
        "path-too-long" (BadRequest) {
            ProjectPathTooLong { limit: usize } =>
                error("the project's path is longer than {limit} bytes") remedy("deploy from a shorter path"),
        }
        /// The deploy would replace a stack of another project, and lacks `--replace`.
        "other-project" (BadRequest) {
            OtherProject { stack: StackName, last: String, new: String, services: String } =>
                error("stack {stack} was deployed from {last} and runs {services}\nthe project in {new} has none of \
                    these services and would remove them")
                remedy("give it another name with --stack NAME, or replace the stack with --replace"),
        }
        /// The stack has a deploy in its first wave.
        "wave-in-progress" (Unavailable) {
            WaveInProgress { stack: StackName, instead: &'static str } =>
                error("stack {stack} has a deploy in its first wave, which would undo this")
                remedy("wait for the wave to end, or {instead}"),
        }
        /// A deploy in waves leaves out services of its stack.
        "partial-waves" (BadRequest) {
            PartialWaves { stack: StackName } =>
                error("x-dunlin.waves needs a deploy of all services of stack {stack}")
                remedy("deploy the whole stack with `dunlin deploy`"),
        }
        /// The stack has no such update to undo.
        "no-such-update" (NotFound) {
            NoUpdate { stack: StackName } =>
                error("no update of stack {stack} is known") remedy("`dunlin rollback {stack}/SERVICE` needs none"),
            NoSuchUpdate { stack: StackName, id: String } =>
                error("{id:?} does not name one update of {stack}") remedy("`dunlin rollback {stack} --list` has them"),
            RolledBack { stack: StackName, id: UpdateId } =>
                error("stack {stack} is rolled back already")
                remedy("`dunlin rollback {stack} --with-data --to {id}` undoes that; --list has earlier updates"),
            ServicesAreBack { stack: StackName, id: UpdateId } =>
                error("the services of {stack} are as before update {id} already")
                remedy("--with-data returns the data too; --list has earlier updates"),
            VersionNotKept { key: ServiceKey } =>
                error("the version that {key} had then is no longer kept")
                remedy("stop the stack, run `dunlin volume restore`, and deploy the old file"),
        }
        /// The data has no point from before the update.
        "no-update-point" (NotFound) {
            UpdateNotStarted { stack: StackName, id: UpdateId } =>
                error("update {id} has not started, so it has changed no data")
                remedy("run `dunlin rollback {stack}/`"),
            NoPoint { stack: StackName, id: UpdateId } =>
                error("the data of {stack} got no point before update {id}")
                remedy("`dunlin rollback {stack} --list` has other updates, and `dunlin volume history` other points"),
            PointNotFound { stack: StackName, id: UpdateId } =>
                error("no node that is up has the point of {stack} from before update {id}")
                remedy("try again if it is still being saved; `dunlin volume history` has other points"),
            PointOutOfReach { stack: StackName, id: UpdateId, down: String } =>
                error("no node that is up has the point of {stack} from before update {id} (down: {down})")
                remedy("start {down} and try again; `dunlin volume history` has other points"),
        }
        /// A rollback is in the way.
        "rollback-blocked" (Unavailable) {
            RollingBack { stack: StackName } =>
                error("stack {stack} is being rolled back with its data")
                remedy("try again in a minute, or end its restore with `dunlin volume move VOLUME --cancel`"),
        }
        /// A rollback would take back data that another stack needs.
        "rollback-shares-data" (BadRequest) {
            TakesOtherData { stack: StackName, other: StackName, path: VolumeName } =>
                error("{path} would go back too, and stack {other} writes to it")
                remedy("get the files of {stack} with `dunlin volume restore --to`, and roll back without data"),
            OtherWriterUpdated { stack: StackName, other: StackName, path: VolumeName } =>
                error("stack {other} writes to {path} too, and was updated since")
                remedy("roll back {other} first, or roll back {stack} without its data"),
        }
        /// A host could not restore the data of a rollback.
        "rollback-would-fail" (Unavailable) {
            RestoreWouldFail { stack: StackName, node: String, why: String } =>
                error("{node} cannot restore the data of {stack}: {why}")
                remedy("nothing was changed; remove the cause, and repeat the command"),
        }
        /// The stack does not exist.
        "no-such-stack" (NotFound) {
            NoSuchStack { stack: StackName } => error("there is no stack {stack}") remedy("`dunlin stacks` lists them"),
            IsAService { stack: StackName, service: ServiceKey } =>
                error("there is no stack {stack}") remedy("name the service with its stack: {service}"),
        }
    }
}
