# Part of up_sbatch.sh: requests that need a message, and changes to the user's software.
start waiting 1 mos up --sbatch '-p short -t 60' -- true
logs waiting "cannot start as requested (PartitionTimeLimit); request a shorter time limit"
tell waiting INT
ended waiting 130
echo "a job that cannot start is explained"

exits 0 mos up --sbatch '-J warned --gres=gpu:1' -- true
says "a migrated process cannot use them"
says "your project expires soon"
is_over
echo "GPUs get a warning"

partition DOWN
exits 0 mos up --sbatch --exclusive --jobs 2
start early 1 mosrun --workers /usr/bin/python3 -c 'import os; print(os.cpu_count(), "CPUs")'
logs early "waiting for the first job"
exits 0 mos jupyter --start echo kernel
says_only kernel
partition UP
ended early 0
says "^4 CPUs"
exits 0 mos down
is_over
echo "pools are sized for whole nodes"

me mkdir -m 700 unshared
on 2 mount -t tmpfs none "$PWD/unshared"
exits 1 mos up --resume
partition DOWN
exits 0 mos up --sbatch '-w host2 -o /dev/null' --listen unshared/join
partition UP
await shows 'to resume, run "mos up --resume"'
on 2 umount "$PWD/unshared"
exits 0 mos up --resume
await shows "1 node with 1 CPU"
exits 0 mos down
is_over
echo "submissions are resumed"

on 2 mount -n --bind /dev/null "$(command -v scontrol)"
start_pool '-t 60 -c 2 -w host2 --export=NONE'
continues
logs pool "has joined with 2 CPUs"
echo "a node needs no scontrol"

rm /run/bed/bin/mos
install /bin/false /run/bed/bin/mos
root=$(cat pool.root)
kill -KILL "$(cat "$root/etc/mosix/var/mosd.pid")"
logs pool "mosd had died, and was restarted"
PATH=$root/bin:$PATH
scancel -b -s TERM "$(own_jobs RUNNING)"
continues
finish pool
is_over
echo "an upgrade changes nothing"
