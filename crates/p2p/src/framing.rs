//! Reads and writes messages on streams: with a length prefix, or up to the end of the stream. All reads are bounded in
//! length.

use std::io;
use std::time::Duration;

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use waystation_runtime::pace::Pace;
use waystation_wire::p2p::delimited::{Length, LengthError};

use super::refusal::StreamRefusal;

/// Bytes of a long message that are read between two reports of progress.
const STEP_BYTES: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The stream ended or broke.
    #[error(transparent)]
    Stream(#[from] io::Error),
    /// The length prefix is invalid, or the message too long.
    #[error(transparent)]
    Length(#[from] LengthError),
}

/// Reads the next length-prefixed message, of at most `max` bytes. Bytes after it stay on the stream.
///
/// # Errors
/// [`FrameError`].
pub async fn read(stream: &mut (impl AsyncRead + Unpin), max: usize) -> Result<Vec<u8>, FrameError> {
    let mut first = [0];
    stream.read_exact(&mut first).await?;
    let mut message = vec![0; read_length(stream, first[0], max).await?];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Reads the rest of a length prefix whose first byte is `first`.
async fn read_length(stream: &mut (impl AsyncRead + Unpin), first: u8, max: usize) -> Result<usize, FrameError> {
    let mut length = Length::at_most(max);
    let mut byte = [first];
    loop {
        if let Some(length) = length.push(byte[0])? {
            return Ok(length);
        }
        stream.read_exact(&mut byte).await?;
    }
}

/// Waits without a time-out for the next message on a stream that carries many. Once its first byte has arrived, the
/// rest must follow at the [`Pace`] of `timeout`. Returns `None` at the end of the stream.
///
/// # Errors
/// Why the stream cannot be read any further.
pub async fn read_next(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
    timeout: Duration,
) -> Result<Option<Vec<u8>>, StreamRefusal> {
    let Some(length) = next_length(stream, max, timeout).await? else { return Ok(None) };
    read_body(stream, length, timeout).await.map(Some)
}

/// Waits like [`read_next`], and reads only the length prefix.
///
/// # Errors
/// Why the stream cannot be read any further.
pub async fn next_length(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
    timeout: Duration,
) -> Result<Option<usize>, StreamRefusal> {
    let mut first = [0];
    if stream.read(&mut first).await.map_err(|_| StreamRefusal::Broken)? == 0 {
        return Ok(None);
    }
    match tokio::time::timeout(timeout, read_length(stream, first[0], max)).await.map_err(|_| StreamRefusal::Slow)? {
        Ok(length) => Ok(Some(length)),
        Err(FrameError::Length(_)) => Err(StreamRefusal::Malformed),
        Err(FrameError::Stream(_)) => Err(StreamRefusal::Broken),
    }
}

/// Reads `length` bytes at the [`Pace`] of `timeout`.
///
/// # Errors
/// The stream has broken, or is too slow.
pub async fn read_body(
    stream: &mut (impl AsyncRead + Unpin),
    length: usize,
    timeout: Duration,
) -> Result<Vec<u8>, StreamRefusal> {
    let mut message = vec![0; length];
    let pace = Pace::new(timeout);
    let reading = async {
        for part in message.chunks_mut(STEP_BYTES) {
            stream.read_exact(part).await.map_err(|_| StreamRefusal::Broken)?;
            pace.moved(part.len());
        }
        Ok(())
    };
    pace.limit(reading).await.unwrap_or(Err(StreamRefusal::Slow))?;
    Ok(message)
}

/// Reads `length` bytes and drops them. Each step has `timeout`.
///
/// # Errors
/// As [`read_body`].
pub async fn skip_body(
    stream: &mut (impl AsyncRead + Unpin),
    length: usize,
    timeout: Duration,
) -> Result<(), StreamRefusal> {
    for start in (0..length).step_by(STEP_BYTES) {
        read_body(stream, STEP_BYTES.min(length - start), timeout).await?;
    }
    Ok(())
}

/// Reads up to the end of the stream, at most `max` bytes.
///
/// # Errors
/// [`FrameError`].
pub async fn read_to_end(stream: &mut (impl AsyncRead + Unpin), max: usize) -> Result<Vec<u8>, FrameError> {
    let mut message = Vec::new();
    // Reads one byte more than allowed, to detect a message that is too long.
    let bound = u64::try_from(max).unwrap_or(u64::MAX).saturating_add(1);
    stream.take(bound).read_to_end(&mut message).await?;
    if message.len() > max { Err(LengthError::TooLong.into()) } else { Ok(message) }
}

/// Waits for a request to be read, for at most `timeout`. A message that is too long is returned as the inner error,
/// because some protocols answer it.
///
/// # Errors
/// Why no request was read; the peer gets no answer.
pub async fn in_time(
    reading: impl Future<Output = Result<Vec<u8>, FrameError>>,
    timeout: Duration,
) -> Result<Result<Vec<u8>, LengthError>, StreamRefusal> {
    match tokio::time::timeout(timeout, reading).await {
        Ok(Ok(message)) => Ok(Ok(message)),
        Ok(Err(FrameError::Length(error))) => Ok(Err(error)),
        Ok(Err(FrameError::Stream(_))) => Err(StreamRefusal::Broken),
        Err(_) => Err(StreamRefusal::Slow),
    }
}

/// Reads a stream that carries nothing but one request, and parses it.
///
/// # Errors
/// Why there is no valid request.
pub async fn read_request<T, E>(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
    timeout: Duration,
    parse: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<T, StreamRefusal> {
    let message = in_time(read_to_end(stream, max), timeout).await?;
    message.ok().and_then(|message| parse(&message).ok()).ok_or(StreamRefusal::Malformed)
}

/// Writes a message that already has its length prefix.
///
/// # Errors
/// When the stream breaks.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    stream.write_all(message).await?;
    stream.flush().await
}

/// Writes a message like [`write()`], at the [`Pace`] of `timeout`.
///
/// # Errors
/// When the stream breaks, or the peer reads too slowly.
pub async fn write_at_pace(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
    timeout: Duration,
) -> io::Result<()> {
    let pace = Pace::new(timeout);
    let writing = async {
        let mut rest = message;
        while !rest.is_empty() {
            let written = stream.write(rest).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            pace.moved(written);
            rest = &rest[written..];
        }
        stream.flush().await
    };
    pace.limit(writing).await.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}

/// Writes the response, which may be empty, and closes the stream. A peer that does not read it at the [`Pace`] of
/// `timeout` does not get the rest.
pub async fn respond(mut stream: impl AsyncWrite + Unpin, response: &[u8], timeout: Duration) {
    if write_at_pace(&mut stream, response, timeout).await.is_ok() {
        drop(tokio::time::timeout(timeout, stream.close()).await);
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use futures::executor::block_on;
    use futures::io::Cursor;
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn bytes_after_a_message_stay_on_the_stream() {
        let mut stream = Cursor::new([2, 8, 0, 99]);
        assert_eq!(block_on(read(&mut stream, 4096)).unwrap(), [8, 0]);
        assert_eq!(stream.position(), 3);
    }

    #[test]
    fn a_message_that_is_cut_off_or_too_long_is_an_error() {
        assert!(matches!(block_on(read(&mut Cursor::new([2, 8]), 4096)), Err(FrameError::Stream(_))));
        assert!(matches!(block_on(read(&mut Cursor::new([9, 8]), 8)), Err(FrameError::Length(LengthError::TooLong))));
    }

    #[test]
    fn a_stream_is_read_to_its_end_up_to_a_limit() {
        assert_eq!(block_on(read_to_end(&mut Cursor::new([1, 2, 3]), 3)).unwrap(), [1, 2, 3]);
        assert!(block_on(read_to_end(&mut Cursor::new([]), 3)).unwrap().is_empty());
        let longer = block_on(read_to_end(&mut Cursor::new([1, 2, 3, 4]), 3));
        assert!(matches!(longer, Err(FrameError::Length(LengthError::TooLong))));
    }

    #[tokio::test(start_paused = true)]
    async fn messages_are_read_one_after_another_until_the_stream_ends() {
        let (timeout, mut stream) = (Duration::from_secs(10), Cursor::new([1, 7, 0, 2, 8]));
        assert_eq!(read_next(&mut stream, 8, timeout).await, Ok(Some(vec![7])));
        assert_eq!(read_next(&mut stream, 8, timeout).await, Ok(Some(vec![])));
        assert_eq!(read_next(&mut stream, 8, timeout).await, Err(StreamRefusal::Broken), "cut off");
        assert_eq!(read_next(&mut stream, 8, timeout).await, Ok(None));
        assert_eq!(read_next(&mut Cursor::new([9]), 8, timeout).await, Err(StreamRefusal::Malformed));
        let mut unfinished =
            Cursor::new([2, 7]).chain(futures::stream::pending::<std::io::Result<Vec<u8>>>().into_async_read());
        let begun = Instant::now();
        assert_eq!(read_next(&mut unfinished, 8, timeout).await, Err(StreamRefusal::Slow));
        assert_eq!(begun.elapsed(), timeout);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_does_not_arrive_in_time_has_a_reason() {
        let timeout = Duration::from_secs(10);
        let asked = |bytes: &'static [u8]| async move { in_time(read(&mut Cursor::new(bytes), 8), timeout).await };
        assert_eq!(asked(&[1, 7]).await, Ok(Ok(vec![7])));
        assert_eq!(asked(&[9, 7]).await, Ok(Err(LengthError::TooLong)));
        assert_eq!(asked(&[2, 7]).await, Err(StreamRefusal::Broken));
        let begun = Instant::now();
        assert_eq!(in_time(std::future::pending(), timeout).await, Err(StreamRefusal::Slow));
        assert_eq!(begun.elapsed(), timeout);
    }
}
