# mos up after a change of the encryption setting and after a reboot; mos down with a stuck process.
. "${scenario%/*}/up_common.sh"
echo "SetEnv MOS_NETWORK_TIMEOUT=9" >>/etc/ssh/sshd_config
export MOS_NETWORK_TIMEOUT=9
machine 2
encryption() { for m in 1 2; do echo "$1" >"$(etc $m)/encryption"; done; exits 0 mos up; }
# Machine 2 has its own pid namespace.
reboot() { on 2 sh -c 'kill -KILL $(pgrep ^mos)' || :; waitfor is_idle 2; }

exits 0 mos up --port 24000 host2
encryption off
says 'set to "off"'
start_job
migrate_job 2
me mosbatch -2 sh -c 'echo started; exec sleep 1000' >"$D/batch" 7>&- &
waitfor test -s "$D/batch"
encryption required
says "running jobs is NOT encrypted"
says "node 1 .*: process $job (sh) on 10.88.0.2"
[ "$(grep -c ': process ' "$D/out")" = 2 ] || fail "not two processes"
kill "$(sed -n 's/.*: process \([0-9]*\) (mos.*/\1/p' "$D/out")"
wait $! || :
exits 0 mosmigrate --wait "$job" home
migrate_job 2
exits 0 mos up
says "^Traffic between these nodes is encrypted"
echo "unencrypted jobs are listed"

hosts=$(on 2 pgrep -x mos-host)
on 2 kill -STOP $hosts
exits 1 mos down
says "process $job .* did not return home"
on 2 kill -CONT $hosts
end_job
echo "a stuck process is reported"

on 2 ip rule add dport 24000 prohibit
exits 0 mos up
grep -q accept "$(etc 2)/links"
reboot
exits 0 mos up
says "node 2 .*: started"
reboot
exits 0 mos down
is_clean 1 2
echo "a host with links restarts"
