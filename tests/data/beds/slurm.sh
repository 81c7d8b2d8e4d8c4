# SLURM on nodes 1 and 2 of a playground of three: jobs spread, end in all ways, and leave nothing. $1: conf/ of the project.
set -eu
top=$(dirname "$MOSIX_ROOT")
dir=$top/slurm
export SLURM_CONF=$dir/slurm.conf
fail() { echo "FAILED: $*"; squeue; sinfo -R; mosps -A; tail -n 20 "$dir"/*.log "$dir"/*.out; exit 1; }
until_ok() { n=0; until "$@" >/dev/null 2>&1; do n=$((n + 1)); [ $n -lt 1200 ] || fail "waited for: $*"; sleep 0.05; done; }
address() { mos at "$1" mosctl whois | sed 's/^[^=]*= \([0-9.]*\).*/\1/'; }

# The cluster as its administrator sets it up. All its users must reach their nodes' files.
chmod 711 "$top"
mkdir -p "$dir/scripts" "$dir/state" "$dir/homes" "$dir/work"
chown slurm "$dir/state" "$dir/homes"
chmod 777 "$dir/work"
cp "$1/gmpilog" "$1/mprolog" "$1/mepilog" "$dir/scripts"
cat >"$dir/scripts/slurm_mosix.conf" <<END
COMMONDIR=$dir/homes
SLURMBIN=/usr/bin
GUESTS=leave
PATH=$top/bin:\$PATH
MOSIX_ROOT=$top/node-\${SLURMD_NODENAME#n}
export SLURM_CONF=$SLURM_CONF
END
echo "$(address 1) 3" >"$dir/scripts/world.conf"
cat >"$dir/environment" <<END
#!/bin/sh
echo "export MOSIX_ROOT=$top/node-\${SLURMD_NODENAME#n}"
END
chmod 755 "$dir/environment"
cat >"$SLURM_CONF" <<END
ClusterName=bed
SlurmctldHost=localhost($(address 1))
SlurmUser=slurm
AuthInfo=socket=$dir/munge
StateSaveLocation=$dir/state
SlurmdSpoolDir=$dir/%n
SlurmctldPidFile=$dir/slurmctld.pid
SlurmdPidFile=$dir/%n.pid
SlurmctldLogFile=$dir/slurmctld.log
SlurmdLogFile=$dir/%n.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/linear
KillWait=2
TaskProlog=$dir/environment
$(grep -E '^(Prolog|Epilog)[A-Za-z]*=' "$1/../man/mosix-batch.7" | sed "s|/usr/local/slurm|$dir|")
NodeName=n1 NodeAddr=$(address 1) NodeHostname=localhost Port=6819 Feature=mosix
NodeName=n2 NodeAddr=$(address 2) NodeHostname=localhost Port=6820 Feature=mosix
PartitionName=all Nodes=ALL Default=YES OverSubscribe=YES:9
END
head -c 128 /dev/urandom >"$dir/key"
chmod 600 "$dir/key"
munged --foreground --force --socket="$dir/munge" --key-file="$dir/key" --pid-file="$dir/munge.pid" --log-file="$dir/munge.log" \
    --seed-file="$dir/munge.seed" >"$dir/munge.out" 2>&1 &
until_ok test -S "$dir/munge"
slurmctld -D >"$dir/slurmctld.out" 2>&1 &
for node in n1 n2; do slurmd -D -N $node >"$dir/$node.out" 2>&1 & done
idle() { [ "$(sinfo -h -o %T)" = idle ]; }
until_ok idle

# What a job starts on its two homes computes on node 3, one of it in a session of its own. Its name has the job's number.
cd "$dir/work"
cat >job <<'END'
#!/bin/sh
compute="while :; do : job-$SLURM_JOB_ID; done"
setsid mosrun -3 sh -c "$compute" &
mosrun -3 sh -c "$compute" &
srun --overlap -O -N1 -n1 -w n2 mosrun -3 sh -c "$compute" &
until [ -e "$1-$SLURM_JOB_ID" ]; do sleep 0.1; done
[ "$1" = end ] || kill -SEGV $$
END
submit() { setpriv --reuid games --regid games --clear-groups sbatch --parsable -s -O -C 'mosix*2' "$@"; }
guests() { mos at 3 mosps -V | awk -v job="job-$1;" 'index($0, job) { print $1 }'; }
spread() { [ "$(guests "$1" | wc -l)" = 3 ]; }
# None of them runs, or waits for a processor. One that was stopped in a call is not in a stop of its own.
stand() { ! computes "$1" && sleep 0.1 && ! computes "$1"; }
computes() { ps -o state= -p "$(guests "$1" | paste -sd , -)" | grep -q R; }
nothing_of() {
    [ -z "$(squeue -h -j "$1")" ] && [ ! -e "$dir/homes/$1" ] && [ ! -e "$top/node-1/run/mosix-jobs/$1" ] &&
        [ ! -e "$top/node-2/run/mosix-jobs/$1" ] && ! pgrep -f "job-$1; done"
}

# Every allocated node becomes a home, even if the job starts no step there.
job=$(submit --wrap 'sleep 1000')
until_ok test -e "$top/node-2/run/mosix-jobs/$job"
scancel "$job"
until_ok nothing_of "$job"

# One lasts until its time is over, which SLURM notices late. The others begin and end beside it.
late=$(submit -t 1 job never)
until_ok spread "$late"
scontrol update "JobId=$late" TimeLimit=0
for how in end crash cancel; do
    job=$(submit job $how)
    until_ok spread "$job"
    if [ $how = end ]; then
        scontrol suspend "$job"
        until_ok stand "$job"
        scontrol resume "$job"
        until_ok computes "$job"
        echo "suspended: all of it stood still"
    fi
    if [ $how = cancel ]; then scancel "$job"; else touch "$how-$job"; fi
    until_ok nothing_of "$job"
    echo "$how: nothing is left"
done
until_ok nothing_of "$late"
echo "time limit: nothing is left"

# No job is here: the nodes serve others. A job that does not need mos has its node for itself.
until_ok idle
for node in 1 2; do [ ! -e "$top/node-$node/run/mosix-jobs" ] || fail "node $node has jobs"; done
mos at 3 mosrun sh -c 'while :; do : guest; done' &
until_ok mos at 3 mosmigrate --wait $! 2
srun -w n2 sh -c 'until ! MOSIX_ROOT=$0/node-2 mosps -V | grep guest; do sleep 0.1; done' "$top"
kill $!
echo passed
