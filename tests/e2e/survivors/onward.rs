//! Protected processes that migrate between servers.

use super::{require, with_nodes};

#[test]
fn a_large_worker_runs_during_its_onward_migration() {
    if require::that(mos::sys::abilities::is_at_least(6, 7), "Linux 6.7") {
        with_nodes(
            3,
            r#"
        mosrun --workers -L -h $python -S -c 'if 1:
            import os
            memory, steps = bytearray(b"x") * (130 << 20), 0
            os.mkdir("ready")
            while not os.path.exists("stop"):
                memory[steps * 4099 % len(memory)] = sum(range(200_000)) * 0
                steps += 1
            assert memory.count(0) == steps' & p=$!
        until_ok test -e ready; move $p 2
        said=$(mosmigrate --wait $p 3); [[ $said = *pre-copy* ]] || fail "$said"
        touch stop; wait $p || fail "wrong memory"
    "#,
        );
    }
}
