//! mospipe under random migration.

use crate::support::fixtures::mospipe::SAME;
use crate::support::scripts::shaken;

#[test]
fn data_arrives_whole_while_all_of_them_move() {
    shaken(&format!(
        r#"{SAME}
        cd $MOSIX_ROOT; seq 50000 >numbers
        for round in 1 2; do
            same "cat numbers | rev | sort | md5sum" "cat numbers" -2 rev -3 sort md5sum
            same "cat numbers | python3 polls.py" "cat numbers" "python3 polls.py"
            same "seq 10000 | gzip -c | gzip -dc | tail -n 1" "seq 10000" -3 "gzip -c" -2 "gzip -dc" "tail -n 1"
        done
        "#
    ));
}
