//! The commands' client: it reaches an agent through its socket, SSH or TLS, and its errors suggest a fix.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use dunlin_api::{Effect, Error, Loss, Socket, Transport};

use crate::command::{ROOT_DATA_DIR, default_data_dir};
use crate::failure::{Cause, Failure, Kind};
use crate::remote::tls::Nodes;
use crate::remote::{Address, Remote};

/// A client of one agent. Its clones share one SSH session.
pub(crate) type Client = dunlin_api::Client<Connection>;

/// The way to an agent.
#[derive(Clone, Debug)]
pub(crate) enum Connection {
    Local(Socket),
    Remote(Arc<Remote>),
    Tls(Arc<Nodes>),
}

/// Creates a client for the agent with this data directory.
pub(crate) fn local(data_dir: &Path) -> Client {
    Client::new(Connection::Local(Socket::in_dir(data_dir)))
}

/// Creates a client for an agent on another host.
pub(crate) fn remote(remote: Remote) -> Client {
    Client::new(Connection::Remote(Arc::new(remote)))
}

/// Creates a client with a token.
pub(crate) fn with_token(nodes: Nodes) -> Client {
    Client::new(Connection::Tls(Arc::new(nodes)))
}

impl Connection {
    /// The address that is in use, if the agent may be on another host.
    pub(crate) fn remote_address(&self) -> Option<String> {
        (!matches!(self, Self::Local(_))).then(|| self.address())
    }

    /// The address that is in use, if the agent is reached over SSH.
    pub(crate) fn ssh_address(&self) -> Option<Address> {
        match self {
            Self::Local(_) | Self::Tls(_) => None,
            Self::Remote(remote) => Some(remote.address()),
        }
    }
}

impl Transport for Connection {
    type Error = Failure;

    fn connect(&self) -> Result<UnixStream, Failure> {
        match self {
            Self::Local(socket) => Ok(socket.connect()?),
            Self::Remote(remote) => remote.open(),
            Self::Tls(nodes) => nodes.open(),
        }
    }

    fn address(&self) -> String {
        match self {
            Self::Local(socket) => socket.address(),
            Self::Remote(remote) => remote.address().to_string(),
            Self::Tls(nodes) => nodes.address(),
        }
    }

    fn token(&self) -> Option<&str> {
        match self {
            Self::Local(_) | Self::Remote(_) => None,
            Self::Tls(nodes) => nodes.token(),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let what = error.to_string();
        match error {
            Error::Connect { socket, source } if source.kind() == ErrorKind::PermissionDenied => Self::new(
                Kind::Failed,
                format!("permission denied for {}", socket.display()),
                "run this as root, or as a member of the group that owns the socket",
            ),
            Error::Connect { socket, .. } => Self::new(
                Kind::Failed,
                what,
                missing_agent_hint(&socket, &default_data_dir(), Path::new(ROOT_DATA_DIR)),
            )
            .with_cause(Cause::NoAgent),
            Error::Lost { loss, effect, .. } => describe_loss(what, &loss, effect),
            Error::Refused(body) => Self::from_api(body),
            Error::Unreadable { .. } | Error::Body(_) => Self::failed(what),
        }
    }
}

fn describe_loss(what: String, loss: &Loss, effect: Effect) -> Failure {
    let (kind, remedy) = match loss {
        Loss::TimedOut(_) => (Kind::TimedOut, "check its process and its log (`journalctl -u dunlin` under systemd)"),
        Loss::Disconnected | Loss::Io(_) => (Kind::Failed, "dunlin status"),
    };
    let Effect::Write(check_command) = effect else { return Failure::new(kind, what, remedy) };
    let remedy = format!("check `{check_command}` on this or another node before you retry");
    Failure::new(kind, format!("{what}; the change may have been applied anyway"), remedy)
}

/// The hint for a missing agent. It suggests `sudo` if the socket is in this user's default data directory and root's
/// data directory exists.
fn missing_agent_hint(socket: &Path, own: &Path, root_dir: &Path) -> &'static str {
    if own != root_dir && socket.starts_with(own) && root_dir.exists() {
        return "sudo dunlin ..., because the agent on this host runs as root";
    }
    if socket.parent().is_some_and(dunlin_agent::identity::turned_away::is_turned_away) {
        return "this host was turned away as a copy of a node: see `dunlin node separate --help`";
    }
    if socket.parent().is_some_and(|folder| folder.join("keys").exists()) {
        return "try again if it is just starting; otherwise `systemctl start dunlin`, or `dunlin agent`";
    }
    "start one with `dunlin agent`, or set its directory with --data-dir"
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dunlin_api::{
        CheckImage, CreateToken, Endpoint as _, ListServices, PlanDeploy, PreparePush, RemoveImage, RemoveNode,
        RemoveVolume, RevokeToken, RotateAuthority, Route, SOCKET_NAME, ScaleService, SetNetworkPool,
    };

    use super::*;

    fn lose(route: Route, loss: Loss) -> Failure {
        Error::Lost { agent: "oslo".to_owned(), loss, effect: route.effect }.into()
    }

    #[test]
    fn only_a_hung_agent_is_a_timeout() {
        assert_eq!(lose(ListServices::ROUTE, Loss::TimedOut(Duration::ZERO)).kind, Kind::TimedOut);
        assert_eq!(lose(ListServices::ROUTE, Loss::Disconnected).kind, Kind::Failed);
    }

    #[test]
    fn lost_response_to_write_warns_that_it_may_have_been_applied() {
        for route in [ScaleService::ROUTE, RevokeToken::ROUTE] {
            let expected = "the agent at oslo disconnected before it answered; the change may have been applied anyway";
            assert_eq!(lose(route, Loss::Disconnected).message(), expected);
        }
        for route in [ListServices::ROUTE, PlanDeploy::ROUTE, CheckImage::ROUTE, PreparePush::ROUTE] {
            assert!(!lose(route, Loss::Disconnected).message().contains("applied"), "{}", route.path);
        }
    }

    #[test]
    fn each_write_names_the_command_that_shows_its_effect() {
        for (route, check_command) in [
            (ScaleService::ROUTE, "dunlin services"),
            (CreateToken::ROUTE, "dunlin token ls"),
            (RemoveVolume::ROUTE, "dunlin volume ls"),
            (RemoveNode::ROUTE, "dunlin nodes"),
            (SetNetworkPool::ROUTE, "dunlin network hosts"),
            (RemoveImage::ROUTE, "dunlin image ls"),
            (RotateAuthority::ROUTE, "dunlin status --json"),
        ] {
            assert_eq!(route.effect, Effect::Write(check_command), "{}", route.path);
        }
    }

    #[test]
    fn non_root_user_gets_sudo_hint_if_root_has_an_agent() {
        // Any existing directory can stand for root's data directory.
        let own = Path::new("/home/ann/dunlin");
        let there = Path::new("/");
        let gone = Path::new("/none");
        let remedy = |data: &str, root_dir| missing_agent_hint(&Path::new(data).join(SOCKET_NAME), own, root_dir);
        assert!(remedy("/home/ann/dunlin", there).starts_with("sudo dunlin"));
        for other in
            [remedy("/home/ann/dunlin", gone), remedy("/srv/dunlin", there), missing_agent_hint(there, there, there)]
        {
            assert!(other.contains("dunlin agent"), "{other}");
        }
    }
}
