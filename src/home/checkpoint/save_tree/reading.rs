//! Reads the processes of a tree checkpoint, which are all stopped or frozen.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::Part;
use super::Taking;
use crate::home::checkpoint::alike::Common;
use crate::home::checkpoint::members::{ended, kin};
use crate::home::checkpoint::save;
use crate::home::checkpoint::saved::data_files::DataFiles;
use crate::home::checkpoint::saved::omissions::Omissions;
use crate::home::checkpoint::saved::tree::catalogue::Catalogue;
use crate::home::checkpoint::saved::tree::{Member, Tree, restorable};
use crate::home::checkpoint::saved::unfinished::place;
use crate::home::checkpoint::sharing::{is_shared, written_files};
use crate::home::interface::Settings;
use crate::home::mover::Other;
use crate::home::mover::capture::paused::Paused;
use crate::home::mover::capture::process::Process;
use crate::home::mover::capture::unprotect::Unprotected;
use crate::image::format::areas::MEMORY_DIR;
use crate::image::format::home_attributes;
use crate::image::format::pending_signals::Pending;
use crate::image::store::page_file::put::Intake;
use crate::image::{Area, Kind, Program};
use crate::migrate::fault;
use crate::sys::{procfs, pty, tracked};
use crate::wire::control::After;
use crate::wire::refusal::Refusal;

/// What has been read so far.
struct Reading<'a> {
    catalogue: Catalogue<'a>,
    /// See [`written_files`].
    written: BTreeSet<(u64, u64)>,
    programs: Vec<(Program, Intake)>,
    common: Common,
}

