//! Problems with a stack as a whole, and the faults that the checks before a deploy find.

use alloc::string::String;

use dunlin_gossip::limits::{MAX_REPLICAS, MAX_SERVICES};
use dunlin_gossip::model::{Naming, Protocol, ServiceKey, ServiceName, StackName};

use super::table::problems;

problems! {
    /// A stack cannot be deployed or removed.
    pub enum StackProblem {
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
                remedy("choose {} s at most, what stops waits no longer for clients", Naming::MAX_TTL),
            JobRestartsAlways { key: ServiceKey } =>
                error("{key}: a job is not run again once it has finished")
                remedy("let it restart on-failure, or never"),
            ZeroTimeout { key: ServiceKey } => error("{key}: a timeout of nothing") remedy("leave it out for none"),
            GlobalJobWithParallelism { key: ServiceKey } =>
                error("{key}: the slots of a global job have no order") remedy("leave 'parallelism' out"),
            UnknownTimeZone { key: ServiceKey, zone: String } =>
                error("{key}: there is no time zone '{zone}'") remedy("write a name of the IANA database"),
            NeverDue { key: ServiceKey, calendar: String } =>
                error("{key}: '{calendar}' never comes due") remedy("name a day that there is"),
            JobWithMajority { key: ServiceKey } =>
                error("{key}: what runs to completion is done at least once, and where nodes cannot hear each other \
                    twice, so partition: majority cannot be kept")
                remedy("remove it, and let the work tell its runs apart by DUNLIN_EPOCH"),
            GlobalWithMajority { key: ServiceKey } =>
                error("{key}: a global service runs on each node by name, where no majority decides")
                remedy("remove partition: majority"),
        }
        /// A `depends_on` can never be met.
        "invalid-dependency" (BadRequest) {
            DependsOnItself { key: ServiceKey } => error("{key} waits for itself: remove that from its 'depends_on'"),
            DependsOnUnknown { key: ServiceKey, first: ServiceName } =>
                error("{key} waits for {first}, which the stack does not have: add it, or remove it from \
                    'depends_on'"),
            DependsOnCron { key: ServiceKey, first: ServiceName } =>
                error("{key} waits for {first}, of which nothing runs but by the calendar: remove it from \
                    'depends_on'"),
            DependsOnEndOfService { key: ServiceKey, first: ServiceName } =>
                error("{key} waits for the end of {first}, which is no job: make it one, or wait until it is \
                    healthy"),
            DependencyCycle { key: ServiceKey, first: ServiceName } =>
                error("{key} waits for {first}, which cannot begin before it: remove one 'depends_on' or affinity \
                    of the two"),
        }
        /// A rollout policy or a first wave does not suit the services.
        "invalid-rollout" (BadRequest) {
            PolicyWithoutService { key: ServiceKey } =>
                error("{key}: a policy of rollouts, and no such service") remedy("remove it"),
            GlobalWithCanaries { key: ServiceKey } =>
                error("{key}: a global service has no canaries") remedy("remove them"),
            JobWithCanaries { key: ServiceKey } => error("{key}: a job has no canaries") remedy("remove them"),
            TooManyCanaries { key: ServiceKey, count: u32, replicas: u32 } =>
                error("{key}: {count} canaries of {replicas} replicas") remedy("have fewer canaries or more replicas"),
            GlobalStartsFirst { key: ServiceKey } =>
                error("{key}: a global service has its port once on each host, so that none can start before the \
                    other has stopped")
                remedy("let it stop first"),
            JobInWave { key: ServiceKey } =>
                error("{key}: a job cannot be tried on the nodes of a first wave, since what it did stays")
                remedy("move it to a stack of its own, or leave 'waves' out"),
            WaveTooLarge { nodes: usize, limit: usize } =>
                error("a first wave of {nodes} nodes") remedy("at most {limit} can be named: ask for fewer"),
        }
        /// The stack would have too many services.
        "too-many-services" (BadRequest) {
            TooManyServices { count: usize } =>
                error("{count} services") remedy("a stack has at most {MAX_SERVICES}: split it"),
            Full { stack: StackName, count: usize } =>
                error("stack {stack} has {count} services already") remedy("remove what is done with"),
        }
        /// The path of the project directory is too long.
        "path-too-long" (BadRequest) {
            ProjectPathTooLong { limit: usize } =>
                error("the project directory has more than {limit} bytes") remedy("deploy from another"),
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
                remedy("wait for its end, or {instead}"),
        }
        /// The stack does not exist.
        "no-such-stack" (NotFound) {
            NoSuchStack { stack: StackName } => error("there is no stack {stack}") remedy("`dunlin stacks` lists them"),
            IsAService { stack: StackName, service: ServiceKey } =>
                error("there is no stack {stack}") remedy("name the service with its stack: {service}"),
        }
    }
}
