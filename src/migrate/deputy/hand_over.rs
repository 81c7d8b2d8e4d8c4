//! How a deputy gets another owner: it opens a new channel, keeps the old one as a spare until the hand-over is final, and switches.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::config;
use crate::image::format::calls::Calls;
use crate::migrate::deputy::listed::{Given, ListedCall};
use crate::migrate::deputy::ticket::Ticket;
use crate::migrate::deputy::{Deputy, Spare, StubFrame, checked};
use crate::sys::ids::Fd;
use crate::sys::ktls::Keys;
use crate::sys::mem::word32;
use crate::sys::socket::tcp_options;
use crate::sys::{abi, outage, stub};
use crate::wire::channel::{self, Request, Token};

/// What became of a hand-over, to the former owner.
#[derive(Debug)]
pub enum Handed {
    /// It is final, or the process has ended.
    Over,
    /// It did not become final: this end is the owner again.
    Back,
    /// This end has been the owner all the time.
    Never(io::Error),
}

impl Deputy {
    /// Opens a connection from the deputy to `node:port` and presents `ticket`; gives the descriptor in the deputy.
    pub fn open_channel(
        &mut self,
        node: Ipv4Addr,
        port: u16,
        ticket: impl Into<Ticket>,
    ) -> io::Result<u64> {
        let fd = self.open_socket()?;
        let opened = self
            .connect_and_greet(fd, node, port, ticket.into())
            .and_then(|()| self.extend_timeouts(&[Fd::from_arg(fd)]));
        if opened.is_err() {
            self.close(fd)?;
        }
        opened.map(|()| fd)
    }

    /// Lets the deputy's ends of these channels outlast a network outage.
    pub(crate) fn extend_timeouts(&mut self, fds: &[Fd]) -> io::Result<()> {
        self.set_socket_options(fds, &[outage_option()])
    }

    /// Reverses [`Deputy::extend_timeouts`].
    pub(crate) fn shorten_timeouts(&mut self, fds: &[Fd]) -> io::Result<()> {
        let (level, name, _) = outage_option();
        let mut defaults = tcp_options()
            .into_iter()
            .filter(|it| (it.0, it.1) == (level, name));
        defaults.try_for_each(|option| self.set_socket_options(fds, &[option]))
    }

    fn set_socket_options(&mut self, fds: &[Fd], options: &[(i32, i32, i32)]) -> io::Result<()> {
        const MAX_BATCH: usize = 128;
        let values = Vec::from_iter(options.iter().map(|it| it.2.to_le_bytes()));
        let mut calls = Vec::new();
        for fd in fds {
            for ((level, name, _), value) in options.iter().zip(&values) {
                let (nr, mut args) = set_option(*level, *name, value);
                args[0] = Given::Word(fd.arg());
                calls.push((nr, args));
            }
        }
        for calls in calls.chunks(MAX_BATCH) {
            for (result, _) in self.list(calls)? {
                checked(result)?;
            }
        }
        Ok(())
    }

