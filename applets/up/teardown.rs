//! The steps of `mos down`. Node 1 is removed last, and only if no other node remains.

use std::io;

use super::link::{Link, parallel};
use super::protocol::{Peaks, Request};
use super::roster::{FIRST, Member, Roster};
use super::{Scope, join, login};

type Node = (Member, Link);

/// Removes `hosts`, or all nodes. Returns whether that succeeded everywhere.
pub fn run(scope: Scope, hosts: &[String], force: bool) -> io::Result<bool> {
    let mut roster = Roster::load(&scope.paths()?, force)?;
    if let Some(host) = hosts.iter().find(|host| roster.find(host).is_none()) {
        let known: Vec<&str> = roster.remote().map(|it| it.host.as_str()).collect();
        return Err(io::Error::other(format!(
            "{host} is not among the hosts that were added from this machine: [{}]",
            known.join(", ")
        )));
    }
    let numbers: Vec<u32> = hosts
        .iter()
        .filter_map(|host| Some(roster.find(host)?.number))
        .collect();
    let local = Link::local(scope)?;
    let Some(identity) = &local.facts.identity else {
        println!(
            "Nothing to remove: {}",
            match scope {
                Scope::System => "mos up --system has not set up this machine",
                _ => "you have no personal cluster here (see also --system)",
            }
        );
        return Ok(true);
    };
    let leaves = |member: &Member| hosts.is_empty() || numbers.contains(&member.number);
    let (nodes, mut complete) = connect(scope, &mut roster, &leaves, force);
    let leaving = nodes.iter().filter(|(member, _)| leaves(member)).collect();
    if force {
        local.ask(&Request::Force)?;
    }
    match memory_shortage(&local, &nodes, &leaves) {
        Some(why) if force => warn(&local.facts.hostname, &format!("{why}; they may be killed")),
        Some(why) => {
            return Err(io::Error::other(format!(
                "{why}; wait for them or kill them first, or repeat this command with --force"
            )));
        }
        None => {}
    }
    let recalled = recall(hosts.is_empty().then_some(&local), leaving, force)?;
    for (member, _) in step("stopping mosd", recalled, &|(_, link)| {
        link.ask(&Request::Remove)
    }) {
        roster.remove(member.number);
        println!("{member}: removed");
    }
    complete &= !roster.remote().any(leaves);
    if hosts.is_empty() && complete {
        join::kept::stop(&scope.paths()?, force)?;
        warn(&local.facts.hostname, &local.ask(&Request::Remove)?);
        match roster.get(FIRST) {
            Some(member) => println!("{member}: removed"),
            None => println!("{identity}: removed; the other nodes are managed from node 1"),
        }
        return Ok(true);
    }
    Ok(distribute(&roster, &local, &nodes)? && complete)
}

/// Why this node's processes cannot leave the hosts. A node that cannot tell is left to the later
/// steps, which restart its mosd.
fn memory_shortage(
    local: &Link,
    nodes: &[Node],
    leaves: &dyn Fn(&Member) -> bool,
) -> Option<String> {
    let (leaving, remaining): (Vec<&Node>, Vec<&Node>) = nodes.iter().partition(|it| leaves(&it.0));
    let ask = |at: usize| serde_json::from_str(&leaving[at].1.ask(&Request::Peaks).ok()?).ok();
    let replies: Vec<Option<Peaks>> = parallel("measuring processes", leaving.len(), &ask);
    let peaks = Vec::from_iter(replies.into_iter().flatten().flatten());
    if peaks.is_empty() {
        return None;
    }
    let remaining = remaining.iter().map(|it| it.0.address).collect();
    let note = local.ask(&Request::CheckMemory(peaks, remaining));
    note.ok().filter(|it| !it.is_empty())
}

