//! The client of `GET /v1/changes`: parses the server-sent events, and resumes after a lost connection.

use std::io::{self, BufRead, BufReader, Read as _};
use std::time::Duration;

use dunlin_api::{FollowChanges, ResponseBody, Topic};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::client::Client;
use crate::failure::{Failure, Kind};

/// The pause before the first attempt to reconnect. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// The longest line that is read. The agent puts at most 500 rows on one.
const MAX_LINE: u64 = 64 << 20;

/// A message of the stream.
#[derive(Debug)]
pub(crate) enum Message {
    /// Forget all rows. A full set follows.
    Reset,
    /// Rows to set and to delete, by their keys.
    Rows { topic: Topic, put: Map<String, Value>, delete: Vec<String> },
    /// The rows so far are consistent. It has the clock and the name of the agent's node.
    Synced { now_ms: u64, node: String },
    /// The connection is lost, or could not be made. The next call tries again.
    Lost(Failure),
}

/// The data of any event.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Data {
    topic: String,
    put: Map<String, Value>,
    delete: Vec<String>,
    now_ms: u64,
    node: String,
}

/// Follows the changes of some topics.
pub(crate) struct Changes {
    client: Client,
    /// The names of the topics, separated by commas.
    topics: String,
    /// The id of the last `synced` event. It is none while later rows have arrived, since only a reset undoes those.
    last_id: Option<String>,
    stream: Option<BufReader<ResponseBody>>,
    pause: Duration,
}

impl Changes {
    /// Prepares to follow these topics. It connects only when the first message is asked for.
    pub(crate) fn new(client: &Client, topics: &[Topic]) -> Self {
        let names: Vec<&str> = topics.iter().map(|topic| topic.as_str()).collect();
        Self { client: client.clone(), topics: names.join(","), last_id: None, stream: None, pause: Duration::ZERO }
    }

    /// Blocks until the next message.
    pub(crate) fn next_message(&mut self) -> Message {
        let mut stream = match self.stream.take().map_or_else(|| self.connect(), Ok) {
            Ok(stream) => stream,
            Err(failure) => return Message::Lost(failure),
        };
        match read_message(&mut stream) {
            Ok((message, id)) => {
                self.stream = Some(stream);
                self.last_id = id;
                self.pause = FIRST_PAUSE;
                message
            }
            Err(error) => {
                Message::Lost(Failure::new(Kind::Failed, format!("lost the agent: {error}"), "dunlin status"))
            }
        }
    }

    fn connect(&mut self) -> Result<BufReader<ResponseBody>, Failure> {
        std::thread::sleep(self.pause);
        self.pause = (self.pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        let changes = FollowChanges { topics: Some(self.topics.clone()), since: self.last_id.clone() };
        self.client.stream(changes).map(BufReader::new)
    }
}

/// Reads the next event, with its id if it has one. Skips the events and topics that this version does not know.
fn read_message(stream: &mut impl BufRead) -> io::Result<(Message, Option<String>)> {
    let mut event = String::new();
    let mut id = None;
    let mut data = String::new();
    loop {
        let mut line = String::new();
        stream.by_ref().take(MAX_LINE).read_line(&mut line)?;
        let ended = || io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection");
        let line = line.strip_suffix('\n').ok_or_else(ended)?;
        match line.split_once(": ") {
            Some(("event", name)) => name.clone_into(&mut event),
            Some(("id", text)) => id = Some(text.to_owned()),
            Some(("data", text)) => text.clone_into(&mut data),
            _ if line.is_empty() => {
                if let Some(message) = parse_event(&std::mem::take(&mut event), &data)? {
                    return Ok((message, id));
                }
            }
            _ => {}
        }
    }
}

fn parse_event(event: &str, data: &str) -> serde_json::Result<Option<Message>> {
    Ok(match event {
        "reset" => Some(Message::Reset),
        "rows" => {
            let Data { topic, put, delete, .. } = serde_json::from_str(data)?;
            Topic::parse(&topic).map(|topic| Message::Rows { topic, put, delete })
        }
        "synced" => {
            let Data { now_ms, node, .. } = serde_json::from_str(data)?;
            Some(Message::Synced { now_ms, node })
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn unknown_events_and_topics_are_skipped() {
        let text = "event: new\ndata: 1\n\n: note\n\nevent: rows\ndata: {\"topic\":\"racks\"}\n\n\
                    event: synced\nid: a-1\ndata: {\"now_ms\":7,\"node\":\"n1\"}\n\n";
        let (message, id) = read_message(&mut text.as_bytes()).expect("a message");
        assert_matches!(message, Message::Synced { now_ms: 7, node } if node == "n1");
        assert_eq!(id.as_deref(), Some("a-1"));
    }

    #[test]
    fn truncated_event_is_an_error() {
        assert!(read_message(&mut "event: reset\ndata: {}\n".as_bytes()).is_err());
    }
}
