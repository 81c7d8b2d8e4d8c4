//! User and group names, from the files in `/etc` or else from the name service (LDAP, SSSD).
//!
//! Answers of the name service are cached, so a listing makes one query for each distinct user.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::nss;

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long an answer is cached, and how long queries are suspended after one has failed.
const CACHE_TIME: Duration = Duration::from_secs(20);

static CACHE: Mutex<Cache> = Mutex::new(Cache {
    answers: BTreeMap::new(),
    failed_at: None,
});

/// The name of user `uid`, or the number if it has none.
pub fn user_name(uid: u32) -> String {
    name_of("passwd", uid)
}

/// The name of group `gid`, or the number if it has none.
pub fn group_name(gid: u32) -> String {
    name_of("group", gid)
}

/// The uid of a user given by name or number.
pub fn user_id(user: &str) -> Option<u32> {
    id_of("passwd", user)
}

/// The gid of a group given by name or number.
pub fn group_id(group: &str) -> Option<u32> {
    id_of("group", group)
}

/// Whether a user of this name exists.
pub fn has_user(name: &str) -> bool {
    by_name("passwd", name).is_some()
}

/// Whether a group of this name exists.
pub fn has_group(name: &str) -> bool {
    by_name("group", name).is_some()
}

/// The names and IDs in the text of a passwd or group file.
pub fn entries(table: &str) -> impl Iterator<Item = (&str, u32)> {
    table.lines().filter_map(|line| {
        let mut fields = line.split(':');
        Some((fields.next()?, fields.nth(1)?.parse().ok()?))
    })
}

fn name_of(database: &'static str, id: u32) -> String {
    let number = id.to_string();
    let entry = find(database, &number, &|(_, other)| *other == id);
    entry.map_or(number, |(name, _)| name)
}

fn id_of(database: &'static str, name: &str) -> Option<u32> {
    name.parse().ok().or_else(|| by_name(database, name))
}

fn by_name(database: &'static str, name: &str) -> Option<u32> {
    // getent would take these for an option, or for an ID modulo 2^32.
    let is_number = name.trim_start().parse::<u128>().is_ok();
    if name.starts_with('-') || is_number {
        return None;
    }
    find(database, name, &|(other, _)| *other == name).map(|(_, id)| id)
}

type Entry = (String, u32);

fn find(
    database: &'static str,
    key: &str,
    matches: &dyn Fn(&(&str, u32)) -> bool,
) -> Option<Entry> {
    // Full names may be in any encoding.
    let file = std::fs::read(format!("/etc/{database}")).unwrap_or_default();
    if let Some((name, id)) = entries(&String::from_utf8_lossy(&file)).find(matches) {
        return Some((name.to_owned(), id));
    }
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.query(database, key)
}

struct Cache {
    /// By database and key, with the time of the query.
    answers: BTreeMap<(&'static str, String), (Instant, Option<Entry>)>,
    failed_at: Option<Instant>,
}

impl Cache {
    fn query(&mut self, database: &'static str, key: &str) -> Option<Entry> {
        let now = Instant::now();
        self.answers.retain(|_, (at, _)| now - *at < CACHE_TIME);
        let query = (database, key.to_owned());
        if let Some((_, entry)) = self.answers.get(&query) {
            return entry.clone();
        }
        if self.failed_at.is_some_and(|at| now - at < CACHE_TIME) {
            return None;
        }
        let Ok(text) = nss::getent(&[database, key], TIMEOUT) else {
            self.failed_at = Some(Instant::now());
            return None;
        };
        // The name may differ from the key, in case or by a domain.
        let entry = entries(&text).next().map(|(name, id)| (name.into(), id));
        self.answers.insert(query, (now, entry.clone()));
        entry
    }
}
