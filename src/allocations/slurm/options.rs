//! The user's options for `sbatch`.

use std::collections::BTreeSet;

/// Options with which sbatch would not submit one job for mos and return.
const UNUSABLE: [&str; 6] = ["--wrap", "--array", "-a", "--wait", "-W", "--test-only"];
const GPU_VARIABLES: [&str; 3] = [
    "SBATCH_GPUS",
    "SBATCH_GPUS_PER_NODE",
    "SBATCH_GPUS_PER_TASK",
];

/// Splits at spaces as a shell would, with quotes and backslashes, but expands nothing.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            (_, None) if c.is_whitespace() => words.extend(word.take()),
            ('\'' | '"', None) => {
                word.get_or_insert_default();
                quote = Some(c);
            }
            _ if quote == Some(c) => quote = None,
            ('\\', None | Some('"')) => {
                let escaped = chars.next().ok_or("it ends with a backslash")?;
                word.get_or_insert_default().push(escaped);
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err("a quote is not closed".into());
    }
    words.extend(word);
    let name = |word: &String| {
        UNUSABLE
            .into_iter()
            .find(|it| word.split('=').next() == Some(it))
    };
    match words.iter().find_map(name) {
        Some(name) => Err(format!(
            "mos submits each job itself, so {name} cannot be used"
        )),
        None => refuse_operand(&words).map(|()| words),
    }
}

/// sbatch would take an operand for the script.
fn refuse_operand(words: &[String]) -> Result<(), String> {
    let mut may_be_value = false;
    for word in words {
        if !word.starts_with('-') && !may_be_value {
            return Err(format!("{word} is no option; mos has its own job script"));
        }
        may_be_value = match word.strip_prefix("--") {
            Some(name) => !name.contains('='),
            None => word.starts_with('-') && word.chars().all(|it| it == '-' || it.is_alphabetic()),
        };
    }
    Ok(())
}

/// The last value of an option with these names.
fn value<'a>(words: &'a [String], names: &[&str]) -> Option<&'a str> {
    let at = |(at, word): (usize, &'a String)| {
        names
            .iter()
            .find_map(|name| match word.strip_prefix(name)? {
                "" => words.get(at + 1).map(String::as_str),
                rest if name.starts_with("--") => rest.strip_prefix('='),
                rest => Some(rest),
            })
    };
    words.iter().enumerate().rev().find_map(at)
}

/// The other clusters to which sbatch may submit.
pub fn clusters(words: &[String], variable: impl Fn(&str) -> Option<String>) -> BTreeSet<String> {
    let names = value(words, &["-M", "--clusters", "--cluster"]).map(String::from);
    let names = names.or_else(|| variable("SBATCH_CLUSTERS").or(variable("SLURM_CLUSTERS")));
    let names = names.iter().flat_map(|it| it.split(','));
    (names
        .filter(|it| !["", "all"].contains(it))
        .map(String::from))
    .collect()
}

pub fn gpu_warning(words: &[String], variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let counts = [
        "-G",
        "--gpus",
        "--gpus-per-node",
        "--gpus-per-socket",
        "--gpus-per-task",
    ];
    let count = value(words, &counts).map(String::from);
    let count = count.or_else(|| GPU_VARIABLES.into_iter().find_map(&variable));
    let resources = value(words, &["--gres", "--tres-per-task"]).map(String::from);
    let resources = resources.or_else(|| variable("SBATCH_GRES"));
    let is_gpu = |it: &str| ["gpu", "mps", "shard"].iter().any(|name| it.contains(name));
    let is_zero = |it: &str| it.rsplit([':', '=']).next() == Some("0");
    let has_gpus = count.is_some_and(|it| !is_zero(&it))
        || resources.is_some_and(|it| it.split(',').any(|it| is_gpu(it) && !is_zero(it)));
    has_gpus.then(|| {
        "warning: the jobs request GPUs, but a migrated process cannot use them; \
         submit a program that needs one with sbatch itself"
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_split_but_not_expanded() {
        let words = split(r#" -C 'a|b c' --comment="$(x) \" *" -J a\ b -A '' -p ;"#).unwrap();
        assert_eq!(
            words,
            [
                "-C",
                "a|b c",
                "--comment=$(x) \" *",
                "-J",
                "a b",
                "-A",
                "",
                "-p",
                ";"
            ]
        );
        for text in ["-C 'a", "a\\", "--wrap=x", "-t 1 --array 1-4"] {
            assert!(split(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_script_is_refused() {
        for text in ["job.sh", "-t 1 job.sh", "-t1 job.sh", "--time=1 job.sh"] {
            assert!(split(text).is_err(), "{text}");
        }
        assert!(split("-Qp all --time 1 --nice -5").is_ok());
    }

    #[test]
    fn requests_for_gpus_are_recognized() {
        let warns = |text| gpu_warning(&split(text).unwrap(), |_| None).is_some();
        let requests = ["-G1", "--gpus 2", "--gpus-per-node=a:1", "--gres=tmp:9,gpu"];
        assert_eq!(requests.map(warns), [true; 4]);
        assert_eq!(
            ["-p gpu", "--gres=tmp:9", "--gres gpu:0"].map(warns),
            [false; 3]
        );
        let profile = |name: &str| (name == "SBATCH_GRES").then(|| "gpu:1".into());
        assert!(gpu_warning(&[], profile).is_some());
    }

    #[test]
    fn an_option_overrides_the_clusters_of_the_profile() {
        let of = |text| Vec::from_iter(clusters(&split(text).unwrap(), |_| Some("c".into())));
        assert_eq!(of("-M a,b"), ["a", "b"]);
        assert_eq!(of("--cluster-constraint=x"), ["c"]);
        assert!(of("--clusters=all").is_empty());
    }
}
