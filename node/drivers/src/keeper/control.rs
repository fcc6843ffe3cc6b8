//! A keeper's control connections. They are limited in number and never block the keeper.

use std::io::{self, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use dunlin_atomic_file::ignore_missing;

use super::proto::{Decoder, Message, Reply, Request};
use super::record::CONTROL;

/// The maximum number of open connections. An agent uses one.
const MAX_CLIENTS: usize = 8;

/// The listening socket and the connected clients.
#[derive(Debug)]
pub(super) struct Control {
    pub(super) listener: UnixListener,
    pub(super) clients: Vec<Client>,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) stream: UnixStream,
    decoder: Decoder<Request>,
    alive: bool,
}

impl Control {
    /// Listens in the current directory. The path is relative, since the full one may not fit into a socket address.
    pub(super) fn open() -> io::Result<Self> {
        ignore_missing(std::fs::remove_file(CONTROL))?;
        let listener = UnixListener::bind(CONTROL)?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, clients: Vec::new() })
    }

    /// Adds a connection, unless the limit is reached, and sends it the greeting.
    pub(super) fn add(&mut self, stream: UnixStream, greeting: Option<&Reply>) {
        if self.clients.len() >= MAX_CLIENTS || stream.set_nonblocking(true).is_err() {
            return;
        }
        let mut client = Client { stream, decoder: Decoder::default(), alive: true };
        if let Some(message) = greeting {
            client.send(message);
        }
        self.clients.push(client);
    }

    /// Accepts all pending connections.
    pub(super) fn accept(&mut self, greeting: Option<&Reply>) {
        while let Ok((stream, _)) = self.listener.accept() {
            self.add(stream, greeting);
        }
    }

    /// Reads all pending requests, each with the index of its client.
    pub(super) fn read_requests(&mut self) -> Vec<(usize, Request)> {
        let mut requests = Vec::new();
        for (number, client) in self.clients.iter_mut().enumerate() {
            client.read();
            // Requests that a client sent before it disconnected still count.
            loop {
                match client.decoder.next() {
                    Ok(Some(request)) => requests.push((number, request)),
                    Ok(None) => break,
                    Err(_) => {
                        client.alive = false;
                        break;
                    }
                }
            }
        }
        requests
    }

    /// Sends a reply to one client.
    pub(super) fn reply(&mut self, number: usize, message: &Reply) {
        if let Some(client) = self.clients.get_mut(number) {
            client.send(message);
        }
    }

    /// Sends a message to all clients.
    pub(super) fn broadcast(&mut self, message: &Reply) {
        for client in &mut self.clients {
            client.send(message);
        }
    }

    /// Removes closed connections.
    pub(super) fn remove_closed(&mut self) {
        self.clients.retain(|client| client.alive);
    }
}

impl Client {
    // Messages are a few bytes, so a client whose socket is full is not reading and is dropped.
    fn send(&mut self, message: &Reply) {
        self.alive &= self.stream.write_all(&message.to_frame()).is_ok();
    }

    fn read(&mut self) {
        let mut bytes = [0; 512];
        while self.alive {
            match self.stream.read(&mut bytes) {
                Ok(0) => self.alive = false,
                Ok(count) => self.decoder.push(bytes.get(..count).unwrap_or_default()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.alive = false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_sent_before_disconnect_is_delivered() {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join(CONTROL)).unwrap();
        let mut control = Control { listener, clients: Vec::new() };
        let (mut agent, keeper) = UnixStream::pair().unwrap();
        control.add(keeper, None);
        agent.write_all(&Request::Kill.to_frame()).unwrap();
        drop(agent);
        assert_eq!(control.read_requests(), [(0, Request::Kill)]);
        control.remove_closed();
        assert!(control.clients.is_empty());
    }
}
