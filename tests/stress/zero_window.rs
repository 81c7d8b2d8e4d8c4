//! Channels whose deputy is stopped while a large request is being sent.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use mos::migrate::deputy::{Deputy, Meanwhile};
use mos::sys::poll::{self, Interest};
use mos::sys::{errno, socket, spawn, timeout};
use mos::wire::channel::Request;

use crate::support::{compile, process, scripts};

const LEN: usize = 64 << 20;

struct Idle;

impl Meanwhile for Idle {
    fn wait(&self, fds: &[(RawFd, Interest)], limit: Option<Duration>) -> io::Result<Vec<bool>> {
        poll::wait(fds, limit)
    }
}

/// Starts to send a request, and returns the deputy's end of the channel and the sender.
fn send() -> (TcpStream, std::thread::JoinHandle<io::Result<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    socket::tune_tcp(&host).unwrap();
    let sender = std::thread::spawn(move || {
        let request = Request {
            in_len: LEN as u64,
            ..Request::default()
        };
        let mut deputy = Deputy::new(host.into(), 0, 0).attended(Arc::new(Idle))?;
        deputy.send(&request, &vec![0; LEN])
    });
    (listener.accept().unwrap().0, sender)
}

#[test]
fn only_silence_ends_a_channel_with_a_closed_window() {
    if timeout::scaled(Duration::from_secs(45)).as_secs() != 9 {
        let mut test = spawn::fresh(std::env::current_exe().unwrap());
        test.env("MOS_NETWORK_TIMEOUT", "9")
            .arg("only_silence_ends_a_channel");
        let out = process::run(test, Duration::from_secs(300));
        assert!(
            out.status.success(),
            "{}",
            String::from_utf8_lossy(&out.stdout)
        );
        return;
    }
    let (stopped, patient) = send();
    socket::tune_tcp(&stopped).unwrap();
    // Without keepalive, this peer is silent once the window probes are further apart than the timeout.
    let (_silent, abandoned) = send();
    assert!(errno::is_cut(&abandoned.join().unwrap().unwrap_err()));
    let received = io::copy(&mut (&stopped).take(LEN as u64), &mut io::sink());
    assert_eq!(received.unwrap(), LEN as u64);
    patient.join().unwrap().unwrap();
}

#[test]
fn threads_in_large_reads_survive_a_stop_longer_than_the_timeout() {
    let script = r#"
        cd $MOSIX_ROOT
        has_read() { [ $(wc -l <$1) -ge $2 ]; }
        for job in 1 2 3 4; do
            mosrun -L -2 "$program" >$job & all="$all $!"
            until_ok has_read $job 20; until_ok at_node $! 2; kill -STOP $!
        done
        sleep 16; kill -CONT $all
        for job in 1 2 3 4; do until_ok has_read $job $(($(wc -l <$job) + 20)); done
    "#;
    let program = compile::gcc("files/large_reads.c", &["-pthread"]);
    let script = format!("program='{}'{script}", program.display());
    scripts::with(("MOS_NETWORK_TIMEOUT", "9"), &["-n", "2"], &script);
}