    /// [`Deputy::open_channel`] by one request, where the descriptor is to be at `least`; the deputy is in process `pid`. `None`: it cannot be so.
    pub fn open_channel_at(
        &mut self,
        (pid, least): (i32, u64),
        (node, port): (Ipv4Addr, u16),
        ticket: impl Into<Ticket>,
    ) -> io::Result<Option<u64>> {
        let Ticket { token, keys } = ticket.into();
        let encryption = Vec::from_iter(keys.into_iter().flat_map(Keys::into_options));
        let word = Given::Word;
        let none = word(0);
        let call = |nr, [a, b, c, d, e]: [Given<'static>; 5]| (nr, [a, b, c, d, e, none]);
        let kind = abi::SOCK_STREAM | abi::SOCK_CLOEXEC;
        let socket = [word(abi::AF_INET), word(kind), none, none, none];
        let mut calls: Vec<ListedCall<'_>> = vec![call(abi::SYS_SOCKET, socket)];
        let long = outage_option();
        let options = channel_options().map(|it| {
            if (it.0, it.1) == (long.0, long.1) && !self.is_protected {
                long
            } else {
                it
            }
        });
        let values = options.map(|(.., value)| value.to_le_bytes());
        let options = options.iter().zip(&values);
        calls.extend(options.map(|((level, name, _), value)| set_option(*level, *name, value)));
        let (address, greeting) = (address(node, port), greeting(&token));
        let (to, len) = (Given::Text(&address), word(address.len() as u64));
        calls.push((abi::SYS_CONNECT, [Given::Opened, to, len, none, none, none]));
        let (text, len) = (Given::Text(&greeting), word(greeting.len() as u64));
        let quiet = word(abi::MSG_NOSIGNAL);
        calls.push((
            abi::SYS_SENDTO,
            [Given::Opened, text, len, quiet, none, none],
        ));
        calls.extend(
            encryption
                .iter()
                .map(|(level, name, value)| set_option(*level, *name, value)),
        );
        let copied = [
            Given::Opened,
            word(abi::F_DUPFD_CLOEXEC),
            word(least),
            none,
            none,
        ];
        calls.push(call(abi::SYS_FCNTL, copied));
        calls.push(call(
            abi::SYS_CLOSE,
            [Given::Opened, none, none, none, none],
        ));
        let done = match self.list_by_opened(pid, &calls) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(None),
            done => done?,
        };
        let made = |back: usize| done[done.len() - back].0;
        let (sent, copy) = (made(3 + encryption.len()), made(2));
        let has_keys = (0..encryption.len()).all(|index| made(3 + index) == 0);
        if sent == greeting.len() as i64 && has_keys && copy >= 0 {
            return Ok(Some(copy as u64));
        }
        if copy >= 0 {
            self.close(copy as u64)?;
        }
        Ok(None)
    }

    /// The same for the channel of the next owner: whatever happens before that has it, the program never sees it.
    pub fn open_next(
        &mut self,
        node: Ipv4Addr,
        port: u16,
        ticket: impl Into<Ticket>,
    ) -> io::Result<u64> {
        let fd = self.with_room(Deputy::open_socket)?;
        self.close_on_loss(Some(fd))?;
        let opened = self.connect_and_greet(fd, node, port, ticket.into());
        if opened.is_err() {
            self.close_next(fd)?;
        }
        opened.map(|()| fd)
    }

    /// Undoes `open_next`.
    pub fn close_next(&mut self, fd: u64) -> io::Result<()> {
        self.close_on_loss(None)?;
        self.close(fd)
    }

    /// Has the stub close `fd`, which need not be open yet, if its channel ends. It remembers only one.
    pub(crate) fn close_on_loss(&mut self, fd: Option<u64>) -> io::Result<()> {
        let word = fd.map_or(0, |fd| fd as u32 + 1);
        self.write_memory(self.base + stub::OPENED, &word.to_le_bytes())
    }

    /// Makes a request without input, which takes over the fd of [`Deputy::close_on_loss`].
    pub(crate) fn rpc_taking_fd(&mut self, request: Request) -> io::Result<(i64, Vec<u8>)> {
        let request = Request {
            in_ptr: self.base + stub::OPENED,
            in_len: 4,
            ..request
        };
        self.rpc(&request, &[0; 4])
    }

    /// Opens a descriptor, even if the program has as many as it may: its soft limit gives way for a moment, as far as the hard one lets it.
    fn with_room(&mut self, open: impl Fn(&mut Deputy) -> io::Result<u64>) -> io::Result<u64> {
        let full = match open(self) {
            Err(error) if error.raw_os_error() == Some(abi::EMFILE) => error,
            other => return other,
        };
        let limit = self.open_files_limit()?;
        let (soft, hard) = limit.split_at(8);
        if soft == hard {
            return Err(full);
        }
        self.set_open_files_limit(&[hard, hard].concat())?;
        let opened = open(self);
        self.set_open_files_limit(&limit)?;
        opened
    }

    /// Soft and hard limit, as the kernel gives them.
    fn open_files_limit(&mut self) -> io::Result<Vec<u8>> {
        let args = [abi::RLIMIT_NOFILE, 0, 0, 0, 0, 0];
        let (value, limit) = self.call_out(abi::SYS_GETRLIMIT, args, 1, 16)?;
        checked(value).map(|_| limit)
    }

    fn set_open_files_limit(&mut self, limit: &[u8]) -> io::Result<()> {
        let args = [abi::RLIMIT_NOFILE, 0, 0, 0, 0, 0];
        self.call_with(abi::SYS_SETRLIMIT, args, 1, limit).map(drop)
    }

