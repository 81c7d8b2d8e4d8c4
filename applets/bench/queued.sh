# Runs $2 jobs of 100 ms of CPU time in the way that $1 names, and prints the nanoseconds from the
# first submission to the last exit.
set -eu
count=$2
rounds=$((ROUNDS * 100))

native() { yes $rounds | head -n "$count" | xargs -n1 -P2 "$SPIN" >>results; }

queued() {
    for _ in $(seq "$count"); do mosrun -q "$SPIN" $rounds >>results & done
    wait
}

batch() {
    for _ in $(seq "$count"); do mosbatch -q "$SPIN" $rounds >>results & done
    wait
}

slurm() {
    sbatch -Q --array="1-$count" --open-mode=append -o results --wrap "exec '$SPIN' $rounds"
    while [ -n "$(squeue -h)" ]; do sleep 0.2; done
}

await() {
    for _ in $(seq 600); do
        "$@" && return
        sleep 0.1
    done
    tail -n 5 daemons.log >&2
    exit 1
}

is_idle() { [ "$(sinfo -h -o %T)" = idle ]; }

# Two nodes of one CPU, with the scheduler's delays turned off. Needs a network namespace.
start_slurm() {
    ip link set lo up
    # getaddrinfo returns IPv4 addresses only if there is one other than 127.0.0.1.
    ip address add 127.0.0.2/8 dev lo
    export SLURM_CONF="$PWD/slurm.conf"
    cat >slurm.conf <<END
ClusterName=bench
SlurmctldHost=localhost(127.0.0.1)
AuthInfo=socket=$PWD/munge
StateSaveLocation=$PWD/state
SlurmdSpoolDir=$PWD/%n
SlurmctldPidFile=$PWD/slurmctld.pid
SlurmdPidFile=$PWD/%n.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0
NodeName=n1 NodeAddr=127.0.0.1 NodeHostname=localhost Port=6819 CPUs=1
NodeName=n2 NodeAddr=127.0.0.1 NodeHostname=localhost Port=6820 CPUs=1
PartitionName=all Nodes=ALL Default=YES
END
    (umask 077 && head -c 128 /dev/urandom >key)
    munged --foreground --force --socket="$PWD/munge" --key-file="$PWD/key" \
        --pid-file="$PWD/munge.pid" --seed-file="$PWD/munge.seed" >>daemons.log 2>&1 &
    await test -S munge
    slurmctld -D >>daemons.log 2>&1 &
    for node in n1 n2; do slurmd -D -N $node >>daemons.log 2>&1 & done
    await is_idle
}

[ "$1" != slurm ] || start_slurm
: >results
begin=$(date +%s%N)
"$1"
end=$(date +%s%N)
[ "$(wc -l <results)" = "$count" ] || { echo "not every job ran exactly once" >&2; exit 1; }
echo $((end - begin))
