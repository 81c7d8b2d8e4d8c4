# Part of up_sbatch.sh: jobs are submitted through machine 4. mos on machine 1 cannot use Slurm, and
# shares neither its binary nor its home directory with the others.
. "${scenario%/*}/up_vias.sh"
echo "SetEnv SLURM_CONF=$SLURM_CONF" >>/etc/ssh/sshd_config
sed -i '/^PasswordAuthentication/d' /etc/ssh/sshd_config
sed -i /BatchMode/d /etc/ssh/ssh_config
machine 4 /bin/sh 2001
accounts=$(perl -pe 's/^tester:\K\*/crypt "sesame", q($5$salt)/e' /run/bed/passwd-4)
echo "$accounts" >/run/bed/passwd-4
install -d -o tester /run/bed/homes/tester /run/bed/homes/scratch
for m in 2 3 4; do
    on $m sh -ec 'mount -n --bind /run/bed/homes /run/home; mount -n -t tmpfs none /run/bed/bin'
done
via="env SLURM_CONF=/dev/null mos up --via host4"
is_over() { await has_jobs; all_are_clean; }

exits 127 $via --sbatch '-p nowhere' -- true
says "sbatch: error: invalid partition"
new_logins 1
is_over
echo "a rejection is reported"

partition DOWN
start waiting 1 $via --sbatch "--comment='a; \$(echo b)'" --jobs 127 -- true
logs waiting "127 jobs are pending (PartitionDown)"
[ "$(squeue -h -o %k | uniq)" = 'a; $(echo b)' ] || fail "changed options"
tell waiting INT
ended waiting 130
has_jobs || fail "jobs are left"
new_logins 1
is_over
partition UP
echo "Ctrl-C cancels the jobs"

start pool 1 $via --sbatch '-t 1 -c 1' --listen ../scratch/join -- $lasting pool pool 10
await is_remote pool
ls /run/bed/homes/scratch/mos-* >/dev/null
logs pool "has left: its successor has started"
await is_remote pool
progresses pool
no_port_is_open
new_logins 1
break_ssh
progresses pool
finish pool
lacks lost
new_logins 1
is_over
echo "workers outlive a job and a connection"

# Only one job fits.
start lost 1 $via --sbatch '-c 2 -w host2' --jobs 2 --home-timeout 20s -- \
    --workers=1 --survive $lasting lost pool 10
await is_remote lost
await has_jobs PENDING RUNNING
rm .ssh/id_ed25519
break_ssh
await has_jobs
logs lost "connection to host4 was lost"
touch lost.end
ended lost
grep -q -e "each task ran once" -e "Lost communication" lost.log || fail "no result and no error"
new_logins 1
is_over
echo "without a login, nothing is left"

# Runs a command on a terminal that is closed afterwards.
with_password() {
    exits 0 /usr/bin/python3 -c 'import os, pty, sys
pid, fd = pty.fork()
if pid == 0:
    os.execvp(sys.argv[1], sys.argv[1:])
while b"password:" not in os.read(fd, 4096):
    pass
os.write(fd, b"sesame\n")
sys.exit(os.waitpid(pid, 0)[1] != 0)' "$@"
    new_logins 1
}
with_password $via --sbatch '-c 1'
start kept 1 mosrun --workers $lasting kept pool 10
await is_remote kept
no_port_is_open
break_ssh
await grep interrupted "$(etc 1)/var/up.log"
with_password mos up
progresses kept
is_remote kept >/dev/null || fail "not remote"
finish kept
exits 0 mos down
new_logins 0
is_over
echo "a cluster is kept with a password"
