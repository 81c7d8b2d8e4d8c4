//! `mmap` of files.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use crate::cache::content::Kind;
use crate::guest::host::Syscall;
use crate::guest::mm::downloads::Claims;
use crate::guest::mm::file_cache::{MAP_DENYWRITE, cache_key, is_worth_caching};
use crate::guest::mm::leased::KeptCopy;
use crate::guest::mm::unmap::{free_range, pages};
use crate::guest::mm::{FileAtHome, Memory};
use crate::guest::task::{Action, Current, FileStat, Stamp, Task};
use crate::image::FileArea;
use crate::image::capture::copies::{self, Access, RUNTIME_DATA, Treatment};
use crate::image::format::areas;
use crate::image::transfer::demand_paging::Part;
use crate::sys::abi::{self, EINVAL, ENOMEM};
use crate::sys::backing::Backing;
use crate::sys::ids::Fd;
use crate::sys::pagemap::PAGE;
use crate::wire::control::HomeFile;

const READ_SIZE: u64 = 1 << 20;
const NO_ROOM: &str = "maps a file that does not fit in the node's memory";
const PLACEMENT: u64 = abi::MAP_FIXED | abi::MAP_FIXED_NOREPLACE | abi::MAP_32BIT;

/// A cached copy that the guest's kernel has open under the program's fd, for further segments.
#[derive(Clone)]
pub struct InstalledCopy {
    fd: Fd,
    file: HomeFile,
    len: u64,
    installs: u64,
}

/// A file that may be copied.
pub(super) struct Source {
    pub stat: FileStat,
    pub file: HomeFile,
    /// Empty for a library.
    path: String,
    /// The warden's reply, for a data file.
    pub version: Option<i64>,
}

impl Source {
    fn is_runtime_data(&self) -> bool {
        copies::is_runtime_data(&self.path)
    }
}

/// A file that is being mapped by injection.
struct LocalCopy<'a> {
    backing: Backing,
    local_fd: Fd,
    /// `MAP_PRIVATE` or `MAP_SHARED`.
    sharing: u64,
    source: &'a Source,
    is_complete: bool,
    /// Other guests wait for this copy.
    is_claimed: bool,
}

/// The status of an open file, which the file cache keeps for its next `mmap`.
pub type CachedStat = Option<(FileStat, Stamp)>;

pub fn mapped_fd(call: &Syscall) -> Fd {
    Fd::from_arg(call.args[4])
}

/// The file offset at which the mapped data ends.
fn mapped_end(call: &Syscall, file: &HomeFile) -> u64 {
    let [_, len, _, _, _, offset] = call.args;
    let len = len.checked_next_multiple_of(PAGE).unwrap_or(len);
    offset + len.min(file.size.saturating_sub(offset))
}

pub(super) fn failure(error: &io::Error) -> i64 {
    -i64::from(error.raw_os_error().unwrap_or(ENOMEM))
}

/// Whether a mover is changing the mappings at home.
pub(super) fn is_returning(task: &Task) -> bool {
    let pre_copy = task.migration().pre_copy();
    pre_copy.is_some_and(|copy| task.is_return_home(copy.request.to))
}

