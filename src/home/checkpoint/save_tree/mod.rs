//! A checkpoint of several processes as they are at one instant: all of them stand still while it is taken, one after the other.

mod reading;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::home::checkpoint::members::{asks, family, restart_warning};
use crate::home::checkpoint::save::{self, Sink};
use crate::home::checkpoint::saved::data_files::DataFiles;
use crate::home::checkpoint::saved::earlier::Former;
use crate::home::checkpoint::saved::job::JobRecord;
use crate::home::checkpoint::saved::omissions::{self, Omissions};
use crate::home::checkpoint::saved::tree::record::Record;
use crate::home::checkpoint::saved::tree::under_way;
use crate::home::checkpoint::saved::unfinished::Unfinished;
use crate::home::checkpoint::sharing::may_share;
use crate::home::mover::capture::paused::Paused;
use crate::home::mover::capture::seize;
use crate::home::mover::capture::stop::GoesOn;
use crate::home::mover::capture::tracking;
use crate::home::mover::frozen::FrozenProcess;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::roles::{FromMoverExt, MAX_MESSAGE_LEN};
use crate::home::mover::store::park;
use crate::home::mover::{Other, OutJob, Saving};
use crate::image::format::{areas, home_attributes};
use crate::image::store::page_file::put::Intake;
use crate::image::transfer::copier::whole::Whole;
use crate::migrate::fault;
use crate::migrate::outgoing::worthwhile;
use crate::sys::errno::gone;
use crate::sys::{connections, procfs, room, tracked, unix};
use crate::wire::client::Welcome;
use crate::wire::control::{After, Frozen};
use crate::wire::frame::read_frame;
use crate::wire::refusal::Refusal;

/// How long it is tried to have all of them stand still: one may be making a process, or in a call that does not end at once.
const PATIENCE: Duration = Duration::from_secs(5);
const A_MOMENT: Duration = Duration::from_millis(1);
/// The longest for which some run on in between, to take what is under way to them.
const A_WHILE: Duration = Duration::from_millis(64);

/// Takes one of a process with all that it has made, and `others`; whatever goes wrong, they run on, and no earlier checkpoint is lost.
pub(super) fn try_save(
    job: &OutJob,
    saving: &Saving,
    others: &[Other],
    warden: &mut UnixStream,
    welcome: &Welcome,
) -> Result<(), Refusal> {
    unix::ignore_file_limit();
    home_attributes::check_credentials(job.pid)?;
    let warning = restart_warning();
    fault::point("save.file")?;
    let cannot = |error: io::Error| Refusal::lasting(format!("{}: {error}", saving.file));
    let mut unfinished = Unfinished::create(job.pid, &saving.file).map_err(cannot)?;
    let file = unfinished.file.try_clone()?;
    let record = Record::begin(&file).map_err(cannot)?;
    let mut taking = Taking {
        job,
        saving,
        others,
        members: others.iter().map(|it| it.pid).collect(),
        here: *welcome,
        record,
        parts: BTreeMap::new(),
        frozen: BTreeMap::new(),
        former: save::before(job.pid, &saving.settings).and_then(|path| Former::find(&path)),
    };
    let mut omissions = Omissions::of(&taking.family());
    let goes_on = saving.then == After::GoesOn;
    if goes_on {
        taking.write_early(warden)?;
    }
    let mut still = taking.stop(warden, &mut omissions)?;
    let since = Instant::now();
    let pids = still.keys().copied().collect();
    super::input::check(&pids, saving)?;
    taking.record.job = JobRecord::of(job.pid, &pids, saving.then, warden)?;
    taking.examine(&mut still, &mut omissions)?;
    let (mut tree, mut programs) = taking.read(&mut still, &mut omissions, warning)?;
    tree.omissions = omissions;
    let files = DataFiles::of_tree(&tree);
    tree.stamps.extend(files.stamps()?);
    let (count, has_frozen) = (still.len(), !taking.frozen.is_empty());
    // Their locks keep other movers waiting, such as those of a new warden that would thaw them.
    if goes_on {
        taking.frozen.clear();
    }
    let finish = || -> Result<(), Refusal> {
        fault::point("save.rest")?;
        let former = taking.former.as_ref();
        let former = former.map(|former| {
            let keep = |file: &File| unfinished.keep(file, &former.path);
            (&former.file, keep)
        });
        let finished = taking.record.finish(&mut tree, &mut programs, former);
        finished.map_err(cannot)?;
        files.sync()?;
        fault::point("save.written")?;
        unfinished.finish(tree.earlier.as_deref()).map_err(cannot)
    };
    if goes_on {
        drop(still);
        let stood = since.elapsed().as_micros();
        log::info!("{count} processes were paused for {stood} us");
        if has_frozen {
            // The checkpoint is valid without a warden.
            let _ = FromMoverExt::Resumed.send(warden);
        }
        return finish();
    }
    finish()?;
    if saving.then.exit_status().is_some() {
        still
            .keys()
            .for_each(|pid| end_connections(*pid, &saving.inherited));
    }
    for (pid, held) in &mut still {
        match saving.then.exit_status() {
            Some(status) => save::exit(&mut held[0], status),
            // Without --tree, one SIGCONT continues the job.
            None if *pid != job.pid && !saving.settings.checkpoint_tree => {}
            None => held.stop()?,
        }
    }
    Ok(())
}

