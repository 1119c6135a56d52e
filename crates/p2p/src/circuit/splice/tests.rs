//! Tests both directions of a circuit over in-memory pipes.

use std::num::NonZeroU32;
use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt};
use proptest::prelude::*;
use tokio::io::DuplexStream;
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

use super::*;

type Pipe = Compat<DuplexStream>;

/// Splices two pipes. Returns the peers' ends of them, source first, and a task that returns how the circuit ended and
/// how many bytes it carried.
fn circuit(limits: CircuitLimits, pipe: usize) -> (Pipe, Pipe, tokio::task::JoinHandle<(CircuitEnd, u64)>) {
    let ((source, relay_source), (target, relay_target)) = (tokio::io::duplex(pipe), tokio::io::duplex(pipe));
    let spliced = tokio::spawn(async move {
        let (counter, backlog) = (Counter::default(), Backlog::new(|| usize::MAX));
        let end = splice(relay_source.compat(), relay_target.compat(), &limits, &backlog, &counter).await;
        (end, counter.get())
    });
    (source.compat(), target.compat(), spliced)
}

async fn read_all(mut pipe: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test]
async fn closing_one_direction_leaves_the_other_open() {
    let (mut source, mut target, spliced) = circuit(CircuitLimits::default(), 64);
    source.write_all(b"question").await.unwrap();
    source.close().await.unwrap();
    let mut asked = Vec::new();
    target.read_to_end(&mut asked).await.unwrap();
    assert_eq!(asked, b"question");
    target.write_all(b"a long answer").await.unwrap();
    target.close().await.unwrap();
    assert_eq!(read_all(source).await, b"a long answer");
    let (end, copied) = spliced.await.unwrap();
    assert!(matches!(end, CircuitEnd::Closed), "{end:?}");
    assert_eq!(copied, 8 + 13);
}

#[tokio::test]
async fn a_slow_reader_delays_only_its_own_direction() {
    let (source, target, _spliced) = circuit(CircuitLimits::default(), 64);
    let (mut from_source, mut to_source) = source.split();
    let (mut from_target, mut to_target) = target.split();
    // The source does not read, so the pipes fill up, and no more is read from the target.
    let writing = tokio::spawn(async move { to_target.write_all(&vec![7; 1 << 20]).await });
    let asking = tokio::spawn(async move { to_source.write_all(&[1; 500]).await });
    let mut received = [0; 500];
    from_target.read_exact(&mut received).await.unwrap();
    asking.await.unwrap().unwrap();
    assert_eq!(received, [1; 500]);
    assert!(!writing.is_finished());
    let reader = tokio::spawn(async move {
        let mut all = vec![0; 1 << 20];
        from_source.read_exact(&mut all).await.map(|()| all)
    });
    assert!(reader.await.unwrap().unwrap().iter().all(|byte| *byte == 7));
    writing.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_circuit_ends_at_its_byte_limit() {
    let limited = CircuitLimits { bytes: Some(100), ..CircuitLimits::default() };
    let (mut source, mut target, spliced) = circuit(limited, 64);
    source.write_all(&[1; 60]).await.unwrap();
    target.read_exact(&mut [0; 60]).await.unwrap();
    // Exactly as much as the limit allows.
    source.write_all(&[1; 40]).await.unwrap();
    target.read_exact(&mut [0; 40]).await.unwrap();
    source.write_all(&[1]).await.unwrap();
    let (end, copied) = spliced.await.unwrap();
    assert!(matches!(end, CircuitEnd::ByteLimit), "{end:?}");
    assert_eq!(copied, 100);
    assert_eq!(target.read(&mut [0; 1]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_circuit_ends_at_its_duration_limit() {
    let duration = Duration::from_secs(120);
    let limited = CircuitLimits { duration: Some(duration), ..CircuitLimits::default() };
    let (_source, _target, spliced) = circuit(limited, 64);
    let begun = Instant::now();
    assert!(matches!(spliced.await.unwrap().0, CircuitEnd::DurationLimit));
    assert_eq!(begun.elapsed(), duration);
}

#[tokio::test(start_paused = true)]
async fn a_circuit_ends_after_its_idle_timeout() {
    let idle = Duration::from_secs(600);
    let (mut source, mut target, spliced) = circuit(CircuitLimits { idle: Some(idle), ..CircuitLimits::default() }, 64);
    tokio::time::sleep(idle / 10).await;
    let sent = Instant::now();
    source.write_all(b"x").await.unwrap();
    target.read_exact(&mut [0]).await.unwrap();
    let (end, _) = spliced.await.unwrap();
    assert!(matches!(end, CircuitEnd::Idle), "{end:?}");
    assert_eq!(sent.elapsed(), idle);
}

#[tokio::test(start_paused = true)]
async fn a_throttled_circuit_is_not_idle() {
    let idle = Some(Duration::from_millis(20));
    let limited = CircuitLimits { rate: NonZeroU32::new(200_000), idle, ..CircuitLimits::default() };
    let (mut source, mut target, _spliced) = circuit(limited, 100_000);
    // More than one read takes, so the rest waits for 78 ms.
    let sent = vec![1; READ_BYTES + 1000];
    source.write_all(&sent).await.unwrap();
    let begun = Instant::now();
    target.read_exact(&mut sent.clone()).await.unwrap();
    assert_eq!(begun.elapsed(), Duration::from_millis(78));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rate_limit_delays_data_and_loses_none() {
    let limited = CircuitLimits { rate: NonZeroU32::new(10_000_000), ..CircuitLimits::default() };
    let (source, target, spliced) = circuit(limited, 4096);
    let sent = 4_000_000;
    let (mut from_source, mut to_source) = source.split();
    let writer = tokio::spawn(async move {
        to_source.write_all(&vec![3; sent]).await.unwrap();
        to_source.close().await.unwrap();
    });
    let (from_target, mut to_target) = target.split();
    to_target.close().await.unwrap();
    assert_eq!(read_all(from_target).await.len(), sent);
    writer.await.unwrap();
    assert_eq!(from_source.read(&mut [0; 1]).await.unwrap(), 0);
    assert_eq!(spliced.await.unwrap().1, sent as u64);
}

#[test]
fn only_limits_that_are_set_are_announced() {
    assert_eq!(CircuitLimits::default().announced(), Limit::default());
    let limited =
        CircuitLimits { duration: Some(Duration::from_secs(120)), bytes: Some(9), ..CircuitLimits::default() };
    assert_eq!(limited.announced(), Limit { seconds: Some(120), bytes: Some(9) });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn all_bytes_arrive_in_order(
        forth in proptest::collection::vec(any::<u8>(), 0..5000),
        back in proptest::collection::vec(any::<u8>(), 0..5000),
        pipe in 1usize..2000,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let (received_forth, received_back) = runtime.block_on(async {
            let (source, target, _spliced) = circuit(CircuitLimits::default(), pipe);
            let ((from_source, mut to_source), (from_target, mut to_target)) = (source.split(), target.split());
            let (forth, back) = (forth.clone(), back.clone());
            let write_forth = tokio::spawn(async move {
                to_source.write_all(&forth).await.unwrap();
                to_source.close().await.unwrap();
            });
            let write_back = tokio::spawn(async move {
                to_target.write_all(&back).await.unwrap();
                to_target.close().await.unwrap();
            });
            let all = futures::future::join(read_all(from_target), read_all(from_source)).await;
            write_forth.await.unwrap();
            write_back.await.unwrap();
            all
        });
        prop_assert_eq!(received_forth, forth);
        prop_assert_eq!(received_back, back);
    }
}
