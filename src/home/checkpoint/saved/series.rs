//! How the checkpoints of a process are called (manual, mosrun(1)): `NAME.1`, `NAME.2`…, with `-N` the first ones again.

/// The names of one process's checkpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    name: String,
    first: u32,
}

impl Series {
    /// Of a process for which no name was given.
    pub fn of(pid: i32) -> Series {
        Series {
            name: format!("ckpt.{pid}"),
            first: 1,
        }
    }

    /// A name that ends with a number begins there.
    pub fn named(name: &str) -> Series {
        let numbered = name.rsplit_once('.').and_then(|(name, number)| {
            let plain = number.bytes().all(|byte| byte.is_ascii_digit());
            Some((name, number.parse().ok().filter(|_| plain)?))
        });
        let (name, first) = numbered.unwrap_or((name, 1));
        Series {
            name: name.to_owned(),
            first,
        }
    }

    /// Without a number.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The name of the first one of a command that is a line of a file (`mosrun -S`), where many have one name.
    pub fn of_line(&self, line: u64) -> String {
        format!("{}-{line}.{}", self.name, self.first)
    }

    /// The number of the one behind `taken` others; `most`: after so many, the first names are taken again (0: never).
    pub fn number(&self, taken: u32, most: u32) -> u32 {
        let taken = match most {
            0 => taken,
            _ => taken % most,
        };
        self.first.saturating_add(taken)
    }

    /// That of the checkpoint that was taken before the one with which a process has taken so many; `None`: there was none.
    pub fn before(&self, taken: u32, most: u32) -> Option<String> {
        let before = taken.checked_sub(2)?;
        Some(self.file(self.number(before, most)))
    }

    pub fn file(&self, number: u32) -> String {
        format!("{}.{number}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_manual() {
        let names = |series: Series, most| {
            let next = (0..4).map(|taken| series.file(series.number(taken, most)));
            next.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(names(Series::named("my"), 0), "my.1 my.2 my.3 my.4");
        assert_eq!(
            names(Series::named("save.4"), 3),
            "save.4 save.5 save.6 save.4"
        );
        assert_eq!(Series::named("my").of_line(7), "my-7.1");
        assert_eq!(Series::named("save.4").of_line(7), "save-7.4");
        assert_eq!(Series::named("my").before(1, 0), None);
        assert_eq!(Series::named("my").before(4, 3).as_deref(), Some("my.3"));
        assert_eq!(names(Series::named("a.b"), 1), "a.b.1 a.b.1 a.b.1 a.b.1");
        assert_eq!(
            names(Series::of(77), 2),
            "ckpt.77.1 ckpt.77.2 ckpt.77.1 ckpt.77.2"
        );
    }
}
