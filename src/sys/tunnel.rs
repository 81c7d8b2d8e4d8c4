//! A network interface whose packets a program reads and writes.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use super::errno::check;

/// Makes one of this name, which lasts as long as the file. Each read or write is one IP packet.
///
/// # Errors
///
/// Where this thread may not manage its network.
pub fn create(name: &str) -> io::Result<File> {
    let device = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;
    // SAFETY: all-zero is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, byte) in request.ifr_name[..libc::IFNAMSIZ - 1]
        .iter_mut()
        .zip(name.bytes())
    {
        *to = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as i16;
    // SAFETY: the request reads and fills one live `ifreq`.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    check(i64::from(result)).map(|_| device)
}
