//! The test fixture: one node's drivers, a test image, and cleanup.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use dunlin_core::contract::{
    Adopted, DriverCommand, DriverEvent, Exit, ProbeOutcome, ProbeRequest, StartFailure, StartSpec, WrittenData,
};
use dunlin_drivers::resolvers::Resolvers;
use dunlin_drivers::{Drivers, DriversConfig, LogQuery};
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{
    AllocId, DriverKind, Image as ImageSpec, Probe, Protocol, PublishedPort, Reach, ReplicaKey, Resources, ServiceKey,
    ServiceName, Slot, StackName, StopPolicy, Workload,
};
use dunlin_test_host::engine::{ContainerCleanup, Image, containers};
use dunlin_test_host::wait::{until, until_true};
use tokio::sync::mpsc;

/// A timeout far above what any working step needs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The engine of this machine.
pub(crate) const ENGINE: &str = "unix:///var/run/docker.sock";

/// Keeps the nodes of one test process apart.
static NODES: AtomicU8 = AtomicU8::new(0);

/// Builds the image for a test. If that is impossible, reports the test as skipped and returns none.
pub(crate) fn image(test: &str, changes: &[&str]) -> Option<Image> {
    Image::make(changes).map_err(|why| dunlin_test_host::skip_test(test, &why)).ok()
}

/// One node's drivers. Its containers are removed with it.
pub(crate) struct Host {
    pub(crate) drivers: Drivers,
    /// This agent's resolvers, which start without any servers.
    pub(crate) resolvers: Arc<Resolvers>,
    events: mpsc::Receiver<DriverEvent>,
    /// The writes that the drivers have reported so far, each once.
    pub(crate) written: Vec<WrittenData>,
    pub(crate) dir: tempfile::TempDir,
    cluster: ClusterId,
    node: NodeId,
    engine: String,
    /// True if the engine missed the first ping. A `Drivers` event then follows the `Adopted` event.
    late: bool,
    clean: Option<ContainerCleanup>,
}

impl Host {
    pub(crate) async fn new() -> Self {
        let mut host = Self::with_engine(ENGINE).await;
        assert_eq!(host.adopted().await, []);
        host
    }

    pub(crate) async fn with_engine(engine: &str) -> Self {
        // Unique, so that concurrent test runs do not interfere.
        let mut node = [NODES.fetch_add(1, Ordering::Relaxed); 16];
        node[..4].copy_from_slice(&std::process::id().to_be_bytes());
        let node = NodeId(node);
        let clean = Some(ContainerCleanup(format!("dunlin.node={node}")));
        Self::at(tempfile::tempdir().unwrap(), ClusterId([7; 16]), node, engine.to_owned(), clean).await
    }

    async fn at(
        dir: tempfile::TempDir,
        cluster: ClusterId,
        node: NodeId,
        engine: String,
        clean: Option<ContainerCleanup>,
    ) -> Self {
        let (sender, events) = mpsc::channel(64);
        let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
        let config = DriversConfig {
            data_dir: dir.path().to_owned(),
            cluster,
            node,
            // Only leased containers need this program, and their tests create it.
            keeper: dir.path().join("keeper"),
            gpus: Vec::new(),
            resolvers: Arc::clone(&resolvers),
            bind: Ipv4Addr::LOCALHOST.into(),
            publish_on: Default::default(),
        };
        let drivers = Drivers::start_with_engine(config, engine.clone(), sender).await.unwrap();
        let seen = drivers.kinds().contains(&DriverKind::Docker) && drivers.bridge().is_some();
        let late = !seen && Path::new(engine.trim_start_matches("unix://")).exists();
        Self { drivers, resolvers, events, written: Vec::new(), dir, cluster, node, engine, late, clean }
    }

    /// Another node, or the same node of another cluster, on the same machine.
    pub(crate) async fn neighbour(&self, cluster: ClusterId, node: NodeId) -> Self {
        Self::at(tempfile::tempdir().unwrap(), cluster, node, self.engine.clone(), None).await
    }

    /// Simulates an agent restart, and runs `meanwhile` while no agent is there.
    pub(crate) async fn restart(self, meanwhile: impl AsyncFnOnce()) -> Self {
        let Self { drivers, events, dir, cluster, node, engine, clean, .. } = self;
        drop((drivers, events));
        meanwhile().await;
        Self::at(dir, cluster, node, engine, clean).await
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) async fn event(&mut self) -> DriverEvent {
        loop {
            let event = tokio::time::timeout(TIMEOUT, self.events.recv()).await;
            match event.expect("no event in time").expect("drivers ended") {
                DriverEvent::Used { .. } | DriverEvent::Pulling { .. } | DriverEvent::Inspected { .. } => {}
                DriverEvent::Written(written) => self.note_written(*written),
                DriverEvent::Drivers(_) if std::mem::take(&mut self.late) => {}
                event => return event,
            }
        }
    }

    fn note_written(&mut self, written: WrittenData) {
        if self.written.iter().all(|known| known.volume != written.volume) {
            self.written.push(written);
        }
    }

    /// Waits for the first report of a write, while nothing else happens.
    pub(crate) async fn first_write(&mut self) -> WrittenData {
        while self.written.is_empty() {
            let event = tokio::time::timeout(TIMEOUT, self.events.recv()).await.expect("no write in time");
            if let Some(DriverEvent::Written(written)) = event {
                self.note_written(*written);
            }
        }
        self.written[0].clone()
    }

    pub(crate) async fn adopted(&mut self) -> Vec<Adopted> {
        match self.event().await {
            DriverEvent::Adopted(list) => list,
            other => panic!("expected Adopted as the first event, got {other:?}"),
        }
    }

