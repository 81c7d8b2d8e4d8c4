//! The first message of each side, from which both choose the method of authentication.
//!
//! ```text
//! magic (8 bytes), version u32, "MOSKEYS1", encryption offer u8, called address, nonce (19 bytes)
//! ```
//!
//! The length and the first two fields never change, so that any two versions can name each other.
//! A mosd of version 27 sends a nonce in place of the last four. A mosd that can relay replaces the
//! first four bytes of the nonce with "RLY" and its `encryption` setting.

use std::net::Ipv4Addr;

use super::{AuthError, Service};
use crate::config::Encryption;
use crate::sys::unix;
use crate::wire::node::VERSION;

/// Bytes of a hello.
pub const HELLO_LEN: usize = 44;
const MARKER: &[u8; 8] = b"MOSKEYS1";
const LINK_PREFERRED: &[u8; 4] = b"RLY\x01";
const LINK_REQUIRED: &[u8; 4] = b"RLY\x02";
const LEGACY_VERSION: u32 = 27;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Noise,
    /// HMAC with a derived key, and no encryption.
    Plain,
    /// HMAC with the secret itself, for a mosd of version 27.
    Legacy,
}

pub struct Hello(pub [u8; HELLO_LEN]);

impl Hello {
    pub fn new(service: Service, version: u32, offer: Encryption) -> Hello {
        let mut hello = Hello([0; HELLO_LEN]);
        hello.0[..8].copy_from_slice(service.magic());
        hello.set_version(version);
        hello.0[12..20].copy_from_slice(MARKER);
        hello.0[20] = match offer {
            Encryption::Off => 0,
            Encryption::Preferred => 1,
            Encryption::Required => 2,
        };
        unix::random(&mut hello.0[25..]);
        hello
    }

    pub fn magic(&self) -> &[u8] {
        &self.0[..8]
    }

    pub fn version(&self) -> u32 {
        u32::from_le_bytes([self.0[8], self.0[9], self.0[10], self.0[11]])
    }

    pub fn set_version(&mut self, version: u32) {
        self.0[8..12].copy_from_slice(&version.to_le_bytes());
    }

    pub fn set_target(&mut self, target: Ipv4Addr) {
        self.0[21..25].copy_from_slice(&target.octets());
    }

    pub fn target(&self) -> Option<Ipv4Addr> {
        let target = Ipv4Addr::new(self.0[21], self.0[22], self.0[23], self.0[24]);
        (self.offer().is_some() && !target.is_unspecified()).then_some(target)
    }

    fn offer(&self) -> Option<Encryption> {
        match self.0[12..21].strip_prefix(MARKER)? {
            [0] => Some(Encryption::Off),
            [1] => Some(Encryption::Preferred),
            [2] => Some(Encryption::Required),
            _ => None,
        }
    }

    pub fn offer_link(&mut self, setting: Encryption) {
        self.0[25..29].copy_from_slice(match setting {
            Encryption::Off => return,
            Encryption::Preferred => LINK_PREFERRED,
            Encryption::Required => LINK_REQUIRED,
        });
    }

    pub fn link_offer(&self) -> Encryption {
        match self.0[25..].first_chunk() {
            Some(LINK_PREFERRED) => Encryption::Preferred,
            Some(LINK_REQUIRED) => Encryption::Required,
            _ => Encryption::Off,
        }
    }

    /// Whether both nodes want encryption, and one lacks kernel TLS. Loopback traffic reaches no
    /// network, so it is relayed only if encryption is required.
    pub fn needs_link(&self, peer: &Hello) -> bool {
        let offers = [self.link_offer(), peer.link_offer()];
        let is_loopback = self
            .target()
            .or(peer.target())
            .is_some_and(|it| it.is_loopback());
        self.version() == peer.version()
            && [self.offer(), peer.offer()].contains(&Some(Encryption::Off))
            && !offers.contains(&Encryption::Off)
            && (!is_loopback || offers.contains(&Encryption::Required))
    }

    /// Every method authenticates both hellos, so altering one cannot select a weaker method.
    pub fn negotiate(&self, peer: &Hello, allows_legacy: bool) -> Result<Method, AuthError> {
        use Encryption::{Off, Required};
        let (ours, theirs) = (self.version(), peer.version());
        if ours != theirs {
            return Err(AuthError::Version { ours, theirs });
        }
        match (self.offer(), peer.offer()) {
            (_, None) if theirs != LEGACY_VERSION => Err(AuthError::NotMos),
            (Some(Required), Some(Off) | None) => Err(AuthError::PeerIsPlain),
            (Some(Off), Some(Required)) => Err(AuthError::PeerRequiresEncryption),
            (_, None) if allows_legacy => Ok(Method::Legacy),
            (_, None) => Err(AuthError::Version {
                ours: VERSION,
                theirs,
            }),
            (Some(Off), _) | (_, Some(Off)) => Ok(Method::Plain),
            _ => Ok(Method::Noise),
        }
    }
}
