//! An agent of the demo sends requests, and a vault answers them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::session::{Session, payload};
use waystation_bench::client::{AgentClient, VaultClient};
use waystation_bench::frames::Head;
use waystation_bench::identity::VaultIdentity;
use waystation_client::socket::ConnectOptions;

/// The share of requests that name a vault which is not connected, so that the console has refusals to show.
const MISDIRECTED: f64 = 0.04;

pub async fn exchange(session: Session) -> anyhow::Result<()> {
    // The key that a name is bound to stays the same, so that bindings do not pile up.
    let identity = VaultIdentity::new(format!("vault_traffic{}", session.number), &[session.number as u8; 32])?;
    let mut vault = VaultClient::connect(&session.to.url()?, &identity, ConnectOptions::BUSY).await?;
    let mut agent = AgentClient::connect(&session.from.url()?, ConnectOptions::BUSY).await?;
    while session.goes_on().await {
        let vault_id = if rand::random_bool(MISDIRECTED) { "vault_absent" } else { identity.vault_id() };
        let request_id = format!("req_{:032x}", rand::random::<u128>());
        agent.request(vault_id, &request_id, &STANDARD.encode(payload())).await?;
        loop {
            tokio::select! {
                frame = vault.next() => {
                    let frame = frame?;
                    let request = Head::read(&frame).filter(|head| head.kind == "request");
                    if let Some(request_id) = request.and_then(|head| head.payload.request_id) {
                        vault.respond(request_id, &STANDARD.encode(payload())).await?;
                    }
                }
                frame = agent.next() => {
                    if Head::read(&frame?).is_none_or(|head| head.kind != "ack") {
                        break;
                    }
                }
            }
        }
    }
    agent.close().await;
    vault.close().await;
    Ok(())
}
