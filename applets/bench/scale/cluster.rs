//! A playground that is driven through a shell on its first node, and its use of CPU and memory.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::applets::bench::lab::{Lab, Worker};
use crate::applets::cluster::order_move;
use crate::config::Paths;
use crate::sys::ids::Pid;
use crate::sys::{ancestry, procfs, socket, tracked};
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, Outcome, Place, Target, ToMosd};

/// Error messages take the place of the number that answers each command.
const SHELL: &str = r#"exec 2>&1; cd "$MOS_PLAYGROUND" && mkfifo gate || exit
    echo 0; while read -r line; do eval "$line"; done"#;

/// A quantity on the home node, and its sum over all other nodes.
#[derive(Clone, Copy)]
pub struct Sides {
    pub home: f64,
    pub remote: f64,
}

impl Sides {
    pub const ZERO: Sides = Sides {
        home: 0.0,
        remote: 0.0,
    };

    /// The increase since `before`, divided by `count`.
    pub fn per(self, before: Sides, count: f64) -> Sides {
        Sides {
            home: (self.home - before.home) / count,
            remote: (self.remote - before.remote) / count,
        }
    }
}

pub struct Cluster {
    shell: Worker,
    client: Client,
    second_node: Ipv4Addr,
    /// The ancestors of all processes on each side.
    home: Vec<i32>,
    remote: Vec<i32>,
}

impl Cluster {
    /// `launcher` is the command that runs the shell, if any.
    pub fn start(lab: &Lab, nodes: usize, launcher: &[&str]) -> io::Result<Cluster> {
        let dir = lab.directory().join("scale");
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("mos")
            .args(["playground", "-n", &nodes.to_string(), "--dir"]);
        command
            .arg(&dir)
            .arg("--")
            .args(launcher)
            .args(["sh", "-c", SHELL]);
        command.env("MOS_PROGRAMS", "");
        let mut shell = Worker::other(command)?;
        let connect = |node| Client::connect(&Paths::under(dir.join(format!("node-{node}"))));
        let mosd = |node| socket::peer_pid(&connect(node)?);
        let mut client = connect(1)?;
        Ok(Cluster {
            second_node: client.resolve("2")?.address,
            home: vec![mosd(1)?, shell.ask("echo $$")? as i32],
            remote: (2..=nodes).map(mosd).collect::<io::Result<_>>()?,
            shell,
            client,
        })
    }

    /// Runs a command that prints nothing.
    pub fn run(&mut self, command: &str) -> io::Result<()> {
        match self.shell.ask(&format!("{command}; echo $?"))? {
            0 => Ok(()),
            status => Err(io::Error::other(format!("{command}: exit status {status}"))),
        }
    }

    /// Starts a script in the background on `node`, and returns its pid once it runs there.
    pub fn spawn(&mut self, node: usize, script: &str) -> io::Result<i32> {
        let command = format!("mosrun -{node} sh -c 'echo $$; {script}' <>gate &");
        Ok(self.shell.ask(&command)? as i32)
    }

    /// Migrates a process home, and then to the second node.
    pub fn round_trip(&mut self, pid: i32) -> io::Result<()> {
        for to in [Target::Home, Target::Node(self.second_node)] {
            match order_move(&mut self.client, pid, to, true)? {
                Outcome::Moved(_) => {}
                other => return Err(io::Error::other(format!("migration failed: {other:?}"))),
            }
        }
        Ok(())
    }

    pub fn expect_remote(&mut self, count: usize) -> io::Result<()> {
        let list = ToMosd::List {
            local: true,
            guests: false,
        };
        let FromMosd::Procs { procs, .. } = self.client.ask(&list)? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        match procs
            .iter()
            .filter(|it| matches!(it.place, Place::Away(_)))
            .count()
        {
            found if found == count => Ok(()),
            found => Err(io::Error::other(format!(
                "{found} processes are remote, not {count}"
            ))),
        }
    }

    fn sum(&self, of: impl Fn(i32) -> Option<f64>) -> Sides {
        let [home, remote] = [&self.home, &self.remote].map(|roots| {
            ancestry::subtrees(roots.clone(), |_| true)
                .filter_map(&of)
                .sum()
        });
        Sides { home, remote }
    }

    /// CPU time in milliseconds, including that of reaped processes.
    pub fn cpu(&self) -> Sides {
        self.sum(|pid| {
            let stat = procfs::stat(pid).ok()?;
            Some(
                (tracked::cpu_ns(Pid(pid))? + stat.child_utime_ns + stat.child_stime_ns) as f64
                    / 1e6,
            )
        })
    }

    /// The proportional set size without file pages, plus page tables, in MiB.
    pub fn memory(&self) -> Sides {
        self.sum(|pid| {
            let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
            let text = read("smaps_rollup")? + &read("status")?;
            let kib = |line: &str| match line.split_once(':')? {
                ("Pss_Anon" | "Pss_Shmem" | "VmPTE", value) => {
                    value.split_whitespace().next()?.parse::<f64>().ok()
                }
                _ => None,
            };
            Some(text.lines().filter_map(kib).sum::<f64>() / 1024.0)
        })
    }
}

impl Drop for Cluster {
    /// Waits until the playground has removed its processes and files.
    fn drop(&mut self) {
        // The shell may have exited.
        let _ = self.shell.tell("exit");
        let _ = self.shell.reap();
    }
}
