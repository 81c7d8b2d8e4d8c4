//! CPU numbers of threads that change their affinity during random migration.

use crate::support::{compile, require, scripts};

#[test]
fn numbers_stay_within_the_mask() {
    let [a, b, ..] = mos::sys::affinity::allowed().unwrap()[..] else {
        return require::report("two CPUs");
    };
    let program = compile::gcc("containers/getcpu.c", &["-pthread"]);
    let program = program.display();
    scripts::shaken(&format!("mosrun '{program}' shaken 2 {a} {b} || fail $?"));
}
