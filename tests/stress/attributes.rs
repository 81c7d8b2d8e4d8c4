//! Every row of the attribute table, set at home and remotely, against a native run.

use mos::image::attributes::table::{InForce, ROWS};
use mos::sys::spawn::fresh;

use crate::support::Scratch;
use crate::support::fixtures::attributes::{build, said};
use crate::support::require;
use crate::support::scripts::playground;

#[test]
fn attributes_hold_wherever_a_process_is() {
    let scratch = Scratch::new("hold");
    let program = build(scratch.path());
    playground(
        2,
        &format!(
            r#"
        cd {}
        ./probe | while read -r name; do
            file=$(echo "$name" | tr / _)
            for way in home away; do
                mosrun ./probe "$name" $way >"$file.$way" 2>"$file.$way.went" &
            done
            wait
        done
        "#,
            scratch.path().display()
        ),
    );
    let mut wrong = Vec::new();
    for row in ROWS {
        let expected = match row.place {
            InForce::Stays(_) => "stayed",
            InForce::Travels | InForce::Home => "went",
        };
        for way in ["home", "away"] {
            let read = |what: &str| {
                let name = format!("{}.{way}{what}", row.name.replace('/', "_"));
                std::fs::read_to_string(scratch.path().join(name)).unwrap()
            };
            let (native, tried) = said(fresh(&program).args([row.name, way]));
            let (moved, went) = (read(""), read(".went"));
            let right = match tried.as_str() {
                "untried\n" => {
                    require::report(&format!("support for \"{}\" ({way})", row.name));
                    went == tried
                }
                _ => {
                    moved == native && !went.is_empty() && went.lines().all(|word| word == expected)
                }
            };
            if !right {
                let name = row.name;
                wrong.push(format!("{name}, {way}:\n{native}not\n{moved}{went}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