    fn open_socket(&mut self) -> io::Result<u64> {
        let kind = abi::SOCK_STREAM | abi::SOCK_CLOEXEC;
        self.call(abi::SYS_SOCKET, [abi::AF_INET, kind, 0, 0, 0, 0])
    }

    fn close(&mut self, fd: u64) -> io::Result<()> {
        self.call(abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0]).map(drop)
    }

    fn connect_and_greet(
        &mut self,
        fd: u64,
        node: Ipv4Addr,
        port: u16,
        Ticket { token, keys }: Ticket,
    ) -> io::Result<()> {
        let address = address(node, port);
        // A dead link ends the channel at both ends, also while nothing is said.
        self.set_socket_options(&[Fd::from_arg(fd)], &channel_options())?;
        self.call_with(abi::SYS_CONNECT, [fd, 0, 16, 0, 0, 0], 1, &address)?;
        let greeting = greeting(&token);
        let sent = self.call_with(
            abi::SYS_SENDTO,
            [fd, 0, greeting.len() as u64, abi::MSG_NOSIGNAL, 0, 0],
            1,
            &greeting,
        )?;
        if sent as usize != greeting.len() {
            return Err(io::ErrorKind::WriteZero.into());
        }
        for (level, name, value) in keys.into_iter().flat_map(Keys::into_options) {
            let args = [fd, level as u64, name as u64, 0, value.len() as u64, 0];
            self.call_with(abi::SYS_SETSOCKOPT, args, 3, &value)?;
        }
        Ok(())
    }

    /// Makes a second descriptor of this channel in the deputy and tells the stub of it: from now on, when the channel of the
    /// next owner ends, the deputy is this end's again. Gives its number.
    pub fn keep_spare(&mut self) -> io::Result<u64> {
        let args = [self.channel_fd as u64, abi::F_DUPFD_CLOEXEC, 3, 0, 0, 0];
        let spare = self.with_room(|deputy| deputy.call(abi::SYS_FCNTL, args))?;
        let number = (spare as u32).to_le_bytes();
        self.write_memory(self.base + stub::SPARE, &number)?;
        Ok(spare)
    }

    /// Undoes `keep_spare` and `open_next`, by whoever owns the deputy: what happens to the channel from now on is final.
    pub fn drop_spare(&mut self, spare: Spare) -> io::Result<()> {
        self.disable_fallback()?;
        self.close_spare(spare)
    }

    /// Stops the stub from reverting to its previous channel, which stays open.
    pub fn disable_fallback(&mut self) -> io::Result<()> {
        // Clears `stub::OPENED` too.
        self.write_memory(self.base + stub::SPARE, &[0; 8])
    }

    /// Closes the previous channel, once the handover is final. Its owner then exits.
    pub fn release_previous_owner(&mut self) -> io::Result<()> {
        self.spare.take().map_or(Ok(()), |it| self.close_spare(it))
    }

    fn close_spare(&mut self, spare: Spare) -> io::Result<()> {
        self.close_recorded(spare.former, stub::SPARE, 4)?;
        self.close_recorded(spare.opened, stub::OPENED, 4)
    }

    /// Closes the fds that the stub has recorded for a handover, whoever began that.
    pub(crate) fn close_handover_fds(&mut self) -> io::Result<()> {
        let words = self.read_memory(self.base + stub::SPARE, 8)?;
        if let spare @ 1.. = word32(&words, 0) {
            self.close_recorded(spare.into(), stub::SPARE, 4)?;
        }
        match word32(&words, 4).checked_sub(1) {
            Some(opened) => self.close_recorded(opened.into(), stub::OPENED, 4),
            None => Ok(()),
        }
    }

    /// Closes an fd and clears the `len` bytes of the stub that name it, in one request.
    pub(crate) fn close_recorded(&mut self, fd: u64, offset: u64, len: u64) -> io::Result<()> {
        let request = Request {
            nr: abi::SYS_CLOSE,
            args: [fd, 0, 0, 0, 0, 0],
            in_ptr: self.base + offset,
            in_len: len,
            ..Request::default()
        };
        checked(self.rpc(&request, &vec![0; len as usize])?.0).map(drop)
    }

    /// Before the threads of a process are handed over: none of them is final. `first`: base of its first stub.
    pub fn begin_hand_over(&mut self, first: u64) -> io::Result<()> {
        self.write_memory(first + stub::HANDED, &[0; 4])
    }

    /// Makes the hand-over of all threads of the process final at once.
    pub fn settle_all(&mut self) -> io::Result<()> {
        self.rpc(&decision(channel::FINAL), &[]).map(drop)
    }

    /// Decides that the process is at home: each thread whose channel ends goes on there, by the way prepared in its stub. As long as that
    /// lasts, `meanwhile` is done now and then.
    pub fn land_all(
        &mut self,
        now_and_then: Duration,
        mut meanwhile: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        self.send(&decision(channel::AT_HOME), &[])?;
        while !self.wait(now_and_then)? {
            meanwhile()?;
        }
        self.answer().map(drop)
    }

    /// Makes the hand-over of this thread to this end final.
    pub fn settle(&mut self) -> io::Result<()> {
        match self.spare.take() {
            Some(spare) => self.drop_spare(spare),
            None => Ok(()),
        }
    }

    /// Has the deputy make its descriptor `fd` its channel. The answer goes to the other end of `fd`, who owns the deputy then;
    /// what comes here is said by [`Deputy::handed_over`].
    pub fn switch(&mut self, fd: u64) -> io::Result<()> {
        let request = Request {
            nr: abi::SYS_DUP3,
            args: [fd, self.channel_fd as u64, abi::O_CLOEXEC, 0, 0, 0],
            ..Request::default()
        };
        self.send(&request, &[])
    }

    /// After `switch`: reads one frame; what became of the hand-over, once that is known.
    pub fn handed_over(&mut self, spare: Spare) -> io::Result<Option<Handed>> {
        match self.read_frame() {
            // The new owner has the spare channel closed, or the process has ended.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
                ) =>
            {
                Ok(Some(Handed::Over))
            }
            Err(error) => Err(error),
            Ok(StubFrame::Signal(info)) => {
                self.signals.push_back(info);
                Ok(None)
            }
            Ok(StubFrame::Reply { value, .. }) if value == channel::FELL_BACK => {
                Ok(Some(Handed::Back))
            }
            // The receiver, which waits for the answer in vain, sees the end of its channel.
            Ok(StubFrame::Reply { value, .. }) => {
                self.drop_spare(spare)?;
                let why = checked(value).err().unwrap_or_else(|| wrong("answer"));
                Ok(Some(Handed::Never(why)))
            }
        }
    }

    /// The other half of `switch`: on the new owner's side, takes the answer to the `dup3`.
    pub fn take_over(&mut self, spare: Spare) -> io::Result<()> {
        match self.read_frame()? {
            StubFrame::Reply { value, .. } if value == i64::from(self.channel_fd) => {
                self.spare = Some(spare);
                Ok(())
            }
            _ => Err(wrong("first answer")),
        }
    }
}

