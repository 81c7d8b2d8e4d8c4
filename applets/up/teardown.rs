//! The steps of `mos down`. Node 1 is removed last, and only if no other node remains.

use std::io;

use super::Scope;
use super::link::{Link, parallel};
use super::protocol::Request;
use super::roster::{FIRST, Member, Roster};

type Node = (Member, Link);

/// Removes `hosts`, or all nodes. Returns whether that succeeded everywhere.
pub fn run(scope: Scope, hosts: &[String], force: bool) -> io::Result<bool> {
    let mut roster = Roster::load(&scope.paths()?)?;
    let is_member = |host: &&String| roster.remote().any(|it| it.host == **host);
    if let Some(host) = hosts.iter().find(|host| !is_member(host)) {
        let known: Vec<&str> = roster.remote().map(|it| it.host.as_str()).collect();
        return Err(io::Error::other(format!(
            "{host} is not among the hosts that were added from this machine: [{}]",
            known.join(", ")
        )));
    }
    let local = Link::local(scope)?;
    let Some(identity) = &local.facts.identity else {
        println!(
            "Nothing to remove: {}",
            match scope {
                Scope::Personal => "you have no personal cluster here (see also --system)",
                Scope::System => "mos up --system has not set up this machine",
            }
        );
        return Ok(true);
    };
    let here = |label, request| parallel(label, 1, &|_| local.ask(&request)).remove(0);
    if hosts.is_empty() {
        here("bringing processes home", Request::Recall)?;
    }
    let leaves = |member: &Member| hosts.is_empty() || hosts.contains(&member.host);
    let (nodes, mut complete) = connect(scope, &mut roster, &leaves, force);
    let leaving = nodes.iter().filter(|(member, _)| leaves(member)).collect();
    let recalled = step("bringing processes home", leaving, &|(_, link)| {
        link.ask(&Request::Recall)
    });
    for (member, _) in step("stopping mosd", recalled, &|(_, link)| {
        link.ask(&Request::Remove)
    }) {
        roster.remove(member.number);
        println!("{member}: removed");
    }
    complete &= !roster.remote().any(leaves);
    if hosts.is_empty() && complete {
        here("stopping mosd", Request::Remove)?;
        match roster.get(FIRST) {
            Some(member) => println!("{member}: removed"),
            None => println!("{identity}: removed; the other nodes are managed from node 1"),
        }
        return Ok(true);
    }
    Ok(distribute(&roster, &local, &nodes)? && complete)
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
    let links = Link::to_all(scope, &hosts);
    let mut nodes = Vec::new();
    for (member, link) in members.into_iter().zip(links) {
        let link = link.and_then(|link| match &link.facts.identity {
            Some(found) if *found != roster.identity(member.number) => {
                Err(io::Error::other(format!("it is now {found}")))
            }
            None if !link.facts.addresses.contains(&member.address) => Err(io::Error::other(
                format!("ssh no longer reaches the machine at {}", member.address),
            )),
            _ => link.adopt_binary().map(|()| link),
        });
        match link {
            Ok(link) => nodes.push((member, link)),
            Err(why) if force && leaves(&member) => {
                roster.remove(member.number);
                println!("{member}: dropped, but not cleaned: {why}");
            }
            Err(why) => eprintln!(
                "mos down: {}: {why}; try again later, or drop the host with --force",
                member.host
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
            Ok(_) => succeeded.push(node),
            Err(why) => eprintln!("mos down: {}: {why}", node.0.host),
        }
    }
    succeeded
}