impl Memory {
    pub fn mmap_file(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        known: &mut CachedStat,
    ) -> io::Result<Action> {
        let (fd, [_, len, prot, flags, _, offset]) = (mapped_fd(call), call.args);
        if current.program().code_is_fixed && prot & abi::PROT_EXEC != 0 {
            // Mapping in steps would add execute permission.
            return Ok(Action::GoHome("maps executable memory under PR_SET_MDWE"));
        }
        let stat = match *known {
            Some((stat, stamp)) if stamp.is_valid(current.version()) => stat,
            _ => match current.fstat(fd)? {
                Ok(stat) => stat,
                Err(errno) => return Ok(Action::Reply(errno)),
            },
        };
        if !stat.is_regular() {
            return Ok(Action::GoHome("maps a device"));
        }
        if len == 0 || offset % PAGE != 0 {
            return Ok(Action::error(EINVAL));
        }
        if flags & abi::MAP_SHARED == 0 && FileAtHome::Open(fd).may_be_forwarded(current, stat)? {
            return Ok(Action::GoHome("maps shared memory privately"));
        }
        if is_returning(current) {
            return Ok(Action::GoHome("maps a file while migrating home"));
        }
        let source = match self.admit(current, call, stat)? {
            Ok(source) => source,
            Err(why) => return Ok(Action::GoHome(why)),
        };
        let replaces_file = self.removes_file(call);
        let mut placed = *call;
        if source.version.is_some() && call.args[0] == 0 && flags & PLACEMENT == 0 {
            placed.args[0] = free_range(current, len)?.map_or(0, |range| range.start);
        }
        let action = self.map_copy(current, &placed, &source)?;
        *known = Some((source.stat, Stamp::new(current.version())));
        if replaces_file || matches!(action, Action::Reply(..0) | Action::Resume(..0)) {
            self.release_unmapped(current)?;
        }
        Ok(action)
    }

