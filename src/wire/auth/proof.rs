//! The two messages with which the sides prove that they know one secret.
//!
//! ```text
//!         request                                     reply
//! Noise   first handshake message, payload uid u32    second handshake message
//! others  uid u32, HMAC("mos initiator" hellos uid)   HMAC("mos responder" hellos uid)
//! ```
//!
//! The hellos are also the Noise prologue. They hold a nonce of each side, which prevents replay.

use hmac::Mac;
use snow::HandshakeState;

use super::hello::Method;
use super::{HmacSha256, keyed};
use crate::config::Secret;
use crate::sys::ktls::{KEY_LEN, Keys};
use crate::wire::keys::{Key, Purpose, derive};
use crate::wire::noise;

const INITIATOR: &str = "mos initiator";
const RESPONDER: &str = "mos responder";

pub fn request_len(method: Method) -> usize {
    size_of::<u32>() + reply_len(method)
}

pub fn reply_len(method: Method) -> usize {
    match method {
        // A public key and a tag.
        Method::Noise => 32 + 16,
        Method::Plain | Method::Legacy => 32,
    }
}

/// One side's state. The methods return `None` if the peer's message is not authentic.
pub enum Proof {
    Noise(Box<HandshakeState>),
    Hmac { key: Vec<u8>, hellos: Vec<u8> },
}

impl Proof {
    pub fn new(method: Method, secret: &Secret, hellos: Vec<u8>, initiator: bool) -> Option<Proof> {
        let key = match method {
            Method::Legacy => secret.0.clone(),
            Method::Plain => derive(secret, Purpose::Proof).to_vec(),
            Method::Noise => {
                let state = noise(&derive(secret, Purpose::Noise), &hellos, initiator);
                return Some(Proof::Noise(Box::new(state.ok()?)));
            }
        };
        Some(Proof::Hmac { key, hellos })
    }

    pub fn request(&mut self, uid: u32) -> Option<Vec<u8>> {
        match self {
            Proof::Noise(state) => write(state, &uid.to_le_bytes()),
            Proof::Hmac { key, hellos } => {
                let tag = mac(key, INITIATOR, hellos, uid).finalize().into_bytes();
                Some([&uid.to_le_bytes()[..], &tag[..]].concat())
            }
        }
    }

    /// Verifies a request, and returns its uid and the reply.
    pub fn reply(&mut self, request: &[u8]) -> Option<(u32, Vec<u8>)> {
        match self {
            Proof::Noise(state) => {
                let mut uid = [0; 4];
                state.read_message(request, &mut uid).ok()?;
                Some((u32::from_le_bytes(uid), write(state, &[])?))
            }
            Proof::Hmac { key, hellos } => {
                let (uid, tag) = request.split_first_chunk()?;
                let uid = u32::from_le_bytes(*uid);
                mac(key, INITIATOR, hellos, uid).verify_slice(tag).ok()?;
                let tag = mac(key, RESPONDER, hellos, uid).finalize().into_bytes();
                Some((uid, tag.to_vec()))
            }
        }
    }

    pub fn verify_reply(&mut self, uid: u32, reply: &[u8]) -> Option<()> {
        match self {
            Proof::Noise(state) => state.read_message(reply, &mut []).ok().map(drop),
            Proof::Hmac { key, hellos } => {
                mac(key, RESPONDER, hellos, uid).verify_slice(reply).ok()
            }
        }
    }

    /// The traffic keys after the reply, unless the connection stays unencrypted.
    pub fn into_keys(self) -> Option<Keys> {
        let Proof::Noise(mut state) = self else {
            return None;
        };
        // With a zero IV, the nonce is the record's number, as in Noise's own transport.
        let with_iv = |key: Key| {
            let mut material = [0; KEY_LEN];
            material[KEY_LEN - key.len()..].copy_from_slice(&key);
            material
        };
        let (first, second) = state.dangerously_get_raw_split();
        let [send, receive] = match state.is_initiator() {
            true => [first, second].map(with_iv),
            false => [second, first].map(with_iv),
        };
        Some(Keys { send, receive })
    }
}

fn noise(key: &Key, hellos: &[u8], initiator: bool) -> Result<HandshakeState, snow::Error> {
    let builder = noise::builder(key, hellos)?;
    match initiator {
        true => builder.build_initiator(),
        false => builder.build_responder(),
    }
}

fn write(state: &mut HandshakeState, payload: &[u8]) -> Option<Vec<u8>> {
    let mut message = vec![0; reply_len(Method::Noise) + payload.len()];
    state.write_message(payload, &mut message).ok()?;
    Some(message)
}

fn mac(key: &[u8], role: &str, hellos: &[u8], uid: u32) -> HmacSha256 {
    keyed(key)
        .chain_update(role)
        .chain_update(hellos)
        .chain_update(uid.to_le_bytes())
}
