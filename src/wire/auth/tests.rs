use super::*;
use crate::config::Encryption::{self, Off, Preferred, Required};
use crate::config::Secret;
use std::os::unix::net::UnixStream;

/// Carries bytes between two machines until nobody speaks; the results of both.
fn converse(
    a: &mut Handshake,
    first: Vec<u8>,
    b: &mut Handshake,
    piece: usize,
) -> [Result<(), AuthError>; 2] {
    let mut results = [Ok(()), Ok(())];
    let mut to_b = first;
    loop {
        let mut to_a = Vec::new();
        for bytes in to_b.chunks(piece) {
            let (out, result) = b.feed(bytes);
            to_a.extend(out);
            results[1] = results[1].clone().and(result);
        }
        to_b = Vec::new();
        for bytes in to_a.chunks(piece) {
            let (out, result) = a.feed(bytes);
            to_b.extend(out);
            results[0] = results[0].clone().and(result);
        }
        if to_b.is_empty() {
            return results;
        }
    }
}

#[test]
fn those_who_know_the_secret_agree() {
    for piece in [1, 7, 1000] {
        let (mut a, hello) = Handshake::initiator(b"secret", 1000, Release::This);
        let mut b = Handshake::responder(b"secret");
        assert_eq!(converse(&mut a, hello, &mut b, piece), [Ok(()), Ok(())]);
        assert!(a.done() && b.done());
        assert_eq!(b.uid(), 1000);
    }
}

#[test]
fn another_secret_is_noticed_on_both_sides() {
    let (mut a, hello) = Handshake::initiator(b"secret", 0, Release::This);
    let mut b = Handshake::responder(b"other");
    assert_eq!(
        converse(&mut a, hello, &mut b, 1000),
        [Err(AuthError::Secret), Err(AuthError::Secret)]
    );
    assert!(!a.done() && !b.done());
}

#[test]
fn another_version_is_named_on_both_sides() {
    let mut a = Handshake::initiator(b"secret", 0, Release::This).0;
    a.ours.set_version(VERSION + 1);
    let hello = a.ours.0.to_vec();
    let mut b = Handshake::responder(b"secret");
    let results = converse(&mut a, hello, &mut b, 1000);
    assert_eq!(
        results[0],
        Err(AuthError::Version {
            ours: VERSION + 1,
            theirs: VERSION
        })
    );
    assert_eq!(
        results[1],
        Err(AuthError::Version {
            ours: VERSION,
            theirs: VERSION + 1
        })
    );
}

/// A process of the release before goes home through the new mosd of both nodes, or to an old one.
#[test]
fn the_release_before_is_served_as_itself() {
    let (mut a, hello) = Handshake::initiator(b"secret", 0, Release::Before);
    let mut b = Handshake::responder(b"secret");
    assert_eq!(converse(&mut a, hello, &mut b, 1000), [Ok(()), Ok(())]);
    assert_eq!((a.by(), b.by()), (Release::Before, Release::Before));
    // An older mosd answers as itself, and does not take this release for its own.
    let (mut a, _) = Handshake::initiator(b"secret", 0, Release::This);
    let old = legacy_hello();
    let (ours, theirs) = (VERSION, VERSION - 1);
    assert_eq!(a.feed(&old).1, Err(AuthError::Version { ours, theirs }));
}

#[test]
fn a_proof_sent_back_is_no_proof() {
    // Two initiators that are joined: each gets the other's proof where a result must be.
    let (mut a, _) = Handshake::initiator(b"secret", 0, Release::This);
    let (b, _) = Handshake::initiator(b"secret", 0, Release::This);
    let (proof, result) = a.feed(&b.ours.0);
    assert_eq!((proof.len(), result), (request_len(Method::Plain), Ok(())));
    let mut mirrored = vec![STATUS_OK];
    mirrored.extend_from_slice(&proof[4..]);
    assert_eq!(a.feed(&mirrored).1, Err(AuthError::Secret));
}

