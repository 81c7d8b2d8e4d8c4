# wait.sh without relayed links, whether or not this kernel has TLS.
for node in 1 2 3 4 5; do echo off >node-$node/etc/mosix/encryption; on $node mossetpe; done
kill -KILL $(pgrep -x mos-link) 2>/dev/null || :
. "${scenario%/*}/wait.sh"
