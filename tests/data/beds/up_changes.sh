# Upgrades, edited files, dead daemons and unreachable hosts.
. "${scenario%/*}/up_common.sh"
machine 2
machine 3
bin=/run/home/tester/.local/bin
me mkdir -p $bin
# The accounts may be root's on one machine and an ordinary user's on another.
third=${users%% *}@host3
exits 0 env PATH=$bin:/usr/bin:/bin /run/bed/bin/mos up host2 "$third"
exits 0 $bin/mosrun -L -3 true
exits 1 mos up --port 24001
says "the cluster uses port"
start_job
migrate_job 2

echo "accept no" >"$(etc 2)/batch.conf"
objcopy --add-section .other=/etc/hosts /run/bed/bin/mos /run/bed/mos
exits 0 /run/bed/mos up
says "node 2 .*: upgraded"
on 2 cmp /run/bed/mos "/proc/$(cat "$(etc 2)/var/mosd.pid")/exe"
grep -qx "accept no" "$(etc 2)/batch.conf"
migrate_job 3
echo upgraded

echo avx3 >"$(etc 2)/hidefeatures"
exits 1 /run/bed/mos up
says "^mos up: node 2: unknown CPU feature"
rm "$(etc 2)/hidefeatures"

echo "10.88.0.9 1" >>"$(etc 2)/mosix.map"
exits 1 /run/bed/mos up
says "host2: .*edited outside mos up"
grep -q 10.88.0.9 "$(etc 2)/mosix.map"
rm "$(etc 2)/mosix.map"
echo "edits are kept"

kill -STOP "$job"
is_stopped() { me mosps | grep "it is stopped"; }
waitfor is_stopped
exits 1 mos down
says "process $job is stopped"
exits 1 mos down "$third"
says "kill -CONT $job. on 10.88.0.1"
kill -CONT "$job"
job_works continued

exits 0 mos down "$third"
is_clean 3
job_works "without 3"
nodes_are 1 2
exits 0 mos up host3
echo "one host removed and added"

exits 0 mosmigrate --wait "$job" freeze
kill -KILL "$(cat "$(etc 1)/var/mosd.pid")"
waitfor flock -n "$(etc 1)/var/mosd.pid" true
exits 1 mosctl doctor
says "run mos up"
exits 1 mos down
says "process $job is frozen"
exits 0 mosmigrate --wait "$job" continue
echo "frozen processes are kept"

migrate_job 3
printf 'Host host3\nPort 1\n' | me tee /run/home/tester/.ssh/config >/dev/null
exits 1 mos down
says "host3: .*Connection refused.*--force"
nodes_are 1 3
exits 0 $bin/mos down --force
rm /run/home/tester/.ssh/config
exits 0 ssh host3 .local/state/mos/host3/bin/mos down
is_clean 2 3
end_job
is_clean 1
exits 0 mos down
says "Nothing to remove"
echo removed
