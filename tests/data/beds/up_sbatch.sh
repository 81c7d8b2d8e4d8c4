# mos up --sbatch. Machine 1 is the controller and login node. Machines 2 and 3 run only slurmd, and
# share the home directory. Needs root.
. "${scenario%/*}/up_joins.sh"
dir=/run/slurm
mkdir $dir
export SLURM_CONF=$dir/slurm.conf
cat >$SLURM_CONF <<END
ClusterName=bed
SlurmctldHost=$(hostname -s)(10.88.0.1)
AuthInfo=socket=$dir/munge
StateSaveLocation=$dir/state
SlurmdSpoolDir=$dir/%n
SlurmdPidFile=$dir/%n.pid
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
DefMemPerCPU=1000
NodeName=host[2-3] CPUs=2 RealMemory=4000
PartitionName=all Nodes=ALL Default=YES
END
[ -z "${IS_SITE-}" ] || . "${scenario%/*}/up_sbatch_site.sh"
(umask 077; head -c 128 /dev/urandom >$dir/key)
munged --foreground --force --socket=$dir/munge --key-file=$dir/key --pid-file=$dir/munge.pid \
    --seed-file=$dir/munge.seed >"$D/munged" 2>&1 &
waitfor test -S $dir/munge
slurmctld -D >"$D/slurmctld" 2>&1 &
controller=$!
for m in 2 3; do
    ln -s home-1 "$D/home-$m"
    bare_machine $m /bin/sh 2001
    on $m slurmd -D >"$D/slurmd-$m" 2>&1 &
done
all_idle() { [ "$(sinfo -h -o %T | uniq)" = idle ]; }
waitfor all_idle

partition() { scontrol update PartitionName=all "State=$1"; }
has_jobs() { [ "$(squeue -h -o %T | sort | xargs)" = "$*" ]; }
has_logged() { [ "$(grep -c -e "$3" "$1.log")" -ge "$2" ]; }
is_over() { await has_jobs; nothing_is_left 1 2 3; }

. "${scenario%/*}/up_sbatch_$PART.sh"
