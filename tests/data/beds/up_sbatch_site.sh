# Part of up_sbatch.sh: the settings of a site with pre-emption and a submission plugin.
mode=CANCEL
# Slurm grants no grace time in this mode.
[ "$PART" != suspension ] || mode=SUSPEND,GANG
cat >>$SLURM_CONF <<END
MessageTimeout=5
KillWait=0
JobSubmitPlugins=lua
PreemptType=preempt/partition_prio
PreemptMode=$mode
PartitionName=cancel Nodes=host2 PreemptMode=CANCEL GraceTime=90
PartitionName=requeue Nodes=host2 PreemptMode=REQUEUE GraceTime=60
PartitionName=urgent Nodes=ALL PreemptMode=OFF PriorityTier=9
PartitionName=short Nodes=ALL MaxTime=5
GresTypes=gpu
END
sed -i 's/^NodeName=.*/& Gres=gpu:1/' $SLURM_CONF
echo 'Name=gpu File=/dev/null' >$dir/gres.conf
# While $dir/limited exists, jobs are rejected as under MaxSubmitJobs, which would need a database.
# $dir/slow delays one reply beyond the MessageTimeout.
cat >$dir/job_submit.lua <<END
function slurm_job_submit(job, partitions, uid)
    if os.rename("$dir/limited", "$dir/limited") then return slurm.ESLURM_ACCOUNTING_POLICY end
    if os.remove("$dir/slow") then os.execute("sleep 7") end
    if job.name == "warned" then slurm.log_user("your project expires soon") end
    return slurm.SUCCESS
end
function slurm_job_modify() return slurm.SUCCESS end
END

own_jobs() { squeue -h -n mos -t "$1" -o %i | xargs; }
is_in_state() { [ "$(squeue -h -t all -j "$1" -o %T)" = "$2" ]; }
has_step() { squeue -h -s -j "$(own_jobs RUNNING)" -o %i | grep '\.[0-9]'; }
stop_controller() { kill "$controller"; wait "$controller"; }
start_controller() { slurmctld -D "$@" >>"$D/slurmctld" 2>&1 & controller=$!; await squeue; }
# Sets $urgent to a job that needs all of machine 2.
preempt() { urgent=$(sbatch --parsable -p urgent -w host2 -c 2 -o /dev/null --wrap 'sleep 600'); }
# signal_node SIGNAL CONDITION: signals processes of the job on machine 2, without the controller.
signal_node() {
    pids=$(on 2 scontrol listpids | awk "\$3 == \"batch\" && $2 { print \$1 }" | xargs)
    [ -n "$pids" ] || fail "no node"
    on 2 sh -c "kill -$1 $pids" 2>/dev/null || true
}
dismiss() { signal_node TERM '$4 == "0"'; }

# start_pool OPTIONS [OPTION...]: starts one worker, which is lost unless its node drains.
start_pool() {
    joined=0
    rm -f pool.*
    start pool 1 mos up --sbatch "$@" -- --workers=1 ${protection:---no-survive} $lasting pool pool 10
}
# Waits until the worker computes on the next node that joins.
continues() {
    joined=$((joined + 1))
    await has_logged pool $joined "has joined"
    await is_remote pool
    progresses pool
}
