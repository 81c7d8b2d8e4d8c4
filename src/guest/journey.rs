//! Where a guest stands between having come and having left.

use std::mem;
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;
use std::time::Instant;

use crate::sys::poll::Source;
use crate::wire::control::Target;
use crate::wire::refusal::Refusal;

/// Who waits for the outcome of an order, and by which number he knows it.
#[derive(Clone, Copy, Debug)]
pub enum Asker {
    Warden(u64),
    Mosd(u64),
}

/// An order to leave.
#[derive(Clone, Copy, Debug)]
pub struct Order {
    pub asker: Option<Asker>,
    pub to: Target,
    /// Whether it is to be obeyed after a move that is under way.
    pub patient: bool,
    /// The guest cannot go on here, whatever comes of it.
    pub must: bool,
}

impl Order {
    /// To go home at once.
    pub const HOME: Order = Order {
        asker: None,
        to: Target::Home,
        patient: false,
        must: true,
    };

    pub fn by(asker: Asker, to: Target, patient: bool) -> Order {
        Order {
            asker: Some(asker),
            to,
            patient,
            must: false,
        }
    }
}

/// The part of a move in which the guest runs on.
pub struct Live {
    pub order: Order,
    pub conn: TcpStream,
    pub thread: JoinHandle<Result<(), Refusal>>,
    /// Ends when the thread does. Until then it asks there for the watch to be widened, by a byte, and waits for another.
    pub end: UnixStream,
    pub source: Source,
}

impl Live {
    /// Ends it at once: whoever receives goes without.
    fn give_up(self) {
        // It may be closed already.
        let _ = self.conn.shutdown(Shutdown::Both);
        let _ = self.sent();
    }

    pub fn sent(self) -> Result<(Order, TcpStream), (Order, Refusal)> {
        let order = self.order;
        drop(self.end);
        match self.thread.join() {
            Ok(Ok(())) => Ok((order, self.conn)),
            Ok(Err(why)) => Err((order, why)),
            Err(_) => Err((order, Refusal::lasting("its memory could not be sent"))),
        }
    }
}

/// `runs_on` leads from `Here` to `Live`, and `stops` from both to `Stops`; `stops_for` does when `take_live` has ended the former. From there,
/// `left` leads on and `stays` back.
#[derive(Default)]
enum Stage {
    /// It runs, and nothing is under way.
    #[default]
    Here,
    /// Its memory is being sent while it runs on.
    Live(Live),
    /// All its threads are to stop; it leaves when they have.
    Stops {
        order: Order,
        since: Instant,
        begun: Begun,
    },
    /// It has gone to that node.
    Left(Ipv4Addr),
}

/// What a guest that is to stop has sent before.
enum Begun {
    Nothing,
    /// The memory, but for the last round.
    Sent(TcpStream),
    /// Something, of a move that is given up for another one.
    Partly(Live),
}

#[derive(Default)]
pub struct Journey {
    stage: Stage,
    /// What is to be obeyed when memory has come, when it has met whom it waits for, or after another move.
    pub postponed: Option<Order>,
    /// mosd sends it away.
    pub is_sent_away: bool,
}

impl Journey {
    /// That of a child.
    #[must_use]
    pub fn inherited(&self) -> Journey {
        Journey {
            is_sent_away: self.is_sent_away,
            ..Journey::default()
        }
    }

    /// Whether it has been told to stop so that it can leave.
    pub fn is_leaving(&self) -> bool {
        matches!(self.stage, Stage::Stops { .. } | Stage::Left(_))
    }

    /// Whether a move is under way.
    pub fn has_begun(&self) -> bool {
        !matches!(self.stage, Stage::Here)
    }

    /// By which its memory is being sent while it runs on, or did until it was told to stop.
    pub fn live(&self) -> Option<&Live> {
        match &self.stage {
            Stage::Live(live)
            | Stage::Stops {
                begun: Begun::Partly(live),
                ..
            } => Some(live),
            _ => None,
        }
    }

    /// It runs on while its memory is sent.
    pub fn runs_on(&mut self, live: Live) {
        self.stage = Stage::Live(live);
    }

    /// That has ended; `None`: for nothing.
    pub fn take_live(&mut self) -> Option<Live> {
        match mem::take(&mut self.stage) {
            Stage::Live(live) => return Some(live),
            Stage::Stops {
                begun: Begun::Partly(live),
                order,
                since,
            } => {
                live.give_up();
                self.stage = Stage::Stops {
                    order,
                    since,
                    begun: Begun::Nothing,
                };
            }
            other => self.stage = other,
        }
        None
    }

    /// It is to stop for this, whatever has begun.
    pub fn stops(&mut self, order: Order) {
        let begun = match mem::take(&mut self.stage) {
            Stage::Live(live) => Begun::Partly(live),
            Stage::Stops {
                begun: Begun::Sent(_),
                order: before,
                ..
            } if before.to != order.to => Begun::Nothing,
            Stage::Stops { begun, .. } => begun,
            _ => Begun::Nothing,
        };
        self.set_out(order, begun);
    }

    /// It is to stop: its memory has been sent on this connection.
    pub fn stops_for(&mut self, order: Order, sent: TcpStream) {
        self.set_out(order, Begun::Sent(sent));
    }

    fn set_out(&mut self, order: Order, begun: Begun) {
        let since = Instant::now();
        self.stage = Stage::Stops {
            order,
            since,
            begun,
        };
    }

    /// For which order it is to stop, and since when.
    pub fn order(&self) -> Option<(Order, Instant)> {
        match &self.stage {
            Stage::Stops { order, since, .. } => Some((*order, *since)),
            _ => None,
        }
    }

    /// The connection on which its memory has been sent already. A move that was not as far is given up: whoever has the process then is given
    /// its order again.
    pub fn take_sent(&mut self) -> Option<TcpStream> {
        let Stage::Stops { begun, .. } = &mut self.stage else {
            return None;
        };
        match mem::replace(begun, Begun::Nothing) {
            Begun::Sent(conn) => Some(conn),
            Begun::Partly(live) => {
                live.give_up();
                None
            }
            Begun::Nothing => None,
        }
    }

    /// It does not leave after all.
    pub fn stays(&mut self) {
        self.stage = Stage::Here;
    }

    /// For the program that takes its place: what has been sent of this one is of no use to that.
    #[must_use]
    pub fn passes_on(&mut self) -> Journey {
        if let Stage::Live(live) = &self.stage {
            self.stops(live.order);
        }
        self.take_sent();
        mem::take(self)
    }

    pub fn left(&mut self, node: Ipv4Addr) {
        self.stage = Stage::Left(node);
    }

    pub fn went_to(&self) -> Option<Ipv4Addr> {
        match self.stage {
            Stage::Left(node) => Some(node),
            _ => None,
        }
    }
}
