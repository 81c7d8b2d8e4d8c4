use std::os::unix::net::UnixStream;

use super::*;

/// Sends one byte of a reply whenever the owner has waited in vain.
struct SlowStub(UnixStream, Mutex<VecDeque<u8>>);

impl Meanwhile for SlowStub {
    fn wait(&self, fds: &[(RawFd, Interest)], limit: Option<Duration>) -> io::Result<Vec<bool>> {
        (&self.0).write_all(&[self.1.lock().unwrap().pop_front().unwrap()])?;
        poll::wait(fds, limit)
    }
}

#[test]
fn a_slow_reply_needs_no_read_timeout() {
    let mut reply = vec![0; channel::ANSWER_LEN];
    (reply[0], reply[4], reply[8]) = (1, 2, 7);
    reply.extend(b"ok");
    let (ours, theirs) = UnixStream::pair().unwrap();
    let mut deputy = Deputy::new(ours.into(), 0, 0);
    deputy.polls = true;
    let stub = SlowStub(theirs, Mutex::new(reply.into()));
    let mut deputy = deputy.attended(Arc::new(stub)).unwrap();
    assert_eq!(deputy.stream.read_timeout().unwrap(), None);
    assert!(!deputy.answers());
    let frame = deputy.read_frame().unwrap();
    assert!(matches!(frame, StubFrame::Reply { value: 7, out } if out == b"ok"));
}

#[test]
fn writes_that_the_stub_ignores_have_failed() {
    for (value, is_written) in [(1, true), (0, false)] {
        let mut reply = vec![0; channel::ANSWER_LEN];
        (reply[0], reply[8]) = (1, value);
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(&reply).unwrap();
        let mut deputy = Deputy::new(ours.into(), 0, 0);
        let output = (crate::sys::ids::Fd(3), queue::Output::Seek(1));
        deputy.output_later(output, 0, None).unwrap();
        assert_eq!(deputy.finish_writes().is_ok(), is_written);
    }
}
