//! Pins the field and variant names of everything that is stored or printed as RON.
//!
//! A renamed field with `#[serde(default)]` would lose its data silently. Each line of
//! `stored_names.txt` has a position in a format and the names that must exist there. To pin new
//! names, copy them from the output of this test with `--nocapture`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use mos::home::launch::WardenJob;
use mos::home::mover::Job;
use mos::home::saved::{Head, tree::Tree};
use mos::wire::control::ProcInfo;
use mos::wire::queue::{Reason, Share};
use serde::de::value::{Error, SeqDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Visitor};

type Names = BTreeMap<String, Vec<String>>;
type List = &'static [&'static str];

/// The names at each position, and how often it was visited.
type Seen = RefCell<BTreeMap<String, (List, usize)>>;

/// A deserializer that invents a value and records the names that its type asks for.
#[derive(Clone)]
struct Probe<'a> {
    path: String,
    seen: &'a Seen,
}

impl Probe<'_> {
    fn child(&self, name: impl std::fmt::Display) -> Self {
        Probe {
            path: format!("{}.{name}", self.path),
            seen: self.seen,
        }
    }

    /// Returns the number of visits, including this one.
    fn record(&self, names: List) -> usize {
        let mut seen = self.seen.borrow_mut();
        let (_, visits) = seen.entry(self.path.clone()).or_insert((names, 0));
        *visits += 1;
        *visits
    }
}

impl IntoDeserializer<'_> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! constants {
    ($($method:ident => $visit:ident($($value:expr)?),)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit($($value)?)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Probe<'_> {
    type Error = Error;

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 unit_struct identifier ignored_any
    }

    constants! {
        deserialize_any => visit_u8(1),
        deserialize_bool => visit_bool(true),
        deserialize_char => visit_char('a'),
        deserialize_str => visit_str("a"),
        deserialize_string => visit_str("a"),
        deserialize_bytes => visit_bytes(&[]),
        deserialize_byte_buf => visit_bytes(&[]),
        deserialize_unit => visit_unit(),
    }

    /// Addresses are then numbers, and need no valid text.
    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        v.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, v: V) -> Result<V::Value, Error> {
        v.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        v.visit_seq(SeqDeserializer::new([self].into_iter()))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, v: V) -> Result<V::Value, Error> {
        v.visit_seq(SeqDeserializer::new((0..len).map(|at| self.child(at))))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        v: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, v)
    }

    fn deserialize_map<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        let entry = (self.child("key"), self);
        v.visit_map(de::value::MapDeserializer::new([entry].into_iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: List,
        v: V,
    ) -> Result<V::Value, Error> {
        self.record(fields);
        v.visit_seq(SeqDeserializer::new(fields.iter().map(|it| self.child(it))))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: List,
        v: V,
    ) -> Result<V::Value, Error> {
        let index = self.record(variants) % variants.len();
        v.visit_enum(Variant(index as u64, self.child(variants[index])))
    }
}

struct Variant<'a>(u64, Probe<'a>);

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        seed.deserialize(self.0.into_deserializer())
            .map(|tag| (tag, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.1)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, v: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self.1, len, v)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: List, v: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_struct(self.1, "", fields, v)
    }
}

/// All names reachable from `T`. Enums take their variants in turn, until each has been seen.
fn reachable<T: DeserializeOwned>(root: &str) -> Names {
    let seen = &Seen::default();
    let is_complete = |(names, visits): &(List, usize)| *visits >= names.len();
    while seen.borrow().is_empty() || !seen.borrow().values().all(is_complete) {
        let path = root.to_owned();
        T::deserialize(Probe { path, seen }).unwrap();
        assert!(!seen.borrow().is_empty(), "{root} has no names");
    }
    let owned = |names: List| names.iter().map(|name| name.to_string()).collect();
    seen.take()
        .into_iter()
        .map(|(path, (names, _))| (path, owned(names)))
        .collect()
}

/// Sources with serialized types that are private or cannot be deserialized: `--ron` and `var/state`.
const SOURCES: [(&str, &str); 4] = [
    ("ron", "applets"),
    ("check", "src/sys/abilities.rs"),
    ("programs", "src/home/habits.rs"),
    ("state", "src/node"),
];

/// Reads names from the declarations below `path`. Types of the same name are kept apart by applet.
fn declared(label: &str, path: &Path, names: &mut Names) {
    if path.is_dir() {
        for entry in path.read_dir().unwrap() {
            let path = entry.unwrap().path();
            let stem = path.file_stem().unwrap().to_str().unwrap();
            declared(if label == "ron" { stem } else { label }, &path, names);
        }
        return;
    }
    let word = |text: &str| -> String {
        let chars = text.trim_start_matches("r#").chars();
        chars
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let text = std::fs::read_to_string(path).unwrap();
    for item in text.split("\n#[derive(").skip(1) {
        let (derives, item) = item.split_once(")]\n").unwrap();
        let item = item.split("\n}").next().unwrap();
        // A type with an attribute that changes names is left out, so that its pinned line fails.
        let attributes = ["rename", "flatten", "tag", "skip)", "transparent"]
            .iter()
            .any(|key| {
                item.lines()
                    .any(|line| line.contains("#[serde(") && line.contains(key))
            });
        if !derives.contains("Serialize") || attributes {
            continue;
        }
        let mut lines = item
            .lines()
            .map(|line| {
                line.split_whitespace()
                    .filter(|it| !["pub", "struct", "enum"].contains(&&*word(it)))
                    .map(word)
                    .next()
                    .unwrap_or_default()
            })
            .filter(|name| !name.is_empty());
        names.insert(
            format!("{label}:{}", lines.next().unwrap()),
            lines.collect(),
        );
    }
}

#[test]
fn serialized_names_are_unchanged() {
    let mut names = reachable::<mos::image::Program>("program");
    names.extend(reachable::<Head>("head"));
    names.extend(reachable::<Tree>("tree"));
    names.extend(reachable::<WardenJob>("warden"));
    names.extend(reachable::<Job>("mover"));
    names.extend(reachable::<ProcInfo>("process"));
    names.extend(reachable::<Reason>("mosq.waiting"));
    names.extend(reachable::<Share>("mosq.shares"));
    let top = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (label, path) in SOURCES {
        declared(label, &top.join(path), &mut names);
    }
    for (path, names) in &names {
        println!("{path} = {}", names.join(" "));
    }
    let pinned = std::fs::read_to_string(top.join("tests/data/stored_names.txt")).unwrap();
    assert!(!pinned.is_empty());
    for (path, wanted) in pinned.lines().map(|line| line.split_once(" = ").unwrap()) {
        let found = names.remove(path).unwrap_or_default();
        for name in wanted.split(' ') {
            assert!(found.iter().any(|it| it == name), "{path} has lost {name}");
        }
    }
}
