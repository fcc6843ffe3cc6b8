//! Connects a command of `dunlin exec` to its client, which speaks [`Frame`]s.

use std::io;
use std::time::Duration;

use dunlin_api::session::{ExecBody, Frame, Size};
use dunlin_drivers::{Drivers, ExecCommand, ExecOutput, RunningCommand, TerminalSize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

/// How often the client of a silent command gets a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// A running command that waits for its client. Dropping it kills the command.
pub(crate) struct Session(RunningCommand);

impl Session {
    /// Runs a command inside an allocation of this node.
    pub(crate) async fn start(drivers: &Drivers, body: ExecBody) -> Result<Self, String> {
        let ExecBody { allocation, command, environment, user, working_dir, terminal, operation } = body;
        let terminal = terminal.map(terminal_size);
        drivers
            .exec(ExecCommand { allocation, command, environment, user, working_dir, terminal, operation })
            .await
            .map(Self)
    }

    /// Relays between the command and a client until one of the two ends.
    pub(crate) async fn serve(self, client: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let RunningCommand { input, size, mut output } = self.0;
        let forward = async {
            loop {
                let frame = match timeout(HEARTBEAT_INTERVAL, output.recv()).await {
                    Ok(Some(ExecOutput::Stdout(bytes))) => Frame::Output(bytes),
                    Ok(Some(ExecOutput::Stderr(bytes))) => Frame::Errors(bytes),
                    Ok(Some(ExecOutput::Ended { code, why })) => Frame::Ended { code, why },
                    Ok(None) => return io::Result::Ok(()),
                    Err(_) => Frame::Alive,
                };
                to.write_all(&frame.into_bytes()).await?;
            }
        };
        tokio::select! {
            result = forward => result,
            () = forward_input(client, input, size) => Ok(()),
        }
    }
}

/// Forwards a client's input and terminal size to the command, until the client disconnects.
async fn forward_input(
    mut client: impl AsyncRead + Unpin,
    input: impl AsyncWrite + Unpin,
    size: watch::Sender<TerminalSize>,
) {
    let mut input = Some(input);
    while let Ok(frame) = Frame::receive(&mut client).await {
        match frame {
            Frame::Input(bytes) => {
                let Some(mut open) = input.take() else { continue };
                if bytes.is_empty() {
                    // Fails only if the command has already exited.
                    let _gone = open.shutdown().await;
                } else if open.write_all(&bytes).await.is_ok() {
                    input = Some(open);
                }
            }
            Frame::Size(new) => {
                size.send_replace(terminal_size(new));
            }
            // Clients do not send these frames.
            Frame::Alive | Frame::Output(_) | Frame::Errors(_) | Frame::Ended { .. } => {}
        }
    }
}

const fn terminal_size(Size { columns, rows }: Size) -> TerminalSize {
    TerminalSize { columns, rows }
}
