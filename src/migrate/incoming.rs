//! Reads and validates the parts of an image, for a host or for a mover at home.

use std::io;
use std::net::TcpStream;

use crate::image::Meta;
use crate::image::transfer::cached_files::Candidate;
use crate::migrate::error::ProtocolError;
use crate::migrate::inherited::Locks;
use crate::migrate::outgoing::Stage;
use crate::migrate::rounds::MOST_STAGES;
use crate::migrate::{fault, inherited};

/// A [`Stage`] that has been validated.
pub(crate) enum Part {
    /// The round's pages follow. Only the last image has the state of the threads.
    Round {
        image: Box<Meta>,
        is_last: bool,
    },
    Mail(Vec<u8>),
    Files(Vec<Candidate>),
}

#[derive(Default)]
pub(crate) struct Incoming {
    parts: usize,
    pub(crate) locks: Locks,
}

impl Incoming {
    pub(crate) fn next(&mut self, conn: &mut TcpStream) -> io::Result<Part> {
        self.parts += 1;
        if self.parts > MOST_STAGES {
            return Err(ProtocolError::TooManyParts.into());
        }
        let (image, is_last) = match inherited::receive_stage(conn, &mut self.locks)? {
            Stage::Early(image) => {
                fault::point("target.round")?;
                image.program.check_sketch()?;
                (image, false)
            }
            Stage::Last(image) => {
                fault::point("target.meta")?;
                image.check()?;
                (image, true)
            }
            Stage::Mail(data) => return Ok(Part::Mail(data)),
            Stage::Files(files) => return Ok(Part::Files(files)),
        };
        Ok(Part::Round { image, is_last })
    }
}
