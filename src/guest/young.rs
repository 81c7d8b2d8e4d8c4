//! A young process moves in where a guest has ended. It stands in its stub at home, and its host fetches the pages that the template has not.
//!
//! Until it makes its first call, home has the way back: whatever fails, it runs on there.

use std::io;

use crate::guest::files::FileMaps;
use crate::guest::process::Guest;
use crate::guest::template::Template;
use crate::image::successor::lay_out;
use crate::image::template::Shape;
use crate::image::young::Young;
use crate::image::{Meta, Moment};
use crate::migrate::deputy::pages::Pages;
use crate::migrate::fault;
use crate::sys::errno::gone;
use crate::sys::ptrace::Stopped;
use crate::sys::seccomp::Notification;

/// The number that a template asks for: next to those of its guests it would be in the way of the next one.
const NUMBER: i32 = 2;

impl Guest {
    /// The image with which a young process begins here in the place of this guest.
    ///
    /// # Errors
    ///
    /// When it is not like this one in what it would inherit.
    pub fn admits(&self, young: &Young) -> io::Result<Meta> {
        young.meta.check()?;
        let (is, was) = (&young.meta.program, &self.meta.program);
        if let Some(why) = self.machine.unfit(&is.needs, false) {
            return Err(io::Error::other(why));
        }
        let (home, former) = (&young.meta.seat.home, &self.meta.seat.home);
        let like = (home.node, home.tree, home.uid) == (former.node, former.tree, former.uid)
            && (is.stub, &is.vdso_hash, &is.words) == (was.stub, &was.vdso_hash, &was.words)
            && is.threads[0].words == self.threads[0].words;
        if !like {
            return Err(io::Error::other("the process has unusual attributes"));
        }
        let mut meta = young.meta.clone();
        // Better late than back in time.
        std::thread::sleep(meta.arrived(Moment::now(self.ahead.0)));
        meta.journey.nmigs += 1;
        Ok(meta)
    }

    /// Its process here, which waits in a call, and is a copy of the `template` if there is one, gets all of the young one, and runs.
    pub fn moves_in(
        &mut self,
        waits: &Notification,
        young: &Young,
        template: Option<Template>,
    ) -> io::Result<()> {
        let mut shape = Shape::of(young)?;
        fault::point("young.image")?;
        let template = template.filter(|template| template.shape.leads_to(&shape));
        let (task, stub) = (self.group, self.meta.program.stub);
        let task = || Stopped::known(task);
        let blank;
        let (has, files) = match &template {
            Some(template) if self.take_out(0, waits)? => (&template.shape, template.files.clone()),
            Some(_) => return Err(gone()),
            None => {
                let program = (&young.meta.program, shape.places());
                let handed = self.hand_files(waits, program, &young.files)?;
                let handed = handed.ok_or_else(gone)?;
                lay_out(task(), handed.seed, program, &handed.fds)?.finish()?;
                blank = shape.blank();
                (&blank, handed.names)
            }
        };
        let (pid, deputy) = (self.home_pid(), &mut self.threads[0].deputy);
        let is_stale = shape.give((task(), stub), has, &mut Pages { deputy, pid })?;
        self.files = FileMaps::new(files.clone(), &self.meta.program.areas);
        self.template = match template.filter(|_| !is_stale) {
            Some(template) => Some(template),
            None => Some(Template {
                tid: self.copy_of(self.group, NUMBER)?.0,
                shape: shape.clone(),
                files,
            }),
        };
        shape.wake(task(), &self.meta.program)?;
        fault::point("young.built")?;
        self.start()
    }
}
