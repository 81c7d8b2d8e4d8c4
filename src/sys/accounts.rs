//! Names of users and groups, as far as the files of this machine have them: a static program can ask nobody else.

/// The name of user `uid` in `/etc/passwd`; its number when it has none there.
pub fn user_name(uid: u32) -> String {
    name_in("/etc/passwd", uid)
}

/// The name of group `gid` in `/etc/group`; its number when it has none there.
pub fn group_name(gid: u32) -> String {
    name_in("/etc/group", gid)
}

/// Whether `/etc/passwd` has a user of this name.
pub fn has_user(name: &str) -> bool {
    has_name("/etc/passwd", name)
}

/// Whether `/etc/group` has a group of this name.
pub fn has_group(name: &str) -> bool {
    has_name("/etc/group", name)
}

fn has_name(table: &str, name: &str) -> bool {
    let table = read_table(table);
    let mut names = table.lines().filter_map(|line| line.split(':').next());
    names.any(|other| other == name)
}

/// Full names may be in any encoding.
fn read_table(file: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// The name of the entry with this number in its third field.
fn name_in(table: &str, id: u32) -> String {
    let table = read_table(table);
    let entry = table
        .lines()
        .find(|line| line.split(':').nth(2).and_then(|n| n.parse().ok()) == Some(id));
    entry
        .and_then(|line| line.split(':').next())
        .map_or_else(|| id.to_string(), str::to_string)
}
