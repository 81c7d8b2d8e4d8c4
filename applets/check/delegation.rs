//! Whether a root mosd delegates its privileges to the caller's jobs, and why not.

use std::io::Read;
use std::time::Duration;

use crate::config::Paths;
use crate::home::launch::IS_THERE;
use crate::sys::abilities::{Ability, Presence};
use crate::sys::likeness::{self, Confinement};
use crate::sys::{lent, namespace, socket};
use crate::wire::client::Client;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Adds a result for an ordinary user of a root mosd, and corrects the one that assumed neither.
pub(super) fn add(all: &mut Vec<Ability>) {
    let Some(delegation) = examine() else { return };
    if let Some(tracing) = all.iter_mut().find(|it| it.name.contains("ptrace_scope"))
        && tracing.state == Presence::Lacking
    {
        tracing.state = delegation.state;
        tracing.without = "tracing is restricted, and mosd delegates no privileges to this user";
        tracing.how = "see \"privileges delegated by mosd\"";
    }
    all.push(delegation);
}

fn examine() -> Option<Ability> {
    let mut client = Client::connect(&Paths::from_env()).ok()?;
    let mosd = socket::peer(&client).ok()?;
    if mosd.uid != 0 || namespace::is_root() {
        return None;
    }
    let (state, without) = match lent::ptrace_scope() {
        2 if !lent::may_trace() => (Presence::Needed, "this user's programs cannot migrate"),
        lent::DECLARED => (
            Presence::Lacking,
            "new processes start more slowly, and debuggers may not see remote memory",
        ),
        _ => (Presence::Lacking, "debuggers may not see remote memory"),
    };
    let (found, how) = match likeness::confinement(std::process::id() as i32, mosd.pid) {
        Some(Confinement::Label) => (
            "no: security labels differ",
            "run mosd and the job with the same AppArmor profile or SELinux context (see ps -eZ), or keep kernel.yama.ptrace_scope below 2",
        ),
        Some(Confinement::Seccomp) => (
            "no: seccomp filter",
            "start jobs and this check outside the sandbox and outside mosrun, or keep kernel.yama.ptrace_scope below 2",
        ),
        None => (
            "no",
            "give mosd all capabilities and access to the job's cgroups and namespaces, or keep kernel.yama.ptrace_scope below 2",
        ),
    };
    let (state, found) = match starts_warden(&mut client) {
        true => (Presence::Here, "yes"),
        false => (state, found),
    };
    Some(Ability {
        name: "privileges delegated by mosd",
        state,
        found: found.to_owned(),
        without,
        how,
    })
}

/// A warden without a job announces itself and exits.
fn starts_warden(client: &mut Client) -> bool {
    let mut byte = [0];
    let started = client.set_timeout(Some(TIMEOUT)).and_then(|()| {
        let mut warden = client.foster("")?;
        warden.set_read_timeout(Some(TIMEOUT))?;
        warden.read_exact(&mut byte)
    });
    started.is_ok() && byte == [IS_THERE]
}