#[test]
fn a_changed_uid_is_noticed() {
    let (mut a, hello) = Handshake::initiator(b"secret", 1000, Release::This);
    let mut b = Handshake::responder(b"secret");
    let (hello, _) = b.feed(&hello);
    let (mut proof, _) = a.feed(&hello);
    proof[..4].copy_from_slice(&0u32.to_le_bytes());
    assert_eq!(b.feed(&proof).1, Err(AuthError::Secret));
}

#[test]
fn blocking_sides_meet_and_leave_what_follows() {
    let (mut ours, mut theirs) = UnixStream::pair().unwrap();
    let peer = std::thread::spawn(move || {
        let uid = accept(&mut theirs, b"secret").unwrap();
        theirs.write_all(b"next").unwrap();
        uid
    });
    connect(&mut ours, b"secret", 12).unwrap();
    let mut next = [0; 4];
    ours.read_exact(&mut next).unwrap();
    assert_eq!((&next, peer.join().unwrap()), (b"next", 12));
}

#[test]
fn something_else_is_not_mos() {
    let mut b = Handshake::responder(b"secret");
    assert_eq!(b.feed(&[b'G'; HELLO_LEN]).1, Err(AuthError::NotMos));
}

fn legacy_hello() -> Vec<u8> {
    [&NODE_MAGIC[..], &(VERSION - 1).to_le_bytes(), &[9; 32]].concat()
}

fn offering(offer: Encryption) -> Security {
    Security {
        offer,
        ..Security::plain(b"secret")
    }
}

fn sides(a: &Security, b: &Security) -> (Handshake, Vec<u8>, Handshake) {
    let (a, hello) = Handshake::outgoing(a, Caller::new(7, Release::This));
    (a, hello, Handshake::incoming(b, Service::Node))
}

#[test]
fn encryption_is_used_whenever_both_offer_it() {
    let mut used = std::collections::HashSet::new();
    for ours in [Off, Preferred, Required] {
        for theirs in [Off, Preferred, Required] {
            let (mut a, hello, mut b) = sides(&offering(ours), &offering(theirs));
            let results = converse(&mut a, hello, &mut b, 7);
            let either = |offer| ours == offer || theirs == offer;
            let agree = !(either(Off) && either(Required));
            assert_eq!(results.map(|it| it.is_ok()), [agree; 2]);
            assert_eq!([a.done(), b.done(), b.uid() == 7], [agree; 3]);
            assert_eq!([a.keys.is_none(), b.keys.is_none()], [either(Off); 2]);
            if let Some((a, b)) = a.keys.zip(b.keys) {
                assert_eq!((a.send, a.receive), (b.receive, b.send));
                assert!(used.insert(a.send) && used.insert(b.send));
            }
        }
    }
}

#[test]
fn altered_offers_do_not_downgrade() {
    let (mut a, mut hello, mut b) = sides(&offering(Preferred), &offering(Preferred));
    hello[20] = 0;
    let (mut hello, _) = b.feed(&hello);
    hello[20] = 0;
    let (request, _) = a.feed(&hello);
    let (reply, result) = b.feed(&request);
    assert_eq!(result, Err(AuthError::Secret));
    assert_eq!(a.feed(&reply).1, Err(AuthError::Secret));
}

#[test]
fn a_replayed_handshake_fails() {
    for security in [Off, Required].map(offering) {
        let (mut a, hello, mut b) = sides(&security, &security);
        let (request, _) = a.feed(&b.feed(&hello).0);
        assert_eq!(b.feed(&request).1, Ok(()));
        let mut again = Handshake::incoming(&security, Service::Node);
        assert_eq!(again.feed(&hello).1, Ok(()));
        assert_eq!(again.feed(&request).1, Err(AuthError::Secret));
    }
}

