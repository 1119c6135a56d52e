//! Programs that follow the manual of release 0.6.0 compile and work. The first two are those of its page, with
//! arguments in place of the process's. Change none of them to suit the crate.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use waystation::client::{Client, ClientId, Error, Identity, Observer, Options, Outgoing, OutgoingFile, Reason};

use super::{clients, ended};
use crate::support::TestNode;

type Ended = Result<(), Box<dyn std::error::Error>>;

async fn hello(url: String) -> Ended {
    let options = Options::new([url])?;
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

async fn exchange(arguments: &[String], saved: &Path) -> Ended {
    let [_, url, partner, path] = arguments else { panic!("give URL, ID and FILE") };
    let partner: ClientId = partner.parse()?;
    let client = Client::new(Identity::generate()?, Options::new([url])?);
    client.send(partner, "Hello from Rust").await?;
    client.send_file(partner, OutgoingFile::open(path)?).await?;

    let (mut inbox, mut missing) = (client.inbox(), 2);
    while missing > 0 {
        let message = inbox.next().await?;
        if message.from != partner {
            continue;
        }
        if let (Some(file), Some(download)) = (&message.attachment, client.download(&message)) {
            std::fs::write(saved, download.bytes().await?)?;
            println!("Saved {:?}", file.name);
        } else {
            println!("{}", String::from_utf8_lossy(&message.data));
        }
        inbox.acknowledge(&message);
        missing -= 1;
    }
    Ok(inbox.close().await?)
}

struct Quiet;

impl Observer for Quiet {
    fn progress(&self, _: u64, _: Option<u64>) {}
    fn connected(&self, _: &str) {}
    fn warn(&self, _: &str) {}
}

/// Makes the calls that the page lists in its tables.
async fn tables(url: String) -> Ended {
    let options = Options::new([url])?.retry_at_start(true).retry_for(Duration::from_secs(60));
    let options = options.wait_for_room(true).stop_at_failure(true).observer(Arc::new(Quiet));
    let _ = options.clone().token("text").token_source(|| async { Ok::<_, String>(String::new()) }).trust(b"");
    let client = Client::new(Identity::import_secret(&Identity::generate()?.export_secret())?, options);
    let brief = Outgoing::new("brief").lifetime(Duration::from_secs(600)).quiet();
    client.send_to_many(&[client.id()], brief).await.into_iter().try_for_each(|outcome| outcome.result)?;
    let (id, _outcomes) = client.send_file_to_many(&[client.id()], OutgoingFile::new("a", "b")).await?;
    client.withdraw(id).await?;

    let mut inbox = client.inbox();
    for _ in 0..2 {
        let message = inbox.next().await?;
        if let Some(download) = client.download(&message) {
            let error = download.bytes().await.unwrap_err();
            assert!(error.is_gone() && !error.may_have_arrived());
            assert!(matches!(error, Error::Refused(it) if !it.reason.is_full() && it.reason != Reason::RecipientGone));
        }
        inbox.acknowledge(&message);
    }
    Ok(tokio::spawn(inbox.close()).await??)
}

#[tokio::test]
async fn the_first_program_and_the_calls_in_the_tables_work() {
    let node = TestNode::start(&[]).await;
    ended(hello(format!("ws://{}", node.public))).await.unwrap();
    ended(tables(format!("ws://{}", node.public))).await.unwrap();
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn the_second_program_exchanges_a_line_and_a_file() {
    let node = TestNode::start(&[]).await;
    let [partner] = clients(node.public);
    let folder = tempfile::tempdir().unwrap();
    let [sent, saved] = ["sent", "saved"].map(|name| folder.path().join(name));
    std::fs::write(&sent, "photo").unwrap();
    let arguments =
        [String::new(), format!("ws://{}", node.public), partner.id().to_string(), sent.display().to_string()];
    let answer = async {
        let from = partner.inbox().next().await.unwrap().from;
        partner.send(from, "line").await.unwrap();
        partner.send_file(from, OutgoingFile::new("name", "answer")).await.unwrap();
    };
    ended(async { tokio::join!(exchange(&arguments, &saved), answer) }).await.0.unwrap();
    assert_eq!(std::fs::read(saved).unwrap(), b"answer");
}
