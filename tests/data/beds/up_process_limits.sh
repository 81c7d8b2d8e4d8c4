# Under every ulimit -u, mos up works or names the limit. A user namespace has its own count.
. "${scenario%/*}/up_joins.sh"
unset MOS_SSH
for m in 2 3; do ln -s home-1 "$D/home-$m"; done
bare_machine 2 /bin/sh 2001
machine 3 /bin/sh 2001
limited="unshare -Uc prlimit"
# In that namespace, root's files belong to nobody.
me sh -c 'cp /etc/ssh/ssh_config ssh_config; echo "StrictHostKeyChecking no" >>ssh_config'
export MOS_SSH="ssh -F $PWD/ssh_config"

has_ended_or_listens() { [ -s job.status ] || grep "run this on it" job.log; }
# try LIMIT OPTION...: counts the runs that work.
try() {
    limit=$1
    shift
    start job 1 $limited --nproc="$limit" mos up "$@" -- -L -2 echo finished
    PATIENCE=60 await has_ended_or_listens
    : >node.status
    [ -s job.status ] || start node 2 mos up --join join --cpus 1
    PATIENCE=60 ended job
    if grep -q '^finished' job.log; then worked=$((worked + 1)); else says "limit of $limit processes (ulimit -u)"; fi
    await has_no_process 2
}
sweep() {
    worked=0
    for limit in $(seq 30); do try "$limit" "$@"; done
    [ $worked -ge 3 ] && [ $worked -le 20 ] || fail "$worked runs have worked"
}

sweep --listen join
echo "mos up"
sweep host3
echo "mos up with a host"
sweep --via host3 --listen join
echo "mos up --via"

for limit in $(seq 26); do
    start job 1 mos up --listen join -- -L -2 echo finished
    logs job "run this on it"
    start node 2 $limited --nproc="$limit" mos up --join join --cpus 1
    PATIENCE=60 ended node
    if [ "$(cat node.status)" != 0 ]; then
        says "limit of $limit processes (ulimit -u)"
        tell job TERM
    fi
    ended job
done
says "^finished"
echo "a node"

start job 1 $limited --nproc=70 mos up --listen join -- true
logs job "run this on it"
me prlimit --pid "$(cat job.pid)" --nproc=5
logs job "warning: the limit of 5 processes (ulimit -u) is reached"
tell job TERM
ended job
nothing_is_left 1 2 3
echo "a limit that is reached later"
