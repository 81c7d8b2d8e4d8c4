//! Whole links on loopback, driven by the test's thread.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use mio::{Events, Poll};

use super::carrier::{Carrier, Hello, Identity, MAGIC, Transport, Welcome};
use super::cipher::Offer;
use super::frame::{Frame, HEADER_LEN, MAX_LONG_PAYLOAD, MAX_PAYLOAD, Violation};
use super::mux::{Arrival, Link};
use super::poller;
use crate::sys::loopback;
use crate::wire::keys::Key;
use crate::wire::{codec, noise};

const KEY: Key = [9; 32];
const TIMEOUT: Duration = Duration::from_secs(60);
const IDENTITY: Identity = Identity {
    address: Ipv4Addr::LOCALHOST,
    instance: 1,
};

fn sockets() -> (TcpStream, TcpStream) {
    loopback::pair(&loopback::listen(Ipv4Addr::LOCALHOST, 0).unwrap()).unwrap()
}

/// A peer that has only snow's transport, like the link processes up to 097d6fa3.
struct NoisePeer {
    socket: TcpStream,
    noise: snow::TransportState,
}

fn write_message(mut socket: &TcpStream, write: impl FnOnce(&mut [u8]) -> usize) {
    let mut message = vec![0; u16::MAX.into()];
    let len = write(&mut message);
    let bytes = [&(len as u16).to_le_bytes(), &message[..len]].concat();
    socket.write_all(&bytes).unwrap();
}

fn read_message(mut socket: &TcpStream) -> Vec<u8> {
    let mut len = [0; 2];
    socket.read_exact(&mut len).unwrap();
    let mut message = vec![0; u16::from_le_bytes(len).into()];
    socket.read_exact(&mut message).unwrap();
    message
}

impl NoisePeer {
    fn answer(mut socket: TcpStream) -> NoisePeer {
        socket.set_nonblocking(false).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.read_exact(&mut [0; MAGIC.len()]).unwrap();
        let mut noise = noise::builder(&KEY, MAGIC)
            .unwrap()
            .build_responder()
            .unwrap();
        noise.read_message(&read_message(&socket), &mut []).unwrap();
        write_message(&socket, |out| noise.write_message(&[], out).unwrap());
        let noise = noise.into_transport_mode().unwrap();
        let mut peer = NoisePeer { socket, noise };
        codec::decode::<Hello>(&peer.receive()).unwrap();
        peer.send(&codec::encode(&Welcome {
            from: IDENTITY,
            link: 1,
        }));
        peer
    }

    fn send(&mut self, plain: &[u8]) {
        write_message(&self.socket, |out| {
            self.noise.write_message(plain, out).unwrap()
        });
    }

    fn receive(&mut self) -> Vec<u8> {
        let (message, mut plain) = (read_message(&self.socket), vec![0; u16::MAX.into()]);
        let len = self.noise.read_message(&message, &mut plain).unwrap();
        plain.truncate(len);
        plain
    }
}

struct End {
    poll: Poll,
    link: Link,
}

impl End {
    fn new() -> End {
        let (poll, link) = (Poll::new().unwrap(), Link::new(1, true));
        End { poll, link }
    }

    fn events(&mut self) -> Events {
        let mut events = Events::with_capacity(8);
        let _ = self.poll.poll(&mut events, Some(Duration::from_millis(1)));
        events
    }

    /// Gives the link a new carrier to a [`NoisePeer`].
    fn call(&mut self) -> NoisePeer {
        let (ours, theirs) = sockets();
        let peer = std::thread::spawn(|| NoisePeer::answer(theirs));
        let hello = Hello {
            from: IDENTITY,
            to: IDENTITY.address,
            resume: None,
            is_probe: false,
        };
        let mut carrier = Carrier::initiate(Transport::tcp(ours).unwrap(), &KEY, &hello).unwrap();
        carrier.watch(self.poll.registry(), 0, 0).unwrap();
        while carrier.greeting::<Welcome>().unwrap().is_none() {
            self.events().iter().for_each(|it| carrier.on_event(it));
        }
        carrier.unwatch(self.poll.registry()).unwrap();
        self.link.attach(carrier, self.poll.registry()).unwrap();
        peer.join().unwrap()
    }

    fn turn(&mut self) -> Option<Arrival> {
        for event in &self.events() {
            self.link.on_event(poller::owner(event).1, event);
        }
        self.link
            .receive(&mut true)
            .or_else(|| self.link.transfer())
    }

    fn next_arrival(&mut self) -> Arrival {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            assert!(Instant::now() < deadline);
            if let Some(arrival) = self.turn() {
                return arrival;
            }
        }
    }

    /// Runs the link until `peer`, on another thread, has returned.
    fn run_with<T: Send>(&mut self, peer: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let peer = scope.spawn(peer);
            while !peer.is_finished() {
                assert!(self.turn().is_none());
            }
            peer.join().unwrap()
        })
    }
}

fn datagram() -> Vec<u8> {
    let (onward, bytes) = (None, &b"gossip"[..]);
    Frame::Datagram { onward, bytes }.encode(0)
}