/// They may go on at once from where they are saved, with the same addresses.
fn end_connections(pid: i32, inherited: &[String]) {
    under_way::own_sockets(pid, inherited).for_each(|socket| connections::end_at_once(&socket));
}

/// One that is being taken.
struct Taking<'a> {
    job: &'a OutJob,
    saving: &'a Saving,
    others: &'a [Other],
    /// The pids of `others`, and of the orphans that have appeared since.
    members: BTreeSet<i32>,
    here: Welcome,
    record: Record,
    /// Of those that have memory there already.
    parts: BTreeMap<i32, Part>,
    frozen: BTreeMap<i32, Rc<FrozenProcess>>,
    /// The checkpoint before this one.
    former: Option<Former>,
}

/// What there is of one process's memory.
struct Part {
    memory: Whole,
    intake: Intake,
    begun: Begun,
}

impl Part {
    fn none(pid: i32) -> Part {
        Part {
            memory: Whole::new(pid, None),
            intake: Intake::default(),
            begun: Begun::of_sleeps(),
        }
    }
}

/// The memory of one process goes to the file of all.
struct Into<'r> {
    record: &'r mut Record,
    intake: &'r mut Intake,
}

impl Sink for Into<'_> {
    fn memory(&mut self) -> impl Write {
        self.record.memory(self.intake)
    }

    fn hold(&mut self, room: u64, soon: u64) {
        self.record.hold(room, soon);
    }
}

impl<'a> Taking<'a> {
    /// What a mover has to know of one of them.
    fn job_of(&self, pid: i32) -> OutJob {
        OutJob {
            pid,
            cpu_away_ns: 0,
            threads_away: Vec::new(),
            ..self.job.clone()
        }
    }

    /// All of them, parents before their children.
    fn family(&self) -> Vec<i32> {
        family(self.job.pid, self.members.clone())
    }

    /// Writes most of the memory of the large ones while they run.
    fn write_early(&mut self, warden: &mut UnixStream) -> Result<(), Refusal> {
        let mut large = self.family();
        large.retain(|pid| worthwhile(*pid).unwrap_or(false) && !asks(*pid));
        large.retain(|pid| park::why(*pid) == Frozen::No);
        for pid in &large {
            let mut part = Part::none(*pid);
            let watch = tracking::watch(*pid, warden, &mut part.begun);
            if let Ok(Some(watch)) = watch {
                part.memory = Whole::new(*pid, Some(watch.into()));
                let earlier = self.former.as_mut();
                part.intake = Intake::new(earlier.and_then(|former| former.of_process(*pid)));
                self.parts.insert(*pid, part);
            }
        }
        // What one has changed while the others were written comes the second time.
        for _ in 0..2 {
            for (pid, part) in &mut self.parts {
                let mut into = Into {
                    record: &mut self.record,
                    intake: &mut part.intake,
                };
                let cannot =
                    |error: io::Error| Refusal::lasting(format!("{}: {error}", self.saving.file));
                let process = (&mut part.memory, &mut part.begun);
                let written = save::rounds(process, &mut into, warden, cannot, || {
                    let mut areas = areas::ascending(areas::areas(*pid)?);
                    let (stub, _) = stubs::place(*pid, &areas)?;
                    stubs::mark_ours(stub, &mut areas)?;
                    areas.retain(|area| !may_share(area));
                    Ok(areas)
                });
                match written {
                    Err(why) if !tracked::ends(*pid) => return Err(why),
                    _ => {}
                }
            }
        }
        for part in self.parts.values_mut() {
            // Nobody is to wait for that file.
            part.intake.share_no_more();
        }
        // Others have much in common.
        let first = procfs::status(self.job.pid)?.vm_rss_bytes;
        let own = |pid: &i32| procfs::own_bytes(*pid).unwrap_or(0) / 4;
        let others: u64 = self.family().iter().map(own).sum();
        self.record.hold(room::available()? / 4, first + others);
        Ok(())
    }

