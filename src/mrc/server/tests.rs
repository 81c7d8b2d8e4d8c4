//! Requests that no honest client sends.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::*;
use crate::mrc::protocol::{Handle, ROOT};
use crate::sys::file_ops::RecordLock;
use crate::sys::unix;

/// `secret` is outside the export, which has `file`, `sub`, and symbolic links `up` and `leak`.
struct Fixture {
    base: PathBuf,
    server: Server,
}

impl Fixture {
    fn new(access: Access) -> Fixture {
        let base = std::env::temp_dir().join(format!("mos-mrc-{:x}", unix::random_u64()));
        let export = base.join("export");
        fs::create_dir_all(export.join("sub")).unwrap();
        fs::write(base.join("secret"), "secret").unwrap();
        fs::write(export.join("file"), "data").unwrap();
        symlink("..", export.join("up")).unwrap();
        symlink(base.join("secret"), export.join("leak")).unwrap();
        let server = Server::new(&Export::parse(export.as_os_str(), access).unwrap()).unwrap();
        Fixture { base, server }
    }

    /// With the right inode number, so that only the path can cause a refusal.
    fn file(&mut self, path: &str) -> FileRef {
        let metadata = self.base.join("export").join(path).symlink_metadata();
        FileRef::Path(path.into(), self.server.tree.attr(&metadata.unwrap()).ino)
    }

    fn handle(&mut self, name: &str, flags: i32) -> Handle {
        match self.server.serve(open(name, flags, 0)) {
            Reply::Opened(opened) => opened.handle,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn refuses(&mut self, request: Request) {
        let text = format!("{request:?}");
        let reply = self.server.serve(request);
        assert!(matches!(reply, Reply::Failed(_)), "{text}: {reply:?}");
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.base).unwrap();
    }
}

fn entry(name: &str) -> Entry {
    Entry(FileRef::Path(".".into(), ROOT), name.into())
}

fn open(name: &str, flags: i32, mode: u32) -> Request {
    Request::Open {
        entry: entry(name),
        flags,
        mode,
        cached: None,
    }
}

fn change(file: &FileRef, size: Option<u64>, mode: Option<u32>) -> Request {
    let times = Some([(1, 0); 2]);
    Request::SetAttr(
        file.clone(),
        Changes {
            size,
            mode,
            times,
            ..Changes::default()
        },
    )
}

#[test]
fn paths_and_names_stay_in_the_export() {
    let mut f = Fixture::new(Access::ReadWrite);
    let absolute = f.base.join("secret").display().to_string();
    for path in [
        "..",
        "../secret",
        "sub/../..",
        "up/",
        "up/secret",
        &absolute,
    ] {
        let file = f.file(path);
        f.refuses(Request::GetAttr(file));
        f.refuses(Request::Lookup(entry(path)));
        f.refuses(open(path, libc::O_RDONLY, 0));
        f.refuses(Request::Unlink(entry(path)));
        f.refuses(Request::Rename(entry("file"), entry(path), 0));
    }
    let sub = f.file("sub");
    fs::rename(f.base.join("export/sub"), f.base.join("sub")).unwrap();
    f.refuses(Request::List(sub, 1));
}

#[test]
fn symbolic_links_are_not_followed() {
    let mut f = Fixture::new(Access::ReadWrite);
    let (up, leak) = (f.file("up"), f.file("leak"));
    let outside = |name: &str| Entry(up.clone(), name.into());
    f.refuses(Request::List(up.clone(), 9));
    f.refuses(Request::Lookup(outside("secret")));
    f.refuses(Request::Unlink(outside("secret")));
    f.refuses(Request::Make(outside("new"), NewFile::Node(libc::S_IFDIR)));
    f.refuses(Request::Rename(outside("secret"), entry("new"), 0));
    f.refuses(open("leak", libc::O_RDONLY, 0));
    f.refuses(open("leak", libc::O_RDWR | libc::O_CREAT, 0));
    f.refuses(change(&leak, Some(0), None));
    f.refuses(change(&leak, None, Some(0o777)));
    let link = Request::Make(entry("new"), NewFile::HardLink(leak.clone()));
    for request in [change(&leak, None, None), link] {
        let reply = f.server.serve(request);
        assert!(matches!(reply, Reply::Attr(attr) if attr.kind() == libc::S_IFLNK));
    }
    let secret = f.base.join("secret").metadata().unwrap();
    assert!(secret.mtime() > 1 && secret.nlink() == 1 && secret.len() == 6);
}

#[test]
fn special_files_and_invalid_numbers_are_refused() {
    let mut f = Fixture::new(Access::ReadWrite);
    let (file, handle) = (f.file("file"), f.handle("file", libc::O_RDONLY));
    for mode in [libc::S_IFCHR, libc::S_IFBLK, libc::S_IFREG | 0o4755] {
        f.refuses(Request::Make(entry("new"), NewFile::Node(mode)));
    }
    f.refuses(open("new", libc::O_CREAT, 0o4755));
    f.refuses(change(&file, None, Some(0o2755)));
    fs::set_permissions(f.base.join("export/file"), Permissions::from_mode(0o4755)).unwrap();
    f.refuses(Request::Reopen(handle, libc::O_RDWR));
    inodes::mknod(&f.base.join("export/fifo"), libc::S_IFIFO | 0o600).unwrap();
    f.refuses(open("fifo", libc::O_RDONLY, 0));
    for (handle, offset, len) in [(0, 0, 1), (handle, u64::MAX, 9), (handle, 0, u32::MAX)] {
        f.refuses(Request::Read {
            handle,
            offset,
            len,
        });
    }
}

#[test]
fn a_read_only_export_is_not_changed() {
    let mut f = Fixture::new(Access::ReadOnly);
    let handle = f.handle("file", libc::O_RDONLY | libc::O_TRUNC);
    f.refuses(open("file", libc::O_WRONLY, 0));
    f.refuses(open("new", libc::O_CREAT, 0));
    f.refuses(Request::Reopen(handle, libc::O_RDWR));
    f.refuses(change(&FileRef::Open(handle), Some(0), None));
    f.refuses(Request::Unlink(entry("file")));
    f.refuses(Request::RemoveDir(entry("sub")));
    f.refuses(Request::Rename(entry("file"), entry("new"), 0));
    f.refuses(Request::Make(entry("new"), NewFile::Symlink("x".into())));
    let (kind, start, len) = (libc::F_WRLCK, 0, 0);
    f.refuses(Request::SetLock(handle, 1, RecordLock { kind, start, len }));
    assert_eq!(fs::read(f.base.join("export/file")).unwrap(), b"data");
}