    /// Applies [`copies`] to a new mapping. The inner error says why the file may not be copied.
    fn admit(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        mut stat: FileStat,
    ) -> io::Result<Result<Source, &'static str>> {
        let (fd, [_, _, prot, flags, _, offset]) = (mapped_fd(call), call.args);
        let access = match (flags & abi::MAP_SHARED, flags & MAP_DENYWRITE) {
            (0, 0) => Access::Private,
            (0, _) => Access::Code,
            _ => Access::shared(prot),
        };
        // The loader maps the start of a library first.
        let is_further_segment = access == Access::Code && offset > 0;
        if !is_further_segment && !self.cache.refresh(current, fd, &mut stat)? {
            return Ok(Err("maps a file whose status is unknown"));
        }
        let (mut file, mut version) = (cache_key(current, fd, &stat)?, None);
        let path = match access {
            Access::Code => String::new(),
            Access::Private if self.cache.is_runtime_data(&file) => RUNTIME_DATA.to_owned(),
            _ => {
                // The program learns nothing from this, so cached lookups stay valid.
                let requests = current.deputy().requests;
                let path = current.deputy().file_behind(fd.0)?;
                current.deputy().requests = requests;
                path
            }
        };
        match copies::treatment(&path, access) {
            Treatment::Copy => self.files.has_exclusive |= areas::is_for_monitors(&path),
            Treatment::Forward => return Ok(Err("writable shared mapping of a file")),
            Treatment::Lease => {
                let Some((reply, now)) = self.lease(current, fd, access != Access::Private)? else {
                    return Ok(Err("maps a file that may be written"));
                };
                if now.identity(file.home) != file {
                    file = cache_key(current, fd, &now)?;
                }
                (stat, version) = (now, Some(reply));
            }
        }
        stat.ctime = file.changed;
        Ok(Ok(Source {
            stat,
            file,
            path,
            version,
        }))
    }

    /// A writable shared file holds JVM performance counters, of which the guest maps a private copy.
    fn map_copy(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        source: &Source,
    ) -> io::Result<Action> {
        let (fd, [_, _, prot, flags, ..], file) = (mapped_fd(call), call.args, &source.file);
        let (end, is_shared) = (mapped_end(call, file), flags & abi::MAP_SHARED != 0);
        // Data must be mapped before `poll_unwatched` looks for it.
        let can_run_natively = !is_shared
            && flags & abi::MAP_FIXED_NOREPLACE == 0
            && (flags & abi::MAP_FIXED == 0 || source.version.is_none())
            && prot & abi::PROT_READ != 0
            && current.is_single_threaded();
        let covers = |copy: &InstalledCopy| {
            (copy.fd, &copy.file, copy.installs) == (fd, file, current.fds().installs())
                && end <= copy.len
        };
        if can_run_natively && self.installed.as_ref().is_some_and(covers) {
            return self.map_installed(current, call, source);
        }
        let (version, mut offsets) = (source.version.filter(|_| is_shared), call.args[5]..end);
        let mut claims = Claims::default();
        let cached = self.find_copy(current, call, source, &mut offsets, &mut claims)?;
        let (is_complete, bytes) = (cached.is_some(), self.copy_size(call, source, &offsets));
        let (backing, kind) = match cached {
            Some(found) => found,
            None if claims.reserve(bytes) => (Backing::new()?, Kind::Data),
            None => return Ok(Action::GoHome(NO_ROOM)),
        };
        // An installed copy would outlive a lease.
        if kind == Kind::Program && can_run_natively {
            current.install_fd(call, backing.as_fd(), fd)?;
            self.record(&backing, source)?;
            self.installed = Some(InstalledCopy {
                fd,
                file: file.clone(),
                len: backing.size(),
                installs: current.fds().installs(),
            });
            return self.map_installed(current, call, source);
        }
        let local_fd = current.add_fd(call, backing.as_fd())?;
        if !current.stop_in(call)? {
            return Ok(Action::Pending);
        }
        let sharing = if is_shared && prot & abi::PROT_WRITE == 0 {
            abi::MAP_SHARED
        } else {
            abi::MAP_PRIVATE
        };
        let mut copy = LocalCopy {
            backing,
            local_fd,
            sharing,
            source,
            is_complete,
            is_claimed: claims.is_locked(),
        };
        let result = self.map_by_injection(current, call, &mut copy)?;
        current.inject(abi::SYS_CLOSE, [local_fd.arg()])?;
        if result > 0 {
            self.record(&copy.backing, source)?;
            if let Some(version) = version {
                self.leased.put(KeptCopy {
                    file: file.clone(),
                    version,
                    offsets,
                    contents: copy.backing,
                    address: result as u64,
                    expires: None,
                });
            }
        }
        Ok(Action::Resume(result))
    }

    /// Has the guest's kernel execute the `mmap` unchanged. If it chooses the address, home
    /// follows.
    fn map_installed(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        source: &Source,
    ) -> io::Result<Action> {
        let [mut address, len, prot, flags, fd, offset] = call.args;
        self.unstash(current)?;
        let is_fixed = flags & abi::MAP_FIXED != 0;
        if !is_fixed {
            if !current.stop_in(call)? {
                return Ok(Action::Pending);
            }
            address = match self.inject_mmap(current, call.args) {
                Ok(address) => address,
                Err(error) => return Ok(Action::Resume(failure(&error))),
            };
        }
        self.before_home_mmap(current, address, len, flags)?;
        let args = [address, len, prot, flags | abi::MAP_FIXED, fd, offset];
        let result = match current.defer_mapping(args)? {
            true => 0,
            false => self.cache.map_at_home(current, args, &source.file)?,
        };
        if result >= 0 {
            self.on_mapped(address, len, source);
        }
        Ok(match (is_fixed, result) {
            (true, 0..) => Action::Native,
            (true, _) => Action::Reply(result),
            (false, 0..) => Action::Resume(address as i64),
            (false, _) => {
                current.inject(abi::SYS_MUNMAP, [address, len])?;
                Action::Resume(result)
            }
        })
    }

    fn on_mapped(&mut self, start: u64, len: u64, source: &Source) {
        self.forget_mappings(pages(start, len));
        match source.is_runtime_data() {
            true => self.cache.mark_runtime_data(&source.file),
            false => self
                .at_home
                .add(pages(start, len), source.version.is_some()),
        }
    }

    /// The ctime in the name distinguishes versions of a file. The rest tells the next host that no
    /// lease is needed.
    fn record(&mut self, copy: &Backing, source: &Source) -> io::Result<()> {
        let Source { stat, path, .. } = source;
        let path = match path {
            _ if areas::is_for_monitors(path) || areas::needs_no_lease(path) => path.clone(),
            _ if source.is_runtime_data() => format!("{:?}/{RUNTIME_DATA}", stat.ctime),
            _ => format!("{:?}", stat.ctime),
        };
        self.files.files.insert(
            copy.inode()?,
            FileArea {
                path,
                offset: 0,
                dev: stat.dev,
                inode: stat.inode,
            },
        );
        Ok(())
    }

    /// Maps the file at home, fills the copy from there, and maps the copy. Returns the syscall's
    /// result.
    fn map_by_injection(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        copy: &mut LocalCopy,
    ) -> io::Result<i64> {
        let [hint, len, prot, flags, fd, offset] = call.args;
        let start = match reserve(self, current, hint, len, flags) {
            Ok(start) => start,
            Err(error) => return Ok(failure(&error)),
        };
        self.unstash(current)?;
        self.before_home_mmap(current, start, len, flags)?;
        let home_flags = flags & !abi::MAP_FIXED_NOREPLACE | abi::MAP_FIXED;
        let args = [start, len, prot | abi::PROT_READ, home_flags, fd, offset];
        let result = match copy.is_complete && current.defer_mapping(args)? {
            true => 0,
            false => current.try_home(abi::SYS_MMAP, args)?,
        };
        if result < 0 {
            if flags & abi::MAP_FIXED == 0 {
                current.inject(abi::SYS_MUNMAP, [start, len])?;
            }
            return Ok(result);
        }
        let on_demand = !copy.is_complete && self.fill(current, call, copy, start)?;
        if prot & abi::PROT_READ == 0 {
            current.try_home(abi::SYS_MPROTECT, [start, len, prot])?;
        }
        // Other threads must not read holes before the range is registered.
        let first_prot = if on_demand { abi::PROT_NONE } else { prot };
        let flags = copy.sharing | abi::MAP_FIXED | abi::MAP_NORESERVE;
        current.inject(
            abi::SYS_MMAP,
            [start, len, first_prot, flags, copy.local_fd.arg(), offset],
        )?;
        self.on_mapped(start, len, copy.source);
        if on_demand && let Some(pager) = &self.paging.files {
            let ((start, end), file) = (pages(start, len), Arc::new(copy.backing.file()?));
            pager.add(Part {
                start,
                end,
                offset,
                file,
            })?;
            current.inject(abi::SYS_MPROTECT, [start, len, prot])?;
        }
        Ok(start as i64)
    }

    /// Copies the deputy's mapping at `start`. Returns true if it is left to demand paging instead.
    fn fill(
        &self,
        current: &mut Current,
        call: &Syscall,
        copy: &mut LocalCopy,
        start: u64,
    ) -> io::Result<bool> {
        let [_, _, _, flags, _, offset] = call.args;
        let (file, is_runtime_data) = (&copy.source.file, copy.source.is_runtime_data());
        let (end, is_private) = (mapped_end(call, file), flags & abi::MAP_SHARED == 0);
        if self.can_page(current, call)?
            && !(offset == 0 && is_worth_caching(current, is_runtime_data, file, start)?)
        {
            copy.backing.extend(end)?;
            copy.backing.seal(true)?;
            return Ok(true);
        }
        let mut done = 0;
        while offset + done < end {
            let data = current
                .deputy()
                .read_memory(start + done, READ_SIZE.min(end - offset - done))?;
            if data.is_empty() {
                break;
            }
            copy.backing.write(offset + done, &data)?;
            done += data.len() as u64;
        }
        copy.backing.seal(false)?;
        if is_private && offset == 0 {
            self.cache.offer(
                current,
                is_runtime_data,
                file,
                &copy.backing,
                copy.is_claimed,
            )?;
        }
        Ok(false)
    }
}

/// Has the guest's kernel choose and reserve the address, unless it is fixed.
fn reserve(mm: &Memory, current: &Current, hint: u64, len: u64, flags: u64) -> io::Result<u64> {
    if flags & abi::MAP_FIXED != 0 {
        return Ok(hint);
    }
    let placement = flags & PLACEMENT;
    let flags = placement | abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
    mm.inject_mmap(current, [hint, len, abi::PROT_NONE, flags, u64::MAX, 0])
}
