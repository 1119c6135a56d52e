//! Saves a partner's attachments, eight at once, and sends it a file. Both go on where they were after a kill.

use futures::TryStreamExt;
use waystation_client::{Client, ClientId, Error, Identity, Message, Options, OutgoingFile};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args());
    let [_, url, key, partner, paths @ ..] = &arguments[..] else {
        return Err("give URL, KEY_FILE, ID and any number of FILEs".into());
    };
    let identity = Identity::import_secret(&std::fs::read_to_string(key)?)?;
    let partner: ClientId = partner.parse()?;
    let client = Client::new(identity, Options::new([url])?);

    let sending = send(&client, partner, paths);
    let receiving = client.inbox().try_for_each_concurrent(8, |message| handle(&client, partner, message));
    tokio::try_join!(sending, receiving)?;
    Ok(())
}

async fn send(client: &Client, partner: ClientId, paths: &[String]) -> Result<(), Error> {
    for path in paths {
        let file = OutgoingFile::open(path)?.checkpoint(format!("{path}.checkpoint"));
        client.send_file(partner, file).await?;
        println!("Sent {path}");
    }
    Ok(())
}

async fn handle(client: &Client, partner: ClientId, message: Message) -> Result<(), Error> {
    if message.from != partner {
        return Ok(());
    }
    if let Some(download) = client.download(&message) {
        // The sender has chosen the file's name, which could lead anywhere.
        let path = format!("received-{}", message.id);
        match download.save(&path).await {
            Ok(()) => println!("Saved {path}"),
            Err(error) if error.is_gone() => println!("{path} is gone"),
            Err(error) => return Err(error),
        }
    } else {
        println!("{}", String::from_utf8_lossy(&message.data));
    }
    message.acknowledge();
    Ok(())
}
