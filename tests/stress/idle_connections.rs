//! Connections to mosd that never send anything.

use crate::support::scripts::playground;

#[test]
fn migrations_succeed_while_ten_thousand_are_opened() {
    playground(
        2,
        r#"
        ulimit -n 10100 || skip "10100 open files"
        cat >idle.py <<'END'
import socket, sys
source, target, port = sys.argv[1:]
idle = [socket.create_connection((target, int(port)), None, (source, 0)) for _ in range(10000)]
assert all(one.recv(1) == b"" for one in idle)
END
        mosrun -L -2 sleep 1000 & all=$!; until_ok at_node $all 2
        mosd=$(cat $MOS_PLAYGROUND/node-2/etc/mosix/var/mosd.pid)
        port=$(sed -n 's/^tcp //p' $MOSIX_ROOT/etc/mosix/ports)
        python3 idle.py $(address 1) $(address 2) $port & idle=$!
        while kill -0 $idle; do
            move $all home; move $all 2
            [ $(ls /proc/$mosd/fd | wc -l) -lt 400 ] || fail "mosd keeps too many connections"
        done
        wait $idle || fail "mosd did not close them"
        "#,
    );
}
