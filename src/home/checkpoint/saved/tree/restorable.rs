//! Detects process trees that can be recorded but that a restart could not recreate.

use std::io;
use std::path::Path;

use super::sockets::sockets;
use super::{Member, State, Tree};
use crate::sys::connections::{DATAGRAM, UNIX};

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

/// The session of `member` after a restart, or `None` for that of mosrun.
fn restored_session<'a>(tree: &'a Tree, mut member: &'a Member) -> Option<i32> {
    if creates_session(tree, member) {
        return Some(member.pid);
    }
    loop {
        let parent = tree.living().find(|other| other.pid == member.parent)?;
        // Children in other sessions are forked before their parent calls setsid(2).
        if creates_session(tree, parent) && member.session == parent.session {
            return Some(parent.pid);
        }
        member = parent;
    }
}

/// Whether `member` returns to its session, or moves to that of mosrun with the first process.
pub(crate) fn keeps_session(tree: &Tree, member: &Member) -> bool {
    restored_session(tree, member).unwrap_or(tree.members[0].session) == member.session
}

/// setpgid(2) can join only an existing group in the caller's session.
fn process_groups(tree: &Tree) -> Option<String> {
    tree.living().find_map(|member| {
        let leader = tree.living().find(|other| other.pid == member.group)?;
        let (pid, group) = (member.pid, member.group);
        if leader.group != group {
            return Some(format!(
                "process {pid} is in a process group that its leader {group} has left"
            ));
        }
        (restored_session(tree, member) != restored_session(tree, leader))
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
