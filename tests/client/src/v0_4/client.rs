//! A client of version 0.4.0. Never edit this file: a change that breaks it also breaks the users' programs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_api::session::{ExecBody, Frame};
use dunlin_api::*;
use dunlin_core::contract::{Rejection, RequestRejection};
use dunlin_gossip::model::{Exec, Mode, Service, ServiceName, ServiceSpec, Workload};

const TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUT_MS: u64 = 60_000;

/// Deploys, scales, inspects and removes a stack. `wait_until` returns once its condition holds.
pub fn run(data_dir: &Path, wait_until: impl Fn(&str, &dyn Fn() -> bool)) -> Result<(), Box<dyn std::error::Error>> {
    let client: Client = Client::local(data_dir);
    let argv = ["sh", "-c", "echo hello; exec sleep 600"].map(String::from).to_vec();
    let spec = ServiceSpec::bare(Workload::Exec(Exec { argv, working_dir: None, user: None }));
    let deploy = DeployBody {
        stack: "shop".into(),
        services: BTreeMap::from([(ServiceName::new("web")?, Service { mode: Mode::Replicated(1), spec })]),
        paths: BTreeMap::new(),
        waves: None,
        policies: BTreeMap::new(),
        pulls: BTreeMap::new(),
        reused_builds: BTreeSet::new(),
        externals: Vec::new(),
        options: DeployOptions::default(),
        ack: Ack::All,
        timeout_ms: TIMEOUT_MS,
    };
    let written = client.send(DeployStack, &deploy, TIMEOUT)?;
    assert_eq!(client.at_least(Some(written.hlc)).get(ListServices)?[0].service, "shop/web");

    let scale = ScaleBody { service: "shop/web".into(), replicas: 2, ack: Ack::Default, timeout_ms: TIMEOUT_MS };
    client.send(ScaleService, &scale, TIMEOUT)?;
    wait_until("two ready replicas", &|| client.get(ListServices).is_ok_and(|rows| rows[0].ready == 2));

    let replicas = client.get(ListAllocations { service: Some("shop/web".into()) })?;
    let id = replicas.into_iter().find(|row| row.ready).ok_or("no ready replica")?.id;
    let log = client.stream(ReadLogs { replica: None, allocation: Some(id.clone()), follow: true, tail: None })?;
    assert_eq!(BufReader::new(log).lines().next().transpose()?.as_deref(), Some("hello"));

    let exec = ExecBody { allocation: id, command: vec!["false".into()], ..ExecBody::default() };
    let (mut output, _input) = client.open_session(ExecCommand, &exec)?;
    let code = loop {
        if let Frame::Ended { code, .. } = Frame::read(&mut output)? {
            break code;
        }
    };
    assert_eq!(code, 1);

    let key = SecretKey { name: "token".into(), kind: ExternalKind::Secret };
    let secret = SecretBody { key: key.clone(), value: Password("sesame".into()), replace: false, stacks: Vec::new() };
    client.send(StoreSecret, &secret, TIMEOUT)?;
    assert_eq!(client.call(ListSecrets, TIMEOUT)?[0].key, key);

    let own = Client::new(OwnTransport(data_dir.join(SOCKET_NAME)));
    let nodes: Vec<NodeRow> = read_lenient(&own.get(ListNodes.untyped())?);
    assert_eq!(nodes.iter().filter(|row| row.me).count(), 1);
    assert_eq!(own.get(OwnEndpoint)?.len(), nodes.len());

    client.send(RemoveStack, &RemoveBody { stack: "shop".into(), ack: Ack::All, timeout_ms: TIMEOUT_MS }, TIMEOUT)?;
    match client.send(ScaleService, &scale, TIMEOUT) {
        Err(Error::Refused(refusal)) => assert_eq!(refusal.kind, "not-found"),
        other => panic!("a removed service was scaled: {other:?}"),
    }
    Ok(())
}

#[derive(Clone)]
struct OwnTransport(PathBuf);

impl Transport for OwnTransport {
    type Error = Error;

    fn connect(&self) -> Result<UnixStream, Error> {
        UnixStream::connect(&self.0).map_err(|source| Error::Connect { socket: self.0.clone(), source })
    }

    fn address(&self) -> String {
        self.0.display().to_string()
    }
}

struct OwnEndpoint;

impl Endpoint for OwnEndpoint {
    const ROUTE: Route = ListNodes::ROUTE;
    type Body = NoBody;
    type Response = Vec<serde_json::Value>;

    fn from_params(_: &Params) -> Result<Self, Rejection> {
        Ok(Self)
    }

    fn to_params(&self) -> Params {
        Params::default()
    }
}

struct OwnParam;

impl ParamValue for OwnParam {
    const KIND: &'static str = "string";

    fn parse(_: &str, _: Option<&str>) -> Result<Self, RequestRejection> {
        Ok(Self)
    }

    fn to_text(&self) -> Option<String> {
        None
    }
}

/// Uses the generic items that `run` does not need. It is only compiled.
async fn use_other_generic_items(client: Client<Socket>, params: Params) {
    fn is_shareable(_: &(impl Clone + std::fmt::Debug + Send + Sync)) {}
    const fn connect(socket: Socket) -> Client {
        Client::new(socket)
    }

    let endpoint: ReadAs<ListNodes, bool> = ListNodes.read_as();
    is_shareable(&endpoint);
    is_shareable(&client);
    let _: Option<&str> = client.transport().token();
    let _: Result<bool, Error> = client.upload(endpoint, std::io::empty(), TIMEOUT);
    let _: Result<serde_json::Value, Error> = client.forward(&ListNodes::ROUTE, "/v1/nodes", &[], TIMEOUT);
    let _: Result<ResponseBody, Error> = client.forward_stream(&ListNodes::ROUTE, "/v1/nodes");
    let _: String = Verdict::Fail.into();
    let _: Result<String, Rejection> = params.get("id");
    let _: Result<Option<String>, Rejection> = params.get("replica");
    let _: Result<Option<u64>, Rejection> = params.get("tail");
    let _: Result<bool, Rejection> = params.get("follow");
    let _: bool = OwnParam::IS_REQUIRED;
    let _: std::io::Result<Frame> = Frame::receive(&mut &b""[..]).await;
    DeployOptions::default().keep_counts(&mut BTreeMap::new(), |_: &ServiceName| None::<Mode>);
}
