//! Messages with a length prefix on a QUIC stream. Joins, CA handovers and vouchers consist of them.

use quinn::{ClosedStream, Connection, ConnectionError, ReadExactError, RecvStream, SendStream, WriteError};
use zeroize::Zeroizing;

use crate::conn::explain;

/// Maximum size of one message.
const MAX_MESSAGE: usize = 64 * 1024;
/// Maximum bytes of records in a reply. 10,000 admissions take less than a tenth of it; a removal takes 100 bytes.
pub(crate) const MAX_ANSWER: usize = 64 * 1024 * 1024;

/// Why a stream did not carry its bytes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    #[error("{}", explain(.0))]
    Connection(#[from] ConnectionError),
    #[error(transparent)]
    Read(#[from] ReadExactError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Finish(#[from] ClosedStream),
    #[error("a message is too large")]
    TooLargeToSend,
    #[error("a message has {0} bytes; the limit is {MAX_MESSAGE}")]
    MessageTooLarge(usize),
    #[error("its answer is too large")]
    AnswerTooLarge,
}

/// Replaces an error by the reason why its connection closed, if it has. That reason says more.
pub(crate) fn prefer_close_reason<E: From<StreamError>>(connection: &Connection, error: E) -> E {
    connection.close_reason().map_or(error, |end| StreamError::Connection(end).into())
}

pub(crate) async fn open_stream(connection: &Connection) -> Result<(SendStream, RecvStream), StreamError> {
    Ok(connection.open_bi().await?)
}

pub(crate) async fn accept_stream(connection: &Connection) -> Result<(SendStream, RecvStream), StreamError> {
    Ok(connection.accept_bi().await?)
}

/// Ends a stream, and waits until the other side has read it and closed the connection.
pub(crate) async fn finish(send: &mut SendStream, connection: &Connection) -> Result<ConnectionError, StreamError> {
    send.finish()?;
    Ok(connection.closed().await)
}

pub(crate) async fn read_array<const N: usize>(recv: &mut RecvStream) -> Result<[u8; N], StreamError> {
    let mut bytes = [0; N];
    recv.read_exact(&mut bytes).await?;
    Ok(bytes)
}

pub(crate) async fn read_length(recv: &mut RecvStream) -> Result<usize, StreamError> {
    Ok(usize::try_from(u32::from_be_bytes(read_array(recv).await?)).unwrap_or(usize::MAX))
}

pub(crate) async fn write_message(send: &mut SendStream, bytes: &[u8]) -> Result<(), StreamError> {
    let length = u32::try_from(bytes.len()).ok().filter(|_| bytes.len() <= MAX_MESSAGE);
    send.write_all(&length.ok_or(StreamError::TooLargeToSend)?.to_be_bytes()).await?;
    Ok(send.write_all(bytes).await?)
}

pub(crate) async fn read_message(recv: &mut RecvStream) -> Result<Zeroizing<Vec<u8>>, StreamError> {
    let length = read_length(recv).await?;
    if length > MAX_MESSAGE {
        return Err(StreamError::MessageTooLarge(length));
    }
    let mut bytes = Zeroizing::new(vec![0; length]);
    recv.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Writes the records that follow a reply's header. The header holds their count.
pub(crate) async fn write_records(send: &mut SendStream, records: &[Vec<u8>]) -> Result<(), StreamError> {
    for record in records {
        write_message(send, record).await?;
    }
    Ok(())
}

/// Reads `count` records. The limit is on their total size, because the number of past nodes is unbounded.
pub(crate) async fn read_records(recv: &mut RecvStream, count: u32) -> Result<Vec<Vec<u8>>, StreamError> {
    let mut records = Vec::new();
    let mut room = MAX_ANSWER;
    for _ in 0..count {
        let record = read_message(recv).await?.to_vec();
        room = room.checked_sub(record.len()).ok_or(StreamError::AnswerTooLarge)?;
        records.push(record);
    }
    Ok(records)
}
