//! Detects process trees that can be recorded but that a restart could not recreate.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use super::sockets::sockets;
use super::{Member, State, Tree};
use crate::sys::connections::{DATAGRAM, UNIX};
use crate::sys::limits::{self, RLIMIT_NOFILE};

/// # Errors
///
/// Names the first process or socket that cannot be restored.
pub fn check(tree: &Tree) -> io::Result<()> {
    match process_groups(tree)
        .or_else(|| datagram_sockets(tree))
        .or_else(|| socket_directories(tree))
    {
        Some(what) => Err(io::Error::other(format!(
            "{what}, which cannot be checkpointed"
        ))),
        None => Ok(()),
    }
}

/// Whether a restart calls setsid(2) in `member`. The first process would lose mosrun's terminal.
pub fn creates_session(tree: &Tree, member: &Member) -> bool {
    let is_first = member.pid == tree.members[0].pid;
    member.session == member.pid && !(is_first && member.has_outer_terminal)
}

/// A message if the hard limit on open files is too low for a restart, which keeps all the files of
/// the tree, and some of its own, above the tree's highest descriptor.
pub(crate) fn descriptor_shortage(tree: &Tree) -> Option<String> {
    const OWN: u64 = 13;
    let needed = tree.opened_at(tree.opened.len()) as u64 + OWN;
    let (_, hard) = limits::own(RLIMIT_NOFILE).ok()?;
    (hard < needed).then(|| {
        format!("a restart needs a limit of {needed} open files, but \"ulimit -Hn\" is {hard}")
    })
}

/// The sessions and process groups that a restart gives to the members of a tree.
pub(crate) struct Groups<'a> {
    tree: &'a Tree,
    by_pid: HashMap<i32, &'a Member>,
}

impl<'a> Groups<'a> {
    pub fn of(tree: &'a Tree) -> Self {
        let by_pid = tree.members.iter().map(|it| (it.pid, it)).collect();
        Groups { tree, by_pid }
    }

    /// The nearest of `member` and its ancestors that `leads`, and passes its ID down to `member`.
    fn inherited(&self, member: &'a Member, leads: impl Fn(&Member) -> bool) -> Option<i32> {
        let (mut child, mut current) = (member, member);
        // The bound protects against a cycle in a damaged checkpoint.
        for _ in &self.tree.members {
            // Children in other sessions are forked before their parent calls setsid(2).
            if leads(current)
                && (child.session == current.session || !creates_session(self.tree, current))
            {
                return Some(current.pid);
            }
            (child, current) = (current, self.by_pid.get(&current.parent)?);
        }
        None
    }

    /// `None` is the session of mosrun.
    fn session(&self, member: &'a Member) -> Option<i32> {
        self.inherited(member, |it| creates_session(self.tree, it))
    }

    /// Whether the process group of `member` is recreated, and in a session from which it can join.
    pub fn can_join(&self, member: &'a Member) -> bool {
        self.by_pid.get(&member.group).is_some_and(|leader| {
            leader.group == leader.pid && self.session(leader) == self.session(member)
        })
    }

    /// Whether `member` returns to its session, or moves to that of mosrun with the first process.
    pub fn keeps_session(&self, member: &'a Member) -> bool {
        self.session(member).unwrap_or(self.tree.members[0].session) == member.session
    }

    /// The same for its process group.
    pub fn keeps_group(&self, member: &'a Member) -> bool {
        self.can_join(member)
            || member.group == self.tree.members[0].group
                && self.inherited(member, |it| it.group == it.pid).is_none()
    }
}

/// setpgid(2) can join only an existing group in the caller's session.
fn process_groups(tree: &Tree) -> Option<String> {
    let groups = Groups::of(tree);
    tree.living().find_map(|member| {
        let leader = groups
            .by_pid
            .get(&member.group)
            .filter(|it| it.ended.is_none())?;
        let (pid, group) = (member.pid, member.group);
        if leader.group != group {
            return Some(format!(
                "process {pid} is in a process group that its leader {group} has left"
            ));
        }
        (!groups.can_join(member))
            .then(|| format!("process {pid} is an orphan in session {}", member.session))
    })
}

/// Connected Unix sockets are restored by socketpair(2), and queued data is resent by the peer.
fn datagram_sockets(tree: &Tree) -> Option<String> {
    let all = || sockets(&tree.things).filter(|(_, it)| matches!(it.kind, (UNIX, DATAGRAM, _)));
    all().find_map(|(index, socket)| {
        let peer = all().find(|(other, it)| *other != index && socket.is_with(it));
        let (index, socket, problem) = match peer {
            Some((index, peer)) if !peer.is_with(socket) => (index, peer, "a connected client"),
            None if socket.state != State::Ended && !socket.waiting.is_empty() => {
                (index, socket, "an unread datagram")
            }
            _ => return None,
        };
        let name = socket.path().unwrap_or(&tree.things[index].name);
        Some(format!("Unix datagram socket {name:?} has {problem}"))
    })
}

/// A socket is bound again by its pathname, from the directory of the first process that has it.
fn socket_directories(tree: &Tree) -> Option<String> {
    let mut bound =
        sockets(&tree.things).filter(|(_, it)| matches!(it.state, State::Idle | State::Listens));
    bound.find_map(|(index, socket)| {
        let holds = |member: &&Member| {
            member
                .descriptors
                .iter()
                .any(|it| tree.opened[it.opened].thing == index)
        };
        let name = socket.path()?;
        let path = Path::new(&tree.living().find(holds)?.directory).join(name);
        (!path.parent()?.exists())
            .then(|| format!("Unix socket {name:?} is in a removed directory"))
    })
}