/// With `TCP_DEFER_ACCEPT`, the kernel completes the handshake only with the greeting. A mosd that is
/// flooded would otherwise close the connection as an idle one.
fn channel_options() -> [(i32, i32, i32); 7] {
    let [a, b, c, d, e, f] = tcp_options();
    [
        a,
        b,
        c,
        d,
        e,
        f,
        (libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, 1),
    ]
}

fn outage_option() -> (i32, i32, i32) {
    outage::timeout_option(outage::at_home(config::outage::timeout()))
}

fn set_option(level: i32, name: i32, value: &[u8]) -> ListedCall<'_> {
    let [level, name, len, none] =
        [level as u64, name as u64, value.len() as u64, 0].map(Given::Word);
    let args = [Given::Opened, level, name, Given::Text(value), len, none];
    (abi::SYS_SETSOCKOPT, args)
}

/// A `sockaddr_in`.
fn address(node: Ipv4Addr, port: u16) -> [u8; 16] {
    let mut address = [0; 16];
    address[0] = abi::AF_INET as u8;
    address[2..4].copy_from_slice(&port.to_be_bytes());
    address[4..8].copy_from_slice(&node.octets());
    address
}

fn greeting(token: &Token) -> Vec<u8> {
    [channel::CHANNEL_MAGIC.as_slice(), token].concat()
}

/// What all deputies of a process decide at once.
fn decision(what: u32) -> Request {
    Request {
        flags: channel::SETTLE | channel::NO_CALL,
        args: [u64::from(what), 0, 0, 0, 0, 0],
        ..Request::default()
    }
}

fn wrong(what: &str) -> io::Error {
    let why = format!("invalid {what} from the home process");
    io::Error::new(io::ErrorKind::InvalidData, why)
}