impl Taking<'_> {
    /// Reads all that is lacking of those that stand still, and prints the warnings unless they are refused.
    pub(super) fn read(
        &mut self,
        still: &mut BTreeMap<i32, Paused>,
        omissions: &mut Omissions,
        warning: Option<String>,
    ) -> Result<(Tree, Vec<(Program, Intake)>), Refusal> {
        let mut reading = Reading {
            catalogue: Catalogue::new(&self.saving.inherited),
            written: written_files(still.values().flat_map(|held| &held.areas)),
            programs: Vec::new(),
            common: Common::default(),
        };
        let (members, mut images) = self.read_members(still, &mut reading)?;
        // Refuse before reading the memory, which takes longest.
        let outline = reading.catalogue.tree(members)?;
        restorable::check(&outline)?;
        omissions.add_members(&outline);
        let mut members = outline.members;
        for member in &mut members {
            let (pid, Some(held)) = (member.pid, still.get_mut(&member.pid)) else {
                continue;
            };
            match images.remove(&pid) {
                Some(program) => self.read_memory(member, held, program, &mut reading)?,
                None => (self.read_frozen(member, held, &mut reading))
                    .map_err(|it| it.of_process(pid))?,
            }
        }
        let mut catalogue = reading.catalogue;
        catalogue.check_views()?;
        catalogue.add_closed_memory_files(&Vec::from_iter(members.iter().map(|it| it.pid)));
        let (certain, exits) = (omissions.clone(), self.record.job.has_exited);
        omissions.add_memory_files(
            &place(self.job.pid, &self.saving.file),
            self.record.job.roles.began_ns,
            exits,
            &|_, file| catalogue.known(file).is_some(),
        );
        fault::point("save.read")?;
        let mut tree = catalogue.tree(members)?;
        let mut warnings = Vec::from_iter(warning.or(restorable::descriptor_shortage(&tree)));
        warnings.extend(if exits { omissions } else { &certain }.warnings());
        if !warnings.is_empty() {
            // This is the last check that can refuse the job.
            DataFiles::of_tree(&tree).stamps()?;
            catalogue.warn(&tree.members[0], &warnings)?;
            tree = catalogue.tree(tree.members)?;
        }
        let added = self.record.add_contents(&catalogue);
        added.map_err(save::file_error(self.saving))?;
        Ok((tree, reading.programs))
    }

    fn read_memory(
        &mut self,
        member: &mut Member,
        held: &mut Paused,
        mut program: Program,
        reading: &mut Reading,
    ) -> Result<(), Refusal> {
        let (pid, programs) = (member.pid, &mut reading.programs);
        let shared = |area: &mut Area| is_shared(area, &reading.written);
        let shared: Vec<Area> = program.areas.extract_if(.., shared).collect();
        let present = (&program.common.inside[..], &program.common.contents[..]);
        member.views = reading.catalogue.views(pid, &shared, present);
        let mut part = self.parts.remove(&pid).unwrap_or_else(|| Part::none(pid));
        let deputy = &mut held[0].deputy;
        let opened = Unprotected::open(pid, &program.areas, deputy)?;
        // Pages are compared with the memory of other processes, which a frozen one no longer has.
        let parent = Some(member.parent).filter(|it| !self.frozen.contains_key(it));
        let kin = (reading.common).kin(&program.areas, parent.unwrap_or(0), programs);
        let mut out = self.record.memory(&mut part.intake).beside(kin);
        let read = part.memory.send_last(&program, &mut out);
        opened.close(deputy)?;
        read.map_err(save::file_error(self.saving))?;
        part.intake.end_last();
        if !self.frozen.contains_key(&pid) {
            reading.common.add(&program.areas, programs.len());
        }
        let has_thread = |(tid, _): &(i32, i64)| program.threads.iter().any(|it| it.tid == *tid);
        let asked = self.saving.asked.filter(has_thread);
        save::make_lasting(pid, &mut program, asked)?;
        programs.push((program, part.intake));
        Ok(())
    }

    /// Home needs the memory of only one frozen process at a time.
    fn read_frozen(
        &mut self,
        member: &mut Member,
        held: &mut Paused,
        reading: &mut Reading,
    ) -> Result<(), Refusal> {
        let frozen = self.frozen[&member.pid].clone();
        // Others are compared with the earlier checkpoint while they run.
        if let Some(former) = (self.former.as_mut()).filter(|_| self.saving.then == After::GoesOn) {
            let (intake, none) = (
                Intake::new(former.of_process(member.pid)),
                Part::none(member.pid),
            );
            self.parts.insert(member.pid, Part { intake, ..none });
        }
        frozen.with_memory(held, |held| {
            // The deputy has the mappings now, but neither the registers nor the signal actions.
            let here = self.image(member.pid, held, &reading.written)?;
            let mut program = Program {
                areas: here.areas,
                marks: here.marks,
                common: here.common,
                needs: here.needs,
                sent: here.sent,
                vdso_hash: here.vdso_hash,
                ..frozen.image.program.clone()
            };
            for (thread, besides) in program.threads.iter_mut().zip(&mut member.threads) {
                // They were taken from the kernel before those that it still has.
                let taken = thread.pending.drain(..);
                let shared = false;
                besides
                    .pending
                    .splice(..0, taken.map(|info| Pending { shared, info }));
            }
            self.read_memory(member, held, program, reading)
        })
    }

    /// Describes all processes, and the programs of those that are alive and not frozen.
    fn read_members(
        &self,
        still: &mut BTreeMap<i32, Paused>,
        reading: &mut Reading,
    ) -> Result<(Vec<Member>, BTreeMap<i32, Program>), Refusal> {
        let (family, mut members, mut images) = (self.family(), Vec::new(), BTreeMap::new());
        let catalogue = &mut reading.catalogue;
        for pid in &family {
            let Some(held) = still.get_mut(pid) else {
                let zombie = ended(*pid, &family);
                if zombie.as_ref().is_some_and(|it| it.ended == Some(0))
                    && tracked::is_concealed(*pid)
                {
                    let why = "its exit status cannot be read before its parent has waited for it";
                    return Err(Refusal::passing(why).of_process(*pid));
                }
                members.extend(zombie);
                continue;
            };
            let (program, mut ours) = match self.frozen.get(pid) {
                Some(frozen) => (&frozen.image.program, frozen.fds.clone()),
                None => {
                    let program = self.image(*pid, held, &reading.written)?;
                    (&*images.entry(*pid).or_insert(program), Vec::new())
                }
            };
            ours.extend(program.threads.iter().map(|thread| thread.channel_fd));
            let deputy = &mut held[0].deputy;
            let (threads, alarms) = save::besides(*pid, &program.threads, deputy)?;
            let member = self.member(*pid, &family)?;
            members.push(Member {
                standing: home_attributes::of(deputy, *pid, member.parent != 0)?,
                threads,
                alarms,
                descriptors: catalogue.descriptors(*pid, &ours)?,
                ..member
            });
        }
        catalogue.settle()?;
        for member in &mut members {
            let terminal = procfs::stat(member.pid).map_or(0, |stat| stat.terminal);
            member.terminal = pty::number(terminal).and_then(|it| catalogue.master_of(it.into()));
            member.has_outer_terminal = terminal != 0 && member.terminal.is_none();
        }
        Ok((members, images))
    }

    fn member(&self, pid: i32, family: &[i32]) -> io::Result<Member> {
        let settings = match self.others.iter().find(|other| other.pid == pid) {
            _ if pid == self.job.pid => self.saving.settings.clone(),
            Some(Other {
                settings: Some(own),
                ..
            }) => own.clone(),
            _ => inherited(&self.saving.settings),
        };
        let (command, directory) = save::command_of(pid)?;
        Ok(Member {
            command,
            directory,
            umask: procfs::status(procfs::living(pid))?.umask,
            settings,
            ..kin(pid, family)?
        })
    }

    fn image(
        &self,
        pid: i32,
        held: &mut Paused,
        written: &BTreeSet<(u64, u64)>,
    ) -> Result<Program, Refusal> {
        let job = self.job_of(pid);
        let mut areas = std::mem::take(&mut held.areas);
        for area in areas.iter_mut().filter(|area| is_shared(area, written)) {
            let path = area.file.as_ref().map_or("", |file| &file.path);
            if path.starts_with(MEMORY_DIR) {
                // What there is of it is told of such only.
                (area.kind, area.shared) = (Kind::Common, false);
            }
        }
        let process = Process::for_checkpoint(&job, &self.here);
        Ok(process.image(held, areas, None)?.program)
    }
}

/// What children of the first process have that were not told otherwise.
fn inherited(settings: &Settings) -> Settings {
    Settings {
        nmigs: 0,
        ..settings.without_checkpoints()
    }
}