#[test]
fn only_configured_secrets_are_accepted() {
    for mut theirs in [Off, Required].map(offering) {
        let ours = Security {
            secret: Secret::generate(),
            ..theirs.clone()
        };
        for expected in [Err(AuthError::Secret), Ok(())] {
            let (mut a, hello, mut b) = sides(&ours, &theirs);
            assert_eq!(
                converse(&mut a, hello, &mut b, 1000),
                [expected.clone(), expected]
            );
            theirs.alternatives.push(ours.secret.clone());
        }
    }
}

#[test]
fn posing_as_an_old_node_yields_no_proof() {
    for (offer, upgrading, proves) in [
        (Preferred, false, false),
        (Required, true, false),
        (Preferred, true, true),
    ] {
        let caller = Caller {
            upgrading,
            ..Caller::new(0, Release::Before)
        };
        let (mut a, _) = Handshake::outgoing(&offering(offer), caller);
        assert_eq!(a.feed(&legacy_hello()).0.is_empty(), !proves);
    }
    let mut b = Handshake::responder(b"secret");
    assert_eq!(b.feed(&legacy_hello()).1, Ok(()));
    assert_eq!(b.feed(&[0; 36]).0[1..], [0; 32]);
}

#[test]
fn upgraded_nodes_cannot_be_made_to_use_the_old_handshake() {
    let caller = Caller {
        upgrading: true,
        ..Caller::new(0, Release::Before)
    };
    let (mut a, mut hello) = Handshake::outgoing(&offering(Preferred), caller);
    let mut b = Handshake::incoming(&offering(Preferred), Service::Node);
    // Without its marker, a hello is that of an old node.
    hello[12] ^= 1;
    let (mut hello, _) = b.feed(&hello);
    hello[12] ^= 1;
    let (request, _) = a.feed(&hello);
    assert_eq!(request.len(), request_len(Method::Legacy));
    let (reply, result) = b.feed(&request);
    assert_eq!(result, Err(AuthError::Secret));
    assert_eq!(a.feed(&reply).1, Err(AuthError::Secret));

    let mut b = Handshake::incoming(&offering(Required), Service::Node);
    assert_eq!(b.feed(&legacy_hello()).1, Err(AuthError::PeerIsPlain));
}

#[test]
fn nodes_without_kernel_tls_use_a_link_if_both_can() {
    use crate::config::Encryption::{Off, Preferred, Required};
    // The setting, the offer for a direct connection, and whether the release has links.
    let outcome = |nodes: [(_, _, bool); 2]| {
        let [ours, theirs] = nodes.map(|(setting, offer, _)| Security {
            setting,
            offer,
            ..Security::plain(b"secret")
        });
        let (initiator, _) = Handshake::outgoing(&ours, Caller::new(0, Release::This));
        let mut ends = [initiator, Handshake::incoming(&theirs, Service::Node)];
        for (end, _) in ends.iter_mut().zip(nodes).filter(|(_, node)| node.2) {
            end.offer_link();
        }
        let hellos = [ends[1].ours.0, ends[0].ours.0];
        (0..2)
            .try_for_each(|at| ends[at].feed(&hellos[at]).1)
            .ok()?;
        Some(ends.map(|it| it.needs_link()))
    };
    let (with_tls, without) = ((Required, Required, true), (Preferred, Off, true));
    let (strict, old) = ((Required, Off, true), (Preferred, Off, false));
    for (one, other, is_relayed) in [
        (with_tls, with_tls, Some(false)),
        (with_tls, without, Some(true)),
        (without, strict, Some(true)),
        (without, old, Some(false)),
        (without, (Off, Off, true), Some(false)),
        (strict, old, None),
        (strict, (Preferred, Preferred, false), None),
    ] {
        let expected = is_relayed.map(|it| [it; 2]);
        assert_eq!(
            [outcome([one, other]), outcome([other, one])],
            [expected; 2]
        );
    }
}
