//! The mappings of a process, as `/proc/PID/maps` tells of them.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use super::errno::check;
use super::procfs::{bad, living, text};

/// One line of `/proc/PID/maps`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mapping {
    pub start: u64,
    pub end: u64,
    pub read: bool,
    pub write: bool,
    pub exec: bool,
    pub shared: bool,
    pub offset: u64,
    /// As `stat` encodes it.
    pub dev: u64,
    pub inode: u64,
    /// Path of the file, `[heap]` and the like, or empty.
    pub name: String,
}

impl Mapping {
    /// Major and minor number of the device.
    pub fn device(&self) -> (u32, u32) {
        (libc::major(self.dev), libc::minor(self.dev))
    }
}

/// The mappings of a process in the order of their addresses.
pub fn maps(pid: i32) -> io::Result<Vec<Mapping>> {
    text(living(pid), "maps")?
        .lines()
        .map(|line| parse_mapping(line).ok_or_else(|| bad("maps")))
        .collect()
}

/// `struct procmap_query`.
#[repr(C)]
#[derive(Default)]
struct MapQuery {
    size: u64,
    flags: u64,
    addr: u64,
    start: u64,
    end: u64,
    vma_flags: u64,
    page_size: u64,
    offset: u64,
    inode: u64,
    dev: [u32; 2],
    lengths: [u32; 2],
    name: u64,
    build_id: u64,
}

const PROCMAP_QUERY: u64 = 0xc068_6611;
const READABLE: u64 = 0x01;
const WRITABLE: u64 = 0x02;
const EXECUTABLE: u64 = 0x04;
const SHARED: u64 = 0x08;
const COVERING_OR_NEXT: u64 = 0x10;
const FILE_BACKED: u64 = 0x20;

/// The mappings of a process, held to ask about single addresses.
pub struct Maps(fs::File);

impl Maps {
    pub fn open(pid: i32) -> io::Result<Maps> {
        fs::File::open(format!("/proc/{}/maps", living(pid))).map(Maps)
    }

