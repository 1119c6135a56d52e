//! The handshake: one message each way, after which both sides have the same two keys.

use std::sync::Arc;

use snow::{Builder, HandshakeState};

use super::key::StaticKey;
use super::transport::Transport;
use super::{HANDSHAKE_BYTES, KEY_BYTES, MAX_MESSAGE_BYTES, NoiseError, PATTERN};

/// The relay's side of the handshake. Clones share the keys.
#[derive(Debug, Clone)]
pub struct Responder {
    key: Arc<StaticKey>,
    /// Further keys in the order in which they are tried, each with whether it is of the secondary secret.
    others: Arc<Vec<(StaticKey, bool)>>,
}

impl Responder {
    /// Returns a responder for clients that know the public half of `key`.
    #[must_use]
    pub fn new(key: StaticKey) -> Self {
        Self { key: Arc::new(key), others: Arc::default() }
    }

    /// Also accepts clients that know the public half of this second key, because clients keep the key that they were
    /// once given.
    #[must_use]
    pub fn with_secondary(self, key: StaticKey) -> Self {
        self.with(key, true)
    }

    /// Also accepts clients that know the public half of a key that the relay had before its settings changed.
    /// They do not count as users of the secondary key, whose last user the operator waits for.
    #[must_use]
    pub fn with_former(self, key: StaticKey) -> Self {
        self.with(key, false)
    }

    fn with(mut self, key: StaticKey, is_secondary: bool) -> Self {
        if key != *self.key && self.others.iter().all(|(other, _)| *other != key) {
            Arc::make_mut(&mut self.others).push((key, is_secondary));
        }
        self
    }

    /// Returns the key that new clients are given.
    #[must_use]
    pub fn key(&self) -> &StaticKey {
        &self.key
    }

    /// Reads a client's handshake message, and returns the response and the transport. A payload in the message must be
    /// encrypted correctly and is ignored: no client sends one.
    ///
    /// This costs three multiplications on the curve, and one more for each key that is tried before the client's.
    ///
    /// # Errors
    /// [`NoiseError::Handshake`]; [`NoiseError::Broken`] if the system has no random numbers.
    pub fn respond(&self, message: &[u8]) -> Result<([u8; HANDSHAKE_BYTES], Transport), NoiseError> {
        if !(HANDSHAKE_BYTES..=MAX_MESSAGE_BYTES).contains(&message.len()) {
            return Err(NoiseError::Handshake);
        }
        let others = self.others.iter().map(|(key, is_secondary)| (key, *is_secondary));
        for (key, is_secondary) in std::iter::once((&*self.key, false)).chain(others) {
            match respond_with(key, message) {
                Ok((answer, mut transport)) => {
                    transport.by_secondary = is_secondary;
                    return Ok((answer, transport));
                }
                Err(NoiseError::Handshake) => {}
                Err(error) => return Err(error),
            }
        }
        Err(NoiseError::Handshake)
    }
}

fn respond_with(key: &StaticKey, message: &[u8]) -> Result<([u8; HANDSHAKE_BYTES], Transport), NoiseError> {
    let mut state = builder()?
        .local_private_key(key.private())
        .and_then(Builder::build_responder)
        .map_err(|_| NoiseError::Broken)?;
    let mut payload = vec![0; message.len() - HANDSHAKE_BYTES];
    state.read_message(message, &mut payload).map_err(|_| NoiseError::Handshake)?;
    let answer = write(&mut state)?;
    Ok((answer, Transport::new(state)?))
}

/// The client's side of the handshake, for tools and tests.
#[derive(Debug)]
pub struct Initiator {
    state: HandshakeState,
}

impl Initiator {
    /// Starts a handshake with the relay that has this public key. Returns the message for the relay.
    ///
    /// # Errors
    /// [`NoiseError::Broken`] if the system has no random numbers.
    pub fn start(relay: &[u8; KEY_BYTES]) -> Result<(Self, [u8; HANDSHAKE_BYTES]), NoiseError> {
        let mut state =
            builder()?.remote_public_key(relay).and_then(Builder::build_initiator).map_err(|_| NoiseError::Broken)?;
        let message = write(&mut state)?;
        Ok((Self { state }, message))
    }

    /// Reads the relay's response and returns the transport.
    ///
    /// # Errors
    /// [`NoiseError::Handshake`] if the response is not from the relay with that key.
    pub fn finish(mut self, answer: &[u8]) -> Result<Transport, NoiseError> {
        self.state.read_message(answer, &mut []).map_err(|_| NoiseError::Handshake)?;
        Transport::new(self.state)
    }
}

fn builder<'a>() -> Result<Builder<'a>, NoiseError> {
    Ok(Builder::new(PATTERN.parse().map_err(|_| NoiseError::Broken)?))
}

