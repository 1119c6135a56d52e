//! Alice sends Bob a message and a file, through the relay in `WAYSTATION_URL` or the node on this machine.

use waystation_client::{Client, Identity, Options, OutgoingFile};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let options = Options::new([std::env::var("WAYSTATION_URL").unwrap_or("ws://127.0.0.1:8080".into())])?;
    let alice = Client::new(Identity::generate()?, options.clone());
    let bob = Client::new(Identity::generate()?, options);

    alice.send(bob.id(), "Hello, Bob").await?;
    alice.send_file(bob.id(), OutgoingFile::new("list.txt", "milk, eggs").caption("For tomorrow")).await?;

    let mut inbox = bob.inbox();
    while let Some(message) = inbox.next_waiting().await? {
        if message.from == alice.id() {
            println!("Alice: {}", String::from_utf8_lossy(&message.data));
            if let Some(download) = bob.download(&message) {
                println!("Her file: {}", String::from_utf8(download.bytes().await?)?);
            }
        }
        inbox.acknowledge(&message);
    }
    Ok(inbox.close().await?)
}