    /// The mapping at `addr` of which `flags` are true, or the next one with `COVERING_OR_NEXT`; `ENOTTY` before Linux 6.11.
    fn query(&self, addr: u64, flags: u64) -> io::Result<Option<MapQuery>> {
        let mut query = MapQuery {
            size: size_of::<MapQuery>() as u64,
            flags,
            addr,
            ..MapQuery::default()
        };
        // SAFETY: the request reads and writes one `MapQuery`, which asks for no text.
        let result = unsafe { libc::ioctl(self.0.as_raw_fd(), PROCMAP_QUERY, &raw mut query) };
        match check(i64::from(result)) {
            Ok(_) => Ok(Some(query)),
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The mapping that `addr` is in, if that is of no file, without its name; an error where the kernel cannot tell.
    pub fn anonymous(&self, addr: u64) -> io::Result<Option<Mapping>> {
        let found = self.query(addr, 0)?.filter(|map| map.inode == 0);
        Ok(found.map(|map| Mapping {
            start: map.start,
            end: map.end,
            read: map.vma_flags & READABLE != 0,
            write: map.vma_flags & WRITABLE != 0,
            exec: map.vma_flags & EXECUTABLE != 0,
            shared: map.vma_flags & SHARED != 0,
            ..Mapping::default()
        }))
    }

    /// Whether some mapping may be shared.
    pub fn may_share(&self) -> bool {
        !matches!(self.query(0, COVERING_OR_NEXT | SHARED), Ok(None))
    }

    /// The writable mapping that `addr` is in, if it is in one; an error where the kernel cannot tell.
    pub fn writable(&self, addr: u64) -> io::Result<Option<Range<u64>>> {
        let found = self.query(addr, WRITABLE)?;
        Ok(found.map(|map| map.start..map.end))
    }
}

/// Where the first mapping of a file begins that ends after `addr`.
pub fn file_mapping(pid: i32, addr: u64) -> io::Result<Option<u64>> {
    match Maps::open(pid)?.query(addr, COVERING_OR_NEXT | FILE_BACKED) {
        Ok(found) => Ok(found.map(|map| map.start)),
        // Kernels before 6.11 do not know the request.
        Err(error) if error.raw_os_error() == Some(libc::ENOTTY) => {
            let mut all = self::maps(pid)?.into_iter();
            let after = |map: &Mapping| map.end > addr && map.inode != 0;
            Ok(all.find(after).map(|map| map.start))
        }
        Err(error) => Err(error),
    }
}

/// Shared mappings of a process of which some contents are swapped out, whether or not its tables know them: start and end.
pub fn swapped_shared(pid: i32) -> io::Result<Vec<(u64, u64)>> {
    // To tell takes the kernel long.
    match swap_in_use()? {
        true => Ok(parse_swapped(&text(living(pid), "smaps")?)),
        false => Ok(Vec::new()),
    }
}

fn swap_in_use() -> io::Result<bool> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    Ok(value("SwapTotal:") != value("SwapFree:"))
}

fn parse_swapped(smaps: &str) -> Vec<(u64, u64)> {
    let (mut found, mut at) = (Vec::new(), None);
    for line in smaps.lines() {
        if let Some(map) = parse_mapping(line) {
            at = map.shared.then_some((map.start, map.end));
        } else if line
            .strip_prefix("Swap:")
            .is_some_and(|size| size.trim() != "0 kB")
        {
            found.extend(at);
        }
    }
    found
}

/// Removes a number and the separator after it. Every recovery point parses hundreds of lines.
fn take_number(rest: &mut &[u8], radix: u32, separator: u8) -> Option<u64> {
    let (mut value, mut len) = (0u64, 0);
    while let Some(&byte) = rest.get(len).filter(|it| **it != separator) {
        let digit = char::from(byte).to_digit(radix)?;
        value = value.checked_mul(radix.into())?.checked_add(digit.into())?;
        len += 1;
    }
    *rest = rest.get(len + 1..).unwrap_or_default();
    (len > 0).then_some(value)
}

pub(crate) fn parse_mapping(line: &str) -> Option<Mapping> {
    let mut rest = line.as_bytes();
    let start = take_number(&mut rest, 16, b'-')?;
    let end = take_number(&mut rest, 16, b' ')?;
    let (&[read, write, exec, shared, b' '], mut rest) = rest.split_first_chunk()? else {
        return None;
    };
    let offset = take_number(&mut rest, 16, b' ')?;
    let major = take_number(&mut rest, 16, b':')?.try_into().ok()?;
    let minor = take_number(&mut rest, 16, b' ')?.try_into().ok()?;
    let inode = take_number(&mut rest, 10, b' ')?;
    Some(Mapping {
        start,
        end,
        read: read == b'r',
        write: write == b'w',
        exec: exec == b'x',
        shared: shared == b's',
        offset,
        dev: libc::makedev(major, minor),
        inode,
        name: line[line.len() - rest.trim_ascii_start().len()..].to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_maps_are_parsed() {
        let map = parse_mapping("7f00-8000 r-xp 00001000 08:01 12345                     /a b/c d")
            .unwrap();
        assert_eq!(
            (map.start, map.end, map.offset, map.inode),
            (0x7f00, 0x8000, 0x1000, 12345)
        );
        assert_eq!(
            (map.read, map.write, map.exec, map.shared),
            (true, false, true, false)
        );
        assert_eq!(
            (map.dev, map.name.as_str()),
            (libc::makedev(8, 1), "/a b/c d")
        );
        assert_eq!(
            parse_mapping("1000-2000 ---s 00000000 00:00 0")
                .unwrap()
                .name,
            ""
        );
        assert!(parse_mapping("junk").is_none());
    }

    #[test]
    fn shared_mappings_that_are_swapped_out_are_found() {
        let map = |start: &str, kind: &str, swap: u32| {
            format!(
                "{start}000-{start}fff rw-{kind} 00000000 00:01 7 /x\nRss: 4 kB\nSwap:   {swap} kB\nSwapPss: 0 kB\n"
            )
        };
        let text = [map("1", "s", 0), map("2", "s", 8), map("3", "p", 8)].concat();
        assert_eq!(parse_swapped(&text), [(0x2000, 0x2fff)]);
    }

    #[test]
    fn this_process_maps_files_and_a_vdso() {
        let pid = std::process::id() as i32;
        assert!(maps(pid).unwrap().iter().any(|map| map.name == "[vdso]"));
        assert!(file_mapping(pid, 0).unwrap().is_some());
        assert_eq!(file_mapping(pid, 1 << 62).unwrap(), None);
    }

    #[test]
    fn only_what_can_be_written_is_writable() {
        let maps = Maps::open(std::process::id() as i32).unwrap();
        let (own, constant) = (std::hint::black_box(7u64), &raw const *"constant");
        match maps.writable((&raw const own).addr() as u64) {
            Ok(found) => assert!(found.unwrap().contains(&((&raw const own).addr() as u64))),
            Err(error) => assert_eq!(error.raw_os_error(), Some(libc::ENOTTY)),
        }
        assert!(!matches!(
            maps.writable(constant.cast::<u8>().addr() as u64),
            Ok(Some(_))
        ));
    }
}
