//! A folder on another node as a [`Storage`].

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::mpsc;
use std::time::Duration;

use dunlin_data::{FolderStorage, Storage};
use dunlin_drivers::on_thread;
use dunlin_gossip::id::NodeId;
use dunlin_peer::{Endpoint, Incoming, Stream};
use dunlin_transport::Net;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;

/// Once the peer accepts, a [`Call`] follows as one line of JSON, and then its bytes. The answer is one line with a
/// [`Refusal`] or a length, and then that many bytes.
pub(crate) const FOLDER: Endpoint<()> = Endpoint::new("backup-folder").transfer_if(|()| true);
const MAX_LINE: u64 = 16 << 10;
const TIMEOUT: Duration = Duration::from_mins(15);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Method {
    List,
    Read(Option<Range<u64>>),
    Write,
    Remove,
    Sync,
    HasRoom(u64),
}

#[derive(Serialize, Deserialize)]
struct Call {
    folder: String,
    name: String,
    method: Method,
    length: u64,
}

/// The system's error number, if there is one, and the message.
type Refusal = (Option<i32>, String);

async fn read_bytes(stream: &mut Stream, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = (&mut stream.recv).take(length).read_to_end(&mut bytes).await?;
    if read as u64 == length { Ok(bytes) } else { Err(ErrorKind::UnexpectedEof.into()) }
}

pub(crate) async fn serve(incoming: Incoming) -> io::Result<()> {
    let mut stream = incoming.accept().await?;
    let Call { folder, name, method, length } = stream.read_line(MAX_LINE).await?;
    let bytes = read_bytes(&mut stream, length).await?;
    let storage = FolderStorage(folder.into());
    let result = on_thread(move || match method {
        Method::List => Ok(serde_json::to_vec(&storage.list(&name)?)?),
        Method::Read(range) => storage.read(&name, range),
        Method::Write => storage.write(&name, &bytes).map(|()| Vec::new()),
        Method::Remove => storage.remove(&name).map(|()| Vec::new()),
        Method::Sync => storage.sync(&name).map(|()| Vec::new()),
        Method::HasRoom(bytes) => Ok(serde_json::to_vec(&storage.has_room(bytes)?)?),
    });
    let result = result.await.map_err(|failure| io::Error::other(failure.to_string()))?;
    stream
        .write_line(&result.as_ref().map(Vec::len).map_err(|error| (error.raw_os_error(), error.to_string())))
        .await?;
    stream.send.write_all(&result.unwrap_or_default()).await
}

#[derive(Debug)]
pub(super) struct PeerFolder {
    runtime: Handle,
    net: Net,
    node: NodeId,
    /// The node's name.
    host: String,
    folder: String,
}

impl PeerFolder {
    pub(super) fn new(net: Net, node: NodeId, host: String, folder: String) -> Self {
        Self { runtime: Handle::current(), net, node, host, folder }
    }

    fn call(&self, method: Method, name: &str, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let call = Call { folder: self.folder.clone(), name: name.to_owned(), method, length: bytes.len() as u64 };
        let net = self.net.clone();
        let node = self.node;
        let exchange = async move {
            let mut stream = FOLDER.open(&net, node, &()).await.map_err(io::Error::other)?;
            stream.write_line(&call).await?;
            stream.send.write_all(&bytes).await?;
            match stream.read_line::<Result<u64, Refusal>>(MAX_LINE).await? {
                Ok(length) => read_bytes(&mut stream, length).await.map(Ok),
                Err((number, text)) => {
                    Ok(Err(number.map_or_else(|| io::Error::other(text), io::Error::from_raw_os_error)))
                }
            }
        };
        let (back, answer) = mpsc::channel();
        let task = self.runtime.spawn(async move { back.send(exchange.await).is_ok() });
        let answer = answer.recv_timeout(TIMEOUT).unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        task.abort();
        answer.map_err(|error| io::Error::other(super::peers::describe_silence(node, &self.host, &error)))?
    }
}

impl Storage for PeerFolder {
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        Ok(serde_json::from_slice(&self.call(Method::List, folder, Vec::new())?)?)
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        self.call(Method::Read(range), name, Vec::new())
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.call(Method::Write, name, bytes.to_vec()).map(drop)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.call(Method::Remove, name, Vec::new()).map(drop)
    }

    fn sync(&self, folder: &str) -> io::Result<()> {
        self.call(Method::Sync, folder, Vec::new()).map(drop)
    }

    fn has_room(&self, bytes: u64) -> io::Result<bool> {
        Ok(serde_json::from_slice(&self.call(Method::HasRoom(bytes), "", Vec::new())?)?)
    }
}
