//! Sends an [`Operation`] to a container, and gives its input and output the form of ordinary streams.

use std::io::{self, Cursor, Read, Write};

use dunlin_api::session::{ExecBody, Frame, Operation};
use dunlin_api::{ExecCommand, RequestBody, ResponseBody};
use serde::de::DeserializeOwned;

use super::containers::Container;
use crate::client::Client;
use crate::failure::Failure;

/// The most bytes in one frame of input.
const CHUNK: usize = 64 * 1024;

/// The output of an operation. It ends with an error unless the operation has succeeded.
pub(super) struct Output {
    frames: ResponseBody,
    piece: Cursor<Vec<u8>>,
    has_ended: bool,
}

/// The input of an operation.
pub(super) struct Input(RequestBody);

pub(super) fn open(client: &Client, container: &Container, operation: Operation) -> Result<(Output, Input), Failure> {
    let body = ExecBody { allocation: container.id().to_owned(), operation: Some(operation), ..ExecBody::default() };
    let (frames, input) = client.open_session(ExecCommand, &body)?;
    Ok((Output { frames, piece: Cursor::default(), has_ended: false }, Input(input)))
}

/// Runs an operation without input, and returns its output.
pub(super) fn call(client: &Client, container: &Container, operation: Operation) -> Result<Vec<u8>, Failure> {
    let (mut output, _input) = open(client, container, operation)?;
    let mut bytes = Vec::new();
    output.read_to_end(&mut bytes).map_err(|error| describe(container, error))?;
    Ok(bytes)
}

/// Runs an operation that prints JSON.
pub(super) fn ask<T: DeserializeOwned>(
    client: &Client,
    container: &Container,
    operation: Operation,
) -> Result<T, Failure> {
    serde_json::from_slice(&call(client, container, operation)?).map_err(|error| describe(container, error))
}

pub(super) fn describe(container: &Container, error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("{} on {}: {error}", container.name(), container.node()))
}

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.piece.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.has_ended {
                return Ok(count);
            }
            match Frame::read(&mut self.frames) {
                Ok(Frame::Output(bytes)) => self.piece = Cursor::new(bytes),
                Ok(Frame::Ended { code: 0, .. }) => self.has_ended = true,
                Ok(Frame::Ended { why, .. }) => return Err(io::Error::other(why)),
                Ok(Frame::Alive | Frame::Errors(_) | Frame::Input(_) | Frame::Size(_)) => {}
                Err(error) => return Err(io::Error::other(format!("lost the connection: {error}"))),
            }
        }
    }
}

impl Input {
    /// Signals the end of the input.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.0.send_chunk(&Frame::Input(Vec::new()).into_bytes())
    }
}

impl Write for Input {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // An empty frame would end the input.
        let Some(piece) = bytes.chunks(CHUNK).next() else { return Ok(0) };
        self.0.send_chunk(&Frame::Input(piece.to_vec()).into_bytes())?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
