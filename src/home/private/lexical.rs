//! Lexical path resolution. mos does not use it; it is part of the published library interface.

use super::Directories;

impl Directories {
    /// Where a path leads that goes by way of a private directory; `None`: it goes by none. It begins with a slash, or is not private. There are no
    /// symbolic links in these directories, so `..` leads back.
    pub fn lead(&self, path: &[u8]) -> Option<Lead> {
        let mut at: Vec<&[u8]> = Vec::new();
        let mut passed = false;
        for part in path.strip_prefix(b"/")?.split(|byte| *byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." if self.innermost(&at).is_some() => {
                    at.pop();
                    passed = true;
                }
                // Only the kernel knows what that is.
                b".." => return None,
                _ => at.push(part),
            }
        }
        let text = |parts: &[&[u8]]| {
            parts
                .iter()
                .flat_map(|part| [b"/", *part])
                .flatten()
                .copied()
                .collect()
        };
        match self.innermost(&at) {
            Some((number, depth)) => Some(Lead::Inside(number, text(&at[depth..]))),
            None if at.is_empty() && passed => Some(Lead::Outside(b"/".to_vec())),
            None => passed.then(|| Lead::Outside(text(&at))),
        }
    }

    /// Which of them has this place, and how deep that one is.
    fn innermost(&self, place: &[&[u8]]) -> Option<(usize, usize)> {
        let depth = |name: &String| {
            let parts: Vec<&[u8]> = name
                .as_bytes()
                .split(|byte| *byte == b'/')
                .skip(1)
                .collect();
            place.starts_with(&parts).then_some(parts.len())
        };
        let known = self.0.iter().enumerate();
        let known = known.filter_map(|(at, name)| Some((at, depth(name)?)));
        known.max_by_key(|(_, depth)| *depth)
    }
}

/// What a path leads to that goes by way of a private directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lead {
    /// The private directory of this number, and the path from there on: empty, or with a slash in front.
    Inside(usize, Vec<u8>),
    /// Something that is not private.
    Outside(Vec<u8>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lead_to_the_innermost() {
        let directories = Directories(vec!["/t".into(), "/t/in".into()]);
        let lead = |path: &str| directories.lead(path.as_bytes());
        let inside = |at, rest: &str| Some(Lead::Inside(at, rest.as_bytes().to_vec()));
        let outside = |path: &str| Some(Lead::Outside(path.as_bytes().to_vec()));
        assert_eq!(lead("/t"), inside(0, ""));
        assert_eq!(lead("//t/./a//b/"), inside(0, "/a/b"));
        assert_eq!(lead("/t/in/x"), inside(1, "/x"));
        assert_eq!(lead("/t/in/../a/../b"), inside(0, "/b"));
        assert_eq!(
            (lead("/t/.."), lead("/t/../u")),
            (outside("/"), outside("/u"))
        );
        for other in ["/tt", "t/a", "/", "", "/u/../t/a"] {
            assert_eq!(lead(other), None, "{other}");
        }
    }
}
