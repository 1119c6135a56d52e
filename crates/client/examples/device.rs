//! A device that waits for commands, and sends its backend a reading at an interval if it is given one.
//!
//! usage: device URL [BACKEND SECONDS]

use std::time::Duration;

use futures::TryStreamExt;
use waystation_client::{Client, ClientId, Identity, Message, Options};

type Ended = Result<(), Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Ended {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let client = Client::new(Identity::generate()?, Options::new(arguments.first())?.retry_at_start(true));
    let commands = client.inbox().try_for_each_concurrent(8, async |command: Message| {
        println!("{} has sent {:?}", command.from, command.data);
        command.acknowledge();
        Ok(())
    });
    let [_, backend, seconds] = &arguments[..] else { return Ok(commands.await?) };
    tokio::select! {
        ended = commands => Ok(ended?),
        ended = report(&client, backend.parse()?, Duration::from_secs(seconds.parse()?)) => ended,
    }
}

async fn report(client: &Client, backend: ClientId, interval: Duration) -> Ended {
    let mut readings = tokio::time::interval(interval);
    loop {
        readings.tick().await;
        client.send(backend, r#"{"temperature":21.5}"#).await?;
    }
}