#[test]
fn an_older_peer_gets_only_noise_messages_and_frames_that_it_knows() {
    let (mut end, (ours, mut program)) = (End::new(), sockets());
    let mut peer = end.call();
    peer.send(&datagram());
    assert!(matches!(end.next_arrival(), Arrival::Datagram(it, None) if it == b"gossip"));
    end.link.open(ours, None, end.poll.registry());
    let sent = Vec::from_iter((0..4 << 20).map(|it: u32| (it % 251) as u8));
    program.set_nonblocking(false).unwrap();
    let writer = std::thread::spawn({
        let sent = sent.clone();
        move || program.write_all(&sent).map(|()| program)
    });
    let received = end.run_with(|| {
        // The kind of a ping.
        assert_eq!(peer.receive()[16], 0);
        peer.receive();
        peer.send(&Frame::Credit(1, u32::MAX).encode(1));
        let mut received = Vec::new();
        while received.len() < sent.len() {
            if let (_, sequence, Frame::Data(1, bytes)) = Frame::decode(&peer.receive()).unwrap() {
                assert!(bytes.len() <= MAX_PAYLOAD);
                received.extend_from_slice(bytes);
                let mut ack = Frame::Ping { is_busy: true }.encode(0);
                ack[..8].copy_from_slice(&(sequence + 1).to_le_bytes());
                peer.send(&ack);
            }
        }
        received
    });
    assert!(received == sent && writer.join().unwrap().is_ok());
}

#[test]
fn an_offer_changes_the_key_of_this_carrier_and_of_the_next() {
    let (mut end, offer) = (End::new(), Offer::of_this_cpu());
    let change = [offer.choose(offer).unwrap() as u8];
    let mut peer = end.call();
    end.run_with(|| {
        assert_eq!(
            Frame::decode(&peer.receive()).unwrap().2,
            Frame::Offer(offer)
        );
        peer.send(&Frame::Offer(offer).encode(0));
        assert_eq!(peer.receive(), change);
    });
    end.link.send(Frame::Data(1, &vec![0; MAX_LONG_PAYLOAD]));
    let mut peer = end.call();
    end.run_with(|| {
        assert_eq!(peer.receive(), change);
        let mut rest = vec![0; 2 * HEADER_LEN + MAX_LONG_PAYLOAD];
        peer.socket.read_exact(&mut rest).unwrap();
    });
}

#[test]
fn a_malformed_record_ends_the_carrier_and_a_malformed_frame_the_link() {
    let mut end = End::new();
    let mut peer = end.call();
    write_message(&peer.socket, |_| 40);
    peer.send(&datagram());
    assert!(matches!(end.next_arrival(), Arrival::CarrierLost(_)));
    assert!(!end.link.has_carrier());

    let mut peer = end.call();
    peer.send(b"no frame");
    peer.send(&datagram());
    assert!(matches!(
        end.next_arrival(),
        Arrival::Violation(Violation::Malformed)
    ));
    assert!(end.turn().is_none() && !end.link.has_work());
}

#[test]
fn data_that_follows_an_open_waits_for_its_socket() {
    let (mut end, (ours, mut program)) = (End::new(), sockets());
    let mut peer = end.call();
    peer.send(
        &Frame::Open {
            id: 2,
            onward: None,
        }
        .encode(1),
    );
    peer.send(&Frame::Data(2, b"early").encode(2));
    assert!(matches!(end.next_arrival(), Arrival::Stream(2, None)));
    assert!(end.turn().is_none() && !end.link.has_work());
    end.link.answer(2, Ok(ours), end.poll.registry());
    program.set_nonblocking(false).unwrap();
    program.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut bytes = [0; 5];
    end.run_with(|| program.read_exact(&mut bytes)).unwrap();
    assert_eq!(&bytes, b"early");
}

#[test]
fn a_part_of_a_long_record_is_heard_and_a_short_record_can_follow() {
    let mut end = End::new();
    let mut peer = end.call();
    let (onward, bytes) = (None, &[1; MAX_PAYLOAD][..]);
    let (plain, mut record) = (
        Frame::Datagram { onward, bytes }.encode(0),
        vec![0; 1 << 16],
    );
    let len = peer.noise.write_message(&plain, &mut record).unwrap();
    let wire = [&(len as u16).to_le_bytes(), &record[..len]].concat();
    for part in [&wire[..100], &wire[100..200]] {
        let sent_at = Instant::now();
        peer.socket.write_all(part).unwrap();
        while sent_at.elapsed() < end.link.silence() {
            assert!(sent_at.elapsed() < TIMEOUT);
            end.link.tick(false);
            assert!(end.turn().is_none());
        }
    }
    peer.socket.write_all(&wire[200..]).unwrap();
    assert!(matches!(end.next_arrival(), Arrival::Datagram(it, None) if it == bytes));
    assert!(end.turn().is_none());
    peer.send(&datagram());
    assert!(matches!(end.next_arrival(), Arrival::Datagram(it, None) if it == b"gossip"));
}