fn write(state: &mut HandshakeState) -> Result<[u8; HANDSHAKE_BYTES], NoiseError> {
    let mut message = [0; HANDSHAKE_BYTES];
    match state.write_message(&[], &mut message) {
        Ok(HANDSHAKE_BYTES) => Ok(message),
        _ => Err(NoiseError::Broken),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn responder(seed: u8) -> Responder {
        Responder::new(StaticKey::from_private([seed; KEY_BYTES]).unwrap())
    }

    #[test]
    fn both_sides_end_with_a_transport_to_each_other() {
        let relay = responder(7);
        let (client, message) = Initiator::start(relay.key().public()).unwrap();
        let (answer, mut relay) = relay.respond(&message).unwrap();
        let mut client = client.finish(&answer).unwrap();
        assert_eq!(relay.open(&client.seal(b"to the relay").unwrap()).unwrap(), b"to the relay");
        assert_eq!(client.open(&relay.seal(b"to the client").unwrap()).unwrap(), b"to the client");
    }

    #[test]
    fn a_client_with_the_key_of_another_relay_gets_no_answer() {
        let (_, message) = Initiator::start(responder(8).key().public()).unwrap();
        assert_eq!(responder(7).respond(&message).err(), Some(NoiseError::Handshake));
    }

    #[test]
    fn clients_with_the_secondary_key_are_answered_until_it_is_forgotten() {
        let (old, new) = (responder(8), responder(7));
        let both = new.clone().with_secondary(old.key().clone());
        assert_eq!(both.key(), new.key(), "clients that ask are told the first");
        for (relay, by_secondary) in [(&old, true), (&new, false)] {
            let (client, message) = Initiator::start(relay.key().public()).unwrap();
            let (answer, mut transport) = both.respond(&message).unwrap();
            assert_eq!(transport.by_secondary, by_secondary);
            let mut client = client.finish(&answer).unwrap();
            assert_eq!(transport.open(&client.seal(b"to the relay").unwrap()).unwrap(), b"to the relay");
        }
        let (_, message) = Initiator::start(old.key().public()).unwrap();
        assert_eq!(new.respond(&message).err(), Some(NoiseError::Handshake));
    }

    #[test]
    fn a_client_accepts_only_the_answer_to_its_own_handshake() {
        let relay = responder(7);
        let start = || Initiator::start(relay.key().public()).unwrap();
        let (client, message) = start();
        let (good, _) = relay.respond(&message).unwrap();
        let (of_another, _) = relay.respond(&start().1).unwrap();
        assert!(client.finish(&of_another).is_err());
        for bad in [&good[..47], &[0; HANDSHAKE_BYTES], &[&good[..], b"x"].concat()] {
            let (client, _) = start();
            assert_eq!(client.finish(bad).err(), Some(NoiseError::Handshake));
        }
    }

    #[test]
    fn every_byte_and_the_length_of_the_first_message_count() {
        let relay = responder(7);
        let (_, message) = Initiator::start(relay.key().public()).unwrap();
        for at in [0, 15, 30, 32, 47] {
            let mut bent = message;
            bent[at] ^= 1;
            assert_eq!(relay.respond(&bent).err(), Some(NoiseError::Handshake), "{at}");
        }
        for bad in [&[][..], &message[..47], &[&message[..], &[0; 16]].concat(), &[0; MAX_MESSAGE_BYTES + 1]] {
            assert_eq!(relay.respond(bad).err(), Some(NoiseError::Handshake), "{} bytes", bad.len());
        }
        assert!(relay.respond(&message).is_ok(), "what was refused has spoilt nothing");
    }

    /// The pattern is written out here, so that this test fails if the code uses another one or a prologue.
    #[test]
    fn the_noise_pattern_is_the_documented_one() {
        let relay = responder(7);
        let mut client = Builder::new("Noise_NK_25519_ChaChaPoly_BLAKE2s".parse().unwrap())
            .remote_public_key(relay.key().public())
            .unwrap()
            .build_initiator()
            .unwrap();
        let mut buffer = [0; 128];
        // The message has a payload, which clients might send one day.
        let length = client.write_message(b"hello", &mut buffer).unwrap();
        assert_eq!(length, HANDSHAKE_BYTES + 5);
        let (answer, mut relay) = relay.respond(&buffer[..length]).unwrap();
        assert_eq!(client.read_message(&answer, &mut buffer), Ok(0));
        let mut client = client.into_transport_mode().unwrap();
        let length = client.write_message(b"frame", &mut buffer).unwrap();
        assert_eq!(relay.open(&buffer[..length]).unwrap(), b"frame");
    }
}
