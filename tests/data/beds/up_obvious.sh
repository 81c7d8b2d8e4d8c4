# Command lines that a new user tries.
. "${scenario%/*}/up_jobs.sh"
machine 2
printf 'Host yes\nHostName host2\nHost job.py\nProxyCommand touch tried\n' | me tee .ssh/config >/dev/null
me touch job.py

exits 1 mos up host2 sh job.py
says 'put "--" before it: mos up host2 -- sh job.py$'
[ ! -e tried ] || fail "an argument was tried as a host"
is_clean 1 2
exits 2 mos up -m 10 host2 sh -c 'echo "$0"'
says "before it: mos up -m 10 host2 -- sh -c 'echo \"\$0\"'$"
echo "a missing separator is suggested"

exits 0 mos up --workers=3 --summary=json -m 10 --no-survive host2 -- sh -c 'echo $MOS_WORKERS workers'
says "^3 workers"
says '"elapsed'
echo "options are passed on"

exits 0 mos up yes
says "node 2 (yes, .*a test process migrated"
says "--workers"
exits 7 mos up --retry-tasks -- sh -c 'echo $MOS_WORKERS $MOS_RETRY_TASKS; mosbatch -ryes hostname; exit 7'
says_only "$((2 * $(nproc))) all host2"
exits 127 mos up --port 24000 -- true
says "only to a new cluster"
nodes_are 1 2
exits 0 mos down
echo "the kept cluster is used"