    /// Has all of them stand still at an instant at which the kernel shows all that they have sent each other, if one comes soon.
    fn stop(
        &mut self,
        warden: &mut UnixStream,
        omissions: &mut Omissions,
    ) -> Result<BTreeMap<i32, Paused>, Refusal> {
        let (mut first_pass, mut still, mut time) = (None, BTreeMap::new(), A_MOMENT);
        loop {
            self.stop_the_rest(&mut still, warden)?;
            let mut takers = under_way::takers(still.keys().copied(), &self.saving.inherited);
            takers.retain(|pid| !self.frozen.contains_key(pid));
            if self.saving.asked.is_some() {
                // It would ask again.
                takers.remove(&self.job.pid);
            }
            if takers.is_empty()
                || first_pass.get_or_insert_with(Instant::now).elapsed() >= PATIENCE
            {
                match self.find_orphans(warden, omissions)? {
                    true => continue,
                    false => break,
                }
            }
            still.retain(|pid, _| !takers.contains(pid));
            std::thread::sleep(time);
            time = A_WHILE.min(2 * time);
        }
        fault::point("save.image")?;
        match still.contains_key(&self.job.pid) {
            true => Ok(still),
            false => Err(gone().into()),
        }
    }

    /// Call when all are stopped. Returns whether the warden knows further processes, which are members
    /// from now on. Otherwise adds the orphans that it does not know to the `omissions`.
    fn find_orphans(
        &mut self,
        warden: &mut UnixStream,
        omissions: &mut Omissions,
    ) -> io::Result<bool> {
        // In this order, one that the warden learns of meanwhile is not missed by both.
        let (family, mut with_unknown) = (self.family(), omissions.clone());
        with_unknown.add_unknown_orphans(&family, self.job.filters);
        FromMoverExt::AskMembers.send(warden)?;
        let mut new: Vec<i32> = read_frame(warden, MAX_MESSAGE_LEN)?;
        new.retain(|pid| !family.contains(pid) && tracked::alive(*pid));
        if new.is_empty() {
            *omissions = with_unknown;
        }
        self.members.extend(&new);
        Ok(!new.is_empty())
    }

    /// Parents first, so that there are no more soon. Who cannot be stopped now is let run on for a moment.
    fn stop_the_rest(
        &mut self,
        still: &mut BTreeMap<i32, Paused>,
        warden: &mut UnixStream,
    ) -> Result<(), Refusal> {
        // The first pass over a large tree can take longer than the retries may.
        let mut first_pass = None;
        loop {
            let mut new = self.family();
            new.retain(|pid| !still.contains_key(pid) && tracked::alive(*pid) && !asks(*pid));
            if new.is_empty() {
                return Ok(());
            }
            let mut lacks = None;
            for pid in new {
                match self.stop_one(pid, warden) {
                    Ok(held) => drop(still.insert(pid, held)),
                    Err(_) if tracked::ends(pid) => {}
                    Err(why) => lacks = Some(why.of_process(pid)),
                }
            }
            let waited = first_pass.get_or_insert_with(Instant::now).elapsed();
            match lacks {
                Some(why) if waited >= PATIENCE => return Err(why),
                Some(_) => std::thread::sleep(A_MOMENT),
                None => {}
            }
        }
    }

    fn stop_one(&mut self, pid: i32, warden: &mut UnixStream) -> Result<Paused, Refusal> {
        if let Some((frozen, threads)) = FrozenProcess::take(pid)? {
            if self.saving.then == After::Stops {
                return Err(Refusal::lasting("it is frozen"));
            }
            self.frozen.insert(pid, Rc::new(frozen));
            return Ok(threads);
        }
        stubs::must_be_here(pid)?;
        let begun = self.parts.get_mut(&pid);
        let begun = begun.map_or_else(Begun::of_sleeps, |part| {
            std::mem::replace(&mut part.begun, Begun::of_sleeps())
        });
        let filters = self.job.filters;
        let held = seize::seize_as(
            pid,
            Vec::new(),
            filters,
            warden,
            save::LOST,
            begun,
            GoesOn::Together,
        )?;
        Ok(Paused::new(pid, held))
    }

    /// Refuses or records the state that a restart would not restore.
    fn examine(&self, still: &mut BTreeMap<i32, Paused>, found: &mut Omissions) -> io::Result<()> {
        let mut family = self.family();
        family.retain(|pid| !asks(*pid));
        let mut unsaved = self.saving.inherited.clone();
        unsaved.extend(self.frozen.values().flat_map(|it| it.own_files()));
        omissions::check(&family, &unsaved)?;
        found.add_tree(&family, &unsaved);
        still
            .iter_mut()
            .try_for_each(|(pid, held)| found.add_stopped(*pid, &mut held[0].deputy))
    }
}
