//! Commands inside replicas: the words of a client go to where its command runs, and what that says comes back.

use std::sync::Arc;

use bytes::Buf as _;
use dunlin_core::contract::{Problem, RequestProblem};
use dunlin_gossip::model::Asker;
use futures_util::StreamExt as _;
use futures_util::stream;
use http_body_util::BodyExt as _;
use hyper::body::Body;

use super::Context;
use super::routes::{Answer, BODY, by_name, endless, parse, reader};
use super::session::ExecBody;
use crate::api::exec_events::Wanted;
use crate::api::relay::{self, Words};

/// The longest first line of a body. It goes to another node in the header of a request, which may have 64 KiB.
const MAX_COMMAND: usize = 48 * 1024;

/// Runs a command for as long as its client is there.
pub(super) async fn exec<B>(context: &Arc<Context>, by: &Asker, body: B) -> Result<Answer, Problem>
where
    B: Body + Send + 'static,
    B::Data: Send,
{
    let words = body.into_data_stream().map(|piece| piece.ok().map(|mut piece| piece.copy_to_bytes(piece.remaining())));
    let (line, words) = first_line(words.boxed()).await?;
    let command: ExecBody = parse(&line)?;

    let wanted = Wanted::new(&command, by.clone(), context.me).ok_or(RequestProblem::InvalidCommand)?;
    let place = reader(context)?;
    let node = context.door.command(wanted).await?;
    match relay::exec(context.me, &context.net, &context.drivers, (node, by), command, words).await {
        Ok(output) => Ok(endless("application/octet-stream", place, output)),
        Err(problem) => Err(by_name(context, node, problem).await),
    }
}

/// The first line, and all that comes behind it.
async fn first_line(mut words: Words) -> Result<(Vec<u8>, Words), Problem> {
    let mut line = Vec::new();
    loop {
        let piece = tokio::time::timeout(BODY, words.next()).await.ok().flatten().flatten();
        let Some(mut piece) = piece else {
            return Err(RequestProblem::MissingCommandLine.into());
        };
        let end = piece.iter().position(|byte| *byte == b'\n');
        line.extend_from_slice(&piece.split_to(end.unwrap_or(piece.len())));
        if line.len() > MAX_COMMAND {
            return Err(RequestProblem::CommandTooLong { limit: MAX_COMMAND }.into());
        }
        if end.is_some() {
            piece.advance(1);
            return Ok((line, stream::iter([Some(piece)]).chain(words).boxed()));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn said(pieces: &[&'static str]) -> Words {
        let pieces: Vec<_> = pieces.iter().map(|piece| Some(Bytes::from_static(piece.as_bytes()))).collect();
        stream::iter(pieces).boxed()
    }

    #[tokio::test]
    async fn the_first_line_ends_wherever_pieces_do() {
        for pieces in [&["{}\nab", "c"][..], &["{", "}", "\n", "abc"], &["{}\n", "", "abc"]] {
            let (line, rest) = first_line(said(pieces)).await.unwrap();
            assert_eq!(line, b"{}", "{pieces:?}");
            let rest: Vec<Bytes> = rest.filter_map(async |piece| piece).collect().await;
            assert_eq!(rest.concat(), b"abc", "{pieces:?}");
        }
    }

    #[tokio::test]
    async fn a_body_without_an_end_of_its_first_line_is_refused() {
        assert!(first_line(said(&["{}"])).await.is_err());
        let long = stream::iter(std::iter::repeat_with(|| Some(Bytes::from(vec![b' '; 1_024]))));
        let refused = first_line(long.boxed()).await.err().unwrap();
        assert_eq!(refused, RequestProblem::CommandTooLong { limit: MAX_COMMAND }.into());
    }
}