    pub(crate) fn alloc(&self) -> AllocId {
        AllocId(self.node.short())
    }

    /// A spec that runs this shell script in this image.
    pub(crate) fn spec(&self, attempt: u32, image: &str, script: &str) -> StartSpec {
        let command = Some(["/bin/sh", "-c", script].map(String::from).to_vec());
        StartSpec {
            alloc: self.alloc(),
            attempt,
            second_address: None,
            routed: Vec::new(),
            network_address: None,
            host_ips: Default::default(),
            reuse: Default::default(),
            names: Default::default(),
            labels: BTreeMap::new(),
            check_overrides: None,
            replica: ReplicaKey {
                service: ServiceKey { stack: StackName::new("t").unwrap(), service: ServiceName::new("web").unwrap() },
                slot: Slot::Number(1),
            },
            node: self.node,
            workload: Workload::Docker(ImageSpec {
                image: image.into(),
                entrypoint: None,
                command,
                working_dir: Some("/tmp".into()),
                options: Vec::new(),
            }),
            environment: BTreeMap::from([
                ("GREETING".to_owned(), "hello".to_owned()),
                ("DUNLIN_EPOCH".to_owned(), "77".to_owned()),
            ]),
            ports: Vec::new(),
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            limits: Resources::default(),
            pids_limit: 0,
            devices: Vec::new(),
            data: BTreeSet::new(),
            mount_points: [].into(),
            memory: [].into(),
            implicit: Default::default(),
            peers: BTreeMap::new(),
            default_variables: BTreeSet::new(),
            stop: StopPolicy { signal: "SIGTERM".into(), grace: Duration::from_secs(5) },
            has_cluster_socket: false,
            may_be_done: true,
            lease: None,
            keeps_lease: false,
            creates_only: false,
        }
    }

    pub(crate) fn start(&self, spec: StartSpec) {
        self.drivers.command(DriverCommand::Start(Box::new(spec)));
    }

    /// Runs a shell script inside the container as a probe.
    pub(crate) async fn probe(&mut self, script: &str, timeout: Duration) -> ProbeOutcome {
        let probe = Probe::Command(["/bin/sh", "-c", script].map(String::from).to_vec());
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let trial = Box::new(ProbeRequest { probe, ports: Vec::new(), address, is_at_container: false, timeout });
        self.drivers.command(DriverCommand::Probe { alloc: self.alloc(), token: 7, trial });
        match self.event().await {
            DriverEvent::Probed { outcome, .. } => outcome,
            other => panic!("not a probe's outcome: {other:?}"),
        }
    }

    pub(crate) async fn run(&mut self, spec: StartSpec) {
        let alloc = spec.alloc;
        let attempt = spec.attempt;
        self.start(spec);
        assert_eq!(self.event().await, DriverEvent::Started { alloc, attempt, instance: None });
    }

    pub(crate) fn stop(&self, signal: &str, grace: Duration) {
        let stop = StopPolicy { signal: signal.into(), grace };
        self.drivers.command(DriverCommand::Stop { alloc: self.alloc(), stop });
    }

    pub(crate) fn forget(&self) {
        self.drivers.command(DriverCommand::Forget { alloc: self.alloc() });
    }

    pub(crate) async fn exit(&mut self, attempt: u32) -> Exit {
        match self.event().await {
            DriverEvent::Exited { attempt: of, exit, .. } if of == attempt => exit,
            other => panic!("expected Exited, got {other:?}"),
        }
    }

    pub(crate) async fn failure(&mut self) -> StartFailure {
        match self.event().await {
            DriverEvent::StartFailed { failure, .. } => failure,
            other => panic!("it should fail: {other:?}"),
        }
    }

    pub(crate) async fn log(&self, tail: Option<usize>) -> String {
        collect(self.drivers.logs(self.alloc(), LogQuery { tail, ..LogQuery::default() })).await
    }

    pub(crate) async fn wait_for_log(&self, text: &str) {
        until_true(&format!("{text:?} in the log"), TIMEOUT, async || self.log(None).await.contains(text)).await;
    }

    /// The ids of this node's containers, running or not.
    pub(crate) fn containers(&self) -> Vec<String> {
        containers(&format!("dunlin.node={}", self.node))
    }

    pub(crate) async fn no_containers(&self) {
        until_true("no container to be left", TIMEOUT, async || self.containers().is_empty()).await;
    }
}

/// Reads a log to its end.
pub(crate) async fn collect(mut from: mpsc::Receiver<bytes::Bytes>) -> String {
    let mut text = Vec::new();
    while let Some(piece) = tokio::time::timeout(TIMEOUT, from.recv()).await.expect("the log does not end") {
        text.extend_from_slice(&piece);
    }
    String::from_utf8(text).unwrap()
}

pub(crate) fn http(inner: u16, outer: u16) -> PublishedPort {
    PublishedPort { name: "http".into(), protocol: Protocol::Tcp, inner, outer, reach: Reach::Cluster }
}

pub(crate) fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// Repeats a request until it gets status 200, and returns that response.
pub(crate) fn get(port: u16) -> String {
    until("an answer with status 200", TIMEOUT, || {
        let answer = TcpStream::connect(("127.0.0.1", port)).and_then(|mut stream| {
            stream.write_all(b"GET /index.html HTTP/1.0\r\n\r\n")?;
            let mut text = String::new();
            stream.read_to_string(&mut text).map(|_| text)
        });
        match answer {
            Ok(text) if text.contains("200") => Ok(text),
            other => Err(format!("{other:?}")),
        }
    })
}
