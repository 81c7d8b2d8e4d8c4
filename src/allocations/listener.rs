//! The only port of the cluster that other machines connect to. It takes both the nodes' channels
//! and the carriers of their links. Each connection has a thread.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use rustix::net::RecvFlags;

use super::channel::{self, Channel};
use super::manager::Event;
use super::messages::Report;
use crate::config::{Paths, Secret};
use crate::link::{self, attach};

const MAX_UNAUTHENTICATED: usize = 512;
/// A node that still lives connects again.
const SILENCE: Duration = Duration::from_secs(300);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Listener {
    pub paths: Paths,
    pub secret: Secret,
    pub events: Sender<Event>,
}

impl Listener {
    /// The threads last as long as the process.
    pub fn start(self, sockets: Vec<TcpListener>) -> io::Result<()> {
        for socket in sockets {
            let listener = self.clone();
            thread::Builder::new().spawn(move || listener.accept(&socket))?;
        }
        Ok(())
    }

    fn accept(&self, socket: &TcpListener) {
        let unauthenticated = Arc::new(());
        for stream in socket.incoming() {
            match stream {
                Ok(stream) if Arc::strong_count(&unauthenticated) <= MAX_UNAUTHENTICATED => {
                    let (listener, token) = (self.clone(), Arc::clone(&unauthenticated));
                    let _ = thread::Builder::new().spawn(move || listener.serve(stream, token));
                }
                Ok(_) => {}
                Err(_) => thread::sleep(ACCEPT_RETRY),
            }
        }
    }

    fn serve(&self, stream: TcpStream, unauthenticated: Arc<()>) -> io::Result<()> {
        let mut magic = [0; 8];
        stream.set_read_timeout(Some(channel::TIMEOUT))?;
        rustix::net::recv(&stream, &mut magic, RecvFlags::PEEK | RecvFlags::WAITALL)?;
        if magic == *link::MAGIC {
            return attach::accepted(&self.paths, &stream);
        } else if magic != *channel::MAGIC {
            return Ok(());
        }
        let mut channel = Channel::accept(stream, &self.secret)?;
        let report: Report = channel.receive(channel::TIMEOUT)?;
        drop(unauthenticated);
        let instance = report.instance;
        let result = self.exchange(&mut channel, report);
        // A reset may come from a firewall, or from a node that has given up the connection.
        if (result.as_ref()).is_err_and(|it| it.kind() == io::ErrorKind::UnexpectedEof) {
            let _ = self.events.send(Event::Closed(instance));
        }
        result
    }

    fn exchange(&self, channel: &mut Channel, mut report: Report) -> io::Result<()> {
        let mut sent_slots = Vec::new();
        loop {
            let (reply, orders) = mpsc::channel();
            let _ = self.events.send(Event::Report(report, reply));
            let Ok(mut orders) = orders.recv() else {
                return Ok(());
            };
            match orders.slots == sent_slots {
                true => orders.slots.clear(),
                false => sent_slots.clone_from(&orders.slots),
            }
            channel.send(&orders)?;
            report = channel.receive(SILENCE)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::allocations::messages::{Orders, Slot};

    #[test]
    fn unchanged_slots_are_not_repeated() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, secret) = (socket.local_addr().unwrap(), Secret::generate());
        let (events, reports) = mpsc::channel();
        let listener = Listener {
            paths: Paths::under("/nonexistent"),
            secret: secret.clone(),
            events,
        };
        let thread = thread::spawn(move || listener.serve(socket.accept()?.0, Arc::new(())));
        let mut channel = Channel::connect(address, &secret).unwrap();
        let received = [2, 2, 3, 3].map(|count| {
            channel.send(&Report::default()).unwrap();
            let Ok(Event::Report(_, reply)) = reports.recv() else {
                panic!("no report")
            };
            let slot = Slot {
                name: "n".into(),
                is_free: false,
            };
            let slots = vec![slot; count];
            assert!(
                reply
                    .send(Orders {
                        slots,
                        ..Orders::exit(None)
                    })
                    .is_ok()
            );
            channel
                .receive::<Orders>(channel::TIMEOUT)
                .unwrap()
                .slots
                .len()
        });
        drop(channel);
        assert!(thread.join().unwrap().is_err());
        assert_eq!(received, [2, 0, 3, 0]);
    }
}
