# Part of up_sbatch.sh: sbatch does not tell which jobs exist.
foreign=$(me sbatch --parsable --hold -J mos --comment=mos-job-0123456789abcdef -o /dev/null --wrap true)
export SBATCH_WAIT=1 SQUEUE_PARTITION=urgent SCANCEL_PARTITION=urgent
start_pool '--quiet -t 60 -w host2 --comment=mine'
unset SBATCH_WAIT SQUEUE_PARTITION SCANCEL_PARTITION
continues
has_jobs PENDING RUNNING || fail "a second job"
echo "a job without an ID joins"

touch $dir/slow
dismiss
logs pool "Socket timed out.*mos keeps trying"
continues
await has_jobs PENDING RUNNING
[ "$(own_jobs RUNNING)" = $((foreign + 2)) ] || fail "the job was submitted again"
echo "a job that was accepted after a timeout joins"

partition DOWN
dismiss
await has_jobs PENDING PENDING
scancel $((foreign + 3))
logs pool "job $((foreign + 3)) has ended without joining"
await has_jobs PENDING PENDING
partition UP
continues
echo "a cancelled pending job is replaced"

finish pool
await has_jobs PENDING

mkdir /run/bed/wrapper
cat >/run/bed/wrapper/sbatch <<END
#!/bin/bash
exec $(command -v sbatch) "\${@:1:\$#-1}" <"\${!#}"
END
chmod -R a+rx /run/bed/wrapper
start wrapped 1 env PATH="/run/bed/wrapper:$PATH" mos up --sbatch '--hold --comment=mine' -- true
logs wrapped "JobHeldUser"
tell wrapped TERM
ended wrapped
await has_jobs PENDING
echo "a job whose listing lacks the mark is found"

is_in_state "$foreign" PENDING || fail "another job was cancelled"
scancel "$foreign"
is_over
echo "other jobs are left alone"
