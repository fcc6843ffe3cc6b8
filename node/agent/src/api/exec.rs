//! Runs a command inside a replica: relays the client's input to the command's node, and the output back.

use bytes::Buf as _;
use dunlin_api::ExecCommand;
use dunlin_api::session::{ExecBody, Operation};
use dunlin_core::contract::{Rejection, RequestRejection};
use dunlin_core::requests::access::check_entry;
use dunlin_core::text::replica_text;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;

use super::answer::{Answer, stream_answer};
use super::audit::Subject;
use super::router::{ApiCall, BODY_TIMEOUT, Router, parse};
use crate::relay::{self, ClientInput};
use crate::run::Agent;
use crate::run::exec_events::ExecRequest;

/// Maximum length of a body's first line. It is forwarded in a request header, which is limited to 64 KiB.
const MAX_COMMAND: usize = 48 * 1024;

pub(super) fn add_routes(router: &mut Router) {
    router.add_raw(exec);
}

/// Runs a command until it exits or the client disconnects.
async fn exec(call: ApiCall<ExecCommand>) -> Result<Answer, Rejection> {
    let ApiCall { context, by, http, .. } = call;
    let subject = http.extensions().get::<Subject>().cloned().unwrap_or_default();
    let input = http.into_body().into_data_stream().map(Result::ok);
    let (line, input) = first_line(input.boxed()).await?;
    let command: ExecBody = parse(&line)?;

    let wanted = ExecRequest::new(&command, by.name.clone(), context.me).ok_or(RequestRejection::InvalidCommand)?;
    let permit = context.stream_permit()?;
    let is_listing = is_listing(&command);
    let admit = move |agent: &mut Agent| {
        let view = agent.node.view();
        if let Some(alloc) = view.nodes().values().find_map(|known| known.allocations.get(&wanted.alloc)) {
            subject.add("replica", &replica_text(view, &alloc.replica));
            subject.add("program", &wanted.program.replace(' ', "-"));
            check_entry(view, &by.grant, alloc)?;
            if is_listing {
                subject.exempt();
            }
        }
        agent.log_exec(&wanted)
    };
    let node = context.agent.run(admit).await??;
    match relay::exec(context.me, &context.net, &context.drivers, node, &by.name, command, input).await {
        Ok(output) => Ok(stream_answer("application/octet-stream", permit, output)),
        Err(rejection) => Err(context.with_node_name(node, rejection).await),
    }
}

/// True if the request only describes a container. A node that knows no operations would run a command beside one.
fn is_listing(body: &ExecBody) -> bool {
    body.command.is_empty() && matches!(body.operation, Some(Operation::Processes | Operation::Image))
}

/// Splits the input into its first line and the rest.
async fn first_line(mut input: ClientInput) -> Result<(Vec<u8>, ClientInput), Rejection> {
    let mut line = Vec::new();
    loop {
        let piece = tokio::time::timeout(BODY_TIMEOUT, input.next()).await.ok().flatten().flatten();
        let Some(mut piece) = piece else {
            return Err(RequestRejection::MissingCommandLine.into());
        };
        let end = piece.iter().position(|byte| *byte == b'\n');
        line.extend_from_slice(&piece.split_to(end.unwrap_or(piece.len())));
        if line.len() > MAX_COMMAND {
            return Err(RequestRejection::CommandTooLong { limit: MAX_COMMAND }.into());
        }
        if end.is_some() {
            piece.advance(1);
            return Ok((line, stream::iter([Some(piece)]).chain(input).boxed()));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn chunks(pieces: &[&'static str]) -> ClientInput {
        let pieces: Vec<_> = pieces.iter().map(|piece| Some(Bytes::from_static(piece.as_bytes()))).collect();
        stream::iter(pieces).boxed()
    }

    #[test]
    fn request_with_a_command_or_a_path_is_no_listing() {
        let body = |operation| ExecBody { operation: Some(operation), ..ExecBody::default() };
        assert!(is_listing(&body(Operation::Processes)));
        assert!(!is_listing(&body(Operation::Download("/etc".to_owned()))));
        assert!(!is_listing(&ExecBody { command: vec!["sh".to_owned()], ..body(Operation::Image) }));
    }

    #[tokio::test]
    async fn first_line_is_found_at_any_chunk_boundary() {
        for pieces in [&["{}\nab", "c"][..], &["{", "}", "\n", "abc"], &["{}\n", "", "abc"]] {
            let (line, rest) = first_line(chunks(pieces)).await.unwrap();
            assert_eq!(line, b"{}", "{pieces:?}");
            let rest: Vec<Bytes> = rest.filter_map(std::future::ready).collect().await;
            assert_eq!(rest.concat(), b"abc", "{pieces:?}");
        }
    }

    #[tokio::test]
    async fn unterminated_or_overlong_first_line_is_refused() {
        assert!(first_line(chunks(&["{}"])).await.is_err());
        let long = stream::iter(std::iter::repeat_with(|| Some(Bytes::from(vec![b' '; 1_024]))));
        let refused = first_line(long.boxed()).await.err().unwrap();
        assert_eq!(refused, RequestRejection::CommandTooLong { limit: MAX_COMMAND }.into());
    }
}
