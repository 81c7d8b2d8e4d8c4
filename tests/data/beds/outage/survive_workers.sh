kinds="pool executor commands threads" implied=yes losses=2
# An unprotected process on a silent machine is lost only after this time.
for node in 1 2 3 4; do echo 20s >"$D/node-$node/etc/mosix/outage-timeout"; done
. "${scenario%/*}/survive.sh"