/// Brings processes home, and returns the hosts on which that succeeded. All nodes work at once,
/// because a process may be on one whose mosd has to be restarted first.
fn recall<'a>(
    local: Option<&Link>,
    hosts: Vec<&'a Node>,
    force: bool,
) -> io::Result<Vec<&'a Node>> {
    let ask = |link: &Link| -> io::Result<String> {
        if force {
            link.ask(&Request::Force)?;
        }
        link.ask(&Request::Recall)
    };
    let recall = || step("bringing processes home", hosts, &|(_, link)| ask(link));
    std::thread::scope(|scope| {
        let hosts = std::thread::Builder::new().spawn_scoped(scope, recall)?;
        if let Some(local) = local {
            warn(&local.facts.hostname, &ask(local)?);
        }
        Ok(hosts.join().unwrap_or_default())
    })
}

/// Returns the hosts that can be managed, and whether no others remain in `roster`.
fn connect(
    scope: Scope,
    roster: &mut Roster,
    leaves: &dyn Fn(&Member) -> bool,
    force: bool,
) -> (Vec<Node>, bool) {
    let members: Vec<Member> = roster.remote().cloned().collect();
    let hosts: Vec<&str> = members.iter().map(|it| it.host.as_str()).collect();
    let links = login::to_all(scope, &hosts, false);
    let mut nodes = Vec::new();
    for (member, link) in members.into_iter().zip(links) {
        let link = link.and_then(|link| match &link.facts.identity {
            Some(found) if *found != roster.identity(member.number) => {
                Err(io::Error::other(format!("it is now {found}")))
            }
            None if !link.facts.has_address(member.address) => Err(io::Error::other(format!(
                "ssh no longer reaches the machine at {}",
                member.address
            ))),
            _ => {
                // A full disk must not prevent the removal.
                if let Err(why) = link.adopt_binary() {
                    warn(&member.host, &format!("the copied binary is kept: {why}"));
                }
                Ok(link)
            }
        });
        match link {
            Ok(link) => nodes.push((member, link)),
            Err(why) if force && leaves(&member) => {
                roster.remove(member.number);
                println!("{member}: dropped, but not cleaned: {why}");
            }
            Err(why) => eprintln!(
                "mos down: {0}: {why}; try again later, or drop the host with \"mos down{1} --force {0}\"",
                member.host,
                scope.option()
            ),
        }
    }
    let complete = nodes.len() == roster.remote().count();
    (nodes, complete)
}

/// Gives the remaining nodes the new list. Returns whether all have it.
fn distribute(roster: &Roster, local: &Link, nodes: &[Node]) -> io::Result<bool> {
    roster.save()?;
    let update = |member: &Member, link: &Link| {
        link.ask(&Request::Update(roster.files(member)))?;
        link.ask(&Request::Reload)
    };
    if let Some(first) = roster.get(FIRST) {
        update(first, local)?;
    }
    let remains = |(member, link): &&Node| {
        roster.get(member.number).is_some() && link.facts.identity.is_some()
    };
    let remaining: Vec<&Node> = nodes.iter().filter(remains).collect();
    let count = remaining.len();
    let updated = step("updating the node list", remaining, &|(member, link)| {
        update(member, link)
    });
    let names: Vec<&str> = roster.members().iter().map(|it| it.host.as_str()).collect();
    println!("Still in the cluster: {}", names.join(", "));
    Ok(updated.len() == count)
}

/// Returns the nodes for which `work` succeeds, and reports the others.
fn step<'a>(
    label: &str,
    nodes: Vec<&'a Node>,
    work: &(dyn Fn(&Node) -> io::Result<String> + Sync),
) -> Vec<&'a Node> {
    let results = parallel(label, nodes.len(), &|at| work(nodes[at]));
    let mut succeeded = Vec::new();
    for (node, result) in nodes.into_iter().zip(results) {
        match result {
            Ok(note) => {
                warn(&node.0.host, &note);
                succeeded.push(node);
            }
            Err(why) => eprintln!("mos down: {}: {why}", node.0.host),
        }
    }
    succeeded
}

fn warn(host: &str, note: &str) {
    if !note.is_empty() {
        eprintln!("mos down: {host}: warning: {note}");
    }
}
